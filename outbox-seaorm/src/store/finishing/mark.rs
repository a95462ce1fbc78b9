//! Writes marks: the next states of claimed rows. Each statement checks the lease token, so a relay can't mark a row that
//! it lost.
//!
//! A statement waits at most a second for a row that another transaction has locked. Then the other rows are marked without
//! it, and the relay tries it again later.
//!
//! Usually one statement dispatches all rows of a claim, or none. Everything else is a transaction, which first locks the rows.
//! That includes a *hand-over*, whose deliveries are stored together with the mark of their event: [`lock_and_hand_over`].

use super::deliveries::{Purpose, delete_delivered, hand_over, open_queues, reassign_reused_ids};
use crate::{
    connection::GuardedTransaction,
    sql::{Fault, RejectedText, fault, is_lock_conflict, rejected_text, template::Params},
    store::{
        SeaOrmStore,
        claiming::turns::try_lock_rows,
        conflict::retry_conflicts,
        convert::{progress, store_error},
        history::record,
        with_own_plan,
    },
};
use outbox_core::{
    RowId, Status, StoreError, StoreErrorKind,
    operate::{HandlerState, Progress},
    spi::{
        FailedAttempt, MAX_ERROR_CHARS, Mark, MarkReport, MarksHeldUp, TOO_LATE, Transition,
        delivery::{MarkedRow, Table, by_token, writable_marks},
    },
};
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
};

/// Maximum number of failed rows in one statement.
const MAX_FAILED: usize = 50;

/// Number of rows in one write from which the store assumes a backlog, and forces index scans.
const BACKLOG_THRESHOLD: usize = 20;

/// Maximum number of retries of a write of marks. Each retry omits the rows that were found locked. Further rows can
/// become locked between retries.
const MAX_LOCK_RETRIES: u32 = 3;

pub(crate) const DISPATCHED: &str = "UPDATE {outbox}{by_id}
       SET status = 'dispatched', finished_at = :now, claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL,
           error_class = NULL, last_error = NULL, failing_since = NULL
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

const DELETED: &str =
    "{delete outbox} FROM {with_ids outbox} AND lease_token = :token{and_without_history}{and_wait_briefly}";

/// Finishes the deliveries that [`DELETED`] has left, so that operators see their failures and their late success.
/// It sets `resolved_at`, because in the stored format a delivery without it is open.
const KEPT: &str = "UPDATE {outbox}{by_id}
       SET status = 'dispatched', finished_at = :now, resolved_at = :now, claimed_by = NULL, lease_token = NULL,
           lease_expires_at = NULL, error_class = NULL, last_error = NULL, failing_since = NULL
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

const RELEASED: &str = "UPDATE {outbox}{by_id}
       SET status = 'pending', attempts = CASE WHEN attempts > 0 THEN attempts - 1 ELSE 0 END, claimed_by = NULL,
           lease_token = NULL, lease_expires_at = NULL
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

const GIVEN_UP: &str = "UPDATE {outbox}{by_id}
       SET status = 'dead', finished_at = :now, resolved_at = :now, claimed_by = NULL, lease_token = NULL,
           lease_expires_at = NULL, error_class = 'too-late', last_error = :too_late,
           attempts = CASE WHEN attempts > 0 THEN attempts - 1 ELSE 0 END
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

/// Locks the rows that still have the claim's lease token, so that failure history, deliveries and new states are
/// written for the same rows.
const LOCK_LEASED: &str = "SELECT id, {text handler_progress} AS handler_progress FROM {with_ids outbox} AND lease_token = :token ORDER BY id{lock}";

const KEYS: &str = "SELECT id, ordering_key, lease_token FROM {outbox} WHERE id {ids} ORDER BY id";

/// The marks of one table that remain to be written, and the number discarded so far, such as after a lost lease. Ids
/// are those stored in the table.
struct RemainingMarks {
    marks: Vec<Mark>,
    lost: u64,
}

