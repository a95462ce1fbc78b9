//! Step 6: batches marks and writes them in the background, so that a row which another transaction has locked delays no claim.
//!
//! A *mark* is the next state of a claimed row, with the lease token that allows writing it.
//!
//! A row whose mark is late or lost runs again. If later rows of its key were marked by then, a handler would see that
//! old event last. So the marks of a run are written in order, by one write at a time, and not at all after a lost
//! mark.
//!
//! A row's lease is renewed while its mark is queued or being written, so a slow database repeats no call. The renewals end when a write
//! fails, so that a relay which can't write marks keeps no row from the others.

use super::{
    gate::WaitTarget, leases::HeldLease, log::log_failure, row::TaskMessage, run_order::RunOrder, wake::Freed,
};
use crate::{
    observe::AttemptResult,
    origin::{Origin, log},
    row::{DeadLetter, Status, Transition},
    store::{
        LOCK_TIMEOUT, Mark, MarksHeldUp, OutboxStore, STORE_TIMEOUT, StoreError, delivery::Table,
        with_time_limit,
    },
    tuning::{BUSY_MARK_DELAY, MARK_DELAY, MARK_RETRY_DELAY, MAX_CONCURRENT_WRITES, MAX_MARK_RETRIES},
};
use std::{
    collections::{BTreeSet, HashMap},
    error::Error,
    sync::Arc,
};
use tokio::{
    sync::mpsc::UnboundedSender,
    task::{Id, JoinSet},
    time::Instant,
};
use tracing::Instrument;

/// The result of a row that has yet to be written to the store.
#[expect(clippy::struct_excessive_bools, reason = "each is a fact about the row")]
pub(super) struct PendingMark {
    mark: Mark,
    /// The number of earlier attempts to write this mark. They failed, but the database may have committed them.
    retries: u32,
    /// Whether the row has an ordering key, so that later rows may be waiting for this mark.
    is_ordered: bool,
    /// The result to report to observers when the mark is written.
    result: Option<AttemptResult>,
    /// The state that orders the writes for the row's ordering key. `None` if only one row of the key was claimed, or
    /// if the order of this write doesn't matter.
    order: Option<Arc<RunOrder>>,
    is_last_of_run: bool,
    /// The paused or unavailable handlers that the row waits for. They are rechecked once the row's result is stored.
    awaited: Vec<WaitTarget>,
    /// Whether the write can be delayed by [`BUSY_MARK_DELAY`], because the row succeeded and its event type is at its
    /// concurrency limit.
    pub(super) may_wait: bool,
    /// The guard that keeps the row's lease renewed. `None` after a failed write, and for a row that got no task.
    pub(super) lease: Option<HeldLease>,
    /// Whether a handler's transaction has written this mark.
    pub(super) is_written: bool,
    /// Set if the mark has leased deliveries.
    pub(super) notice: Option<MarkNotice>,
}

/// A guard that tells the loop when the mark of the row with this number was written or given up.
pub(super) struct MarkNotice(pub(super) u64, pub(super) UnboundedSender<TaskMessage>);

impl Drop for MarkNotice {
    fn drop(&mut self) {
        drop(self.1.send(TaskMessage::Marked(self.0)));
    }
}

impl PendingMark {
    pub(super) fn new(mark: Mark, result: Option<AttemptResult>, is_ordered: bool) -> Self {
        Self {
            mark,
            retries: 0,
            is_ordered,
            result,
            order: None,
            is_last_of_run: true,
            awaited: Vec::new(),
            may_wait: false,
            lease: None,
            is_written: false,
            notice: None,
        }
    }

    /// Attaches the state that orders the writes for the row's ordering key, and the handlers that the row waits for.
    pub(super) fn in_run(
        self,
        order: Option<Arc<RunOrder>>,
        is_last_of_run: bool,
        awaited: Vec<WaitTarget>,
    ) -> Self {
        let order = if self.mark.transition.has_result() { order } else { None };
        Self { order, is_last_of_run, awaited, ..self }
    }

