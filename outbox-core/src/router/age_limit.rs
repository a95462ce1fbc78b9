//! Turns failing events into dead letters when they exceed the age limit of `fail_at_most`.

use crate::{
    handler::MessageContext,
    origin::log,
    row::{ErrorClass, Failure},
    store::{OutboxStore, STORE_TIMEOUT, with_time_limit},
};
use std::time::Duration;

/// The age up to which a handler's events may keep failing or waiting for its circuit.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit {
    pub(super) limit: Duration,
    pub(super) age: fn(&MessageContext) -> Duration,
}

/// The time that remains until one event reaches the age limit of `fail_at_most`.
#[derive(Clone, Copy)]
pub(crate) struct AgeBudget {
    limit: Duration,
    left: Duration,
}

impl AgeLimit {
    /// Returns the time until a message reaches the age limit. If the message appears too old, the store is queried for
    /// the age of its row, because the period restarts when an operator has an old event delivered again.
    pub(crate) async fn left(self, store: &dyn OutboxStore, message: &MessageContext) -> AgeBudget {
        let mut age = (self.age)(message);
        if age >= self.limit {
            match with_time_limit(STORE_TIMEOUT, store.age_of(message.row().id)).await {
                Ok(stored) => age = stored.unwrap_or(age),
                Err(error) => {
                    log!(warn, %error, "the age of an event is unknown, so it isn't given up yet");
                    age = Duration::ZERO;
                }
            }
        }
        AgeBudget { limit: self.limit, left: self.limit.saturating_sub(age) }
    }
}

impl AgeBudget {
    pub(crate) fn is_over(self) -> bool {
        self.left.is_zero()
    }

    /// Makes a retryable failure terminal if the event has reached the age limit. Otherwise caps the delay of an
    /// `unavailable` failure at the remaining time.
    pub(crate) fn apply(self, failure: Failure) -> Failure {
        if failure.class.is_final() || matches!(failure.class, ErrorClass::Paused | ErrorClass::LeaseExpired)
        {
            return failure;
        }
        if self.is_over() {
            let text = format!("{}; given up after {:?}", failure.error, self.limit);
            return Failure::new(ErrorClass::Terminal, &text);
        }
        if failure.class != ErrorClass::Unavailable {
            return failure;
        }
        Failure { retry_after: failure.retry_after.map(|wait| wait.min(self.left)), ..failure }
    }
}
