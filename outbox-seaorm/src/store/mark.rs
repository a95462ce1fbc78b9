//! Writes the results of deliveries. Each statement checks the lease token, so a relay can't mark a row that it lost.
//!
//! A statement waits at most a second for a row that another transaction has locked. Then the other rows are marked without
//! it, and the relay tries it again later.

use super::{SeaOrmStore, conflict::retry_conflicts, history::record, turns::lock_free};
use crate::{
    sql::{Fault, RejectedText, fault, is_lock_conflict, rejected_text, template::Params},
    store::convert::store_error,
};
use chrono::{DateTime, Utc};
use outbox_core::{
    RowId, Status, StoreError,
    spi::{
        FailedAttempt, LeaseToken, MAX_ERROR_CHARS, Mark, MarkReport, MarksHeldUp, Progress, StoreErrorKind,
        TOO_LATE, Transition,
    },
};
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of failed rows in one transaction.
const MAX_FAILED: usize = 50;

/// So many rows are marked at once only while there is a backlog.
const MANY: usize = 20;

/// How often the marks are written without the rows that were found to be locked. More can be locked meanwhile.
const MAX_TRIES: u32 = 3;

const DISPATCHED: &str = "UPDATE {outbox}{by_id}
       SET status = 'dispatched', finished_at = :now, claimed_by = NULL, lease_token = NULL, lease_expires_at = NULL,
           error_class = NULL, last_error = NULL, failing_since = NULL
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

const DELETED: &str = "{delete outbox} FROM {with_ids outbox} AND lease_token = :token{and_wait_briefly}";

const RELEASED: &str = "UPDATE {outbox}{by_id}
       SET status = 'pending', attempts = CASE WHEN attempts > 0 THEN attempts - 1 ELSE 0 END, claimed_by = NULL,
           lease_token = NULL, lease_expires_at = NULL
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

const GIVEN_UP: &str = "UPDATE {outbox}{by_id}
       SET status = 'dead', finished_at = :now, resolved_at = :now, claimed_by = NULL, lease_token = NULL,
           lease_expires_at = NULL, error_class = 'too-late', last_error = :too_late,
           attempts = CASE WHEN attempts > 0 THEN attempts - 1 ELSE 0 END
     WHERE id {ids} AND lease_token = :token{and_wait_briefly}";

/// Locks failed rows, so that history and marks are written for the same rows.
const LOCK_FAILED: &str = "SELECT id FROM {with_ids outbox} AND lease_token = :token ORDER BY id{lock}";

const KEYS: &str = "SELECT id, ordering_key, lease_token FROM {outbox} WHERE id {ids} ORDER BY id";

/// The marks of one claim.
#[derive(Default)]
struct Group<'a> {
    dispatched: Vec<RowId>,
    deleted: Vec<RowId>,
    /// Dispatched or deleted rows that replay a dead letter.
    replays: Vec<&'a Mark>,
    released: Vec<RowId>,
    too_late: Vec<RowId>,
    failed: Vec<(RowId, &'a Transition)>,
}

pub(super) async fn mark(
    store: &SeaOrmStore,
    marks: &[Mark],
    now: Option<DateTime<Utc>>,
) -> Result<MarkReport, StoreError> {
    let failed = |error| store_error("mark rows", error);
    let (mut marked, mut held) = (0, BTreeSet::new());
    for tries in 0.. {
        let free: Vec<_> = marks.iter().filter(|mark| !held.contains(&mark.id)).collect();
        match mark_all(store, &free, now, &mut marked).await {
            Ok(()) => break,
            // Marks that were written match no row the next time.
            Err(error) if is_lock_conflict(&error) && tries < MAX_TRIES => {
                held = held_rows(store, marks).await.map_err(failed)?;
            }
            Err(error) => return Err(failed(error)),
        }
    }
    let lost = (marks.len() as u64).saturating_sub(marked + held.len() as u64);
    if held.is_empty() {
        return Ok(MarkReport { marked, lost });
    }
    Err(StoreError::new(StoreErrorKind::Conflict, "cannot mark all rows")
        .with_source(MarksHeldUp { rows: held, lost }))
}

