//! Step 4: the task of a run handles its rows one after the other.
//!
//! The run ends at the first row that isn't dispatched. The rows behind it are dropped, which releases them.

use super::{
    batch::next_call_len,
    call::call_handlers,
    row::{OwnedRow, Run, TaskMessage},
    shared::RelayShared,
};
use std::{collections::BTreeMap, pin::pin, sync::Arc};
use tokio::time::timeout_at;

/// Handles the claimed rows of one ordering key in order, until a row isn't dispatched.
pub(super) async fn handle_run(shared: Arc<RelayShared>, mut run: Run) {
    while !run.is_empty() {
        let mut rows: Vec<_> = run.drain(..next_call_len(&run)).collect();
        {
            let mut calls = pin!(call_handlers(&shared, &mut rows));
            match run.back() {
                None => calls.await,
                Some(last) => {
                    // The leases of waiting rows aren't renewed, so these rows are released if the call takes too long.
                    if timeout_at(last.begin_by.into(), &mut calls).await.is_err() {
                        run.clear();
                        calls.await;
                    }
                }
            }
        }
        let is_batch = rows.len() > 1;
        let Some(unhandled) = end_rows(&shared, rows, is_batch) else { return };
        unhandled.into_iter().rev().for_each(|row| run.push_front(row));
    }
}

/// Handles several runs in one call of a batch handler. Runs that get no result are sent back to the relay's main loop,
/// to be handled separately.
pub(super) async fn handle_batch(shared: Arc<RelayShared>, runs: Vec<Run>) {
    let mut rows: Vec<_> = runs.into_iter().flatten().collect();
    rows.sort_by_key(|owned| owned.row.task.claimed.id.0.unsigned_abs());
    call_handlers(&shared, &mut rows).await;
    let mut runs = BTreeMap::<_, Vec<_>>::new();
    for owned in rows {
        runs.entry(owned.row.run).or_default().push(owned);
    }
    for unhandled in runs.into_values().filter_map(|rows| end_rows(&shared, rows, true)) {
        if let Some(to_loop) = unhandled.front().map(|first| first.to_loop.clone()) {
            drop(to_loop.send(TaskMessage::SpawnRun(unhandled)));
        }
    }
}

/// Finishes rows of one ordering key after a handler call. Returns the rows of a batch that have no result and need
/// individual calls, or `None` if a row didn't succeed, so that the key's later rows must not start.
fn end_rows(shared: &RelayShared, rows: Vec<OwnedRow>, is_batch: bool) -> Option<Run> {
    let mut unhandled = Run::new();
    let mut continues = true;
    for mut owned in rows {
        if is_batch && owned.row.results().reports.is_empty() {
            owned.batching = None;
            unhandled.push_back(owned);
        } else {
            continues &= owned.end(shared);
        }
    }
    continues.then_some(unhandled)
}