    pub(super) fn transition(&self) -> &Transition {
        &self.mark.transition
    }

    /// Records that a commit with an unknown outcome may already have written this mark.
    pub(super) fn set_in_doubt(&mut self) {
        self.retries += 1;
    }

    /// What storing this result makes claimable in `table`.
    fn frees(&self, table: Table) -> Freed {
        // The key stays claimed as long as later rows of the run are claimed.
        let has_succeeded =
            matches!(self.mark.transition.of_row(), Transition::Dispatched | Transition::Deleted);
        let continues = has_succeeded && !self.is_last_of_run;
        if table == Table::Deliveries && !self.mark.transition.handed_over().is_empty() {
            if self.is_ordered { Freed::OrderedDeliveries } else { Freed::AnyDeliveries }
        } else if self.is_ordered && !continues && Table::of(self.mark.id) == table {
            // A replay can have unblocked rows that had no turn.
            if has_succeeded && !self.mark.is_replay { Freed::FinishedKeys } else { Freed::Keys }
        } else {
            Freed::Nothing
        }
    }
}

fn freed_by(marks: &[PendingMark]) -> [Freed; 2] {
    Table::ALL.map(|table| marks.iter().map(|pending| pending.frees(table)).max().unwrap_or_default())
}

fn set_writing(marks: &[PendingMark], is_writing: bool) {
    marks.iter().flat_map(|pending| &pending.order).for_each(|order| order.set_writing(is_writing));
}

/// Splits marks into those that can be written now, and those that wait for an earlier write of their ordering key. If
/// an earlier mark of the key was lost, the row is released instead, to be claimed again.
fn in_order(mut marks: Vec<PendingMark>) -> (Vec<PendingMark>, Vec<PendingMark>) {
    for pending in &mut marks {
        if pending.order.take_if(|order| order.is_broken()).is_some() {
            pending.mark.transition = Transition::Release;
            pending.result = None;
        }
    }
    marks.into_iter().partition(|pending| pending.order.as_ref().is_none_or(|order| !order.is_writing()))
}

/// Buffers marks, and writes them to the store in batches.
pub(crate) struct Marks {
    store: Arc<dyn OutboxStore>,
    batch: usize,
    waiting: Vec<PendingMark>,
    /// Marks that can't be written until an earlier mark of their ordering key is written.
    behind: Vec<PendingMark>,
    flush_at: Instant,
    /// Whether all buffered marks can be delayed by [`BUSY_MARK_DELAY`] beyond `flush_at`.
    may_wait: bool,
    writes: JoinSet<WriteOutcome>,
    /// For each write task, the ordering state of the keys that it writes, and its number of rows.
    runs_of_write: HashMap<Id, (Vec<Arc<RunOrder>>, usize)>,
    /// Marks of rows that another transaction has locked. They are all retried in a single write.
    locked: Vec<PendingMark>,
    /// When to retry the marks of locked rows. `None` while that retry is running.
    retry_locked_at: Option<Instant>,
}

/// The result of writing a batch of marks.
#[derive(Default)]
pub(crate) struct WriteOutcome {
    /// The number of marks that were dropped, because the lease was lost or the database keeps rejecting them.
    pub(crate) lost: u64,
    /// The error, if some marks have to be written again.
    pub(crate) error: Option<StoreError>,
    /// The results that are certainly stored, for observers.
    pub(crate) results: Vec<AttemptResult>,
    /// For each table, what the write has made claimable.
    pub(crate) frees: [Freed; 2],
    /// For each table, whether a row is due again later.
    pub(crate) retries: [bool; 2],
    /// The paused or unavailable handlers that the written rows wait for.
    pub(super) awaited: BTreeSet<WaitTarget>,
    retry: Vec<PendingMark>,
    locked: Vec<PendingMark>,
    /// Whether the store has written each mark.
    is_complete: bool,
    /// Whether this write retried the marks of locked rows.
    is_locked_retry: bool,
}

