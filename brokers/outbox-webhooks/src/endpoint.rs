//! The endpoints that the application supplies.

use crate::{Secret, WebhookError};
use outbox_core::{HandlerError, publish::Outgoing};
use reqwest::Url;
use std::{collections::BTreeMap, fmt, iter::once};
use tokio::sync::Semaphore;

/// How many calls of [`Endpoints`] run at once. A backlog would otherwise take all connections of the application's pool.
const MAX_LOOKUPS: usize = 8;

/// Your endpoints, usually in your own tables. Their ids appear in rows and logs, and have 1 to 200 bytes.
///
/// After an error, the relay calls the method again later. A `terminal` error makes a dead letter.
pub trait Endpoints: Send + Sync + 'static {
    /// The ids of the endpoints that get an event. Choose them by its name, headers or payload.
    ///
    /// # Errors
    ///
    /// Your own.
    fn of_event(&self, event: &Outgoing) -> impl Future<Output = Result<Vec<String>, HandlerError>> + Send;

    /// The endpoint as it is now; called before each request. Return `None` if it is deleted or disabled: **its requests are
    /// then dropped.**
    ///
    /// # Errors
    ///
    /// Your own.
    fn find(&self, id: &str) -> impl Future<Output = Result<Option<Endpoint>, HandlerError>> + Send;

    /// The endpoint has answered `410 Gone`. Disable it, and tell its owner.
    ///
    /// # Errors
    ///
    /// Your own.
    fn gone(&self, id: &str) -> impl Future<Output = Result<(), HandlerError>> + Send;
}

/// Fixed endpoints by their ids. Each gets all events, and none is ever disabled.
impl Endpoints for BTreeMap<String, Endpoint> {
    async fn of_event(&self, _: &Outgoing) -> Result<Vec<String>, HandlerError> {
        Ok(self.keys().cloned().collect())
    }

    /// Another build may have the endpoint, so its requests aren't dropped.
    async fn find(&self, id: &str) -> Result<Option<Endpoint>, HandlerError> {
        self.get(id)
            .cloned()
            .map(Some)
            .ok_or_else(|| HandlerError::unavailable("it isn't in the list of this build"))
    }

    async fn gone(&self, _: &str) -> Result<(), HandlerError> {
        Ok(())
    }
}

pub(crate) struct Lookups<E> {
    pub(crate) endpoints: E,
    slots: Semaphore,
}

impl<E> Lookups<E> {
    pub(crate) fn new(endpoints: E) -> Self {
        Self { endpoints, slots: Semaphore::new(MAX_LOOKUPS) }
    }

    /// Wait for it before each call of the endpoints.
    pub(crate) async fn slot(&self) -> impl Sized + Send {
        self.slots.acquire().await
    }
}

/// Where requests go, and how they are signed.
#[derive(Clone)]
pub struct Endpoint {
    pub(crate) url: Url,
    secret: Secret,
    earlier: Vec<Secret>,
}

impl Endpoint {
    /// Creates an endpoint from its URL and the text of its [`Secret`]. Call it also when a customer enters one.
    ///
    /// # Errors
    ///
    /// If one of them is malformed.
    pub fn new(url: &str, secret: &str) -> Result<Self, WebhookError> {
        let invalid = |problem: String| {
            WebhookError(format!(
                "the URL of a webhook is invalid: {problem}; write it like https://example.com/path"
            ))
        };
        let url = Url::parse(url).map_err(|error| invalid(error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid("it has another scheme than https or http".to_owned()));
        }
        if has_unclear_login(&url) {
            return Err(invalid(
                "it isn't clear where its login ends; percent-encode the password, and an @ in the path"
                    .to_owned(),
            ));
        }
        Ok(Self { url, secret: secret.parse()?, earlier: Vec::new() })
    }

    /// Signs with one more secret. Pass the old one until the receiver has the new one.
    ///
    /// # Errors
    ///
    /// If it is malformed.
    pub fn also_sign_with(mut self, secret: &str) -> Result<Self, WebhookError> {
        self.earlier.push(secret.parse()?);
        Ok(self)
    }

    pub(crate) fn signatures(&self, id: &str, timestamp: &str, body: &str) -> String {
        let secrets = once(&self.secret).chain(&self.earlier);
        secrets.map(|secret| secret.sign(id, timestamp, body)).collect::<Vec<_>>().join(" ")
    }
}

/// Shows only the host, because many URLs contain a token.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("host", &self.url.host_str()).finish_non_exhaustive()
    }
}

/// Whether a part of a password may have become the host. Requests would then go to the wrong server.
pub(crate) fn has_unclear_login(url: &Url) -> bool {
    let tail = [Some(url.path()), url.query(), url.fragment()];
    !url.username().is_empty() && tail.into_iter().flatten().any(|part| part.contains('@'))
}
