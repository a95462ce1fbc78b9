//! Health of a relay.

use crate::{clock::now, origin::Origin, tuning::STALLED_AFTER};
use parking_lot::Mutex;
use serde::{Serialize, Serializer};
use std::{fmt::Display, mem::DropGuard, sync::Arc, time::Instant};

/// Reports the health of a relay; see [`Relay::health`](super::Relay::health). Clones share the state.
///
/// Its methods return the last known state without waiting. It serializes as its current [`HealthStatus`], with the key
/// `shard` if it has one.
#[derive(Clone, Debug, Default)]
pub struct RelayHealth(Arc<Mutex<HealthState>>);

/// The health of a relay.
///
/// It serializes as `{"status":"working"}`, or as `{"status":"failing","for_seconds":12,"error":"…"}` with the fields of its
/// variant. An error or a reason can name hosts, tables and handlers, so a public route should show only
/// [`as_str`](Self::as_str).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HealthStatus {
    /// The relay is running, the database responds, and events can be delivered.
    Working,
    /// The relay isn't running: it wasn't started, was stopped, or its task was dropped or panicked.
    Stopped,
    /// A database operation fails, or a consumer can't receive messages. The relay keeps retrying. It is also the status while
    /// the check for [risks](crate::SetupRisk) is incomplete, or has found one since the start.
    Failing {
        /// When the failures began.
        since: Instant,
        /// The last error.
        error: String,
    },
    /// One step of the relay's loop has taken more than 15 s, because the database doesn't respond or a handler blocks
    /// the thread.
    Stalled {
        /// When the stalled step began.
        since: Instant,
    },
    /// The relay is running, but none of its events can be delivered: each is paused, or waits for a handler or a
    /// destination that is down, or for a program that isn't running. The relay resumes by itself when the cause is
    /// gone.
    Blocked {
        /// When the relay became blocked.
        since: Instant,
        /// Why the first of the relay's event types can't be delivered.
        reason: String,
    },
}

impl HealthStatus {
    /// Returns the name of the status: `working`, `stopped`, `failing`, `stalled` or `blocked`.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Stopped => "stopped",
            Self::Failing { .. } => "failing",
            Self::Stalled { .. } => "stalled",
            Self::Blocked { .. } => "blocked",
        }
    }

    fn severity(&self) -> u8 {
        match self {
            Self::Working => 0,
            Self::Blocked { .. } => 1,
            Self::Failing { .. } => 2,
            Self::Stalled { .. } => 3,
            Self::Stopped => 4,
        }
    }
}

#[derive(Serialize)]
struct SerializedStatus<'a> {
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    for_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a String>,
}

impl Serialize for HealthStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (since, error, reason) = match self {
            Self::Working | Self::Stopped => (None, None, None),
            Self::Failing { since, error } => (Some(since), Some(error), None),
            Self::Stalled { since } => (Some(since), None, None),
            Self::Blocked { since, reason } => (Some(since), None, Some(reason)),
        };
        let for_seconds = since.map(|since| now().duration_since(*since).as_secs());
        SerializedStatus { status: self.as_str(), for_seconds, error, reason }.serialize(serializer)
    }
}

#[derive(Serialize)]
struct HealthOfShard {
    shard: String,
    #[serde(flatten)]
    status: HealthStatus,
}

impl Serialize for RelayHealth {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.shard() {
            Some(shard) => HealthOfShard { shard, status: self.status() }.serialize(serializer),
            None => self.status().serialize(serializer),
        }
    }
}

#[derive(Debug, Default)]
struct HealthState {
    running: u32,
    /// Failing operations, in the order of their last errors.
    failing: Vec<Failing>,
    busy_since: Option<Instant>,
    blocked: Option<(Instant, String)>,
    /// The relays and consumers that this health combines. If there are any, the other fields are unused.
    parts: Vec<RelayHealth>,
    shard: Option<String>,
    /// Whether it belongs to a task that delivers nothing, so that only its failures count in a combined health.
    is_only_for_failures: bool,
}

#[derive(Debug)]
struct Failing {
    operation: &'static str,
    /// The time of the operation's first error since its last success.
    since: Instant,
    /// The message of the operation's latest error.
    error: String,
}

impl RelayHealth {
    /// Combines the health of several relays. Without any, it is `Stopped`.
    pub(crate) fn of_all(parts: Vec<Self>) -> Self {
        Self(Arc::new(Mutex::new(HealthState {
            parts,
            shard: Origin::current().shard.clone(),
            ..HealthState::default()
        })))
    }