impl RemainingMarks {
    fn remove(&mut self, marks: &[&Mark], lost: u64) {
        let ended: BTreeSet<_> = marks.iter().map(|mark| (mark.id, mark.token)).collect();
        self.marks.retain(|mark| !ended.contains(&(mark.id, mark.token)));
        self.lost += lost;
    }
}

pub(in crate::store) async fn mark(store: &SeaOrmStore, marks: &[Mark]) -> Result<MarkReport, StoreError> {
    let mut lost = 0;
    let mut held = BTreeSet::new();
    for table in Table::ALL {
        let mut remaining = RemainingMarks { marks: table.marks(marks), lost: 0 };
        if !remaining.marks.is_empty() {
            mark_unlocked(&store.of(table), &mut remaining)
                .await
                .map_err(|error| store_error("mark rows", error))?;
        }
        lost += remaining.lost;
        held.extend(remaining.marks.iter().map(|mark| table.id(mark.id)));
    }
    if held.is_empty() {
        return Ok(MarkReport { marked: marks.len() as u64 - lost, lost });
    }
    Err(StoreError::new(StoreErrorKind::Conflict, "cannot mark all rows")
        .with_source(MarksHeldUp { rows: held, lost }))
}

/// Writes the marks of one table. The marks of rows that another transaction has locked remain in `remaining`.
async fn mark_unlocked(store: &SeaOrmStore, remaining: &mut RemainingMarks) -> Result<(), DbErr> {
    let mut held = BTreeSet::new();
    let mut tries = 0;
    loop {
        let free: Vec<_> = remaining.marks.iter().filter(|mark| !held.contains(&mark.id)).cloned().collect();
        match mark_all(store, &free, remaining).await {
            Err(error) if is_lock_conflict(&error) && tries < MAX_LOCK_RETRIES => {
                held = held_rows(store, &remaining.marks).await?;
            }
            result => return result,
        }
        tries += 1;
    }
}

/// Returns the rows that another transaction has locked, and the later rows of their ordering keys.
async fn held_rows(store: &SeaOrmStore, marks: &[Mark]) -> Result<BTreeSet<RowId>, DbErr> {
    let leases: BTreeSet<_> = marks.iter().map(|mark| (mark.id, Some(mark.token.0))).collect();
    let ids = || marks.iter().map(|mark| mark.id.0);
    let tx = store.begin().await?;
    let mut free = BTreeSet::new();
    let mut held = BTreeSet::new();
    let mut keys = BTreeSet::new();
    try_lock_rows(&tx, store, ids(), &mut free).await?;
    let params = Params::default().with("ids", store.dialect.ids(ids()));
    for row in tx.query_all_raw(store.statement(KEYS, &params)).await? {
        let id = RowId(row.try_get("", "id")?);
        let key: Option<String> = row.try_get("", "ordering_key")?;
        let waits = !free.contains(&id.0) || key.as_ref().is_some_and(|key| keys.contains(key));
        if waits && leases.contains(&(id, row.try_get("", "lease_token")?)) {
            held.insert(id);
            keys.extend(key);
        }
    }
    tx.commit().await?;
    Ok(held)
}

/// Retries a write after a conflict, except after a lock timeout or a deadlock, which the caller handles.
async fn retried<F: Future<Output = Result<u64, DbErr>>>(write: impl FnMut() -> F) -> Result<u64, DbErr> {
    retry_conflicts(write, |error| fault(error) == Fault::Conflict && !is_lock_conflict(error)).await
}

/// Returns the statement that applies a state change to many rows, or `None` if the change needs different values for
/// each row.
fn statement_of(transition: &Transition) -> Option<&'static str> {
    match transition.of_row() {
        Transition::Dispatched => Some(DISPATCHED),
        Transition::Deleted => Some(DELETED),
        Transition::Release => Some(RELEASED),
        Transition::TooLate => Some(GIVEN_UP),
        _ => None,
    }
}

fn is_finished(mark: &Mark) -> bool {
    matches!(mark.transition.of_row(), Transition::Dispatched | Transition::Deleted)
}