impl WriteOutcome {
    /// Builds the result for a mark that a handler's transaction has stored.
    pub(super) fn by_handler(mark: PendingMark) -> Self {
        let frees = freed_by(std::slice::from_ref(&mark));
        Self { frees, results: Vec::from_iter(mark.result), ..Self::default() }
    }
}

impl Marks {
    pub(crate) fn new(store: Arc<dyn OutboxStore>, batch: usize) -> Self {
        Self {
            store,
            batch,
            waiting: Vec::new(),
            behind: Vec::new(),
            flush_at: Instant::now(),
            may_wait: false,
            writes: JoinSet::new(),
            runs_of_write: HashMap::new(),
            locked: Vec::new(),
            retry_locked_at: Some(Instant::now()),
        }
    }

    pub(super) fn push(&mut self, mark: PendingMark) {
        if self.waiting.is_empty() {
            self.flush_at = Instant::now() + MARK_DELAY;
            self.may_wait = true;
        }
        self.may_wait &= mark.may_wait;
        self.waiting.push(mark);
    }

    /// The number of marks that are buffered for the next write.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The number of marks that are buffered or being written, except those that wait for locked rows.
    pub(crate) fn unwritten(&self) -> usize {
        let writing: usize = self.runs_of_write.values().map(|(_, marks)| marks).sum();
        if self.is_empty() { 0 } else { self.waiting.len() + self.behind.len() + writing }
    }

