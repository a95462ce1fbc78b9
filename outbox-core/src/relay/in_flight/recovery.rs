//! Schedules the recovery of rows of crashed relays, and drains the relay when such a row must run alone.
//!
//! A row runs alone only in a relay that has been up for one lease, clamped to 10 to 30 seconds. The relay stops claiming until its
//! other calls have ended, for at most one lease or 30 seconds. If calls remain, it works normally for the same time and tries
//! again. After the third wait, the row runs alongside them.

use crate::tuning::{
    BUSY_RECOVERY_INTERVAL, CONTROL_INTERVAL, MAX_DRAIN_ATTEMPTS, MAX_DRAIN_TIME, MIN_ISOLATION_UPTIME,
    MIN_RECOVERY_INTERVAL,
};
use std::time::Duration;
use tokio::time::Instant;

/// How much work a relay has in flight. An event whose handler may have crashed the process is retried while the relay
/// handles nothing else, so that another crash identifies that event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayLoad {
    /// All claimed rows are handled and marked, except for rows that another transaction has locked.
    Idle,
    /// Rows are being handled, but none was recovered from a crash. The results of all finished rows are stored.
    NoSuspects,
    /// Rows that were recovered from a crash are being handled, or the results of finished rows aren't stored yet.
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IsolationState {
    /// The relay works as usual.
    Normal,
    /// The relay claims nothing until it is idle or `until` has passed, so that a row suspected of causing crashes can
    /// run alone.
    Draining { until: Instant },
    /// A row that is suspected of causing crashes is running alone, and nothing else is claimed.
    Alone,
}

#[derive(Debug)]
pub(crate) struct RecoverySchedule {
    state: IsolationState,
    next: Instant,
    interval: Duration,
    /// The extra delay between checks for rows of crashed relays while this relay is idle.
    idle_delay: Duration,
    /// Whether the last recovery may have left rows of crashed relays unclaimed.
    has_more: bool,
    drain: Duration,
    no_drain_before: Instant,
    /// The number of consecutive attempts to drain the relay, including the current attempt.
    drains: u32,
}

impl RecoverySchedule {
    pub(crate) fn new(lease: Duration) -> Self {
        let now = Instant::now();
        let interval = (lease / 4).clamp(MIN_RECOVERY_INTERVAL, CONTROL_INTERVAL);
        Self {
            state: IsolationState::Normal,
            next: now,
            interval,
            idle_delay: Duration::ZERO,
            has_more: true,
            drain: lease.min(MAX_DRAIN_TIME),
            no_drain_before: now,
            drains: 0,
        }
    }

    /// Creates the crash recovery schedule of a relay that has just started. Rows suspected of causing crashes aren't
    /// run in isolation before [`MIN_ISOLATION_UPTIME`] has passed.
    pub(crate) fn at_startup(lease: Duration, poll_max: Duration) -> Self {
        Self {
            no_drain_before: Instant::now() + lease.clamp(MIN_ISOLATION_UPTIME, MAX_DRAIN_TIME),
            idle_delay: poll_max.saturating_sub(CONTROL_INTERVAL),
            ..Self::new(lease)
        }
    }

    pub(crate) fn allows_claims(&self) -> bool {
        self.state == IsolationState::Normal
    }

    /// Whether the last recovery has left no rows, and the relay neither drains nor has calls to watch.
    pub(crate) fn expects_nothing(&self, load: RelayLoad) -> bool {
        self.allows_claims() && !self.has_more && load == RelayLoad::Idle
    }

    /// Returns when to check next for rows of crashed relays. A draining relay checks as soon as it is idle.
    pub(crate) fn due(&self, load: RelayLoad) -> Option<Instant> {
        match self.state {
            IsolationState::Normal if load == RelayLoad::Idle && !self.has_more => {
                Some(self.next + self.idle_delay)
            }
            IsolationState::Normal => Some(self.next),
            IsolationState::Draining { until } => {
                Some(if load == RelayLoad::Idle { Instant::now() } else { until })
            }
            IsolationState::Alone => (load != RelayLoad::Busy).then(Instant::now),
        }
    }

    /// Begins a check for rows of crashed relays. Returns whether this relay is drained, so that it can run a row in
    /// isolation to test whether the row causes crashes.
    pub(crate) fn begin(&mut self, load: RelayLoad) -> bool {
        let IsolationState::Draining { .. } = std::mem::replace(&mut self.state, IsolationState::Normal)
        else {
            return false;
        };
        // A relay with long calls may never be idle. Those calls had no part in the crashes, so the row eventually runs
        // alongside them.
        let is_drained =
            load == RelayLoad::Idle || (load == RelayLoad::NoSuspects && self.drains >= MAX_DRAIN_ATTEMPTS);
        if is_drained {
            self.drains = 0;
        } else {
            self.no_drain_before = Instant::now() + self.drain;
        }
        is_drained
    }

    /// Suspends claims so that a row suspected of causing crashes can run alone. Does nothing if the relay has just
    /// started, or has just failed to become idle in time.
    pub(crate) fn begin_drain(&mut self) {
        let now = Instant::now();
        if self.state == IsolationState::Normal && now >= self.no_drain_before {
            let is_same_row = now < self.no_drain_before + MAX_DRAIN_TIME;
            self.drains = if is_same_row { self.drains + 1 } else { 1 };
            self.state = IsolationState::Draining { until: now + self.drain };
        }
    }

    /// Records that a row suspected of causing crashes was claimed to run alone, which suspends other claims.
    pub(crate) fn begin_isolation(&mut self) {
        self.state = IsolationState::Alone;
    }

    /// Schedules the next check for rows of crashed relays. The check comes sooner if such rows remain (`has_more`).
    pub(crate) fn schedule_next(&mut self, has_more: bool) {
        self.has_more = has_more;
        self.next = Instant::now() + if has_more { BUSY_RECOVERY_INTERVAL } else { self.interval };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_relay_drains_for_a_limited_time_to_run_a_row_alone() {
        let mut schedule = RecoverySchedule::new(Duration::from_secs(90));
        schedule.begin_drain();
        assert!(!schedule.allows_claims());
        let until = schedule.due(RelayLoad::NoSuspects).unwrap();
        assert_eq!(until - Instant::now(), MAX_DRAIN_TIME);
        tokio::time::advance(MAX_DRAIN_TIME).await;
        // A handler takes longer: the relay works for a while before it drains again.
        assert!(!schedule.begin(RelayLoad::NoSuspects));
        schedule.begin_drain();
        assert!(schedule.allows_claims());
        tokio::time::advance(MAX_DRAIN_TIME).await;
        schedule.begin_drain();
        assert!(schedule.begin(RelayLoad::Idle));
        schedule.begin_isolation();
        assert!(!schedule.allows_claims() && schedule.due(RelayLoad::Busy).is_none());
    }
}
