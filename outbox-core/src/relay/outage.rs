//! Limits the attempts to reach a database that is down. All tasks of a relay share the limit.

use crate::{
    store::{StoreError, StoreErrorKind},
    tuning::{MAX_STORE_BACKOFF, MIN_OUTAGE_BACKOFF},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The backoff for attempts to reach a database that is down. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutageBackoff(Arc<Mutex<BackoffState>>);

#[derive(Debug, Default)]
struct BackoffState {
    failures: u32,
    next: Option<Instant>,
}

impl OutageBackoff {
    /// Returns `due`, or the end of the current backoff if that is later.
    pub(crate) fn not_before(&self, due: Instant) -> Instant {
        self.0.lock().next.map_or(due, |next| next.max(due))
    }

    /// Whether the caller can use the database now. During an outage, one caller per backoff period can.
    pub(crate) fn may_try(&self) -> bool {
        let mut state = self.0.lock();
        match state.next {
            Some(next) if Instant::now() < next => false,
            Some(_) => {
                state.next = Some(Instant::now() + backoff(state.failures));
                true
            }
            None => true,
        }
    }

    /// Extends the backoff if `result` shows that the database is unreachable, and resets it otherwise.
    pub(crate) fn record<T>(&self, result: &Result<T, StoreError>) {
        let mut state = self.0.lock();
        if result.as_ref().is_err_and(|error| error.kind() == StoreErrorKind::Unavailable) {
            state.failures = state.failures.saturating_add(1);
            state.next = Some(Instant::now() + backoff(state.failures));
        } else {
            *state = BackoffState::default();
        }
    }
}

/// Returns the exponential backoff after `failures` failures. Up to 25% of jitter keeps relays from reconnecting
/// together.
fn backoff(failures: u32) -> Duration {
    let doubled =
        MIN_OUTAGE_BACKOFF.saturating_mul(1 << failures.saturating_sub(1).min(8)).min(MAX_STORE_BACKOFF);
    doubled.mul_f64(1.0 + 0.25 * fastrand::f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unavailable() -> Result<(), StoreError> {
        Err(StoreError::new(StoreErrorKind::Unavailable, "away"))
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_allows_at_most_one_attempt_a_second() {
        let outage = OutageBackoff::default();
        let mut attempts = 0;
        assert!(outage.may_try());
        outage.record(&unavailable());
        for _ in 0..600 * 100 {
            // Several tasks.
            for _ in 0..3 {
                if outage.may_try() {
                    attempts += 1;
                    outage.record(&unavailable());
                }
            }
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        // The wait grows to five seconds and a quarter. If it didn't grow, there would be nearly 500 attempts.
        assert!((96..=125).contains(&attempts), "{attempts}");
        outage.record(&Ok(()));
        let due = Instant::now();
        assert!(outage.may_try() && outage.may_try() && outage.not_before(due) == due);
    }

    #[tokio::test(start_paused = true)]
    async fn any_other_error_ends_the_outage() {
        let outage = OutageBackoff::default();
        outage.record(&unavailable());
        assert!(!outage.may_try());
        outage.record::<()>(&Err(StoreError::new(StoreErrorKind::Other, "refused")));
        assert!(outage.may_try());
    }
}
