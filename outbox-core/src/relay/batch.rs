//! Decides which rows share a handler call, and packs runs into batches.
//!
//! Each row keeps its own lease and mark. A key is split over batches only if it fills them alone, so no batch waits
//! for another key.

use super::{
    row::{Batching, RowTask, Run},
    shared::RelayShared,
};
use crate::{
    panics::catch_panic,
    tuning::{MAX_RUN, MIN_PUBLISHED_RUN},
};
use std::collections::BTreeMap;

/// Returns how a row can share a call with other rows, or `None` if it can't. The row must have only one pending
/// handler, because the next row of its key must not begin before it is dispatched. Rows that have failed or were in a
/// crash are excluded, because they would probably fail the whole call.
pub(super) fn batching(shared: &RelayShared, task: &RowTask) -> Option<Batching> {
    let &[handler] = &task.handlers[..] else { return None };
    let entry = shared.router.entry(handler);
    let row = &task.claimed;
    if row.attempts > 1 || row.crashes > 0 || entry.rate.is_some() {
        return None;
    }
    if let Some(max_rows) = shared.max_batch_rows(entry) {
        // A batch of one row would be called twice after a failure.
        let fits = task.delivery_of.is_some()
            && !shared.gates.get(handler).was_in_failed_batch(row.envelope.message_id);
        return fits.then_some(Batching { handler, min_rows: 2, max_rows, mixes_keys: true });
    }
    let publication = entry.publication.as_ref()?;
    let keeps_order =
        !entry.awaits_order_check() && catch_panic(|| publication.keeps_order()).unwrap_or(false);
    keeps_order.then_some(Batching {
        handler,
        min_rows: MIN_PUBLISHED_RUN,
        max_rows: MAX_RUN,
        mixes_keys: false,
    })
}

/// Returns how many rows at the front of `run` go into the next handler call.
pub(super) fn next_call_len(run: &Run) -> usize {
    let Some(batching) = run.front().and_then(|first| first.batching) else { return 1 };
    let alike = run.iter().take(batching.max_rows).take_while(|row| row.batching == Some(batching)).count();
    if alike >= batching.min_rows { alike } else { 1 }
}

/// Packs runs into batches, in their order and without splitting a run.
pub(super) struct Packer<K, R> {
    pub(super) batches: Vec<Vec<R>>,
    /// For each grouping key, the index of its latest batch and the number of rows in that batch.
    latest: BTreeMap<K, (usize, usize)>,
}

impl<K: Ord, R> Packer<K, R> {
    pub(super) fn new() -> Self {
        Self { batches: Vec::new(), latest: BTreeMap::new() }
    }

    /// Adds `run`, a sequence of `rows` rows that must stay together, to the latest batch of its `kind`. Starts a new
    /// batch if the latest would exceed `max_rows`.
    pub(super) fn add(&mut self, kind: K, rows: usize, max_rows: usize, run: R) {
        match self.latest.get_mut(&kind) {
            Some((index, total)) if *total + rows <= max_rows => {
                *total += rows;
                self.batches[*index].push(run);
            }
            _ => {
                self.latest.insert(kind, (self.batches.len(), rows));
                self.add_alone(run);
            }
        }
    }

    /// Adds `run`, a sequence of rows that must stay together, as a batch of its own.
    pub(super) fn add_alone(&mut self, run: R) {
        self.batches.push(vec![run]);
    }
}
