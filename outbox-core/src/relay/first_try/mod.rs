//! Between steps 5 and 6: a *first try* calls a batch handler that has a transaction before its events are handed over.
//! If the call succeeds, no deliveries are needed. Otherwise they are stored as usual, so retries and dead letters
//! exist only for deliveries.
//!
//! The marks of these rows are held back here, and so are the later marks of their runs. An abandoned call can't commit
//! after the hand-over, which ends its lease. If it has committed before, the store finds its progress and creates no
//! delivery.
//!
//! If a row needs no other handler, the transaction of the call also marks it, and no separate mark is written.
//!
//! A first try has the handler's whole timeout, because cancelling a healthy call would repeat its external effects. The keys of its
//! rows stay claimed meanwhile. So a handler gets deliveries from the moment that one of its calls is slow.

mod round;

use super::{
    gate::Slots,
    mark::{PendingMark, WriteOutcome},
    row::Row,
    shared::RelayShared,
};
use crate::{
    origin::Origin,
    row::Transition,
    store::delivery::Table,
    tuning::{MARK_DELAY, MAX_FIRST_TRY_ROUNDS, MAX_FIRST_TRY_TIMEOUT, MAX_HELD_BATCHES},
};
use round::{Candidate, FirstTryOutcome, FirstTryResult, Round};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};
use tokio::{
    sync::watch,
    task::{Id, JoinError, JoinSet},
    time::Instant,
};

/// A row whose directly called handlers have finished, with the result that has yet to be stored.
struct FinishedRow {
    mark: PendingMark,
    row: Arc<Row>,
}

/// Makes first tries, and holds back the marks of their rows meanwhile. Each *round* is a task that takes the rows
/// collected so far.
pub(super) struct FirstTries {
    shared: Arc<RelayShared>,
    /// The slots for deliveries. A first try takes such a slot too, because it replaces the call with a delivery.
    slots: Arc<Slots>,
    /// Maps the index of each batch handler that gets first tries to the index of its concurrency quota.
    handlers: BTreeMap<usize, usize>,
    waiting: Vec<FinishedRow>,
    /// When to pass the collected rows to their batch handlers. The delay lets more rows join the batches.
    start_at: Instant,
    /// Rows that wait because batch handlers are still handling earlier rows of the same ordering key.
    behind: Vec<FinishedRow>,
    rounds: JoinSet<Vec<FirstTryOutcome>>,
    /// The signal that aborts the running calls of batch handlers.
    is_interrupted: watch::Sender<bool>,
    rows_of_round: HashMap<Id, Vec<FinishedRow>>,
    /// The number of rows that wait for batch handlers in each run, by run id.
    runs: HashMap<u64, usize>,
    rows: usize,
    payload_bytes: u64,
}

impl FirstTries {
    pub(super) fn new(shared: Arc<RelayShared>, slots: Arc<Slots>) -> Self {
        let routes = shared.router.routes_in(Table::Deliveries);
        let (groups, _) = shared.router.groups(Table::Deliveries);
        let handlers = groups.into_iter().enumerate().map(|(route, group)| (routes.readers(route)[0], group));
        let gets_first_tries = |(handler, _): &(usize, usize)| {
            let entry = shared.router.entry(*handler);
            entry.gets_first_tries
                && entry.timeout.unwrap_or(shared.config.handler_timeout) <= MAX_FIRST_TRY_TIMEOUT
        };
        Self {
            handlers: handlers.filter(gets_first_tries).collect(),
            shared,
            slots,
            waiting: Vec::new(),
            start_at: Instant::now(),
            behind: Vec::new(),
            rounds: JoinSet::new(),
            is_interrupted: watch::Sender::new(false),
            rows_of_round: HashMap::new(),
            runs: HashMap::new(),
            rows: 0,
            payload_bytes: 0,
        }
    }

