//! Middleware for every request: security headers, the same-origin check and the operator check.

use crate::{
    access::Operator,
    assets::css_name,
    context::{Context, Preferences},
    failure::Failure,
    layout::failed,
    params::Params,
    shared::Shared,
};
use axum::{
    extract::{OriginalUri, Query, Request, State},
    http::{
        HeaderMap, HeaderValue, Method, StatusCode,
        header::{
            CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
        },
    },
    middleware::Next,
    response::{IntoResponse, Redirect, Response},
};
use maud::{DOCTYPE, html};
use std::sync::Arc;

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Adds security and caching headers to every response.
pub(crate) async fn headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert("x-robots-tag", HeaderValue::from_static("noindex"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Rejects requests without an operator, and cross-site writes. Gives other requests their [`Context`], and renders a
/// [`Failure`] as an error page.
pub(crate) async fn admit(State(shared): State<Arc<Shared>>, mut request: Request, next: Next) -> Response {
    let Some(operator) = request.extensions().get::<Operator>().cloned() else { return no_operator() };
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read && !is_same_origin(request.headers(), &shared.settings.origins) {
        let text = "refused: this request comes from another site; open the console and try again there";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    let path = request.uri().path();
    if path == "/"
        && let Some(name) = without_slash(&request)
    {
        return Redirect::to(&format!("{name}/")).into_response();
    }
    // Links are relative, so a nested page needs a prefix that leads back to the console's root.
    let base = match path.matches('/').count() {
        0 | 1 => "./",
        2 => "../",
        _ => "../../",
    };
    let address =
        if is_read { request.uri().path_and_query().map(|address| format!(".{address}")) } else { None };
    let Ok(Query(params)) = Query::try_from_uri(request.uri()) else {
        return (StatusCode::BAD_REQUEST, "refused: the parameters of this address can't be read")
            .into_response();
    };
    let cx = Arc::new(Context {
        operator,
        preferences: Preferences::of(request.headers()),
        params: Params(params),
        base,
        address,
        cached: shared.cached().await,
        shared,
    });
    if let Err(failure) = cx.permit_headers(path, &cx.params) {
        return (failure.status, failed(&cx, &failure)).into_response();
    }
    request.extensions_mut().insert(cx.clone());
    let mut response = next.run(request).await;
    if !is_read {
        cx.shared.invalidate_snapshot();
    }
    match response.extensions_mut().remove::<Failure>() {
        Some(failure) => {
            let failure = if is_read && failure.is_outage() {
                cx.cached.failure.clone().unwrap_or(failure)
            } else {
                failure
            };
            (failure.status, failed(&cx, &failure)).into_response()
        }
        None => response,
    }
}

/// Returns the last segment of the original path if it lacks a trailing slash. The console's root needs the slash, or
/// relative links would leave the console.
fn without_slash(request: &Request) -> Option<String> {
    let original = request.extensions().get::<OriginalUri>()?.path();
    let (_, name) = original.rsplit_once('/')?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Whether a request comes from the console's own origin or one listed in `own`. Browsers send `Sec-Fetch-Site` over
/// HTTPS and to localhost, and `Origin` with every POST.
fn is_same_origin(headers: &HeaderMap, own: &[String]) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let Some(origin) = text(ORIGIN) else { return false };
    let host = origin.split_once("://").map(|(_, host)| host);
    own.iter().any(|own| own == origin) || (host.is_some() && host == text(HOST))
}

const EXAMPLE: &str = r#"let console = Console::new(store).name("shop", "production");
let app = Router::new()
    .nest_service("/ops/outbox", console.into_router().layer(from_fn(sign_in)));

async fn sign_in(user: User, mut request: Request, next: Next) -> Response {
    let operator = Operator::new(user.name).may_act(user.on_call).may_see_payloads(user.admin);
    request.extensions_mut().insert(operator);
    next.run(request).await
}"#;

fn no_operator() -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Outbox: no operator" }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href=(css_name());
            }
            body {
                main {
                    h1 { "The application has not named an operator" }
                    p.lead {
                        "The console is closed until your application says who is using it. Insert an "
                        code { "Operator" } " into each request, after your own login:"
                    }
                    pre.card tabindex="0" { (EXAMPLE) }
                }
            }
        }
    };
    (StatusCode::FORBIDDEN, page).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(pairs: &[(&'static str, &str)]) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, value.parse().unwrap());
        }
        is_same_origin(&headers, &["https://ops.shop.example".to_owned()])
    }

    #[test]
    fn only_the_own_origin_may_change_anything() {
        let host = ("host", "10.0.0.7:8080");
        assert!(is_accepted(&[("sec-fetch-site", "same-origin")]));
        assert!(is_accepted(&[host, ("origin", "http://10.0.0.7:8080")]));
        assert!(is_accepted(&[host, ("origin", "https://ops.shop.example")]), "behind a proxy");
        for site in ["same-site", "cross-site", "none"] {
            assert!(
                !is_accepted(&[("sec-fetch-site", site), host, ("origin", "http://10.0.0.7:8080")]),
                "{site}"
            );
        }
        for origin in ["http://10.0.0.7:8081", "http://10.0.0.7", "null", "https://evil.example"] {
            assert!(!is_accepted(&[host, ("origin", origin)]), "{origin}");
        }
        assert!(!is_accepted(&[host]), "neither header");
    }
}
