//! Batches marks and writes them in the background, so that a row which another transaction has locked delays no claim.

use super::{
    log::log_failure,
    run_order::{Place, Unwritten},
};
use crate::{
    observe::AttemptResult,
    row::{DeadLetter, Status, Transition},
    store::{
        LOCK_TIMEOUT, Mark, MarksHeldUp, OutboxStore, STORE_TIMEOUT, StoreError, delivery::Table,
        with_time_limit,
    },
    tuning::{MARK_DELAY, MARK_RETRY_DELAY, MAX_MARK_RETRIES, MAX_WRITES},
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeSet, HashMap},
    error::Error,
    sync::Arc,
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tracing::Instrument;

pub(super) struct PendingMark {
    mark: Mark,
    /// Earlier writes. They failed, but the database may have committed them.
    retries: u32,
    /// Whether the row has an ordering key, so others may wait for it.
    is_ordered: bool,
    /// Reported to observers when the mark is written.
    result: Option<AttemptResult>,
    /// Its place among the marks of its key, if that matters.
    place: Option<Unwritten>,
    /// The handlers that its row waits for.
    awaited: Vec<String>,
}

impl PendingMark {
    pub(super) fn new(
        mark: Mark,
        result: Option<AttemptResult>,
        is_ordered: bool,
        place: Option<Place>,
    ) -> Self {
        let place = place.filter(|_| mark.transition.has_result()).map(Unwritten);
        Self { mark, retries: 0, is_ordered, result, place, awaited: Vec::new() }
    }

    pub(super) fn awaiting(self, awaited: Vec<String>) -> Self {
        Self { awaited, ..self }
    }

    /// Whether it can be written alone.
    fn is_next(&self) -> bool {
        self.place.as_ref().is_none_or(|place| place.0.is_next())
    }

    /// Whether its write lets relays claim rows of a table.
    fn frees(&self, table: Table) -> bool {
        let hands_over = table == Table::Deliveries && !self.mark.transition.handed_over().is_empty();
        // The key stays claimed while the later rows of a run do.
        let goes_on = matches!(self.mark.transition.of_row(), Transition::Dispatched | Transition::Deleted)
            && self.place.as_ref().is_some_and(|place| !place.0.is_last());
        hands_over || (self.is_ordered && !goes_on && Table::of(self.mark.id) == table)
    }
}

/// Splits marks into those that one write can take, and those that wait for earlier ones of their keys. After a lost mark, the
/// later rows of its key are released.
fn in_order(mut marks: Vec<PendingMark>) -> (Vec<PendingMark>, Vec<PendingMark>) {
    marks.sort_by_key(|pending| pending.place.as_ref().map(|place| place.0.index()));
    let mut taken = HashMap::new();
    let (mut writable, mut behind) = (Vec::with_capacity(marks.len()), Vec::new());
    for mut pending in marks {
        if pending.place.take_if(|place| place.0.is_broken()).is_some() {
            (pending.mark.transition, pending.result) = (Transition::Release, None);
        }
        let Some(Unwritten(place)) = &pending.place else {
            writable.push(pending);
            continue;
        };
        if place.is_next() || taken.get(&place.run()) == Some(&place.index()) {
            taken.insert(place.run(), place.index() + 1);
            writable.push(pending);
        } else {
            behind.push(pending);
        }
    }
    (writable, behind)
}

/// The marks of a relay that aren't written yet.
pub(crate) struct Marks<S> {
    store: Arc<S>,
    now: Option<DateTime<Utc>>,
    batch: usize,
    waiting: Vec<PendingMark>,
    /// Marks that wait for the write of an earlier one of their key.
    behind: Vec<PendingMark>,
    flush_at: Instant,
    writes: JoinSet<Written>,
    /// Marks of rows that another transaction has locked. They share one write, however many there are.
    held: Vec<PendingMark>,
    /// When to try them again; `None` while that write runs.
    held_at: Option<Instant>,
}

/// The result of a write.
#[derive(Default)]
pub(crate) struct Written {
    /// Rows whose lease was lost, and marks that the database rejects permanently.
    pub(crate) lost: u64,
    /// The error, if some marks have to be written again.
    pub(crate) error: Option<StoreError>,
    /// The results that are certainly stored, for observers.
    pub(crate) results: Vec<AttemptResult>,
    /// For each table, whether rows can be claimed now: the next ones of ordering keys, or new deliveries.
    pub(crate) frees: [bool; 2],
    /// The handlers that its rows wait for.
    pub(crate) awaited: BTreeSet<String>,
    retry: Vec<PendingMark>,
    held: Vec<PendingMark>,
    /// Whether it was the write of the marks that are held up.
    was_held: bool,
}