    /// The number of rows whose results aren't stored until their batch handlers have been tried.
    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    /// Whether so many rows or payload bytes are held back that claims must pause, as back-pressure.
    pub(super) fn is_full(&self) -> bool {
        let RelayShared { config, store, .. } = &*self.shared;
        // With a single writer, the next claim would only delay the calls.
        let batches = if store.claims_at_once() { MAX_HELD_BATCHES } else { 1 };
        self.rows >= batches * config.batch_size as usize || self.payload_bytes >= config.max_payload_bytes
    }

    /// Holds back a mark until the row's batch handlers have been tried. Returns the mark instead if it can be written
    /// now.
    pub(super) fn push(&mut self, mark: PendingMark, row: Arc<Row>) -> Option<PendingMark> {
        if self.handlers.is_empty() || !mark.transition().has_result() {
            return Some(mark);
        }
        let finished = FinishedRow { mark, row };
        let may_try = self.handed_over_to(&finished).any(|handler| self.may_try(&finished.row, handler));
        if !may_try && !self.runs.contains_key(&finished.row.run) {
            return Some(self.release_mark(finished));
        }
        if self.waiting.is_empty() {
            self.start_at = Instant::now() + MARK_DELAY;
        }
        *self.runs.entry(finished.row.run).or_default() += 1;
        self.rows += 1;
        self.payload_bytes += finished.row.task.claimed.envelope.payload.len() as u64;
        self.waiting.push(finished);
        None
    }

    /// Returns the batch handlers with first tries that this row is handed over to.
    fn handed_over_to<'a>(&'a self, finished: &'a FinishedRow) -> impl Iterator<Item = usize> + 'a {
        let ids = finished.mark.transition().handed_over();
        let is_handed =
            move |handler: &usize| ids.iter().any(|id| **id == *self.shared.router.entry(*handler).id);
        self.handlers.keys().copied().filter(is_handed)
    }

    /// Whether a batch handler can get a first try with this row. A row that has failed or was in a crash is excluded,
    /// because it could fail the whole batch. The row's lease must also last until its next renewal.
    fn may_try(&self, row: &Row, handler: usize) -> bool {
        let claimed = &row.task.claimed;
        let routes = self.shared.router.routes_in(Table::Outbox);
        let gate = self.shared.gates.get(handler);
        (claimed.attempts, claimed.crashes, claimed.replay) == (1, 0, 0)
            && !row.task.awaits_catch_up
            && routes
                .of_message(&claimed.envelope)
                .is_some_and(|route| routes.readers(route).contains(&handler))
            && crate::clock::now() + self.shared.config.lease / 3 < *row.lease_ends.borrow()
            && !row.order.as_ref().is_some_and(|order| order.has_deliveries())
            && !gate.degradation.is_degraded()
            && gate.is_callable()
            && !self.slots.is_closed()
    }

    /// Returns a held-back mark for writing, and records whether it hands the row over to batch handlers. Later rows of
    /// the run must not overtake these deliveries, which aren't in the store yet.
    fn release_mark(&self, finished: FinishedRow) -> PendingMark {
        if let Some(order) = &finished.row.order
            && self.handed_over_to(&finished).next().is_some()
        {
            order.set_has_deliveries();
        }
        finished.mark
    }

    /// Returns when to pass the collected rows to their batch handlers: immediately if `is_idle`, because no more rows
    /// can arrive.
    pub(super) fn due(&self, is_idle: bool) -> Option<Instant> {
        let may_start = !self.waiting.is_empty() && self.rounds.len() < MAX_FIRST_TRY_ROUNDS;
        may_start.then(|| if is_idle { self.start_at - MARK_DELAY } else { self.start_at })
    }