    /// Creates the health of a task that delivers nothing.
    pub(crate) fn only_for_failures() -> Self {
        Self(Arc::new(Mutex::new(HealthState { is_only_for_failures: true, ..HealthState::default() })))
    }

    /// The status that this part contributes to a combined health.
    fn status_of_part(&self) -> Option<HealthStatus> {
        let status = self.status();
        (matches!(status, HealthStatus::Failing { .. }) || !self.0.lock().is_only_for_failures)
            .then_some(status)
    }

    /// The current health. For a relay that was started with consumers, it is the worst status among them.
    pub fn status(&self) -> HealthStatus {
        let state = self.0.lock();
        if let Some(worst) =
            state.parts.iter().filter_map(Self::status_of_part).max_by_key(HealthStatus::severity)
        {
            return worst;
        }
        if state.running == 0 {
            return HealthStatus::Stopped;
        }
        if let Some(since) = state.busy_since.filter(|since| now().duration_since(*since) > STALLED_AFTER) {
            return HealthStatus::Stalled { since };
        }
        // During an outage, most operations are postponed, so their errors may be out of date.
        match state.failing.iter().map(|failing| failing.since).min().zip(state.failing.last()) {
            Some((since, last)) => HealthStatus::Failing { since, error: last.error.clone() },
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

    /// The name that `StartOptions::shard` has set.
    pub fn shard(&self) -> Option<String> {
        self.0.lock().shard.clone()
    }

    /// Reports the relay as running until the returned guard is dropped.
    pub(crate) fn started(&self) -> impl Drop + use<> {
        self.0.lock().running += 1;
        DropGuard::new(self.clone(), |health| {
            let mut state = health.0.lock();
            state.running = state.running.saturating_sub(1);
            state.busy_since = None;
            state.blocked = None;
            state.failing.clear();
        })
    }

    /// Records the result of an operation. A failure is cleared only by a success of the same operation, because a
    /// relay on a read-only standby can read but not claim.
    pub(crate) fn record<T, E: Display>(&self, operation: &'static str, result: &Result<T, E>) {
        let mut state = self.0.lock();
        let index = state.failing.iter().position(|failing| failing.operation == operation);
        let since = index.map(|index| state.failing.remove(index).since);
        if let Err(error) = result {
            state.failing.push(Failing {
                operation,
                since: since.unwrap_or_else(now),
                error: error.to_string(),
            });
        }
    }

    /// Clears the failure of an operation that has no work left, and so has no chance to succeed.
    pub(crate) fn clear_failure(&self, operation: &'static str) {
        self.0.lock().failing.retain(|failing| failing.operation != operation);
    }

    /// Sets the reason why no event can be delivered. `None` clears it.
    pub(crate) fn set_blocked(&self, reason: Option<String>) {
        let mut state = self.0.lock();
        let since = state.blocked.as_ref().map_or_else(now, |(since, _)| *since);
        state.blocked = reason.map(|reason| (since, reason));
    }

    /// Records the start or the end of a step of the relay's loop, so that stalls can be detected.
    pub(crate) fn set_busy(&self, busy: bool) {
        self.0.lock().busy_since = busy.then(now);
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
        health.set_busy(true);
        tokio::time::advance(STALLED_AFTER).await;
        assert!(health.is_healthy());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(matches!(health.status(), HealthStatus::Stalled { .. }));
        health.set_busy(false);
        assert!(health.is_healthy());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_has_the_time_of_the_first_error_and_the_text_of_the_last() {
        let health = RelayHealth::default();
        let since = now();
        let _started = health.started();
        for (operation, error) in [("purge", "refused"), ("claim", "read-only"), ("purge", "locked")] {
            health.record::<(), _>(operation, &Err(error));
            assert_eq!(health.status(), HealthStatus::Failing { since, error: error.to_owned() });
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_status_serializes_with_its_name_its_age_and_its_cause() {
        let health = RelayHealth::default();
        let json = || serde_json::to_string(&health).unwrap();
        assert_eq!(json(), r#"{"status":"stopped"}"#);
        let _started = health.started();
        assert_eq!(json(), r#"{"status":"working"}"#);
        health.set_blocked(Some("paused".to_owned()));
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(json(), r#"{"status":"blocked","for_seconds":3,"reason":"paused"}"#);
        health.record::<(), _>("claim", &Err("refused"));
        assert_eq!(json(), r#"{"status":"failing","for_seconds":0,"error":"refused"}"#);
        health.set_busy(true);
        tokio::time::advance(Duration::from_mins(1)).await;
        assert_eq!(json(), r#"{"status":"stalled","for_seconds":60}"#);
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