/// Returns the rows that another transaction has locked, and those behind them in their keys.
async fn held_rows(store: &SeaOrmStore, marks: &[Mark]) -> Result<BTreeSet<RowId>, DbErr> {
    let leases: BTreeSet<_> = marks.iter().map(|mark| (mark.id, Some(mark.token.0))).collect();
    let ids = || marks.iter().map(|mark| mark.id.0);
    let tx = store.begin_search().await?;
    let (mut free, mut held, mut keys) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    lock_free(&tx, store, ids(), &mut free).await?;
    let params = Params::default().with("ids", store.dialect.ids(ids()));
    for row in tx.query_all_raw(store.statement(KEYS, &params)).await? {
        let (id, key): (_, Option<String>) =
            (RowId(row.try_get("", "id")?), row.try_get("", "ordering_key")?);
        let waits = !free.contains(&id.0) || key.as_ref().is_some_and(|key| keys.contains(key));
        if waits && leases.contains(&(id, row.try_get("", "lease_token")?)) {
            held.insert(id);
            keys.extend(key);
        }
    }
    tx.commit().await?;
    Ok(held)
}

/// Retries conflicts, except those for locks.
async fn retried<F: Future<Output = Result<u64, DbErr>>>(write: impl FnMut() -> F) -> Result<u64, DbErr> {
    retry_conflicts(write, |error| fault(error) == Fault::Conflict && !is_lock_conflict(error)).await
}

/// Writes marks, and counts those that matched, also before an error.
async fn mark_all(
    store: &SeaOrmStore,
    marks: &[&Mark],
    now: Option<DateTime<Utc>>,
    marked: &mut u64,
) -> Result<(), DbErr> {
    let mut groups: BTreeMap<LeaseToken, Group<'_>> = BTreeMap::new();
    for mark in marks {
        let Mark { id, token, transition, is_replay } = mark;
        let group = groups.entry(*token).or_default();
        match transition {
            Transition::Dispatched | Transition::Deleted if *is_replay => group.replays.push(mark),
            Transition::Dispatched => group.dispatched.push(*id),
            Transition::Deleted => group.deleted.push(*id),
            Transition::Release => group.released.push(*id),
            Transition::TooLate => group.too_late.push(*id),
            failed => group.failed.push((*id, failed)),
        }
    }
    for (token, Group { dispatched, deleted, replays, released, too_late, failed }) in &groups {
        *marked += mark_rows(store, DISPATCHED, *token, dispatched, now).await?;
        *marked += mark_rows(store, DELETED, *token, deleted, now).await?;
        for mark in replays {
            *marked += retried(|| mark_replay(store, mark, now)).await?;
        }
        *marked += mark_rows(store, RELEASED, *token, released, now).await?;
        *marked += mark_rows(store, GIVEN_UP, *token, too_late, now).await?;
        // Each handler can add two texts of 2,000 characters, and MySQL's packets can be limited to 4 MiB.
        for part in failed.chunks(MAX_FAILED) {
            *marked += mark_failed(store, *token, part, now).await?;
        }
    }
    Ok(())
}

/// Marks rows with one statement.
async fn mark_rows(
    store: &SeaOrmStore,
    sql: &str,
    token: LeaseToken,
    rows: &[RowId],
    now: Option<DateTime<Utc>>,
) -> Result<u64, DbErr> {
    if rows.is_empty() {
        return Ok(0);
    }
    // All transactions lock rows in the order of their ids, which avoids deadlocks.
    let mut ids: Vec<_> = rows.iter().map(|id| id.0).collect();
    ids.sort_unstable();
    let ids = store.dialect.ids(ids.into_iter());
    let params = store.dialect.at(now).with("ids", ids).with("token", token.0).with("too_late", TOO_LATE);
    retried(|| store.write(sql, &params, rows.len() >= MANY)).await
}