    /// Spawns a round with the collected rows. A row keeps waiting while another round has earlier rows of its run.
    pub(super) fn start(&mut self) {
        let busy: BTreeSet<_> =
            self.rows_of_round.values().flatten().map(|finished| finished.row.run).collect();
        let (behind, rows): (Vec<_>, Vec<_>) =
            self.waiting.drain(..).partition(|finished| busy.contains(&finished.row.run));
        self.behind.extend(behind);

        // Once a row of a run can't be tried for a handler, its later rows can't either: they would overtake the
        // delivery.
        let mut candidates = Vec::new();
        let mut ended_runs = BTreeSet::new();
        for (index, finished) in rows.iter().enumerate() {
            for handler in self.handed_over_to(finished) {
                if self.may_try(&finished.row, handler) && !ended_runs.contains(&(finished.row.run, handler))
                {
                    let transition = finished.mark.transition();
                    candidates.push(Candidate {
                        index,
                        completes_row: transition.handed_over().len() == 1
                            && *transition.of_row() == Transition::Dispatched,
                        handler,
                        group: self.handlers[&handler],
                        row: finished.row.clone(),
                    });
                } else {
                    ended_runs.insert((finished.row.run, handler));
                }
            }
        }

        if !rows.is_empty() {
            let round = Round { shared: self.shared.clone(), slots: self.slots.clone() };
            let task =
                self.rounds.spawn(Origin::inherit(round.run(candidates, self.is_interrupted.subscribe())));
            self.rows_of_round.insert(task.id(), rows);
        }
    }

    /// Waits until a round ends. Returns the marks that are left to write, and the outcome for the rows whose marks the
    /// handlers' transactions have committed. Cancel safe.
    pub(super) async fn next(&mut self) -> (Vec<PendingMark>, WriteOutcome) {
        let Some(joined) = self.rounds.join_next_with_id().await else { return std::future::pending().await };
        let id = joined.as_ref().map_or_else(JoinError::id, |(id, _)| *id);
        let mut rows = self.rows_of_round.remove(&id).unwrap_or_default();

        let mut committed = BTreeSet::new();
        for FirstTryOutcome { index, handler, tried } in joined.map_or_default(|(_, outcomes)| outcomes) {
            committed.extend(matches!(tried, FirstTryResult::Marked).then_some(index));
            apply(&mut rows[index].mark, &self.shared.router.entry(handler).id, tried);
        }

        // Stop counting these rows, and let those behind them join the next round.
        for FinishedRow { row, .. } in &rows {
            self.rows -= 1;
            self.payload_bytes -= row.task.claimed.envelope.payload.len() as u64;
            match self.runs.get_mut(&row.run) {
                Some(rows @ 2..) => *rows -= 1,
                _ => drop(self.runs.remove(&row.run)),
            }
        }
        self.waiting.splice(..0, self.behind.drain(..));

        let mut left = Vec::new();
        let mut marked = Vec::new();
        for (index, finished) in rows.into_iter().enumerate() {
            if committed.contains(&index) { &mut marked } else { &mut left }
                .push(self.release_mark(finished));
        }
        (left, WriteOutcome::by_handlers(marked))
    }

    /// Aborts the running first tries, whose events are then handed over. The results of finished calls are kept.
    pub(super) fn interrupt(&self) {
        self.is_interrupted.send_replace(true);
    }
}

/// Updates a mark after a first try. After a success, the handler gets no delivery. If the call's outcome is unknown,
/// its error is stored with the delivery.
fn apply(mark: &mut PendingMark, handler: &str, tried: FirstTryResult) {
    let transition = mark.transition_mut();
    let Transition::HandOver { handlers, then } = transition else { return };
    let mut take_rest = || Box::new(std::mem::replace(&mut **then, Transition::Release));
    match tried {
        FirstTryResult::Marked | FirstTryResult::Done if handlers.len() == 1 => *transition = *take_rest(),
        FirstTryResult::Marked | FirstTryResult::Done => handlers.retain(|id| id != handler),
        FirstTryResult::Uncertain(error) => {
            let rest = take_rest();
            **then = Transition::Uncertain { handler: handler.to_owned(), error, then: rest };
        }
        FirstTryResult::Failed { may_be_marked: true } => mark.set_in_doubt(),
        FirstTryResult::Failed { may_be_marked: false } => {}
    }
}