impl<S: OutboxStore> Marks<S> {
    pub(crate) fn new(store: Arc<S>, batch: usize, now: Option<DateTime<Utc>>) -> Self {
        let (waiting, writes) = (Vec::new(), JoinSet::new());
        Self {
            store,
            now,
            batch,
            waiting,
            behind: Vec::new(),
            flush_at: Instant::now(),
            writes,
            held: Vec::new(),
            held_at: Some(Instant::now()),
        }
    }

    pub(super) fn push(&mut self, mark: PendingMark) {
        if self.waiting.is_empty() {
            self.flush_at = Instant::now() + MARK_DELAY;
        }
        self.waiting.push(mark);
    }

    /// The number of marks, without those that are being written.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether everything is written, except the marks of locked rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.writes.is_empty()
    }

    pub(crate) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    pub(crate) fn may_write(&self) -> bool {
        self.writes.len() < MAX_WRITES
    }

    /// When to write the waiting marks.
    pub(crate) fn due(&self) -> Option<Instant> {
        let waiting = (!self.waiting.is_empty()).then_some(self.flush_at);
        waiting.into_iter().chain(self.held_due()).min().filter(|_| self.may_write())
    }

    /// When to try the marks of locked rows again.
    fn held_due(&self) -> Option<Instant> {
        self.held_at.filter(|_| !self.held.is_empty())
    }

    /// Whether to write at once, because there are two batches, or no more marks can come.
    pub(crate) fn must_write(&self, is_idle: bool) -> bool {
        let full = self.waiting.len() >= 2 * self.batch;
        let complete = is_idle && !self.waiting.is_empty();
        // A later `flush_at` is the delay after a failed write.
        (full || complete) && self.may_write() && Instant::now() + MARK_DELAY >= self.flush_at
    }

    pub(crate) fn postpone(&mut self) {
        self.flush_at = Instant::now() + MARK_RETRY_DELAY;
        self.held_at = self.held_at.and(Some(self.flush_at));
    }

    /// Starts to write the waiting marks.
    pub(crate) fn write(&mut self) {
        if self.held_due().is_some_and(|due| due <= Instant::now()) {
            let (held, mut behind) = in_order(std::mem::take(&mut self.held));
            self.behind.append(&mut behind);
            self.held_at = None;
            self.spawn(held, true);
        }
        if !self.waiting.is_empty() {
            let mut marks = std::mem::take(&mut self.waiting);
            marks.append(&mut self.behind);
            (marks, self.behind) = in_order(marks);
            if !marks.is_empty() {
                self.spawn(marks, false);
            }
        }
    }

    fn spawn(&mut self, marks: Vec<PendingMark>, was_held: bool) {
        let (store, now) = (self.store.clone(), self.now);
        let span = tracing::debug_span!("outbox.mark", rows = marks.len());
        let frees = Table::ALL.map(|table| marks.iter().any(|pending| pending.frees(table)));
        let awaited = marks.iter().flat_map(|pending| &pending.awaited).cloned().collect();
        let write =
            async move { Written { frees, awaited, was_held, ..write_batch(&*store, marks, now).await } };
        self.writes.spawn(write.instrument(span));
    }

    /// Returns the next write that ended; pending while there is none. Failed marks are queued again. Cancel safe.
    pub(crate) async fn next_written(&mut self) -> Written {
        let mut written = match self.writes.join_next().await {
            Some(Ok(written)) => written,
            // The store panicked.
            Some(Err(error)) => {
                tracing::error!(%error, "marks could not be written; their rows are recovered when the leases expire");
                Written::default()
            }
            None => std::future::pending().await,
        };
        if written.was_held || (self.held_at.is_none() && self.writes.is_empty()) {
            self.held_at = Some(Instant::now() + MARK_RETRY_DELAY);
        }
        if !written.held.is_empty() && !written.was_held {
            tracing::warn!(
                rows = written.held.len(),
                "results wait for rows that another transaction has locked; `outbox doctor` names an idle session"
            );
        }
        self.held.append(&mut written.held);
        // They have waited long enough, so `flush_at` stays.
        self.waiting.append(&mut self.behind);
        if !written.retry.is_empty() {
            self.waiting.append(&mut written.retry);
            self.postpone();
        }
        written
    }

    /// Waits until the marks of locked rows are to be tried again. Returns false without such marks.
    pub(crate) async fn until_held_due(&self) -> bool {
        let Some(due) = self.held_due() else { return false };
        tokio::time::sleep_until(due).await;
        true
    }

    /// Writes all marks until the deadline. Returns how many are left.
    pub(crate) async fn write_all(&mut self, deadline: Instant) -> usize {
        let all = async {
            while !self.is_empty() || self.until_held_due().await {
                if self.may_write() {
                    self.write();
                }
                if self.is_writing() && self.next_written().await.error.is_some() {
                    tokio::time::sleep_until(self.flush_at).await;
                }
            }
        };
        if timeout_at(deadline, all).await.is_ok() { 0 } else { self.waiting.len().max(1) }
    }
}