fn with_statement<'a>(marks: impl IntoIterator<Item = &'a Mark>, sql: &str) -> Vec<&'a Mark> {
    marks.into_iter().filter(|mark| statement_of(&mark.transition) == Some(sql)).collect()
}

fn params_of(store: &SeaOrmStore, marks: &[&Mark]) -> Params {
    let ids = marks.iter().map(|mark| mark.id.0);
    let token = marks.first().map(|mark| mark.token.0);
    store.now().with("ids", store.dialect.ids(ids)).with("token", token).with("too_late", TOO_LATE)
}

/// Writes `marks`, which must be sorted by row id, and removes them from `remaining`. All transactions lock rows in
/// that order, which avoids deadlocks.
async fn mark_all(store: &SeaOrmStore, marks: &[Mark], remaining: &mut RemainingMarks) -> Result<(), DbErr> {
    for marks in by_token(marks).into_values() {
        let is_uncalled = |mark: &&Mark| matches!(mark.transition, Transition::Release | Transition::TooLate);
        let (uncalled, mut results): (Vec<_>, Vec<_>) = marks.into_iter().partition(is_uncalled);

        // The usual case: all successes are alike, and one statement writes them.
        let plain = results.iter().all(|mark| mark.transition.handed_over().is_empty());
        let finished: Vec<_> = results.extract_if(.., |mark| is_finished(mark) && !mark.is_replay).collect();
        if let Some(first) = finished.first()
            && plain
            && finished.iter().all(|mark| mark.transition == first.transition)
            && retried(|| finish_all(store, &finished)).await? > 0
        {
            remaining.remove(&finished, 0);
        } else {
            results.extend(finished);
            results.sort_by_key(|mark| mark.id);
        }

        // Failures, hand-overs, replays, and successes that this statement has left, share a transaction.
        if !results.is_empty() {
            remaining.remove(&results, mark_locked(store, &results).await?);
        }

        // Rows that weren't called are written last, after the results of the rows before them.
        for sql in [RELEASED, GIVEN_UP] {
            let marks = with_statement(uncalled.iter().copied(), sql);
            if !marks.is_empty() {
                let params = params_of(store, &marks);
                let marked = retried(|| store.write(sql, &params, marks.len() >= BACKLOG_THRESHOLD)).await?;
                remaining.remove(&marks, (marks.len() as u64).saturating_sub(marked));
            }
        }
    }
    Ok(())
}

/// Marks all rows as dispatched, or deletes them, with one statement. Changes nothing if any row has lost its lease,
/// or is a delivery that has to be kept. Returns the number of changed rows.
async fn finish_all(store: &SeaOrmStore, marks: &[&Mark]) -> Result<u64, DbErr> {
    let sql = if marks[0].transition == Transition::Deleted { DELETED } else { DISPATCHED };
    let params = params_of(store, marks).with("rows", i64::try_from(marks.len()).unwrap_or(i64::MAX));
    let Some(tx) = store.begin_single(marks.len() >= BACKLOG_THRESHOLD).await? else {
        let all = if marks.len() > 1 { "{and_all_leased}" } else { "" };
        let statement = store.statement(&format!("{sql}{all}"), &params);
        let result = if sql == DELETED && store.dialect.index_plans.is_some() {
            // Such a table is often empty. A plan that was cached then would scan all pages of deleted rows. So the next
            // unordered claim forces index scans, and this statement is planned each time. It must contain no user's text.
            store.claims().has_backlog.store(true, Relaxed);
            store.db.execute_unprepared(&statement.to_string()).await?
        } else {
            store.db.execute_raw(statement).await?
        };
        return Ok(result.rows_affected());
    };
    let marked = store.execute(&tx, &with_own_plan(sql), &params).await?;
    if marked < marks.len() as u64 {
        return tx.rollback().await.map(|()| 0);
    }
    tx.commit().await.map(|()| marked)
}

