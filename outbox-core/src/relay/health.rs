//! Health of a relay.

use crate::{clock::now, tuning::STALLED_AFTER};
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// Reports the health of a relay; see [`Relay::health`](super::Relay::health). Clones share the state.
///
/// It returns the last known state without waiting.
#[derive(Clone, Debug, Default)]
pub struct RelayHealth(Arc<Mutex<State>>);

/// The health of a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HealthStatus {
    /// It runs, the database responds, and events can be delivered.
    Working,
    /// It isn't running: it wasn't started, was stopped, or its task was dropped or panicked.
    Stopped,
    /// A database operation fails, or a consumer can't receive messages. It keeps trying.
    Failing {
        /// Since when.
        since: Instant,
        /// The last error.
        error: String,
    },
    /// One step of its loop has taken more than 15 s, because the database doesn't respond or a handler blocks the
    /// thread.
    Stalled {
        /// Since when.
        since: Instant,
    },
    /// It runs, but none of its events can be delivered: each is paused, or waits for a handler or a destination that is
    /// down, or for a program that isn't running. It continues by itself when that ends.
    Blocked {
        /// Since when.
        since: Instant,
        /// Why the first event waits.
        reason: String,
    },
}

#[derive(Debug, Default)]
struct State {
    running: u32,
    /// Failing operations, with the time of the first error and the text of the last one.
    failing: BTreeMap<&'static str, (Instant, String)>,
    busy_since: Option<Instant>,
    blocked: Option<(Instant, String)>,
}

impl RelayHealth {
    /// The current health.
    pub fn status(&self) -> HealthStatus {
        let state = self.lock();
        if state.running == 0 {
            return HealthStatus::Stopped;
        }
        if let Some(since) = state.busy_since.filter(|since| now().duration_since(*since) > STALLED_AFTER) {
            return HealthStatus::Stalled { since };
        }
        match state.failing.values().min_by_key(|(since, _)| *since) {
            Some((since, error)) => HealthStatus::Failing { since: *since, error: error.clone() },
            None => match state.blocked.clone() {
                Some((since, reason)) => HealthStatus::Blocked { since, reason },
                None => HealthStatus::Working,
            },
        }
    }

    /// Whether the relay is [working](HealthStatus::Working). Use it for alerts, not for probes that restart the process:
    /// it is also `false` during a pause or an outage, after which the relay continues by itself.
    pub fn is_healthy(&self) -> bool {
        self.status() == HealthStatus::Working
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The relay counts as running until the result is dropped.
    pub(crate) fn started(&self) -> Started {
        self.lock().running += 1;
        Started(self.clone())
    }

    /// Records the result of an operation. It counts as failing until the same one succeeds, because
    /// a relay on a read-only standby can read but not claim.
    pub(crate) fn record<T, E: Display>(&self, operation: &'static str, result: &Result<T, E>) {
        let mut state = self.lock();
        match result {
            Ok(_) => drop(state.failing.remove(operation)),
            Err(error) => {
                let since = state.failing.get(operation).map_or_else(now, |(since, _)| *since);
                state.failing.insert(operation, (since, error.to_string()));
            }
        }
    }

    /// Records why nothing can be delivered, if that is so.
    pub(crate) fn blocked(&self, reason: Option<String>) {
        let mut state = self.lock();
        let since = state.blocked.as_ref().map_or_else(now, |(since, _)| *since);
        state.blocked = reason.map(|reason| (since, reason));
    }

    /// Marks the start or the end of a step of the relay's loop.
    pub(crate) fn busy(&self, busy: bool) {
        self.lock().busy_since = busy.then(now);
    }
}

#[derive(Debug)]
pub(crate) struct Started(RelayHealth);

impl Drop for Started {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.running = state.running.saturating_sub(1);
        state.busy_since = None;
        state.blocked = None;
        state.failing.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{StoreError, StoreErrorKind};
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_relay_is_stalled_if_one_step_takes_too_long() {
        let health = RelayHealth::default();
        let _started = health.started();
        health.busy(true);
        tokio::time::advance(STALLED_AFTER).await;
        assert!(health.is_healthy());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(matches!(health.status(), HealthStatus::Stalled { .. }));
        health.busy(false);
        assert!(health.is_healthy());
    }

    #[test]
    fn a_relay_is_healthy_while_it_runs_and_the_database_responds() {
        let health = RelayHealth::default();
        assert_eq!(health.status(), HealthStatus::Stopped);
        let started = health.started();
        assert!(health.is_healthy());
        health.record::<(), _>("claim", &Err(StoreError::new(StoreErrorKind::Unavailable, "away")));
        assert!(matches!(health.status(), HealthStatus::Failing { error, .. } if error.contains("away")));
        health.record::<_, StoreError>("read what is paused", &Ok(()));
        assert!(!health.is_healthy(), "claims still fail");
        health.record::<_, StoreError>("claim", &Ok(()));
        assert!(health.is_healthy());
        drop(started);
        assert_eq!(health.status(), HealthStatus::Stopped);
    }
}