async fn write_batch<S: OutboxStore>(
    store: &S,
    marks: Vec<PendingMark>,
    now: Option<DateTime<Utc>>,
) -> Written {
    let batch: Vec<_> = marks.iter().map(|pending| pending.mark.clone()).collect();
    let written = with_time_limit(LOCK_TIMEOUT, store.mark(&batch, now)).await;
    let held_up = written.as_ref().err().and_then(|error| error.source()?.downcast_ref::<MarksHeldUp>());
    let is_held = |pending: &PendingMark| held_up.is_some_and(|held| held.rows.contains(&pending.mark.id));
    let (held, marks): (Vec<_>, Vec<_>) = marks.into_iter().partition(is_held);
    let lost_beside = held_up.map(|held| held.lost);
    match written.map(|report| report.lost).or_else(|error| lost_beside.ok_or(error)) {
        Ok(lost) => {
            // A retried mark without a lease was probably written by the earlier attempt.
            let is_first = marks.iter().all(|pending| pending.retries == 0);
            if lost > 0 && !is_first {
                tracing::info!(
                    rows = lost,
                    "leases of retried marks are gone; an earlier attempt has probably written the marks"
                );
            }
            let results = stored_results(store, marks, lost).await;
            Written { lost: if is_first { lost } else { 0 }, results, held, ..Written::default() }
        }
        // A mark that the database rejects must not prevent the others.
        Err(error) if !error.is_transient() && !error.needs_setup() => {
            log_failure("mark", &error);
            write_one_by_one(store, marks, now).await
        }
        Err(error) => Written { error: Some(error), retry: retries(marks), ..Written::default() },
    }
}

/// Returns the results that are certainly stored. The store doesn't report which marks were lost. If there are any,
/// all their runs are broken, and only dead letters are looked up, because they can alert someone.
async fn stored_results<S: OutboxStore>(store: &S, marks: Vec<PendingMark>, lost: u64) -> Vec<AttemptResult> {
    marks.iter().flat_map(|pending| &pending.place).filter(|_| lost == 0).for_each(Unwritten::written);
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
async fn write_one_by_one<S: OutboxStore>(
    store: &S,
    marks: Vec<PendingMark>,
    now: Option<DateTime<Utc>>,
) -> Written {
    let mut written = Written::default();
    let mut marks = marks.into_iter();
    while let Some(pending) = marks.next() {
        if !pending.is_next() {
            written.retry.push(pending);
            continue;
        }
        let written_alone = store.mark(std::slice::from_ref(&pending.mark), now);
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
            tracing::error!(id = pending.mark.id.0, %error, "the database keeps rejecting a mark; its row is recovered when the lease expires");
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
        let frees = |transition, place: &Place| {
            let mark = Mark { id: RowId(1), token: LeaseToken::new(), transition, is_replay: false };
            PendingMark::new(mark, None, true, Some(place.clone())).frees(Table::Outbox)
        };
        let first = Place::default();
        let last = first.next();
        assert!(!frees(Transition::Dispatched, &first));
        assert!(frees(Transition::Dispatched, &last));
        assert!(
            frees(Transition::Release, &first) && frees(Transition::Dead(AttemptOutcome::default()), &first)
        );
    }
}
