#![doc = include_str!("../README.md")]

mod addresses;
mod client;
mod endpoint;
mod fan_out;
mod request;
mod secret;
mod send;

pub use addresses::is_public;
pub use endpoint::{Endpoint, Endpoints};
pub use request::WebhookRequest;
pub use secret::Secret;

use client::Settings;
use endpoint::Lookups;
use fan_out::FanOut;
use outbox_core::{
    MessageContext, RouterBuilder,
    consume::InboundStore,
    publish::{Outgoing, Publication, PublishError},
};
use send::Sender;
use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

/// The id of the publication that stores a request for each endpoint of an event.
pub const FAN_OUT: &str = "webhooks.fan-out";

/// The id of the handler that sends the requests.
pub const SEND: &str = "webhooks.send";

/// What a call can take besides its request, for the queries of [`Endpoints`].
const LOOKUP_TIME: Duration = Duration::from_secs(30);

/// Sends events to the endpoints of your customers. An outbox has one of these.
#[must_use]
pub struct Webhooks<S, E> {
    publication: Publication<FanOut<S, E>>,
    endpoints: Arc<Lookups<E>>,
    settings: Settings,
    give_up_after: Duration,
}

impl<S: InboundStore, E: Endpoints> Webhooks<S, E> {
    /// Creates webhooks for no event yet. `store` is a clone of the relay's.
    pub fn new(store: S, endpoints: E) -> Self {
        let endpoints = Arc::new(Lookups::new(endpoints));
        let publication = Publication::new(FAN_OUT, FanOut::new(store, endpoints.clone())).to("webhooks");
        Self {
            publication,
            endpoints,
            settings: Settings::default(),
            give_up_after: Duration::from_hours(72),
        }
    }

    /// Adds all events whose name matches. `*` stands for any characters.
    pub fn events(self, pattern: &str) -> Self {
        Self { publication: self.publication.events(pattern), ..self }
    }

    /// Changes each event before its endpoints are chosen, for example to leave out fields. The payload must stay JSON. See
    /// [`Publication::encode`].
    pub fn encode<F>(self, encode: impl Fn(Outgoing) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Outgoing, PublishError>> + Send + 'static,
    {
        Self { publication: self.publication.encode(encode), ..self }
    }

    /// How long an endpoint can take to answer; default 15 s.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.settings.timeout = limit;
        self
    }

    /// A request that fails, or waits for an endpoint that is down, when it is older than this becomes a dead letter; default three days.
    pub fn give_up_after(self, age: Duration) -> Self {
        Self { give_up_after: age, ..self }
    }

    /// Allows these addresses besides the [public](is_public) ones, for example `|address| address.is_loopback()` in a test.
    pub fn allow(mut self, is_allowed: impl Fn(IpAddr) -> bool + Send + Sync + 'static) -> Self {
        self.settings.allowed = Arc::new(move |address| is_public(address) || is_allowed(address));
        self
    }

    /// Trusts these certificate authorities besides those of the system. `pem` is the content of their file.
    pub fn trust(mut self, pem: &str) -> Self {
        self.settings.authorities = Some(pem.to_owned());
        self
    }

    /// Sends all requests through an HTTP proxy. **It has to refuse private addresses,** because it resolves the names.
    /// Variables such as `HTTPS_PROXY` have no effect.
    pub fn proxy(mut self, url: &str) -> Self {
        self.settings.proxy = Some(url.to_owned());
        self
    }

    /// Adds the publication [`FAN_OUT`] and the handler [`SEND`] to a router.
    ///
    /// # Errors
    ///
    /// If a setting is invalid, or the system has no certificate authorities.
    #[track_caller]
    pub fn add_to(self, router: RouterBuilder) -> Result<RouterBuilder, WebhookError> {
        let Self { publication, endpoints, settings, give_up_after } = self;
        let limit = settings.timeout.saturating_add(LOOKUP_TIME);
        let sender = Arc::new(Sender { client: settings.client()?, endpoints });
        let send = move |_: WebhookRequest, message: MessageContext| sender.clone().send(message);
        Ok(router
            .publish(publication)
            .on(SEND, send)
            .circuit_by(SEND, |message| message.header(request::ENDPOINT).map(str::to_owned))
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

/// A secret, a URL or a setting is invalid. The text contains neither secrets nor URLs.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WebhookError(String);

/// The same as `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for WebhookError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
