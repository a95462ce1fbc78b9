//! An open circuit: when its probes are made, and when the rows that it turns away come back.
//!
//! Probes need rows. So the rows come back one for each pause, and the rest after an hour. When a probe succeeds, the relay makes
//! them all due.

use crate::{
    router::CircuitPolicy,
    row::{ClaimedRow, RowId},
    tuning::{MAX_CIRCUIT_WAIT, PATIENCE},
};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::Instant;

/// Counts probes from when they are chosen until they have ended. Each holds a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Probes(Arc<()>);

impl Probes {
    pub(super) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// The right to call a handler although its circuit is open. If it is dropped unused, another row can get it.
#[derive(Debug)]
pub(in crate::relay) struct Probe {
    _counted: Probes,
    /// Whether a pause has ended for it. Only then its failure begins a longer one.
    is_scheduled: bool,
}

/// Tells one opening of a handler's circuit from a later one.
#[derive(Debug)]
pub(in crate::relay) struct Opening(Weak<()>);

#[derive(Debug)]
pub(super) struct Circuit {
    policy: CircuitPolicy,
    pause: Duration,
    /// When the next probe is due.
    due: Instant,
    /// Until when the handler has asked not to be called.
    held_until: Instant,
    probes: Probes,
    comebacks: Option<Comebacks>,
}

/// The plan for rows that are turned away at about the same time. Later rows get a new plan, because another relay or an operator
/// may have made the earlier ones due.
#[derive(Debug)]
struct Comebacks {
    planned_at: Instant,
    /// The row that is to come back for the next probe.
    first: RowId,
    last: Instant,
    step: Duration,
}

impl Comebacks {
    /// If the first row is here again, the others may have been made due too, and none is left for the next probe.
    fn holds_for(&self, row: RowId) -> bool {
        self.planned_at.elapsed() < PATIENCE && row != self.first
    }
}

impl Circuit {
    pub(super) fn open(policy: CircuitPolicy) -> Self {
        let now = Instant::now();
        let (pause, probes) = (policy.base, Probes::default());
        Self { policy, pause, due: now + shortest(pause), held_until: now, probes, comebacks: None }
    }

    pub(super) fn opening(&self) -> Opening {
        Opening(Arc::downgrade(&self.probes.0))
    }

    pub(super) fn is_of(&self, opening: &Opening) -> bool {
        opening.0.as_ptr() == Arc::as_ptr(&self.probes.0)
    }

    pub(super) fn probes(&self) -> usize {
        self.probes.count()
    }

    pub(super) fn is_due(&self) -> bool {
        self.probes() == 0 && Instant::now() >= self.due
    }

    pub(super) fn is_held(&self) -> bool {
        Instant::now() < self.held_until
    }

    /// The probe at the end of a pause, if that has come.
    pub(super) fn scheduled_probe(&self) -> Option<Probe> {
        self.is_due().then(|| Probe { _counted: self.probes.clone(), is_scheduled: true })
    }

    /// A probe during a pause.
    pub(super) fn early_probe(&self) -> Probe {
        Probe { _counted: self.probes.clone(), is_scheduled: false }
    }

    pub(super) fn probe_failed(&mut self, probe: &Probe) {
        if probe.is_scheduled {
            self.pause = self.pause.saturating_mul(2).min(self.policy.cap);
            self.due = self.due.max(Instant::now() + shortest(self.pause));
            self.comebacks = None;
        }
    }

    /// Makes no probe for a time that the handler has asked for.
    pub(super) fn hold(&mut self, requested: Duration) {
        self.held_until = self.held_until.max(Instant::now() + requested.min(MAX_CIRCUIT_WAIT));
        self.due = self.due.max(self.held_until);
    }

    /// The time until the next probe. If one is running or overdue, a short time.
    pub(super) fn until_due(&self) -> Duration {
        let left = self.due.saturating_duration_since(Instant::now());
        if left.is_zero() { self.pause.min(PATIENCE) } else { left }
    }

    /// Chooses how long a row waits.
    pub(super) fn comeback(&mut self, row: &ClaimedRow) -> Duration {
        let (now, until_due) = (Instant::now(), self.until_due());
        if let Some(plan) = self.comebacks.as_mut().filter(|plan| plan.holds_for(row.id)) {
            plan.step = plan.step.saturating_mul(2).min(self.policy.cap);
            plan.last = (plan.last + shortest(plan.step)).min(now + MAX_CIRCUIT_WAIT);
            return plan.last.saturating_duration_since(now).max(until_due);
        }
        self.comebacks =
            Some(Comebacks { planned_at: now, first: row.id, last: now + until_due, step: self.pause });
        // Of the rows that come back for a probe, a random one is first, so that a row which always fails isn't every probe.
        // Rows that have used attempts can be the reason themselves, and come after the others.
        let lateness = fastrand::f64() + if row.attempts > 1 { 1.0 } else { 0.0 };
        until_due + (self.pause / 8).mul_f64(lateness)
    }

    /// The waiting rows were made due.
    pub(super) fn forget_comebacks(&mut self) {
        self.comebacks = None;
    }
}

/// A probe is made in the last quarter of its pause, whenever a row comes back.
fn shortest(pause: Duration) -> Duration {
    pause * 3 / 4
}
