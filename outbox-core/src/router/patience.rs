//! Gives up events that a handler has failed for too long.

use crate::{
    handler::MessageContext,
    row::{ErrorClass, Failure},
    store::{OutboxStore, STORE_TIMEOUT, with_time_limit},
};
use chrono::{DateTime, Utc};
use std::time::Duration;

/// How long the events of a handler may fail or wait for its circuit.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    pub(super) limit: Duration,
    pub(super) age: fn(&MessageContext) -> Duration,
}

/// What is left of the limit for one event.
#[derive(Clone, Copy)]
pub(crate) struct PatienceLeft {
    limit: Duration,
    left: Duration,
}

impl Patience {
    /// A replay or a catch-up starts the time anew, which only the store knows. It is asked when the message seems too old.
    pub(crate) async fn left(
        self,
        store: &impl OutboxStore,
        message: &MessageContext,
        now: Option<DateTime<Utc>>,
    ) -> PatienceLeft {
        let mut age = (self.age)(message);
        if age >= self.limit {
            match with_time_limit(STORE_TIMEOUT, store.age_of(message.row().id, now)).await {
                Ok(stored) => age = stored.unwrap_or(age),
                Err(error) => {
                    tracing::warn!(%error, "the age of an event is unknown, so it isn't given up yet");
                    age = Duration::ZERO;
                }
            }
        }
        PatienceLeft { limit: self.limit, left: self.limit.saturating_sub(age) }
    }
}

impl PatienceLeft {
    pub(crate) fn is_over(self) -> bool {
        self.left.is_zero()
    }

    /// Makes the failure of an event final if the event is too old. Otherwise a wait ends in time.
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
