//! What a relay holds of one table, and how much more it can take.

use super::{
    claim_sizer::ClaimSizer,
    context::RelayContext,
    in_flight::{InFlight, share},
};
use crate::{
    row::ClaimedRow,
    store::{OutboxStore, delivery::Table},
    tuning::{CONTROL_INTERVAL, FULL_LOOK, RATE_SLACK},
};
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The claims from one table. The outbox and the deliveries each have their own slots and rows, so neither holds up the other.
pub(super) struct Feed<S> {
    context: Arc<RelayContext<S>>,
    pub(super) in_flight: InFlight<S>,
    pub(super) sizer: ClaimSizer,
    pub(super) ordered_sizer: ClaimSizer,
    /// Which kind of rows the next claim begins with.
    pub(super) ordered_first: bool,
    /// Whether the last claim left out events that held enough rows.
    pub(super) left_out: bool,
    /// When an ordered claim last found nothing while rows of this relay were unfinished. They hold all keys then.
    pub(super) held_all_keys: Option<Instant>,
    /// Whether the last ordered claim has probably taken all keys again, so that the next one is left out.
    pub(super) holds_all_keys: bool,
    /// Handlers with a rate whose rows aren't claimed before a time.
    pub(super) paced: BTreeMap<Arc<str>, Instant>,
}

/// How much room the claimed rows leave.
pub(super) struct Room {
    /// Rows that can be claimed.
    pub(super) rows: usize,
    /// Payload bytes that can be claimed.
    pub(super) bytes: u64,
    /// Rows of one event that can be claimed.
    pub(super) event_rows: usize,
}

impl<S: OutboxStore> Feed<S> {
    pub(super) fn new(context: &Arc<RelayContext<S>>, table: Table) -> Self {
        Self {
            context: context.clone(),
            in_flight: InFlight::new(context.clone(), table),
            sizer: ClaimSizer::unordered(),
            ordered_sizer: ClaimSizer::ordered(),
            ordered_first: true,
            left_out: false,
            held_all_keys: None,
            holds_all_keys: false,
            paced: BTreeMap::new(),
        }
    }

    /// Claims no rows of a handler for a time. It ends at a random moment of the slack, so that relays seldom claim rows for
    /// the same permit.
    pub(super) fn pace(&mut self, handler: &Arc<str>, from: Instant, wait: Duration) {
        let wait = wait.min(CONTROL_INTERVAL) + (RATE_SLACK / 2).mul_f64(fastrand::f64());
        self.paced.insert(handler.clone(), from + wait);
    }

    /// Notes the rows of an ordered claim. If a backlog has few keys, a claim right after it would search the queue in vain.
    pub(super) fn note_keys(&mut self, rows: &[ClaimedRow], has_marks: bool) {
        if rows.is_empty() && (has_marks || !self.in_flight.is_empty()) {
            self.held_all_keys = Some(Instant::now());
        } else if self.held_all_keys.is_some_and(|at| at.elapsed() < FULL_LOOK) {
            let keys: HashSet<_> = rows.iter().map(|row| &row.envelope.ordering_key).collect();
            let is_backlog = rows.len() * 2 >= self.context.config.batch_size as usize;
            self.holds_all_keys = is_backlog && keys.len() * 2 <= rows.len();
        }
    }

    /// When rows of a handler with a rate can be claimed again.
    pub(super) fn next_permit(&self) -> Option<Instant> {
        self.paced.values().min().copied()
    }

    /// `unmarked` rows have ended, and wait for their marks.
    pub(super) fn room(&self, unmarked: usize) -> Room {
        let config = &self.context.config;
        let batch = config.batch_size as usize;
        let bytes = config.max_payload_bytes.saturating_sub(self.in_flight.bytes());
        let groups = self.in_flight.groups();
        let others =
            || (0..groups.len()).filter(|group| !self.is_crowded(*group)).map(|group| groups[group].rows());
        let waiting = others().sum::<usize>() + unmarked;
        let share = share(batch, groups.len());
        let (rows, event_rows) = match others().max() {
            None => (0, 0),
            Some(_) if self.claims_are_enlarged() => (batch, share),
            // The share of a batch of two is one, and would leave half of it empty.
            Some(most) => (batch.saturating_sub(waiting), share.saturating_sub(most).max(1)),
        };
        Room { rows, bytes, event_rows }
    }

    /// Whether a group of events has so many claimed rows that it is left out of claims. This needs at least two groups.
    pub(super) fn is_crowded(&self, group: usize) -> bool {
        let groups = self.in_flight.groups();
        let enough = groups[group].max_running.saturating_mul(8);
        groups.len() > 1 && groups[group].rows() * 2 > enough.min(self.context.config.batch_size as usize)
    }

    /// Whether events that the last claim left out can be claimed again.
    pub(super) fn has_room_again(&self) -> bool {
        self.left_out && !(0..self.in_flight.groups().len()).any(|group| self.is_crowded(group))
    }

    /// Whether the last claim left out events only because their rows wait for message brokers. Then its size says nothing about
    /// the backlog.
    pub(super) fn waits_for_brokers(&self) -> bool {
        self.left_out && self.in_flight.is_idle_except_publishing()
    }

    /// Whether handlers are faster than claims. Then claims are larger, and rows that still run don't count.
    pub(super) fn claims_are_enlarged(&self) -> bool {
        self.context.store.claims_at_once() && self.sizer.batches() > 1
    }
}
