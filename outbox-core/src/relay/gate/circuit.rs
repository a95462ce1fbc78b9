//! An open circuit: schedules its probes, and the retries of the rows that it rejects.
//!
//! Each probe needs a row. So one rejected row becomes due at the end of each backoff period, and the rest after an
//! hour. When a probe succeeds, the relay makes them all due.

use crate::{
    clock::circuit_time,
    router::CircuitPolicy,
    row::{ClaimedRow, RowId},
    tuning::{MAX_CIRCUIT_WAIT, SHORT_RETRY_DELAY},
};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::Instant;

/// Counts the probes that are planned or running. Each probe holds a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ProbeCounter(Arc<()>);

impl ProbeCounter {
    pub(super) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// Permission to call a handler although its circuit is open. If it is dropped unused, another row can get it.
#[derive(Debug)]
pub(in crate::relay) struct Probe {
    _counted: ProbeCounter,
    /// Whether this is the regular probe at the end of a backoff period. The failure of an early probe doesn't increase
    /// the backoff.
    is_scheduled: bool,
}

/// Identifies one period in which a handler's circuit is open.
#[derive(Debug)]
pub(in crate::relay) struct OpenPeriod(Weak<()>);

/// The state of a circuit breaker while it is open.
#[derive(Debug)]
pub(super) struct Circuit {
    policy: CircuitPolicy,
    backoff: Duration,
    /// When the next probe is due.
    due: Instant,
    /// The end of the delay that the handler requested with `retry_after`.
    held_until: Instant,
    probes: ProbeCounter,
    retry_schedule: Option<RetrySchedule>,
}

/// The retry times of rows that an open circuit rejects at about the same time. Later rows get a new schedule, because
/// another relay or an operator may have made the earlier rows due.
#[derive(Debug)]
struct RetrySchedule {
    created_at: Instant,
    /// The row that becomes due first, in time for the next test call through the open circuit.
    first: RowId,
    last: Instant,
    step: Duration,
}

impl RetrySchedule {
    /// Whether `row` can be appended to this schedule of retries. False if the schedule is stale, or if `row` is its
    /// first row: then all its rows may have been retried early, leaving none for the circuit's next test call.
    fn accepts(&self, row: RowId) -> bool {
        circuit_time() - self.created_at < SHORT_RETRY_DELAY && row != self.first
    }
}

impl Circuit {
    pub(super) fn open(policy: CircuitPolicy) -> Self {
        let now = circuit_time();
        let backoff = policy.base;
        let probes = ProbeCounter::default();
        Self {
            policy,
            backoff,
            due: now + earliest_probe(backoff),
            held_until: now,
            probes,
            retry_schedule: None,
        }
    }

    pub(super) fn open_period(&self) -> OpenPeriod {
        OpenPeriod(Arc::downgrade(&self.probes.0))
    }

    pub(super) fn is_in_period(&self, open_period: &OpenPeriod) -> bool {
        open_period.0.as_ptr() == Arc::as_ptr(&self.probes.0)
    }

    pub(super) fn probes(&self) -> usize {
        self.probes.count()
    }

    pub(super) fn is_due(&self) -> bool {
        self.probes() == 0 && circuit_time() >= self.due
    }

    pub(super) fn is_held(&self) -> bool {
        circuit_time() < self.held_until
    }

    /// Returns the regular probe, if the backoff has elapsed and no other probe is running.
    pub(super) fn scheduled_probe(&self) -> Option<Probe> {
        self.is_due().then(|| Probe { _counted: self.probes.clone(), is_scheduled: true })
    }

    /// Returns an additional probe, which doesn't wait for the backoff to elapse.
    pub(super) fn early_probe(&self) -> Probe {
        Probe { _counted: self.probes.clone(), is_scheduled: false }
    }

    pub(super) fn probe_failed(&mut self, probe: &Probe) {
        if probe.is_scheduled {
            self.backoff = self.backoff.saturating_mul(2).min(self.policy.cap);
            self.due = self.due.max(circuit_time() + earliest_probe(self.backoff));
            self.retry_schedule = None;
        }
    }

    /// Suspends probes for the delay that the handler has requested, up to [`MAX_CIRCUIT_WAIT`].
    pub(super) fn hold(&mut self, requested: Duration) {
        self.held_until = self.held_until.max(circuit_time() + requested.min(MAX_CIRCUIT_WAIT));
        self.due = self.due.max(self.held_until);
    }

    /// Returns the time until the next probe is due, or a short delay if a probe is running or overdue.
    pub(super) fn until_due(&self) -> Duration {
        let left = self.due.saturating_duration_since(circuit_time());
        if left.is_zero() { self.backoff.min(SHORT_RETRY_DELAY) } else { left }
    }

    /// Schedules the retry of a rejected row, and returns its delay.
    pub(super) fn schedule_retry(&mut self, row: &ClaimedRow) -> Duration {
        let now = circuit_time();
        let until_due = self.until_due();
        if let Some(schedule) = self.retry_schedule.as_mut().filter(|schedule| schedule.accepts(row.id)) {
            schedule.step = schedule.step.saturating_mul(2).min(self.policy.cap);
            schedule.last = (schedule.last + earliest_probe(schedule.step)).min(now + MAX_CIRCUIT_WAIT);
            return schedule.last.saturating_duration_since(now).max(until_due);
        }
        self.retry_schedule =
            Some(RetrySchedule { created_at: now, first: row.id, last: now + until_due, step: self.backoff });
        // Jitter decides which row is due first, so that a row which always fails isn't every probe. Rows that have
        // used attempts may themselves be the cause, and come after the others.
        let jitter = fastrand::f64() + if row.attempts > 1 { 1.0 } else { 0.0 };
        until_due + (self.backoff / 8).mul_f64(jitter)
    }

    /// Forgets the retry times given to rejected rows, after all those rows were made due ahead of schedule.
    pub(super) fn reset_retry_schedule(&mut self) {
        self.retry_schedule = None;
    }
}

/// Returns the time after which an open circuit allows its next test call: three quarters of `backoff`.
fn earliest_probe(backoff: Duration) -> Duration {
    backoff * 3 / 4
}
