//! The record of a request that is reported to the application.

use crate::client::{Message, Sent};
use chrono::{DateTime, Utc};
use outbox_core::spi::wall_time;
use std::time::Duration;

/// One request to an endpoint, and its result. All of it can be shown to the endpoint's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attempt {
    /// The id of the endpoint.
    pub endpoint: String,
    /// The value of the `webhook-id` header. It is the same in all attempts for one event.
    pub webhook_id: String,
    /// The `type` in the body, such as `orders.order-placed.v1`.
    pub event: String,
    /// When the request began.
    pub at: DateTime<Utc>,
    /// The time until the response headers arrived or the request failed.
    pub duration: Duration,
    /// The HTTP status code, or `None` if there was no response.
    pub status: Option<u16>,
    /// Why the request failed; `None` for a 2xx status.
    pub error: Option<String>,
    /// Whether this is a test request from [`Portal::send_test`](crate::Portal::send_test).
    pub is_test: bool,
}

impl Attempt {
    pub(crate) fn of(message: Message<'_>, event: &str, Sent { result, elapsed }: &Sent) -> Self {
        let error = match result {
            Ok(head) if head.status.is_success() => None,
            Ok(head) => Some(head.problem()),
            Err(no_response) => Some(no_response.for_customers()),
        };
        Self {
            endpoint: message.to.to_owned(),
            webhook_id: message.id.to_owned(),
            event: event.to_owned(),
            at: wall_time() - *elapsed,
            duration: *elapsed,
            status: result.as_ref().ok().map(|head| head.status.as_u16()),
            error,
            is_test: false,
        }
    }
}
