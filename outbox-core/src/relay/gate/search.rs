//! Chooses probes among the claimed rows of a handler whose circuit is open.
//!
//! The handler may fail for only some events, such as those of one customer. So besides the probe after each pause, there are
//! *early probes*: the newest row of each claim, a sample of the others, and, one by one, each of the newest rows that the circuit
//! has seen. They are limited to one call in each `CircuitPolicy::base` after the first hundred.

use super::circuit::{Circuit, Opening, Probe};
use crate::{
    event::MessageId,
    row::{ClaimedRow, RowId},
    tuning::{EARLY_PROBES, MAX_REMEMBERED, NEWEST_OF_A_SLOT, PATIENCE, ROWS_OF_A_PROBE},
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// What a row does that was claimed while the circuit of its handler was open.
#[derive(Debug)]
pub(in crate::relay) enum Role {
    Probe(Probe),
    /// It waits a moment for the results of the probes, and is called if one succeeds.
    Follower(Opening),
}

/// Sorts rows from the oldest event to the newest. Deliveries get their ids in the order in which the other handlers have ended,
/// so they are sorted by the times of their events, and by their message ids, which usually grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::relay) enum Rank {
    Delivery(DateTime<Utc>, MessageId),
    /// A handler with both kinds of rows isn't independent, so its deliveries are left from the past.
    Event(RowId),
}

impl Rank {
    pub(in crate::relay) fn of(row: &ClaimedRow) -> Self {
        if row.id.is_delivery() {
            Self::Delivery(row.envelope.occurred_at, row.envelope.message_id)
        } else {
            Self::Event(row.id)
        }
    }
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
    highest: u64,
    /// Rows that were claimed just before the circuit opened, and come back soon. They are new too.
    unseen: BTreeSet<RowId>,
    /// The newest rows, each with whether it has been called. Uncalled rows come back soon, to be probes.
    newest: BTreeMap<Rank, bool>,
    most_newest: usize,
}

impl Search {
    /// `slots` is the relay's concurrency.
    pub(super) fn new(interval: Duration, share: usize, slots: usize) -> Self {
        Self {
            interval: Some(interval),
            share,
            paid_until: Instant::now(),
            highest: 0,
            unseen: BTreeSet::new(),
            newest: BTreeMap::new(),
            most_newest: slots.saturating_mul(NEWEST_OF_A_SLOT).min(EARLY_PROBES as usize),
        }
    }

    pub(super) fn stop_early_probes(&mut self) {
        self.interval = None;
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

    pub(super) fn tried(&mut self, row: &ClaimedRow) {
        self.newest.entry(Rank::of(row)).and_modify(|is_tried| *is_tried = true);
    }

    /// How long a row waits until it can be a probe. `None` unless it is an uncalled row of `newest`.
    pub(super) fn until_probe(&self, circuit: &Circuit, row: &ClaimedRow) -> Option<Duration> {
        let rank = Rank::of(row);
        if *self.newest.get(&rank)? {
            return None;
        }
        let Some(interval) = self.interval.filter(|_| !circuit.is_held()) else {
            return Some(circuit.until_due());
        };
        let place = self.newest.range(rank..).filter(|(_, is_tried)| !**is_tried).count();
        let paid_until = self.paid_until.max(Instant::now()) + interval * u32::try_from(place).ok()?;
        let wait = paid_until.saturating_duration_since(Instant::now() + interval * EARLY_PROBES);
        Some(wait.max(interval.min(PATIENCE)))
    }

    /// Returns the role of each row. At most `most` are probes.
    pub(super) fn choose(&mut self, circuit: &Circuit, rows: &[&ClaimedRow], most: usize) -> Vec<Role> {
        let mut untried: Vec<_> = (0..rows.len()).filter(|place| rows[*place].attempts <= 1).collect();
        untried.sort_unstable_by_key(|place| std::cmp::Reverse(Rank::of(rows[*place])));
        let mut candidates = self.candidates(circuit, rows, &untried).into_iter().take(most);
        let mut probes = Vec::new();
        if let Some(probe) = circuit.scheduled_probe() {
            let any = || fastrand::choice(&untried).copied().unwrap_or_else(|| fastrand::usize(..rows.len()));
            probes.push((candidates.next().unwrap_or_else(any), probe));
        }
        let (could_probe, mut early) = (self.may_probe_early(circuit), 0);
        for place in candidates {
            if !self.may_probe_early(circuit) {
                break;
            }
            probes.push((place, circuit.early_probe()));
            self.pay(1);
            early += 1;
        }
        // Claims cost too, so a large backlog is looked through slowly.
        if could_probe {
            self.pay(rows.len().div_ceil(100).saturating_sub(early));
        }
        let mut roles: Vec<_> = rows.iter().map(|_| Role::Follower(circuit.opening())).collect();
        for (place, probe) in probes {
            roles[place] = Role::Probe(probe);
        }
        roles
    }

    /// Notes the `untried` rows, which are sorted from the newest. Returns the rows that are worth a probe: first a sample of
    /// the new rows, and then the rows that have come back and are still uncalled in `newest`.
    fn candidates(&mut self, circuit: &Circuit, rows: &[&ClaimedRow], untried: &[usize]) -> Vec<usize> {
        let id = |place: &usize| rows[*place].id.0.unsigned_abs();
        let (new, known): (Vec<usize>, Vec<usize>) = untried
            .iter()
            .partition(|place| self.unseen.remove(&rows[**place].id) || id(place) > self.highest);
        self.highest = new.iter().map(id).fold(self.highest, u64::max);
        for place in untried {
            self.newest.entry(Rank::of(rows[*place])).or_insert(false);
        }
        while self.newest.len() > self.most_newest {
            self.newest.pop_first();
        }
        let spacing =
            new.len().div_ceil(self.share.saturating_sub(circuit.probes()).max(1)).max(ROWS_OF_A_PROBE);
        let back = known.into_iter().filter(|place| self.newest.get(&Rank::of(rows[*place])) == Some(&false));
        new.into_iter().step_by(spacing).chain(back).collect()
    }
}
