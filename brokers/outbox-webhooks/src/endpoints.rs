//! What the application implements.

use crate::{Attempt, Endpoint};
use chrono::{DateTime, Utc};
use outbox_core::{HandlerError, publish::Outgoing};
use std::{collections::BTreeMap, future::ready};

/// Your endpoints, usually in your own tables. Their ids appear in rows and logs, and have 1 to 200 bytes.
///
/// A call can take 30 s, and `of_event` 20 s. After an error of the first three methods, the relay calls the method again later, and a `terminal` error
/// makes a dead letter. Errors of the others are only logged.
pub trait Endpoints: Send + Sync + 'static {
    /// The ids of the endpoints that get an event. Choose them by its name, headers or payload.
    ///
    /// # Errors
    ///
    /// Your own.
    fn of_event(&self, event: &Outgoing) -> impl Future<Output = Result<Vec<String>, HandlerError>> + Send;

    /// The endpoint as it is now; called before each request. Return `None` if it is deleted: **its requests are then dropped.**
    /// To keep them, return it [disabled](Endpoint::disabled).
    ///
    /// # Errors
    ///
    /// Your own.
    fn find(&self, id: &str) -> impl Future<Output = Result<Option<Endpoint>, HandlerError>> + Send;

    /// The endpoint has answered `410 Gone`. Disable or delete it, and tell its owner.
    ///
    /// # Errors
    ///
    /// Your own.
    fn gone(&self, id: &str) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// A request has ended. Store it to show your customers their recent attempts. Default: nothing.
    ///
    /// # Errors
    ///
    /// Your own.
    fn attempted(&self, _attempt: &Attempt) -> impl Future<Output = Result<(), HandlerError>> + Send {
        ready(Ok(()))
    }

    /// A [watched](Endpoint::watch) endpoint has begun to fail, or works again (`None`). Store the value with the endpoint, so that
    /// all relays know it, also after a restart.
    ///
    /// # Errors
    ///
    /// Your own. By default, one that says that this method is missing.
    fn set_failing_since(
        &self,
        _id: &str,
        _since: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send {
        ready(Err(missing()))
    }

    /// All requests to a [watched](Endpoint::watch) endpoint have failed for its time, and this is the last one. Disable it, and tell
    /// its owner. It is called after each further failure too, and for several requests at once.
    ///
    /// # Errors
    ///
    /// Your own. By default, one that says that this method is missing.
    fn keeps_failing(&self, _last: &Attempt) -> impl Future<Output = Result<(), HandlerError>> + Send {
        ready(Err(missing()))
    }
}

fn missing() -> HandlerError {
    HandlerError::terminal("`Endpoint::watch` needs this method; implement it")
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