/// Writes `marks` in one transaction, and returns how many were discarded, as after a lost lease. If the database's
/// encoding rejects an error text, it retries with escaped or truncated texts.
async fn mark_locked(store: &SeaOrmStore, marks: &[&Mark]) -> Result<u64, DbErr> {
    let written = retried(|| write_locked(store, marks)).await;
    let Some(rejected) = written.as_ref().err().and_then(rejected_text) else { return written };
    let mut fitted: Vec<_> = marks.iter().map(|mark| (*mark).clone()).collect();
    for mark in &mut fitted {
        fit_errors(&mut mark.transition, rejected);
    }
    let fitted: Vec<_> = fitted.iter().collect();
    retried(|| write_locked(store, &fitted)).await
}

fn fit_errors(transition: &mut Transition, rejected: RejectedText) {
    if let Transition::Retry { outcome, .. } | Transition::Wait { outcome, .. } | Transition::Dead(outcome) =
        transition.of_row_mut()
    {
        let last = outcome.last_error.iter_mut().map(|(_, error)| error);
        last.chain(outcome.failed.iter_mut().map(|failed| &mut failed.error))
            .for_each(|error| fit(error, rejected));
    }
}

fn fit(error: &mut String, rejected: RejectedText) {
    if rejected == RejectedText::Untranslatable {
        let escaped = |c: char| if c.is_ascii() { c.to_string() } else { c.escape_unicode().to_string() };
        *error = error.chars().map(escaped).collect();
    }
    error.truncate(error.floor_char_boundary(MAX_ERROR_CHARS));
}

async fn write_locked(store: &SeaOrmStore, marks: &[&Mark]) -> Result<u64, DbErr> {
    let tx = store.begin_with_lock_timeout().await?;
    // A replay that succeeds resolves its dead letters, which can unblock their key.
    let replays = marks.iter().filter(|mark| mark.is_replay && is_finished(mark));
    let replays = store.lock_messages(&tx, replays.map(|mark| mark.id.0).collect()).await?;
    let (writable, lost) = lock_and_hand_over(store, &tx, marks).await?;

    for sql in [DISPATCHED, DELETED, RELEASED] {
        let marks = with_statement(&writable, sql);
        if marks.is_empty() {
            continue;
        }
        let params = params_of(store, &marks);
        let changed = store.execute(&tx, &with_own_plan(sql), &params).await?;
        if sql == DELETED && changed < marks.len() as u64 {
            store.execute(&tx, &with_own_plan(KEPT), &params).await?;
        }
    }

    let ended = writable.iter().filter(|mark| is_finished(mark)).filter_map(|mark| replays.get(&mark.id));
    store.resolve_earlier(&tx, ended.collect()).await?;

    let failed: Vec<_> = writable.iter().filter(|mark| statement_of(&mark.transition).is_none()).collect();
    // Each handler can add two texts of 2,000 characters, and MySQL's packets can be limited to 4 MiB.
    for part in failed.chunks(MAX_FAILED) {
        let history = part
            .iter()
            .flat_map(|mark| failures(mark.transition.of_row()).iter().map(|failed| (mark.id, failed)));
        record(store, &tx, &history.collect::<Vec<_>>()).await?;
        let rows = part.iter().filter_map(|mark| mark_row(mark.id, mark.transition.of_row())).collect();
        let params = params_of(store, part).with("marks", Value::Array(rows).to_string());
        store.execute(&tx, store.dialect.mark_failed, &params).await?;
    }

    tx.commit().await?;
    Ok(lost)
}