/// Marks a replay as dispatched, and resolves the dead letters that it replays in the same transaction.
async fn mark_replay(store: &SeaOrmStore, mark: &Mark, now: Option<DateTime<Utc>>) -> Result<u64, DbErr> {
    let is_deleted = mark.transition == Transition::Deleted;
    let sql = if is_deleted { DELETED } else { DISPATCHED };
    let ids = store.dialect.ids([mark.id.0].into_iter());
    let params = store.dialect.at(now).with("ids", ids).with("token", mark.token.0);
    let tx = store.begin_brief().await?;
    let is_marked = match store.message_of(&tx, mark.id).await? {
        Some(message) => {
            store.lock_key(&tx, message.key.as_deref()).await?;
            store.resolve(&tx, sql, &params, &message, now).await?
        }
        None => false,
    };
    tx.commit().await?;
    Ok(u64::from(is_marked))
}

/// Writes failed rows. If the database's encoding can't hold their errors, it changes those.
async fn mark_failed(
    store: &SeaOrmStore,
    token: LeaseToken,
    rows: &[(RowId, &Transition)],
    now: Option<DateTime<Utc>>,
) -> Result<u64, DbErr> {
    let written = retried(|| write_failed(store, token, rows, now)).await;
    let Some(rejected) = written.as_ref().err().and_then(rejected_text) else { return written };
    let mut fitted: Vec<_> = rows.iter().map(|(id, transition)| (*id, (*transition).clone())).collect();
    for (_, transition) in &mut fitted {
        if let Transition::Retry { outcome, .. }
        | Transition::Wait { outcome, .. }
        | Transition::Dead(outcome) = transition
        {
            let last = outcome.last_error.iter_mut().map(|(_, error)| error);
            last.chain(outcome.failed.iter_mut().map(|failed| &mut failed.error))
                .for_each(|error| fit(error, rejected));
        }
    }
    let fitted: Vec<_> = fitted.iter().map(|(id, transition)| (*id, transition)).collect();
    retried(|| write_failed(store, token, &fitted, now)).await
}

fn fit(error: &mut String, rejected: RejectedText) {
    if rejected == RejectedText::Untranslatable {
        let escaped = |c: char| if c.is_ascii() { c.to_string() } else { c.escape_unicode().to_string() };
        *error = error.chars().map(escaped).collect();
    }
    error.truncate(error.floor_char_boundary(MAX_ERROR_CHARS));
}

/// Writes history and marks of failed rows in one transaction.
async fn write_failed(
    store: &SeaOrmStore,
    token: LeaseToken,
    rows: &[(RowId, &Transition)],
    now: Option<DateTime<Utc>>,
) -> Result<u64, DbErr> {
    let mut ids: Vec<_> = rows.iter().map(|(id, _)| id.0).collect();
    ids.sort_unstable();
    let marks: Vec<_> = rows.iter().filter_map(|(id, transition)| mark_row(*id, transition)).collect();
    let params = store
        .dialect
        .at(now)
        .with("ids", store.dialect.ids(ids.into_iter()))
        .with("token", token.0)
        .with("marks", Value::Array(marks).to_string());
    let tx = store.begin_brief().await?;
    let locked = tx.query_all_raw(store.statement(LOCK_FAILED, &params)).await?;
    let locked: BTreeSet<i64> = locked.iter().map(|row| row.try_get("", "id")).collect::<Result<_, _>>()?;
    let ours = rows.iter().filter(|(id, _)| locked.contains(&id.0));
    let failures: Vec<_> =
        ours.flat_map(|(id, transition)| failures(transition).iter().map(|failed| (*id, failed))).collect();
    record(store, &tx, &failures, now).await?;
    let marked = store.execute(&tx, store.dialect.mark_failed, &params).await?;
    tx.commit().await?;
    Ok(marked)
}

fn failures(transition: &Transition) -> &[FailedAttempt] {
    match transition {
        Transition::Retry { outcome, .. } | Transition::Wait { outcome, .. } | Transition::Dead(outcome) => {
            &outcome.failed
        }
        _ => &[],
    }
}

/// Converts a mark to JSON, which the statement reads as a row of a table.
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
