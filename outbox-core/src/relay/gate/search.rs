//! Chooses probes among the claimed rows of a handler whose circuit is open.
//!
//! The handler may fail for only some events, such as those of one customer. So besides the probe after each pause, the newest
//! row of each claim is tried, and a sample of the others. That needs rows which the circuit hasn't seen before, and is limited to
//! one call in each `CircuitPolicy::base` after the first hundred.

use super::circuit::{Circuit, Opening, Probe};
use crate::{
    row::{ClaimedRow, RowId},
    tuning::{EARLY_PROBES, MAX_REMEMBERED, ROWS_OF_A_PROBE},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// What a row does that was claimed while the circuit of its handler was open.
#[derive(Debug)]
pub(in crate::relay) enum Role {
    Probe(Probe),
    /// It waits a moment for the results of the probes, and is called if one succeeds.
    Follower(Opening),
}

#[derive(Debug)]
pub(super) struct Search {
    /// The time between two early probes. `None` if the handler gets no early probes.
    interval: Option<Duration>,
    /// The most probes of a claim. Twice as many can run at once.
    share: usize,
    /// Each early probe adds an interval. There can be another one until this is far ahead.
    paid_until: Instant,
    /// The highest id of the claims so far. Rows with higher ones are new.
    newest: u64,
    /// Rows that were claimed just before the circuit opened, and come back soon. They are new too.
    unseen: BTreeSet<RowId>,
}

impl Search {
    pub(super) fn new(interval: Option<Duration>, share: usize) -> Self {
        Self { interval, share, paid_until: Instant::now(), newest: 0, unseen: BTreeSet::new() }
    }

    /// Whether a claim could get a probe.
    pub(super) fn wants_rows(&self, circuit: &Circuit) -> bool {
        circuit.is_due() || self.may_probe_early(circuit)
    }

    fn may_probe_early(&self, circuit: &Circuit) -> bool {
        let is_paid = |interval| self.paid_until < Instant::now() + interval * EARLY_PROBES;
        self.interval.is_some_and(is_paid) && !circuit.is_held() && circuit.probes() < 2 * self.share
    }

    fn pay(&mut self, probes: usize) {
        let cost =
            self.interval.unwrap_or_default().saturating_mul(u32::try_from(probes).unwrap_or(u32::MAX));
        self.paid_until = self.paid_until.max(Instant::now()) + cost;
    }

    pub(super) fn add_unseen(&mut self, row: RowId) {
        if self.unseen.len() < MAX_REMEMBERED {
            self.unseen.insert(row);
        }
    }

    /// Returns the role of each row.
    pub(super) fn choose(&mut self, circuit: &Circuit, rows: &[&ClaimedRow]) -> Vec<Role> {
        let age = |place: &usize| rows[*place].id.0.unsigned_abs();
        let untried: Vec<_> = (0..rows.len()).filter(|place| rows[*place].attempts <= 1).collect();
        let mut new = untried.clone();
        new.retain(|place| self.unseen.remove(&rows[*place].id) || age(place) > self.newest);
        new.sort_unstable_by_key(|place| std::cmp::Reverse(age(place)));
        self.newest = new.first().map_or(0, age).max(self.newest);

        let mut roles: Vec<_> = rows.iter().map(|_| Role::Follower(circuit.opening())).collect();
        let spacing =
            new.len().div_ceil(self.share.saturating_sub(circuit.probes()).max(1)).max(ROWS_OF_A_PROBE);
        let mut sample = new.iter().copied().step_by(spacing);
        if let Some(probe) = circuit.scheduled_probe() {
            let any = || fastrand::choice(&untried).copied().unwrap_or_else(|| fastrand::usize(..rows.len()));
            roles[sample.next().unwrap_or_else(any)] = Role::Probe(probe);
        }
        let (could_probe, mut early) = (self.may_probe_early(circuit), 0);
        for place in sample {
            if !self.may_probe_early(circuit) {
                break;
            }
            roles[place] = Role::Probe(circuit.early_probe());
            self.pay(1);
            early += 1;
        }
        // Claims cost too, so a large backlog is looked through slowly.
        if could_probe {
            self.pay(rows.len().div_ceil(100).saturating_sub(early));
        }
        roles
    }
}
