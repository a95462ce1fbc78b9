//! What the application learns about a request.

use crate::client::{Message, Sent};
use chrono::{DateTime, Utc};
use std::time::Duration;

/// One request to an endpoint, and its result. All of it can be shown to the endpoint's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attempt {
    /// The id of the endpoint.
    pub endpoint: String,
    /// The header `webhook-id`. All attempts for one event have the same.
    pub webhook_id: String,
    /// The `type` in the body, such as `orders.order-placed.v1`.
    pub event: String,
    /// When it began.
    pub at: DateTime<Utc>,
    /// The time until the head of the answer had arrived, or the request had failed.
    pub duration: Duration,
    /// The status of the answer, if there was one.
    pub status: Option<u16>,
    /// Why it has failed; `None` after a status of 2xx.
    pub error: Option<String>,
    /// Whether it is from [`Portal::send_test`](crate::Portal::send_test).
    pub is_test: bool,
}

impl Attempt {
    pub(crate) fn of(message: Message<'_>, event: &str, Sent { result, took }: &Sent) -> Self {
        let error = match result {
            Ok(answer) if answer.status.is_success() => None,
            Ok(answer) => Some(answer.problem()),
            Err(no_answer) => Some(no_answer.for_customers()),
        };
        Self {
            endpoint: message.to.to_owned(),
            webhook_id: message.id.to_owned(),
            event: event.to_owned(),
            at: Utc::now() - *took,
            duration: *took,
            status: result.as_ref().ok().map(|answer| answer.status.as_u16()),
            error,
            is_test: false,
        }
    }
}
