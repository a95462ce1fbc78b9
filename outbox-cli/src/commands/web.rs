//! `outbox web`.

use super::{Context, operator_name};
use crate::{
    args::Web,
    failure::{Exit, Failure},
    table::{cell, instant},
    values,
};
use axum::{
    extract::{Request, State},
    http::{
        HeaderMap, StatusCode,
        header::{COOKIE, HOST, SET_COOKIE},
    },
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Redirect, Response},
};
use cookie::{Cookie, SameSite};
use outbox_core::stop_signal;
use outbox_web::{Action, Console, Operator};
use serde_json::{Value, json};
use std::{net::IpAddr, pin::pin, sync::Arc};
use tokio::{net::TcpListener, sync::mpsc};
use uuid::Uuid;

/// The authentication settings of `outbox web`, which admit a browser that opened the printed URL.
struct Session {
    token: String,
    /// The allowed host names, which prevent DNS rebinding. That attack needs a name, so every IP address is accepted.
    hosts: [String; 2],
    operator: Operator,
    /// Whether Prometheus may read the metrics without the cookie.
    has_metrics: bool,
}

pub(super) async fn run(context: &mut Context<'_>, args: &Web) -> Result<Exit, Failure> {
    if !args.listen.ip().is_loopback() && args.allow_remote.is_none() {
        return Err(Failure::usage(format!(
            "other machines can reach {}, and the console has no TLS; listen on 127.0.0.1 and use an SSH tunnel, or pass --allow-remote NAME with the host name to accept",
            args.listen
        )));
    }
    let by = operator_name(args.by.as_deref())?;
    let token = session_token(args.token.as_deref())?;
    let listener =
        TcpListener::bind(args.listen).await.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = listener.map_err(|error| {
        Failure::usage(format!("cannot listen on {}: {error}; pass another --listen", args.listen))
    })?;
    let host = args.allow_remote.clone().unwrap_or_else(|| address.ip().to_string());
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    // A token that stays valid must not be in the log of a container.
    let shown: &str = if args.token.is_some() { "…" } else { &token };
    let url = format!("http://{host}:{}/?token={shown}", address.port());
    let hosts = ["localhost".to_owned(), host.to_ascii_lowercase()];
    let operator = Operator::new(by).may_act(args.write).may_purge(args.write).may_see_payloads(args.payload);
    let session = Arc::new(Session { token, hosts, operator, has_metrics: args.metrics });
    let console = Console::for_command(context.target.store.clone()).database(&context.target.url);
    let (audit, mut lines) = mpsc::unbounded_channel();
    let console = console.on_action(move |action| drop(audit.send(audit_line(action))));
    let router = console.into_router().layer(from_fn_with_state(session, sign_in));
    let mode = if args.write { "" } else { "\nread-only; add --write to change anything" };
    context.print(|| format!("{url}{mode}\nstop with Ctrl-C"), || json!({ "url": url }));
    context.console.finish()?;
    let mut server = pin!(axum::serve(listener, router).into_future());
    let mut stop = pin!(stop_signal());
    loop {
        tokio::select! {
            // No line is lost at the end.
            biased;
            Some((text, json)) = lines.recv() => {
                context.print(|| text, || json);
                context.console.finish()?;
            }
            ended = &mut server => return ended.map(|()| Exit::Success).map_err(|error| Failure::output(&error)),
            // A signal is its normal end.
            () = &mut stop => return Ok(Exit::Success),
        }
    }
}

/// Formats an operator's action for the audit trail, as text and as JSON.
fn audit_line(action: &Action<'_>) -> (String, Value) {
    let Action { by, verb, target, reason, .. } = *action;
    let at = values::now();
    let because = reason.map_or_default(|reason| format!(": {reason}"));
    let text = cell(&format!("{} {by} {verb} {target}{because}", instant(at)));
    (
        text,
        json!({ "at": crate::json::time(at), "by": by, "action": verb, "target": target, "reason": reason }),
    )
}

/// Validates the given session token, or generates a random token.
fn session_token(given: Option<&str>) -> Result<String, Failure> {
    let Some(token) = given else {
        // Each has 122 random bits.
        return Ok(format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple()));
    };
    // Other characters would be changed in an address or a cookie.
    if token.len() < 32 || !token.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Failure::usage(
            "the token must have at least 32 characters, only letters and digits; `openssl rand -hex 32` prints one",
        ));
    }
    Ok(token.to_owned())
}

async fn sign_in(State(session): State<Arc<Session>>, mut request: Request, next: Next) -> Response {
    let (host, port) = host(request.headers());
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if !is_address && !session.hosts.contains(&host) {
        let text = "refused: unknown host name; open the address that `outbox web` printed";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    if session.has_metrics && request.uri().path() == "/metrics" {
        request.extensions_mut().insert(Operator::new("prometheus"));
        return next.run(request).await;
    }
    // Browsers send a cookie to all ports of a host, so each console has its own name.
    let own = Cookie::new(format!("outbox_session_{port}"), &*session.token);
    if request.uri().query() == Some(&format!("token={}", session.token)) {
        let cookie = Cookie::build(own).path("/").http_only(true).same_site(SameSite::Lax).to_string();
        return ([(SET_COOKIE, cookie)], Redirect::to("/")).into_response();
    }
    let cookies = request.headers().get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    if !cookies.flat_map(Cookie::split_parse).flatten().any(|cookie| cookie.name_value() == own.name_value())
    {
        let text = "refused: open the address that `outbox web` printed last, with its token";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    request.extensions_mut().insert(session.operator.clone());
    next.run(request).await
}

/// The host name and the port that the browser uses, which can be those of a tunnel.
fn host(headers: &HeaderMap) -> (String, &str) {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = host.rsplit_once(':').filter(|(_, port)| is_port(port));
    let (name, port) = parts.unwrap_or((host, "80"));
    (name.to_ascii_lowercase(), port)
}
