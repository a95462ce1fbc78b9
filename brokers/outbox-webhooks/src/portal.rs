//! URL validation and test requests, for the pages on which customers set up their endpoints.

use crate::{
    Attempt, Endpoints, WebhookError,
    client::{Client, Message, NotSent},
    lookups::Lookups,
    request, urls,
};
use outbox_core::MessageId;
use std::{fmt, sync::Arc};

/// A handle for checking URLs and sending test requests, created by [`Webhooks::portal`](crate::Webhooks::portal). It
/// needs no relay, and is cheap to clone.
pub struct Portal<E> {
    pub(crate) client: Arc<Client>,
    pub(crate) lookups: Arc<Lookups<E>>,
}

impl<E: Endpoints> Portal<E> {
    /// Checks that a URL from a customer is well-formed, uses `https` if [that is
    /// required](crate::Webhooks::allow_http), and has a host with an allowed address. The check doesn't connect. With
    /// a proxy, it doesn't resolve names either.
    ///
    /// Each request checks the URL again, because a name can point elsewhere later.
    ///
    /// # Errors
    ///
    /// If the URL can't be used. The message is suitable for the customer.
    pub async fn check_url(&self, url: &str) -> Result<(), WebhookError> {
        // The parser would silently drop line breaks and tabs.
        if url.trim().contains(char::is_control) {
            return Err(urls::invalid("it has a line break or another control character"));
        }
        let url = urls::parse(url)?;
        if url.port() == Some(0) {
            return Err(urls::invalid("its port is 0"));
        }
        let checked = self.client.check(&url).await;
        checked.map_err(|problem| {
            WebhookError(format!("the URL of a webhook can't be used: {}", problem.for_customers()))
        })
    }

    /// Immediately sends a signed test request whose body has `event` as its `type`, and `data`. It is sent even to a
    /// disabled or paused endpoint, and ignores the rate limit. The request isn't stored or retried, and its response
    /// changes no state. The attempt is also passed to [`Endpoints::attempted`].
    ///
    /// # Errors
    ///
    /// If the endpoint isn't found, or this process has no connection to spare. A failure of the endpoint is in the [`Attempt`].
    pub async fn send_test(
        &self,
        endpoint: &str,
        event: &str,
        data: &serde_json::Value,
    ) -> Result<Attempt, WebhookError> {
        let failed = |problem: &dyn fmt::Display| {
            WebhookError(format!("cannot send a test to endpoint {endpoint:?}: {problem}"))
        };
        let pool_permit = self.client.acquire(endpoint).await.map_err(|NotSent(text)| failed(&text))?;
        let found = self.lookups.find(endpoint).await.map_err(|error| failed(&error))?;
        let found = found.ok_or_else(|| failed(&"`Endpoints::find` has no endpoint with this id"))?;
        let id = MessageId::new().to_string();
        let body = request::test_body(event, data);
        let message = Message { to: endpoint, id: &id, body: &body };
        let sent =
            self.client.post(pool_permit, &found, message).await.map_err(|NotSent(text)| failed(&text))?;
        let attempt = Attempt { is_test: true, ..Attempt::of(message, event, &sent) };
        self.lookups.attempted(&attempt).await;
        Ok(attempt)
    }
}

impl<E> Clone for Portal<E> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), lookups: self.lookups.clone() }
    }
}

impl<E> fmt::Debug for Portal<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Portal").finish_non_exhaustive()
    }
}
