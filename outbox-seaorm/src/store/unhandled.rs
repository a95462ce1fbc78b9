//! Received events without a handler. Their rows are dispatched and resolved, which no other row of the outbox is, so the index of
//! resolved rows finds them. Their progress lists the handlers that have got them through a catch-up.

use super::{
    SeaOrmStore,
    convert::{event_name, progress},
    records::MAX_IDS,
};
use crate::{
    connection::GuardedTransaction,
    sql::{lists::one_of, template::Params},
};
use chrono::DateTime;
use outbox_core::{
    Envelope, RowId,
    operate::HandlerState,
    spi::{catch_up::PastRow, doctor::UnhandledEvents},
};
use sea_orm::{DbErr, QueryResult};
use serde_json::json;
use std::collections::BTreeMap;

/// A relay's login may set these columns only with an UPDATE.
const FINISH: &str = "UPDATE {outbox} SET status = 'dispatched', finished_at = :now, resolved_at = :now WHERE message_id IN (:ids)";

/// If a catch-up has just delivered the event, the row stays, and the INSERT of its copy fails with a conflict.
const DELETE: &str = "{delete outbox} FROM {with_ids outbox} AND handler_progress IS NULL";

const SET_PROGRESS: &str = "UPDATE {outbox}{by_id} SET handler_progress = {json :progress} WHERE id {ids}";

const COUNT: &str =
    "SELECT event_type, event_version, {text handler_progress} AS handler_progress, COUNT(*) AS n,
        MIN(resolved_at) AS since
      FROM {outbox} WHERE resolved_at >= :since AND status = 'dispatched'
     GROUP BY 1, 2, 3";

/// Finishes the rows of the events without a handler, which the transaction has just inserted.
pub(super) async fn finish(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    events: &[Envelope],
) -> Result<(), DbErr> {
    let ids: Vec<_> =
        events.iter().filter(|event| event.is_unhandled()).map(|event| event.message_id.as_uuid()).collect();
    for ids in ids.chunks(MAX_IDS) {
        store.execute(tx, FINISH, &store.now().with("ids", one_of(ids.iter().copied()))).await?;
    }
    Ok(())
}

/// Deletes rows that received copies replace.
pub(super) async fn delete(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    rows: Vec<i64>,
) -> Result<(), DbErr> {
    if !rows.is_empty() {
        store
            .execute(tx, DELETE, &Params::default().with("ids", store.dialect.ids(rows.into_iter())))
            .await?;
    }
    Ok(())
}

/// Records in the events without a handler among `rows` that a catch-up delivers them. Returns `false` if a copy has replaced one
/// meanwhile. The caller must hold the lanes, which keeps other catch-ups from changing the progress.
pub(super) async fn record_delivery(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handler: &str,
    rows: Vec<&PastRow>,
) -> Result<bool, DbErr> {
    let mut by_progress = BTreeMap::<_, Vec<_>>::new();
    for row in rows.into_iter().filter(|row| row.is_unhandled && !row.progress.contains_key(handler)) {
        let mut progress = row.progress.clone();
        progress.insert(handler.to_owned(), HandlerState::Done);
        by_progress.entry(json!(progress).to_string()).or_default().push(row.id.0);
    }
    for (progress, ids) in by_progress {
        let params =
            Params::default().with("progress", progress).with("ids", store.dialect.ids(ids.iter().copied()));
        if store.execute(tx, SET_PROGRESS, &params).await? < ids.len() as u64 {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) async fn count(store: &SeaOrmStore) -> Result<Vec<UnhandledEvents>, DbErr> {
    let group = |row: &QueryResult| {
        Ok(UnhandledEvents {
            event: event_name(row)?,
            progress: progress(row, RowId(0)).unwrap_or_default(),
            rows: row.try_get::<i64>("", "n")?.unsigned_abs(),
            since: row.try_get("", "since")?,
        })
    };
    let params = Params::default().with("since", store.dialect.time(DateTime::UNIX_EPOCH));
    store.search(COUNT, &params).await?.iter().map(group).collect()
}
