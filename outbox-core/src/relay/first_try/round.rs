//! One round of first tries: forms the batches, and calls the handlers through their gates.
//!
//! Only these calls mark rows in the handler's transaction. If its login may not do that, the handler gets deliveries;
//! a single call would have no such fallback.

use crate::{
    handler::Dispatch,
    origin::Origin,
    relay::{
        batch::Packer,
        call::call_handlers,
        gate::Slots,
        row::{OwnedRow, Row, RowTask},
        shared::RelayShared,
    },
    row::ErrorClass,
    store::delivery::queue_key,
    tuning::{MAX_FIRST_TRY_TIME, ROLLBACK_TIMEOUT, SLOW_CALL_THRESHOLD},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Instant,
};
use tokio::{
    sync::{mpsc::unbounded_channel, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

/// A row, and a batch handler that can get a first try with it.
pub(super) struct Candidate {
    /// The index of the row among the rows that this task passes to batch handlers.
    pub(super) index: usize,
    pub(super) handler: usize,
    /// The index of the concurrency quota that the handler's calls count against.
    pub(super) group: usize,
    /// Whether the row is finished for all its handlers once this handler succeeds.
    pub(super) completes_row: bool,
    pub(super) row: Arc<Row>,
}

pub(super) struct FirstTryOutcome {
    pub(super) index: usize,
    pub(super) handler: usize,
    pub(super) tried: FirstTryResult,
}

/// The result for one row of a first try.
pub(super) enum FirstTryResult {
    /// The handler succeeded, and its transaction also marked the row as dispatched.
    Marked,
    /// The handler succeeded, and the relay still has to store the row's result.
    Done,
    /// The call failed with this error, but may have had its effect.
    Uncertain(String),
    /// The call failed, or didn't begin in time.
    Failed { may_be_marked: bool },
}

pub(super) struct Round {
    pub(super) shared: Arc<RelayShared>,
    pub(super) slots: Arc<Slots>,
}

impl Round {
    pub(super) async fn run(
        self,
        mut candidates: Vec<Candidate>,
        mut is_interrupted: watch::Receiver<bool>,
    ) -> Vec<FirstTryOutcome> {
        let begin_by = crate::clock::now() + SLOW_CALL_THRESHOLD;
        let mut give_up = pin!(async {
            tokio::select! {
                biased;
                _ = is_interrupted.wait_for(|is_interrupted| *is_interrupted) => {}
                // Leave time for the rollback of a failed call, which determines whether the call may be repeated.
                () = sleep(SLOW_CALL_THRESHOLD + MAX_FIRST_TRY_TIME + ROLLBACK_TIMEOUT) => {}
            }
        });

        // Leave out the rows that would overtake a delivery.
        let behind = tokio::select! {
            biased;
            () = &mut give_up => None,
            keys = self.open_keys(&candidates) => keys,
        };
        let Some(behind) = behind else { return Vec::new() };
        if !behind.is_empty() {
            candidates.retain(|candidate| self.queue_key(candidate).is_none_or(|key| !behind.contains(&key)));
        }
        candidates.iter_mut().for_each(Candidate::detach_row);

        // The calls get separate tasks, so that a handler that blocks its thread doesn't keep the marks from being
        // written.
        let mut calls = JoinSet::new();
        for rows in self.chains(&candidates) {
            let first_incomplete =
                rows.iter().position(|candidate| !candidate.completes_row).unwrap_or(rows.len());
            calls.spawn(Origin::inherit(call_sequentially(
                self.shared.clone(),
                self.own(&rows, begin_by),
                first_incomplete,
            )));
        }

        tokio::select! {
            biased;
            () = async { while calls.join_next().await.is_some() {} } => {}
            () = give_up => {}
        }
        candidates.iter().map(|candidate| self.outcome(candidate)).collect()
    }

    fn queue_key(&self, Candidate { handler, row, .. }: &Candidate) -> Option<String> {
        Some(queue_key(
            &self.shared.router.entry(*handler).id,
            row.task.claimed.envelope.ordering_key.as_ref()?,
        ))
    }

    /// Returns the candidates' queue keys that have open deliveries, which a first try must not overtake. `None` if the
    /// store fails.
    async fn open_keys(&self, candidates: &[Candidate]) -> Option<BTreeSet<String>> {
        let keys: BTreeSet<_> = candidates.iter().filter_map(|candidate| self.queue_key(candidate)).collect();
        if keys.is_empty() {
            return Some(keys);
        }
        // Recorded as a failed mark, so that the next successful write restores the relay's health.
        let open = self.shared.store.open_queue_keys(&keys).await;
        open.map_err(|error| self.shared.record("mark", Err::<(), _>(error))).ok()
    }

    /// Splits the candidate rows into lists that can be handled concurrently. Each list fits into one batch, or has
    /// only one ordering key. Its rows come from one claim, because a commit checks one lease token.
    fn chains<'a>(&self, candidates: &'a [Candidate]) -> Vec<Vec<&'a Candidate>> {
        let mut runs = BTreeMap::<_, Vec<_>>::new();
        for candidate @ Candidate { handler, row, .. } in candidates {
            runs.entry((*handler, row.task.token, row.run)).or_default().push(candidate);
        }
        let mut packer = Packer::new();
        for ((handler, token, _), run) in runs {
            let max_rows = self.shared.max_batch_rows(self.shared.router.entry(handler)).unwrap_or(1);
            packer.add((handler, token), run.len(), max_rows, run);
        }
        let mut chains: Vec<_> = packer.batches.iter().map(|runs| runs.concat()).collect();
        for chain in &mut chains {
            chain.sort_by_key(|candidate| candidate.row.task.claimed.id);
        }
        chains.sort_by_key(|chain| chain[0].row.task.claimed.id);
        chains
    }

    fn own(&self, rows: &[&Candidate], begin_by: Instant) -> Vec<OwnedRow> {
        // The receiver is dropped, because the loop has already collected these rows.
        let (to_loop, _) = unbounded_channel();
        let own = |row: Arc<Row>| OwnedRow {
            slots: self.slots.clone(),
            to_loop: to_loop.clone(),
            begin_by,
            lease: None,
            batching: None,
            roles: Vec::new(),
            transition: None,
            row,
        };
        rows.iter().map(|candidate| own(candidate.row.clone())).collect()
    }

    fn outcome(&self, Candidate { index, handler, row, .. }: &Candidate) -> FirstTryOutcome {
        let mut results = row.results();
        let tried = match results.reports.pop().map(|report| report.result) {
            // This holds even if a layer called the handler again after the commit, and that call failed.
            _ if results.dispatch.as_ref().is_some_and(Dispatch::is_stored) => FirstTryResult::Marked,
            Some(Ok(())) => FirstTryResult::Done,
            Some(Err(failure)) if failure.class == ErrorClass::Uncertain => {
                FirstTryResult::Uncertain(failure.error)
            }
            _ => FirstTryResult::Failed { may_be_marked: results.dispatch.is_some() },
        };
        if matches!(tried, FirstTryResult::Uncertain(_) | FirstTryResult::Failed { .. }) {
            self.shared
                .gates
                .get(*handler)
                .degradation
                .record_bad_call(&self.shared.router.entry(*handler).id);
        }
        FirstTryOutcome { index: *index, handler: *handler, tried }
    }
}

