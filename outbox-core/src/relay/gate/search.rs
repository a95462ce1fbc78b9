//! Chooses probes among the claimed rows of a handler whose circuit is open.
//!
//! The handler may fail for only some events, such as those of one customer. So in addition to the probe after each
//! backoff period, there are *early probes*: the newest row of each claim, a sample of the others, and, one by one,
//! each of the newest rows that the circuit has seen. A token bucket limits them to one call per `CircuitPolicy::base`,
//! with a burst of one hundred.
//!
//! There are no early probes during a delay that the handler has requested with `unavailable`. Nor are there any after the
//! call of a step without `or_ask` has ended without a result, because each probe could become a dead letter.

use super::circuit::{Circuit, OpenPeriod, Probe};
use crate::{
    clock::circuit_time,
    event::MessageId,
    row::{ClaimedRow, RowId},
    tuning::{
        EARLY_PROBE_BURST, MAX_TRACKED_ENTRIES, NEWEST_ROWS_PER_SLOT, ROWS_PER_PROBE, SHORT_RETRY_DELAY,
    },
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// The role of a row that was claimed while the circuit of its handler was open.
#[derive(Debug)]
pub(in crate::relay) enum Role {
    /// The row is passed to the handler, to test whether the handler works again.
    Probe(Probe),
    /// The row waits briefly while other rows test the failing handler, and is handled only if a test succeeds.
    Follower(OpenPeriod),
}

/// A sort key that orders rows from the oldest event to the newest. Deliveries are ordered by event time and then
/// message id, because their row ids only reflect when they were copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::relay) enum Rank {
    Delivery(DateTime<Utc>, MessageId),
    /// A row of the outbox table. It sorts as newer than any row of the handler's own queue, because a handler that
    /// reads both has only leftovers in its queue.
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

/// Chooses the probes of an open circuit, in search of an event for which the handler works.
#[derive(Debug)]
pub(super) struct ProbeSearch {
    /// The refill interval of the token bucket for extra test calls during a circuit's backoff. `None` disables them.
    interval: Option<Duration>,
    /// The most new rows of a claim that are sampled to test the open circuit. Twice as many test calls can run
    /// concurrently.
    share: usize,
    /// When the token bucket for extra test calls of the open circuit is full again. Each call adds one `interval`.
    refilled_at: Instant,
    /// The highest absolute row id that was claimed so far. Rows with higher ids count as new.
    highest_id: u64,
    /// Rows that were claimed just before the circuit opened, and were then rejected. When they are claimed again, they
    /// can be sampled for test calls like rows that were never claimed.
    unseen: BTreeSet<RowId>,
    /// The newest rows, each with whether the handler was called for it. Untried rows are due again soon, to serve as
    /// probes.
    newest: BTreeMap<Rank, bool>,
    max_newest: usize,
}

impl ProbeSearch {
    /// Creates a search with a full token bucket. `slots` is the relay's `concurrency`.
    pub(super) fn new(interval: Duration, share: usize, slots: usize) -> Self {
        Self {
            interval: Some(interval),
            share,
            refilled_at: circuit_time(),
            highest_id: 0,
            unseen: BTreeSet::new(),
            newest: BTreeMap::new(),
            max_newest: slots.saturating_mul(NEWEST_ROWS_PER_SLOT).min(EARLY_PROBE_BURST as usize),
        }
    }

    pub(super) fn stop_early_probes(&mut self) {
        self.interval = None;
    }

    /// Whether a row that is claimed now could be used for a test call through the open circuit.
    pub(super) fn wants_rows(&self, circuit: &Circuit) -> bool {
        circuit.is_due() || self.may_probe_early(circuit)
    }

    fn may_probe_early(&self, circuit: &Circuit) -> bool {
        let has_token = |interval| self.refilled_at < circuit_time() + interval * EARLY_PROBE_BURST;
        self.interval.is_some_and(has_token) && !circuit.is_held() && circuit.probes() < 2 * self.share
    }

    fn consume_tokens(&mut self, probes: usize) {
        let cost =
            self.interval.unwrap_or_default().saturating_mul(u32::try_from(probes).unwrap_or(u32::MAX));
        self.refilled_at = self.refilled_at.max(circuit_time()) + cost;
    }

    pub(super) fn add_unseen(&mut self, row: RowId) {
        if self.unseen.len() < MAX_TRACKED_ENTRIES {
            self.unseen.insert(row);
        }
    }

    pub(super) fn mark_tried(&mut self, row: &ClaimedRow) {
        self.newest.entry(Rank::of(row)).and_modify(|is_tried| *is_tried = true);
    }

    /// Returns how long to postpone a row until it can test the open circuit. `None` unless the row is among the newest
    /// and hasn't been passed to the handler.
    pub(super) fn until_probe(&self, circuit: &Circuit, row: &ClaimedRow) -> Option<Duration> {
        let rank = Rank::of(row);
        if *self.newest.get(&rank)? {
            return None;
        }
        let interval = match self.interval {
            Some(interval) if !circuit.is_held() => interval,
            _ => return Some(circuit.until_due()),
        };
        let index = self.newest.range(rank..).filter(|(_, is_tried)| !**is_tried).count();
        let refilled_at = self.refilled_at.max(circuit_time()) + interval * u32::try_from(index).ok()?;
        let wait = refilled_at.saturating_duration_since(circuit_time() + interval * EARLY_PROBE_BURST);
        Some(wait.max(interval.min(SHORT_RETRY_DELAY)))
    }

    /// Chooses up to `max_probes` rows to test the open circuit, and returns each row's role. The other rows wait for
    /// those tests.
    pub(super) fn choose(&mut self, circuit: &Circuit, rows: &[&ClaimedRow], max_probes: usize) -> Vec<Role> {
        let mut untried: Vec<_> = (0..rows.len()).filter(|index| rows[*index].attempts <= 1).collect();
        untried.sort_unstable_by_key(|index| std::cmp::Reverse(Rank::of(rows[*index])));
        let mut candidates = self.candidates(circuit, rows, &untried).into_iter().take(max_probes);
        let mut probes = Vec::new();
        if let Some(probe) = circuit.scheduled_probe() {
            let any = || fastrand::choice(&untried).copied().unwrap_or_else(|| fastrand::usize(..rows.len()));
            probes.push((candidates.next().unwrap_or_else(any), probe));
        }
        let could_probe = self.may_probe_early(circuit);
        let mut early = 0;
        for index in candidates {
            if !self.may_probe_early(circuit) {
                break;
            }
            probes.push((index, circuit.early_probe()));
            self.consume_tokens(1);
            early += 1;
        }
        // Claims consume tokens too, so that a large backlog is scanned slowly.
        if could_probe {
            self.consume_tokens(rows.len().div_ceil(100).saturating_sub(early));
        }
        let mut roles: Vec<_> = rows.iter().map(|_| Role::Follower(circuit.open_period())).collect();
        for (index, probe) in probes {
            roles[index] = Role::Probe(probe);
        }
        roles
    }

    /// Returns the indexes of the rows with which to test the open circuit: first a sample of the rows not seen before,
    /// then the newest postponed rows that the handler hasn't received. `untried` holds indexes into `rows`, newest
    /// first; these rows are recorded as seen.
    fn candidates(&mut self, circuit: &Circuit, rows: &[&ClaimedRow], untried: &[usize]) -> Vec<usize> {
        let id = |index: &usize| rows[*index].id.0.unsigned_abs();
        let (new, known): (Vec<usize>, Vec<usize>) = untried
            .iter()
            .partition(|index| self.unseen.remove(&rows[**index].id) || id(index) > self.highest_id);
        self.highest_id = new.iter().map(id).fold(self.highest_id, u64::max);
        for index in untried {
            self.newest.entry(Rank::of(rows[*index])).or_insert(false);
        }
        while self.newest.len() > self.max_newest {
            self.newest.pop_first();
        }
        let spacing =
            new.len().div_ceil(self.share.saturating_sub(circuit.probes()).max(1)).max(ROWS_PER_PROBE);
        let postponed =
            known.into_iter().filter(|index| self.newest.get(&Rank::of(rows[*index])) == Some(&false));
        new.into_iter().step_by(spacing).chain(postponed).collect()
    }
}