    /// Whether everything is written, except the marks of locked rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.writes.is_empty()
    }

    pub(crate) fn is_all_written(&self) -> bool {
        self.is_empty() && self.locked.is_empty()
    }

    pub(crate) fn may_write(&self) -> bool {
        self.writes.len() < MAX_CONCURRENT_WRITES
    }

    /// When the next write is due. `None` if there is nothing to write, or if too many writes are running.
    pub(crate) fn due(&self) -> Option<Instant> {
        let flush_at = if self.may_wait { self.flush_at + BUSY_MARK_DELAY } else { self.flush_at };
        let waiting = (!self.waiting.is_empty()).then_some(flush_at);
        if self.may_write() { waiting.into_iter().chain(self.locked_due()).min() } else { None }
    }

    /// When to try the marks of locked rows again.
    fn locked_due(&self) -> Option<Instant> {
        if self.locked.is_empty() { None } else { self.retry_locked_at }
    }

    /// Whether to write immediately, because two batches of marks are buffered or no more marks can arrive.
    pub(crate) fn must_write(&self, is_idle: bool) -> bool {
        let full = self.waiting.len() >= 2 * self.batch;
        let complete = is_idle && !self.waiting.is_empty();
        // A later `flush_at` is the delay after a failed write.
        (full || complete) && self.may_write() && Instant::now() + MARK_DELAY >= self.flush_at
    }

    pub(crate) fn postpone(&mut self) {
        self.flush_at = Instant::now() + MARK_RETRY_DELAY;
        self.retry_locked_at = self.retry_locked_at.and(Some(self.flush_at));
    }

    /// Starts to write the waiting marks.
    pub(crate) fn write(&mut self) {
        if self.locked_due().is_some_and(|due| due <= Instant::now()) {
            set_writing(&self.locked, false);
            let (locked, _) = in_order(std::mem::take(&mut self.locked));
            self.retry_locked_at = None;
            self.spawn(locked, true);
        }
        if !self.waiting.is_empty() {
            let mut marks = std::mem::take(&mut self.behind);
            marks.append(&mut self.waiting);
            (marks, self.behind) = in_order(marks);
            if !marks.is_empty() {
                self.spawn(marks, false);
            }
        }
    }

    fn spawn(&mut self, marks: Vec<PendingMark>, is_locked_retry: bool) {
        let store = self.store.clone();
        let span = tracing::debug_span!("outbox.mark", rows = marks.len());
        let frees = freed_by(&marks);
        let later = || {
            marks.iter().filter(|pending| {
                matches!(pending.transition().of_row(), Transition::Retry { .. } | Transition::Wait { .. })
            })
        };
        let retries = Table::ALL.map(|table| later().any(|pending| Table::of(pending.mark.id) == table));
        let awaited = marks.iter().flat_map(|pending| &pending.awaited).cloned().collect();
        set_writing(&marks, true);
        let mut runs: Vec<_> = marks.iter().filter_map(|pending| pending.order.clone()).collect();
        runs.dedup_by(|a, b| Arc::ptr_eq(a, b));
        let count = marks.len();
        let write = async move {
            let written = write_batch(&*store, marks).await;
            // After a loss, the store releases rows that the relay has marked as finished.
            let after_loss = |freed| {
                if freed == Freed::FinishedKeys && !written.is_complete { Freed::Keys } else { freed }
            };
            WriteOutcome { frees: frees.map(after_loss), retries, awaited, is_locked_retry, ..written }
        };
        self.runs_of_write
            .insert(self.writes.spawn(Origin::inherit(write.instrument(span))).id(), (runs, count));
    }

    /// Waits for a write to finish, and queues its failed marks again. Never completes if no write is running. Cancel
    /// safe.
    pub(crate) async fn next_written(&mut self) -> WriteOutcome {
        let Some(ended) = self.writes.join_next_with_id().await else { return std::future::pending().await };

        // Let the next marks of these runs follow, or release them if the write has panicked.
        let id = ended.as_ref().map_or_else(tokio::task::JoinError::id, |(id, _)| *id);
        let (runs, _) = self.runs_of_write.remove(&id).unwrap_or_default();
        for order in runs {
            order.set_writing(false);
            if ended.is_err() {
                order.set_broken();
            }
        }
        let mut written = match ended {
            Ok((_, written)) => written,
            // The store has panicked.
            Err(error) => {
                log!(error, %error, "marks could not be written; their rows are recovered when the leases expire");
                WriteOutcome::default()
            }
        };

        for failed in written.retry.iter_mut().chain(&mut written.locked) {
            failed.lease = None;
        }

        // The marks of locked rows wait for a retry of their own, and hold up their runs.
        set_writing(&written.locked, true);
        if written.is_locked_retry || (self.retry_locked_at.is_none() && self.writes.is_empty()) {
            self.retry_locked_at = Some(Instant::now() + MARK_RETRY_DELAY);
        }
        if !written.locked.is_empty() && !written.is_locked_retry {
            log!(
                warn,
                rows = written.locked.len(),
                "results wait for rows that another transaction has locked; `outbox doctor` names an idle session"
            );
        }
        self.locked.append(&mut written.locked);

        // Failed marks join the next write.
        if !written.retry.is_empty() {
            self.postpone();
        }
        self.may_wait &= self.behind.iter().all(|pending| pending.may_wait);
        // The older marks come first. Those from `behind` have waited long enough, so `flush_at` stays.
        self.waiting.splice(..0, written.retry.drain(..).chain(self.behind.drain(..)));
        written
    }
}

async fn write_batch(store: &dyn OutboxStore, marks: Vec<PendingMark>) -> WriteOutcome {
    let batch: Vec<_> = marks.iter().map(|pending| pending.mark.clone()).collect();
    let written = with_time_limit(LOCK_TIMEOUT, store.mark(&batch)).await;

    // If some rows are locked, the store has written the other marks, although it returns an error.
    let held_up = written.as_ref().err().and_then(|error| error.source()?.downcast_ref::<MarksHeldUp>());
    let is_locked =
        |pending: &PendingMark| held_up.is_some_and(|locked| locked.rows.contains(&pending.mark.id));
    let (locked, marks): (Vec<_>, Vec<_>) = marks.into_iter().partition(is_locked);
    let lost_among_others = held_up.map(|locked| locked.lost);

    match written.map(|report| report.lost).or_else(|error| lost_among_others.ok_or(error)) {
        Ok(lost) => {
            // A retried mark without a lease was probably written by the earlier attempt.
            let is_first = marks.iter().all(|pending| pending.retries == 0);
            if lost > 0 && !is_first {
                log!(
                    info,
                    rows = lost,
                    "leases of retried marks are gone; an earlier attempt has probably written the marks"
                );
            }
            let results = stored_results(store, marks, lost).await;
            let is_complete = lost == 0;
            WriteOutcome {
                lost: if is_first { lost } else { 0 },
                is_complete,
                results,
                locked,
                ..WriteOutcome::default()
            }
        }
        // A mark that the database rejects must not prevent the others.
        Err(error) if !error.is_transient() && !error.needs_setup() => {
            log_failure("mark", &error);
            write_one_by_one(store, marks).await
        }
        Err(error) => WriteOutcome { error: Some(error), retry: retries(marks), ..WriteOutcome::default() },
    }
}

