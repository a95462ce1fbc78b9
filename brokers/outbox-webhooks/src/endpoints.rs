//! The trait through which the application provides its endpoints.

use crate::{Attempt, Endpoint};
use chrono::{DateTime, Utc};
use outbox_core::{HandlerError, publish::Outgoing};
use std::{collections::BTreeMap, future::ready};

/// Access to your webhook endpoints, which are usually in your own tables. Endpoint ids appear in rows and logs, and
/// have 1 to 200 bytes.
///
/// Each call times out after 30 s, and `of_event` after 20 s. If `of_event`, `find` or `gone` fails, the relay retries
/// later, or makes a dead letter if the error is `terminal`. Errors of the other methods are only logged.
pub trait Endpoints: Send + Sync + 'static {
    /// Returns the ids of the endpoints that should receive an event. Choose them by its name, headers or payload.
    ///
    /// It is called again before a request is retried, replayed or resent, or sent after a wait. If the result then lacks the
    /// endpoint, the request becomes a dead letter, because the id may have passed to another customer. That call gets the event as
    /// the request has stored it, without the attribute `causationid`.
    ///
    /// # Errors
    ///
    /// Any error of your implementation. The relay retries unless it is `terminal`.
    fn of_event(&self, event: &Outgoing) -> impl Future<Output = Result<Vec<String>, HandlerError>> + Send;

    /// Returns the current settings of an endpoint; called before each request. Return `None` if the endpoint is
    /// deleted: **its requests are then dropped.** To keep them, return it [disabled](Endpoint::disabled).
    ///
    /// # Errors
    ///
    /// Any error of your implementation. The relay retries unless it is `terminal`.
    fn find(&self, id: &str) -> impl Future<Output = Result<Option<Endpoint>, HandlerError>> + Send;

    /// Handles a `410 Gone` response from an endpoint. Disable or delete the endpoint, and notify its owner.
    ///
    /// # Errors
    ///
    /// Any error of your implementation. The relay retries unless it is `terminal`.
    fn gone(&self, id: &str) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Receives the result of each request. Store it to show your customers their recent attempts. Does nothing by
    /// default.
    ///
    /// # Errors
    ///
    /// Any error of your implementation. It is only logged.
    fn attempted(&self, _attempt: &Attempt) -> impl Future<Output = Result<(), HandlerError>> + Send {
        ready(Ok(()))
    }

    /// Records when a [watched](Endpoint::watch) endpoint began to fail, or `None` once it has recovered. Store the
    /// value with the endpoint, so that all relays share it and it survives restarts.
    ///
    /// # Errors
    ///
    /// Any error of your implementation. It is only logged. The default returns an error that the method isn't
    /// implemented.
    fn set_failing_since(
        &self,
        _id: &str,
        _since: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send {
        ready(Err(missing()))
    }

    /// Handles a [watched](Endpoint::watch) endpoint whose requests have all failed for the configured time. The
    /// argument is the latest attempt. Disable the endpoint, and notify its owner. This method is also called after
    /// each further failure, possibly concurrently.
    ///
    /// # Errors
    ///
    /// Any error of your implementation. It is only logged. The default returns an error that the method isn't
    /// implemented.
    fn keeps_failing(&self, _last: &Attempt) -> impl Future<Output = Result<(), HandlerError>> + Send {
        ready(Err(missing()))
    }
}

fn missing() -> HandlerError {
    HandlerError::terminal("`Endpoint::watch` needs this method; implement it")
}

/// A fixed set of endpoints, keyed by id. Each gets all events, and none is disabled automatically.
impl Endpoints for BTreeMap<String, Endpoint> {
    async fn of_event(&self, _: &Outgoing) -> Result<Vec<String>, HandlerError> {
        Ok(self.keys().cloned().collect())
    }

    /// Returns the endpoint, or an `unavailable` error for an unknown id. Another build may have that endpoint, so its
    /// requests must not be dropped.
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