/// Locks the rows of one claim, and inserts the deliveries of their hand-overs. Returns the marks to write, and how
/// many are discarded because the lease was lost or a queue no longer accepts rows.
async fn lock_and_hand_over(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    marks: &[&Mark],
) -> Result<(Vec<Mark>, u64), DbErr> {
    // Lock the rows that still have the lease, and the queues that are still open.
    let params = params_of(store, marks);
    let mut leased = BTreeMap::new();
    for row in tx.query_all_raw(store.statement(LOCK_LEASED, &params)).await? {
        let id = RowId(row.try_get("", "id")?);
        leased.insert(id, progress(&row, id).unwrap_or_default());
    }
    let handlers: BTreeSet<_> = marks.iter().flat_map(|mark| mark.transition.handed_over()).collect();
    let queues = open_queues(store, tx, &handlers).await?;

    // Discard the marks that lack either, and release the rows behind them.
    let mut keys: BTreeMap<i64, Option<String>> = leased.keys().map(|id| (id.0, None)).collect();
    // The keys matter only if a result is lost.
    if leased.len() < marks.len() || queues.len() < handlers.len() {
        for row in tx.query_all_raw(store.statement(KEYS, &params)).await? {
            keys.insert(row.try_get("", "id")?, row.try_get("", "ordering_key")?);
        }
    }
    let row = |id: RowId| {
        keys.get(&id.0).map(|key| MarkedRow { key: key.clone(), is_leased: leased.contains_key(&id) })
    };
    let (writable, lost) = writable_marks(marks, row, &queues);

    // Move aside the deliveries of purged events that had the same message ids.
    let handed = writable.iter().filter(|mark| !mark.transition.handed_over().is_empty());
    let has_earlier = reassign_reused_ids(store, tx, &handed.map(|mark| mark.id).collect::<Vec<_>>()).await?;

    // Find the rows that each handler is owed. Handlers with the same rows share an INSERT.
    let mut handlers_of = BTreeMap::<_, Vec<&str>>::new();
    for handler in &queues {
        // The transaction of a direct call can have committed without the relay knowing.
        let is_owed = |mark: &&Mark| {
            mark.transition.handed_over().contains(handler)
                && leased[&mark.id].get(handler) != Some(&HandlerState::Done)
        };
        let mut rows_by_lease = BTreeMap::<_, Vec<_>>::new();
        for mark in writable.iter().filter(is_owed) {
            rows_by_lease.entry(mark.transition.lease_of(handler)).or_default().push(mark.id);
        }
        for (lease, rows) in rows_by_lease {
            if has_earlier {
                delete_delivered(store, tx, handler, &rows).await?;
            }
            handlers_of.entry((lease, rows)).or_default().push(handler);
        }
    }

    // Insert the leased deliveries first, because they come first in their keys.
    for ((lease, rows), handlers) in handlers_of.into_iter().rev() {
        hand_over(store, tx, &handlers, &rows, Purpose::HandOver { lease }).await?;
    }
    Ok((writable, lost))
}

fn failures(transition: &Transition) -> &[FailedAttempt] {
    match transition {
        Transition::Retry { outcome, .. } | Transition::Wait { outcome, .. } | Transition::Dead(outcome) => {
            &outcome.failed
        }
        _ => &[],
    }
}

/// Converts a row's state change to JSON, which the batch UPDATE reads as one row of its input.
fn mark_row(id: RowId, transition: &Transition) -> Option<Value> {
    let (status, given_back, delay, outcome) = match transition {
        Transition::Retry { delay, outcome } => (Status::Pending, 0, delay.as_secs_f64(), outcome),
        Transition::Wait { delay, outcome } => (Status::Pending, 1, delay.as_secs_f64(), outcome),
        Transition::Dead(outcome) => (Status::Dead, 0, 0.0, outcome),
        _ => return None,
    };
    let last_error = outcome.last_error.as_ref();
    Some(json!({
        "id": id.0,
        "status": status.as_str(),
        "given_back": given_back,
        "delay": delay,
        "progress": progress_text(&outcome.progress),
        "class": last_error.map(|(class, _)| class.as_str()),
        "error": last_error.map(|(_, error)| error.as_str()),
        "failing": u8::from(outcome.is_failure()),
    }))
}

fn progress_text(progress: &Progress) -> Option<String> {
    (!progress.is_empty()).then(|| json!(progress).to_string())
}
