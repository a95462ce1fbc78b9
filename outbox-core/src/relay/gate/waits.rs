//! Why and how long a row waits without using an attempt.
//!
//! The wait is only a fallback. When the handler can be called again, the relay makes all its rows due with
//! `OutboxStore::retry_failing`.

use crate::{
    clock::circuit_time,
    row::{ErrorClass, Failure, NOT_CALLED},
    tuning::{
        LOG_REPEAT_INTERVAL, MAX_DESTINATION_BACKOFF, MAX_POSTPONEMENT, MIN_PAUSED_WAIT, RETRY_SPACING,
        SHORT_RETRY_DELAY,
    },
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Builds the failure for a row that got no slot or permit, or whose relay is stopping. It has no delay, so any relay
/// can retry the row immediately.
pub(in crate::relay) fn not_started() -> Failure {
    circuit_failure(&format!("{NOT_CALLED}the relay was too busy, or it stopped before"), Duration::ZERO)
}

/// Builds a failure that postpones a row by `wait` without using an attempt.
pub(super) fn circuit_failure(text: &str, wait: Duration) -> Failure {
    Failure { retry_after: Some(wait), ..Failure::new(ErrorClass::Unavailable, text) }
}

/// A reason to postpone a row, other than an open circuit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait<'a> {
    /// An operator has paused the handler.
    Paused,
    /// The handler works, but not for this event. The wait doubles with each claim of the row.
    SingleEvent { error: &'a str, claims: i64 },
    /// Slow calls use up the concurrency limit of the row's tenant. `tenants` counts the slow or failing tenants.
    SlowTenant { tenant: &'a str, tenants: u32 },
}

/// Spreads the due times of the postponed rows of one handler or tenant.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The end of each time window over which postponed rows are spread. Rows with [`Wait::SingleEvent`] have a window
    /// for each backoff step, so that old rows don't delay new rows. All other rows share the key `None`.
    until: BTreeMap<Option<Duration>, Instant>,
    logged_at: Option<Instant>,
}

impl Waits {
    /// Builds the failure that postpones a row. The delay is random, within a window that grows with each postponed
    /// row.
    pub(super) fn add(&mut self, wait: Wait<'_>) -> Failure {
        let (failure, shortest, interval) = match wait {
            Wait::Paused => (
                Failure::new(ErrorClass::Paused, &format!("{NOT_CALLED}an operator paused it")),
                MIN_PAUSED_WAIT,
                RETRY_SPACING,
            ),
            Wait::SingleEvent { error, claims } => {
                let doubled = Duration::from_secs(1 << (claims - 1).clamp(0, 8)).min(MAX_DESTINATION_BACKOFF);
                // These rows are spaced more widely: each retry costs a call, and one success makes the other rows due.
                (Failure::new(ErrorClass::Unavailable, error), doubled, RETRY_SPACING * 10)
            }
            Wait::SlowTenant { tenant, tenants } => {
                let text = format!("{NOT_CALLED}other calls for {tenant:?} are slow");
                (Failure::new(ErrorClass::Unavailable, &text), SHORT_RETRY_DELAY, RETRY_SPACING * tenants)
            }
        };
        let group = matches!(wait, Wait::SingleEvent { .. }).then_some(shortest);
        let now = circuit_time();
        let last = self.until.get(&group).map_or(now, |last| *last + interval);
        let last = last.min(now + MAX_POSTPONEMENT).max(now + 2 * shortest);
        self.until.insert(group, last);
        let delay = shortest + last.saturating_duration_since(now + shortest).mul_f64(fastrand::f64());
        Failure { retry_after: Some(delay), only_this_event: !matches!(wait, Wait::Paused), ..failure }
    }

    /// Returns true at most once per [`LOG_REPEAT_INTERVAL`], to throttle the warning about a postponed event.
    pub(super) fn should_log(&mut self) -> bool {
        let should_log = self.logged_at.is_none_or(|last| last.elapsed() >= LOG_REPEAT_INTERVAL);
        if should_log {
            self.logged_at = Some(Instant::now());
        }
        should_log
    }

    /// Resets the time windows over which retries are spread, after all postponed rows were made due ahead of schedule.
    pub(super) fn clear(&mut self) {
        self.until.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rows_of_a_paused_handler_come_back_one_by_one() {
        let mut waits = Waits::default();
        let waits: Vec<_> = (0..1_000).filter_map(|_| waits.add(Wait::Paused).retry_after).collect();
        let longest = waits.iter().max().copied().unwrap_or_default();
        assert!(longest > MIN_PAUSED_WAIT + 1_000 * RETRY_SPACING, "{longest:?}");
        assert!(waits.iter().all(|wait| *wait >= MIN_PAUSED_WAIT));
    }
}