/// Returns the results that are certainly stored. The store reports how many were `lost`, but not which. After a loss,
/// later claimed rows of all the written ordering keys are therefore released, and only dead letters are looked up,
/// because they trigger alerts.
async fn stored_results(store: &dyn OutboxStore, marks: Vec<PendingMark>, lost: u64) -> Vec<AttemptResult> {
    if lost > 0 {
        marks.iter().flat_map(|pending| &pending.order).for_each(|order| order.set_broken());
    }
    let results: Vec<_> = marks.into_iter().filter_map(|pending| pending.result).collect();
    if lost == 0 {
        return results;
    }
    let mut dead = Vec::new();
    for result in results {
        let AttemptResult::Dead(DeadLetter { id, message: Some(message), .. }) = &result else { continue };
        // If there is a newer row, the dead letter was replayed already.
        if let Ok(Some(row)) = with_time_limit(STORE_TIMEOUT, store.find(message.message_id)).await
            && (row.status == Status::Dead || row.id != *id)
        {
            dead.push(result);
        }
    }
    dead
}

fn retries(marks: Vec<PendingMark>) -> Vec<PendingMark> {
    marks.into_iter().map(|pending| PendingMark { retries: pending.retries + 1, ..pending }).collect()
}

/// Writes marks one by one. Those that the database keeps rejecting are dropped, and their rows are recovered when the
/// leases expire.
async fn write_one_by_one(store: &dyn OutboxStore, marks: Vec<PendingMark>) -> WriteOutcome {
    let mut written = WriteOutcome::default();
    let mut marks = marks.into_iter();
    while let Some(pending) = marks.next() {
        let is_behind = |order: &Arc<RunOrder>| {
            let mut postponed = written.retry.iter().flat_map(|earlier| &earlier.order);
            order.is_broken() || postponed.any(|earlier| Arc::ptr_eq(earlier, order))
        };
        if pending.order.as_ref().is_some_and(is_behind) {
            written.retry.push(pending);
            continue;
        }

        let written_alone = store.mark(std::slice::from_ref(&pending.mark));
        let error = match with_time_limit(LOCK_TIMEOUT, written_alone).await {
            Ok(report) => {
                written.results.extend(stored_results(store, vec![pending], report.lost).await);
                continue;
            }
            Err(error) => error,
        };

        if error.is_transient() {
            written.retry.extend(retries(std::iter::once(pending).chain(marks).collect()));
            written.error = Some(error);
            break;
        }
        if pending.retries < MAX_MARK_RETRIES {
            written.retry.extend(retries(vec![pending]));
            written.error = Some(error);
        } else {
            log!(error, id = pending.mark.id.0, %error, "the database keeps rejecting a mark; its row is recovered when the lease expires");
            pending.order.iter().for_each(|order| order.set_broken());
            written.lost += 1;
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{AttemptOutcome, LeaseToken, RowId};

    #[test]
    fn a_key_is_claimed_again_only_when_its_run_has_ended() {
        let frees = |transition, is_last| {
            let mark = Mark { id: RowId(1), token: LeaseToken::new(), transition, is_replay: false };
            PendingMark::new(mark, None, true).in_run(None, is_last, Vec::new()).frees(Table::Outbox)
                != Freed::Nothing
        };
        assert!(!frees(Transition::Dispatched, false));
        assert!(frees(Transition::Dispatched, true));
        assert!(
            frees(Transition::Release, false) && frees(Transition::Dead(AttemptOutcome::default()), false)
        );
    }
}
