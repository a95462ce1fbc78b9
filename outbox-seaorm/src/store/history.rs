//! The history of failures.

use super::SeaOrmStore;
use crate::{connection::GuardedTransaction, sql::template::Params};
use outbox_core::{
    RowId,
    spi::{FailedAttempt, LastFailure},
};
use sea_orm::{DbErr, QueryResult};
use serde_json::{Value, json};

const RECORD: &str = "INSERT INTO {attempts}
        (outbox_id, message_id, attempt, relay, handler_id, error_class, error, fingerprint, first_failed_at, failed_at)
    SELECT o.id, o.message_id, o.attempts, o.claimed_by, f.handler, f.class, f.error, f.fingerprint, :now, :now
      FROM {failure_list} JOIN {outbox} AS o ON o.id = f.id
     WHERE o.id {ids}
    {on_conflict outbox_id, fingerprint} times = {attempts}.times + 1, attempt = {new attempt}, relay = {new relay},
        failed_at = {new failed_at}";

const LAST: &str = "SELECT outbox_id, handler_id, error_class, error FROM (
        SELECT outbox_id, handler_id, error_class, error,
               ROW_NUMBER() OVER (PARTITION BY outbox_id, handler_id ORDER BY failed_at DESC, attempt DESC, id DESC) AS n
          FROM {attempts} WHERE outbox_id {ids} AND handler_id IS NOT NULL) AS failures
     WHERE n = 1";

/// Reads the last failure of each handler of these rows.
pub(super) async fn last_failures(store: &SeaOrmStore, rows: &[RowId]) -> Result<Vec<LastFailure>, DbErr> {
    let params = Params::default().with("ids", store.dialect.ids(rows.iter().map(|id| id.0)));
    let failure = |row: &QueryResult| {
        Ok(LastFailure {
            row: RowId(row.try_get("", "outbox_id")?),
            handler: row.try_get("", "handler_id")?,
            class: row.try_get("", "error_class")?,
            error: row.try_get("", "error")?,
        })
    };
    store.search(LAST, &params).await?.iter().map(failure).collect()
}

/// Adds failed attempts to the history of locked, claimed rows. A repeated failure increments the counter of its
/// existing entry.
pub(super) async fn record(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    failures: &[(RowId, &FailedAttempt)],
) -> Result<(), DbErr> {
    if failures.is_empty() {
        return Ok(());
    }
    let row = |(id, failed): &(RowId, &FailedAttempt)| {
        let FailedAttempt { handler, class, error } = failed;
        let fingerprint = failed.fingerprint();
        let row = json!({ "id": id.0, "handler": handler, "class": class.as_str(), "error": error, "fingerprint": fingerprint });
        (id.0, row)
    };
    let (ids, rows): (Vec<_>, Vec<_>) = failures.iter().map(row).unzip();
    let ids = store.dialect.ids(ids.into_iter());
    let params = store.now().with("ids", ids).with("failed", Value::Array(rows).to_string());
    store.execute(tx, RECORD, &params).await.map(drop)
}
