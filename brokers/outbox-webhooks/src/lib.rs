#![doc = include_str!("../README.md")]

mod addresses;
mod attempt;
mod client;
mod connect;
mod connection;
mod endpoint;
mod endpoints;
mod fan_out;
mod locks;
mod lookups;
mod policy;
mod pool;
mod portal;
mod proxy;
mod request;
mod requests;
mod secret;
mod send;
mod socket;
mod urls;

pub use addresses::is_public;
pub use attempt::Attempt;
pub use endpoint::Endpoint;
pub use endpoints::Endpoints;
pub use portal::Portal;
pub use request::WebhookRequest;
pub use requests::Requests;
pub use secret::Secret;

use client::Settings;
use fan_out::FanOut;
use locks::EndpointLocks;
use lookups::Lookups;
use outbox_core::{
    MessageContext, RouterBuilder,
    consume::InboundStore,
    publish::{Outgoing, Publication, PublishError},
};
use policy::PlainHttp;
use pool::Pool;
use send::Sender;
use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The id of the relay's fan-out step, which stores one webhook request for each endpoint that should receive an event.
pub const FAN_OUT: &str = "webhooks.fan-out";

/// The id of the handler that sends the stored webhook requests to their endpoints.
pub const SEND: &str = "webhooks.send";

/// A builder for sending events to your customers' endpoints. Use one per outbox.
#[must_use]
pub struct Webhooks<S, E> {
    publication: Publication<FanOut<S, E>>,
    store: S,
    lookups: Arc<Lookups<E>>,
    settings: Settings,
    give_up_after: Duration,
}

impl<S: InboundStore + Clone, E: Endpoints> Webhooks<S, E> {
    /// Creates a builder with no events selected; add them with [`events`](Self::events). `store` is a clone of the
    /// relay's store.
    pub fn new(store: S, endpoints: E) -> Self {
        let lookups = Arc::new(Lookups::new(endpoints));
        let publication =
            Publication::new(FAN_OUT, FanOut::new(store.clone(), lookups.clone())).to(request::DESTINATION);
        Self {
            publication,
            store,
            lookups,
            settings: Settings::default(),
            give_up_after: Duration::from_hours(72),
        }
    }

    /// Sends all events whose name matches `pattern` as webhooks. `*` stands for any characters.
    pub fn events(self, pattern: &str) -> Self {
        Self { publication: self.publication.events(pattern), ..self }
    }

    /// Changes each event before its endpoints are chosen, for example to leave out fields. The payload must stay JSON. See
    /// [`Publication::encode`].
    pub fn encode<F>(self, encode: impl Fn(Outgoing) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Outgoing, PublishError>> + Send + 'static,
    {
        let encode = move |event: Outgoing| {
            let keep = request::keep_for_erasure(&event);
            futures_util::TryFutureExt::map_ok(encode(event), keep)
        };
        Self { publication: self.publication.encode(encode), ..self }
    }

    /// Sets the request timeout for endpoints without [their own](Endpoint::timeout); default 15 s.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.settings.timeout = limit;
        self
    }

    /// Sets the age after which a request becomes a dead letter if it fails, or waits for an endpoint that is down;
    /// default three days. A replay resets the age.
    pub fn give_up_after(self, age: Duration) -> Self {
        Self { give_up_after: age, ..self }
    }

    /// Limits the open connections across all endpoints, idle ones included; default 256. Each takes a file descriptor.
    /// Further requests wait. One endpoint gets at most half of the connections, plus one.
    pub fn max_connections(mut self, connections: usize) -> Self {
        self.settings.pool = Pool::new(connections);
        self
    }

    /// Accepts `http://` for public addresses too. **Payloads and logins then cross the internet in plain text.** By default,
    /// [`Portal::check_url`] fails for such URLs, and requests to them become dead letters. It allows no further addresses.
    pub fn allow_http(mut self) -> Self {
        self.settings.policy.plain_http = PlainHttp::Everywhere;
        self
    }

    /// Requires `https://` even for the non-public addresses that [`allow`](Self::allow) admits.
    pub fn https_only(mut self) -> Self {
        self.settings.policy.plain_http = PlainHttp::Nowhere;
        self
    }

    /// Allows these addresses besides the [public](is_public) ones, for example `|address| address.is_loopback()` in a test. Their
    /// URLs can begin with `http://`.
    pub fn allow(mut self, is_allowed: impl Fn(IpAddr) -> bool + Send + Sync + 'static) -> Self {
        self.settings.policy.allows = Arc::new(is_allowed);
        self
    }

    /// Adds certificate authorities to trust, in addition to the system's. `pem` is the content of a PEM file.
    pub fn trust(mut self, pem: &str) -> Self {
        self.settings.authorities = Some(pem.to_owned());
        self
    }

    /// Sends all requests through an HTTP proxy. **The proxy must reject private addresses,** because it resolves the
    /// host names. Environment variables such as `HTTPS_PROXY` have no effect.
    pub fn proxy(mut self, url: &str) -> Self {
        self.settings.proxy = Some(url.to_owned());
        self
    }

    /// Returns a [`Portal`], with which your application checks URLs and sends test requests. The portal copies the
    /// current settings, so call this method after setting them.
    ///
    /// # Errors
    ///
    /// If a setting is invalid, or the system has no certificate authorities.
    pub fn portal(&self) -> Result<Portal<E>, WebhookError> {
        Ok(Portal { client: Arc::new(self.settings.client()?), lookups: self.lookups.clone() })
    }

    /// Adds two steps to a router: [`FAN_OUT`] stores a request per event and endpoint, and [`SEND`] sends the
    /// requests.
    ///
    /// # Errors
    ///
    /// If a setting is invalid, or the system has no certificate authorities.
    #[track_caller]
    pub fn add_to(self, router: RouterBuilder) -> Result<RouterBuilder, WebhookError> {
        let client = self.settings.client()?;
        let Self { publication, store, lookups, settings, give_up_after } = self;
        let sender = Arc::new(Sender { store, client, lookups, rate_locks: EndpointLocks::default() });
        let limit = send::handler_timeout(settings.timeout);
        let send = move |_: WebhookRequest, message: MessageContext| sender.clone().send(message);
        Ok(router
            .publish(publication)
            .on(SEND, send)
            .circuit_by(SEND, |message| message.header(request::ENDPOINT).map(str::to_owned))
            .accept_risk(format!("reordering:{SEND}"))
            .without_slot(SEND)
            .fail_at_most(SEND, give_up_after, request::age)
            .timeout(SEND, limit))
    }
}

impl<S, E> fmt::Debug for Webhooks<S, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhooks").field("publication", &self.publication).finish_non_exhaustive()
    }
}

/// The error for an invalid secret, URL or setting, or a test request that can't be sent. The text contains neither
/// secrets nor URLs.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WebhookError(String);

/// Delegates to `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for WebhookError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
