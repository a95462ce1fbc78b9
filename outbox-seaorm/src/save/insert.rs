//! The INSERT of new messages.
//!
//! It doesn't share a request with the COMMIT, because the payload would then be SQL text, which servers log.

use crate::{
    save::{SaveError, numbers, snapshot::despite_snapshot},
    sql::{
        Dialect, NEWEST, is_stored_already,
        lists::{FEW_ROWS, one_of, statement_parts, statement_rows},
        names::TableNames,
        template::{Param, Params, statement},
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, MessageId, RowId,
    spi::{count_written, moved_test_time},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use std::collections::BTreeSet;

const COLUMNS: &str = "message_id, event_type, event_version, aggregate_type, aggregate_id, aggregate_version, \
     ordering_key, ordered, payload, payload_bytes, headers, correlation_id, causation_id, occurred_at";
/// The additional columns of an INSERT in which an event is scheduled or has a deadline. Other inserts omit
/// them, because the column defaults are cheaper.
const TIME_COLUMNS: &str = ", available_at, turn_at, give_up_at";
/// The additional columns of an INSERT whose time is that of a test's clock.
const TEST_TIME_COLUMNS: &str = ", available_at, turn_at, give_up_at, created_at";

/// The maximum size of the payloads and headers in one INSERT. MySQL's packet limit is 16 MiB by default, 4
/// MiB on older servers; a single payload has at most 1 MiB.
const MAX_INSERT_BYTES: usize = 3 * 1024 * 1024;

/// Which ordering keys an INSERT has to lock. Without a lock, messages of one key could get their ids in another order than
/// that of the commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLocks {
    All,
    /// Locks all keys except those of aggregates, whose own rows the save has already locked.
    ExceptAggregates,
}

/// Inserts messages in the given order, with one statement up to 32 rows and 3 MiB. Checks all of them before it writes
/// any, and locks their ordering keys. The caller makes sure that `tx` is a transaction.
pub(crate) async fn insert(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    envelopes: &[Envelope],
    locks: KeyLocks,
) -> Result<(), SaveError> {
    insert_guarded(tx, tables, envelopes, locks, "").await
}

/// Inserts messages like [`insert`]. `guard` is the dialect's SQL fragment that makes the INSERT fail outside
/// a transaction, or is empty.
pub(super) async fn insert_guarded(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    envelopes: &[Envelope],
    locks: KeyLocks,
    guard: &'static str,
) -> Result<(), SaveError> {
    envelopes.iter().try_for_each(Envelope::check)?;
    lock_keys_of(tx, tables, envelopes, locks).await?;
    let dialect = Dialect::of(tx.get_database_backend())?;
    let envelopes = &*numbers::assign(tx, tables, envelopes).await.map_err(SaveError::of_outbox)?;
    for chunk in chunks(envelopes) {
        tx.execute_raw(insert_statement(dialect, tables, chunk, guard, ""))
            .await
            .map_err(SaveError::of_outbox)?;
    }
    count_written(envelopes.len());
    Ok(())
}

/// Inserts a message unless its id is already stored. Returns the message's newest row, and whether this call inserted it.
pub(crate) async fn insert_once(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    envelope: &Envelope,
) -> Result<(RowId, bool), SaveError> {
    envelope.check()?;
    let envelopes = std::slice::from_ref(envelope);
    lock_keys_of(tx, tables, envelopes, KeyLocks::All).await?;
    let dialect = Dialect::of(tx.get_database_backend())?;
    let newest = async |ending: &str| -> Result<Option<RowId>, SaveError> {
        let params = Params::default().with("message_id", envelope.message_id.as_uuid());
        let sql = format!("SELECT id FROM {{outbox}} {NEWEST}{ending}");
        let select = statement(dialect.backend, &tables.for_backend(dialect.backend), &sql, &params);
        let row = despite_snapshot(dialect, select, |select| tx.query_one_raw(select)).await;
        Ok(row.map_err(SaveError::of_outbox)?.map(|row| row.try_get("", "id")).transpose()?.map(RowId))
    };
    // On MySQL, a failed INSERT and a locking read also lock the gap in the index, where other saves insert.
    let is_mysql = dialect.backend == DbBackend::MySql;
    if is_mysql && let Some(row) = newest("").await? {
        return Ok((row, false));
    }
    let inserted =
        match tx.execute_raw(insert_statement(dialect, tables, envelopes, "", dialect.insert_once)).await {
            Ok(result) => Some(result).filter(|result| result.rows_affected() == 1),
            Err(error) if is_stored_already(&error) => None,
            Err(error) => return Err(SaveError::of_outbox(error)),
        };
    count_written(usize::from(inserted.is_some()));
    let row = match &inserted {
        Some(result) if is_mysql => RowId(result.last_insert_id().cast_signed()),
        _ => newest("{latest}").await?.ok_or(DbErr::RecordNotInserted)?,
    };
    Ok((row, inserted.is_some()))
}

/// Whether [`insert`] needs several statements for these messages.
pub(super) fn is_split(envelopes: &[Envelope]) -> bool {
    chunks(envelopes).len() > 1
}

/// Returns the subset of `ids` that is stored in the outbox.
pub(crate) async fn stored_ids(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    ids: &[MessageId],
) -> Result<BTreeSet<MessageId>, SaveError> {
    let backend = tx.get_database_backend();
    let names = tables.for_backend(backend);
    let mut found = BTreeSet::new();
    for chunk in statement_parts(ids) {
        let params = Params::default().with("ids", one_of(chunk.iter().map(|id| id.as_uuid())));
        let sql = "SELECT message_id FROM {outbox} WHERE message_id IN (:ids)";
        let rows =
            tx.query_all_raw(statement(backend, &names, sql, &params)).await.map_err(SaveError::of_outbox)?;
        for row in rows {
            found.insert(MessageId::from(row.try_get::<uuid::Uuid>("", "message_id")?));
        }
    }
    Ok(found)
}

async fn lock_keys_of(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    envelopes: &[Envelope],
    locks: KeyLocks,
) -> Result<(), SaveError> {
    let to_lock = envelopes
        .iter()
        .filter(|envelope| locks == KeyLocks::All || !envelope.is_ordered_by_aggregate())
        .filter_map(|envelope| envelope.ordering_key.as_deref());
    // Sorted, so that two transactions with the same keys can't deadlock.
    let keys: BTreeSet<&str> = to_lock.collect();
    lock_keys(tx, tables, &Vec::from_iter(keys)).await.map_err(SaveError::of_outbox)
}

/// Locks ordering keys until the transaction ends.
pub(crate) async fn lock_keys(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    keys: &[&str],
) -> Result<(), DbErr> {
    let dialect = Dialect::of(tx.get_database_backend())?;
    let names = tables.for_backend(dialect.backend);
    for chunk in statement_parts(keys) {
        let params = Params::default()
            .with("keys", Param::Rows(chunk.iter().map(|key| vec![(*key).into()]).collect()));
        let lock = statement(dialect.backend, &names, dialect.lock_keys, &params);
        despite_snapshot(dialect, lock, |lock| tx.execute_raw(lock)).await?;
    }
    Ok(())
}

fn insert_statement(
    dialect: &Dialect,
    tables: TableNames,
    envelopes: &[Envelope],
    guard: &'static str,
    once: &'static str,
) -> Statement {
    let now = moved_test_time();
    let (columns, values) = match now {
        Some(_) => (TEST_TIME_COLUMNS, Some(", :due, :due, :give_up_at, :now")),
        None if envelopes.iter().any(has_times) => (TIME_COLUMNS, Some(", :due, :due, :give_up_at")),
        None => ("", None),
    };
    let row = |envelope| {
        let times =
            values.map_or(Param::Sql(""), |sql| Param::Each(sql, vec![times(dialect, envelope, now)]));
        row(dialect, envelope).with("times", times).with("guard", Param::Sql(guard))
    };
    let rows = envelopes.iter().map(row).collect();
    let params = Params::default()
        .with("columns", Param::Sql(COLUMNS))
        .with("times", Param::Sql(columns))
        .with("rows", Param::Each(dialect.insert_row, rows))
        .with("once", Param::Sql(once));
    let sql = "INSERT INTO {outbox} (:columns:times) VALUES :rows :once";
    statement(dialect.backend, &tables.for_backend(dialect.backend), sql, &params)
}

fn has_times(envelope: &Envelope) -> bool {
    envelope.due.is_some() || envelope.give_up_after().is_some()
}

fn times(dialect: &Dialect, envelope: &Envelope, now: Option<DateTime<Utc>>) -> Params {
    let due = dialect.due(now, envelope.due);
    let give_up_at =
        envelope.give_up_after().map_or(Param::Sql("NULL"), |limit| dialect.after(due.clone(), limit));
    dialect.at(now).with("due", due).with("give_up_at", give_up_at)
}

fn row(dialect: &Dialect, envelope: &Envelope) -> Params {
    Params::default()
        .with("message_id", envelope.message_id.as_uuid())
        .with("event_type", envelope.event_type.as_ref())
        .with("event_version", i32::from(envelope.event_version))
        .with("aggregate_type", envelope.aggregate_type.clone())
        .with("aggregate_id", envelope.aggregate_id.clone())
        .with("aggregate_version", envelope.aggregate_version)
        .with("ordering_key", envelope.ordering_key.clone())
        .with("ordered", i16::from(envelope.ordering_key.is_some()))
        .with("payload", envelope.payload.as_str())
        .with("payload_bytes", i32::try_from(envelope.payload.len()).unwrap_or(i32::MAX))
        .with("headers", envelope.headers_json())
        .with("correlation_id", envelope.correlation_id.clone())
        .with("causation_id", envelope.causation_id.map(MessageId::as_uuid))
        .with("occurred_at", dialect.time(envelope.occurred_at))
}

/// Splits messages into chunks that fit one INSERT on every database. It uses few distinct chunk sizes, to
/// limit the number of prepared statements.
fn chunks(mut envelopes: &[Envelope]) -> Vec<&[Envelope]> {
    let mut chunks = Vec::new();
    while !envelopes.is_empty() {
        let mut rows = 0;
        let mut bytes = 0;
        let mut with_times = false;
        for envelope in &envelopes[..statement_rows(envelopes.len())] {
            let headers = envelope.headers.iter().map(|(name, value)| name.len() + value.len());
            bytes += envelope.payload.len() + headers.sum::<usize>();
            // A row's SQL depends on its due time and deadline, so such statements can rarely be reused.
            with_times |= has_times(envelope);
            if rows > 0 && (bytes > MAX_INSERT_BYTES || (with_times && rows >= FEW_ROWS)) {
                break;
            }
            rows += 1;
        }
        let (chunk, rest) = envelopes.split_at(statement_rows(rows));
        chunks.push(chunk);
        envelopes = rest;
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelopes(sizes: &[usize]) -> Vec<Envelope> {
        let envelope = |size: &usize| Envelope::stored(MessageId::new(), "a.b".into(), 1, "x".repeat(*size));
        sizes.iter().map(envelope).collect()
    }

    fn lengths(envelopes: &[Envelope]) -> Vec<usize> {
        chunks(envelopes).into_iter().map(<[_]>::len).collect()
    }

    #[test]
    fn inserts_are_split_into_few_sizes_within_the_limits_of_the_databases() {
        assert_eq!(lengths(&[]), [] as [usize; 0]);
        assert_eq!(lengths(&envelopes(&[100; 31])), [31]);
        assert_eq!(lengths(&envelopes(&[100; 500])), [256, 224, 20]);
        let mut scheduled = envelopes(&[100; 100]);
        scheduled[70].due = Some(outbox_core::DueTime::After(std::time::Duration::ZERO));
        assert_eq!(lengths(&scheduled), [64, 32, 4]);
        assert_eq!(
            lengths(&envelopes(&[MAX_INSERT_BYTES / 2, MAX_INSERT_BYTES / 2, 1, MAX_INSERT_BYTES, 1])),
            [2, 1, 1, 1]
        );
        let mut with_headers = envelopes(&[MAX_INSERT_BYTES / 2; 2]);
        with_headers[0].headers.insert("name".to_owned(), "value".to_owned());
        assert_eq!(lengths(&with_headers), [1, 1]);
    }
}