impl Candidate {
    /// Replaces the shared row with a private copy that has only this candidate's handler and no results yet.
    fn detach_row(&mut self) {
        let RowTask { claimed, token, .. } = &self.row.task;
        let task = RowTask {
            claimed: claimed.clone(),
            token: *token,
            handlers: vec![self.handler],
            delivery_of: None,
            hand_over: Vec::new(),
            awaits_catch_up: false,
            is_first_try: true,
        };
        self.row = Arc::new(Row {
            task,
            order: self.row.order.clone(),
            lease_ends: self.row.lease_ends.clone(),
            results: Mutex::default(),
            group: Some(self.group),
            ..*self.row
        });
    }
}

/// Calls a handler with one batch after the other, until a batch fails or the start deadline has passed.
/// `first_incomplete` is the index of the first row that remains unfinished even if this handler succeeds.
async fn call_sequentially(shared: Arc<RelayShared>, mut rows: Vec<OwnedRow>, first_incomplete: usize) {
    let size = shared.max_batch_rows(shared.router.entry(rows[0].row.task.handlers[0])).unwrap_or(1);
    let mut end = 0;
    for batch in rows.chunks_mut(size) {
        if crate::clock::now() > batch[0].begin_by {
            return;
        }
        end += batch.len();
        let dispatch = (end <= first_incomplete && are_next_to_mark(batch)).then(Dispatch::default);
        for owned in &*batch {
            owned.row.results().dispatch.clone_from(&dispatch);
        }
        call_batch(&shared, batch).await;
        if dispatch.is_some_and(|dispatch| dispatch.is_stored()) {
            batch.iter().flat_map(|owned| &owned.row.order).for_each(|order| order.add_committed());
        } else if batch[0].row.results().reports.first().is_none_or(|report| report.result.is_err()) {
            return;
        }
    }
}

/// Calls the handler with one batch. As soon as the call becomes slow, later events go to the handler's queue instead
/// of direct calls. The slow call itself may finish.
async fn call_batch(shared: &RelayShared, batch: &mut [OwnedRow]) {
    let handler = batch[0].row.task.handlers[0];
    let mut call = pin!(call_handlers(shared, batch));
    if timeout(SLOW_CALL_THRESHOLD, &mut call).await.is_err() {
        shared.gates.get(handler).degradation.record_bad_call(&shared.router.entry(handler).id);
        call.await;
    }
}

/// Whether the handler's transaction can mark the batch's rows as dispatched without breaking their order. Each earlier
/// claimed row of the same ordering key must be in the batch, or already marked by such a transaction.
fn are_next_to_mark(batch: &[OwnedRow]) -> bool {
    let mut next_of_run = BTreeMap::new();
    batch.iter().all(|OwnedRow { row, .. }| {
        let first = || row.run + row.order.as_ref().map_or(0, |order| order.committed());
        let next = next_of_run.entry(row.run).or_insert_with(first);
        std::mem::replace(next, row.number + 1) == row.number
    })
}
