//! A connection to a NATS server that is discarded on disconnect.
//!
//! The client could reconnect by itself. But it would then send what was left in its buffers, possibly minutes later,
//! and lost confirmations would be detected only by a timeout. So when a connection is lost, all its messages fail
//! immediately, and the next message opens a new connection.

use crate::{message::unescaped, wildcards::SafeWildcards};
use async_nats::{
    ConnectErrorKind, ConnectOptions, Event, ServerAddr,
    jetstream::{Context, context::ContextBuilder},
};
use outbox_core::{
    publish::{PUBLISH_TIMEOUT, PublishError},
    spi::without_login,
};
use std::{
    collections::BTreeMap,
    fmt::Display,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The interval between pings. The client drops a connection after three unanswered pings, which must take less than
/// `PUBLISH_TIMEOUT`.
const PING_INTERVAL: Duration = Duration::from_secs(4);

pub(crate) struct Connection {
    context: Context,
    status: watch::Receiver<Status>,
    pub(crate) safe: SafeWildcards,
}

#[derive(Default)]
struct Status {
    is_lost: bool,
    /// The last error that the server reported. It can explain a timeout, because NATS doesn't reply to a message that
    /// it denies.
    error: Option<String>,
    /// The JetStream API subjects to which the server has denied access, each with the time of the last denial.
    denied: BTreeMap<String, Instant>,
}

impl Connection {
    /// Connects to the first reachable server. `names` identifies the servers in error messages.
    pub(crate) async fn open(
        servers: &[ServerAddr],
        names: &str,
        options: ConnectOptions,
    ) -> Result<Self, String> {
        let (sender, status) = watch::channel(Status::default());
        let listen = move |event| {
            sender.send_modify(|status| match event {
                Event::Disconnected | Event::Closed => status.is_lost = true,
                Event::ServerError(error) => {
                    let text = error.to_string();
                    if let Some((_, api)) = text.to_ascii_uppercase().split_once("$JS.API.") {
                        status.denied.retain(|_, at| at.elapsed() < PUBLISH_TIMEOUT);
                        status.denied.insert(api.to_owned(), Instant::now());
                    }
                    status.error = Some(text);
                }
                _ => {}
            });
            async {}
        };
        let options =
            options.event_callback(listen).ping_interval(PING_INTERVAL).max_reconnects(servers.len());
        let client = options.connect(servers).await.map_err(|error| {
            let remedy = match error.kind() {
                ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                    "check the login"
                }
                _ => "check the address and whether the server runs",
            };
            format!("can't connect to NATS at {names}: {error}; {remedy}")
        })?;
        let context =
            ContextBuilder::new().timeout(PUBLISH_TIMEOUT).backpressure_on_inflight(true).build(client);
        Ok(Self { context, status, safe: SafeWildcards::default() })
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.status.borrow().is_lost
    }

    /// Awaits `work`, or returns `None` if the connection is lost first.
    pub(crate) async fn while_open<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut status = self.status.clone();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = status.wait_for(|status| status.is_lost) => None,
        }
    }

    /// Awaits a request to the JetStream API subject `$JS.API.{api}`, while watching for a permission error.
    ///
    /// # Errors
    ///
    /// [`PublishError::Rejected`] if the login lacks permission, in which case the server never replies.
    /// [`PublishError::Unavailable`] if the connection is lost.
    pub(crate) async fn api_request<T>(
        &self,
        api: &str,
        request: impl Future<Output = T>,
    ) -> Result<T, PublishError> {
        let mut status = self.status.clone();
        let requested_at = Instant::now();
        let is_denied = |status: &Status| {
            status
                .denied
                .iter()
                .any(|(subject, at)| *at >= requested_at && subject.starts_with(&api.to_ascii_uppercase()))
        };
        tokio::select! {
            biased;
            done = self.while_open(request) => done.ok_or_else(|| PublishError::unavailable("the connection to NATS was lost")),
            Ok(_) = status.wait_for(is_denied) => {
                Err(PublishError::rejected(format!("the login may not publish to $JS.API.{api}; give it the permission")))
            }
        }
    }

    /// Formats `error` together with the server's last reported error, which is often the cause.
    pub(crate) fn explain(&self, error: &impl Display) -> String {
        match &self.status.borrow().error {
            Some(reported) => format!("{error}; the server reported: {reported}"),
            None => error.to_string(),
        }
    }
}

/// Adds the credentials of the first address that has any (`user:password@host` or `token@host`) to the options. The
/// client ignores credentials in addresses.
pub(crate) fn with_login(options: ConnectOptions, servers: &[ServerAddr]) -> ConnectOptions {
    match servers.iter().find_map(|server| Some((server.username()?, server.password()))) {
        Some((user, Some(password))) => options.user_and_password(unescaped(user), unescaped(password)),
        Some((token, None)) => options.token(unescaped(token)),
        None => options,
    }
}

/// Parses a list of addresses, with their credentials. Returns `None` if one is invalid, or if a part of a password could be taken for
/// a host, which the client logs.
pub(crate) fn parse(list: &str) -> Option<Vec<ServerAddr>> {
    let parse_one = |(index, address): (usize, &str)| {
        // If a part has an `@` but no scheme, the comma before it may belong to a password.
        let continues = index > 0 && address.contains('@') && !address.contains("://");
        without_login(address).filter(|_| !continues).and(address.parse().ok())
    };
    list.split(',').map(str::trim).enumerate().map(parse_one).collect()
}

/// Returns an address without its credentials and parameters, because the client logs the addresses that it is given.
pub(crate) fn without_secrets(server: &ServerAddr) -> Option<ServerAddr> {
    format!("{}://{}", server.scheme(), without_login(server.as_url_str())?).parse().ok()
}
