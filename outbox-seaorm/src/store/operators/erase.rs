//! Deletes some messages of an aggregate from all tables, in one transaction.

use crate::{
    connection::GuardedTransaction,
    sql::{lists::one_of, template::Params},
    store::{SeaOrmStore, control::deletions},
};
use outbox_core::{
    MessageId,
    operate::Erase,
    spi::{delivery::Table, lane},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::collections::BTreeSet;
use uuid::Uuid;

/// Selects an aggregate's rows with the listed message ids. It checks the aggregate, because a delivery of a purged
/// event can share its message id with another aggregate's event.
const ROWS: &str =
    "SELECT id, message_id, ordering_key, COALESCE(lease_expires_at > :now, FALSE) AS is_held FROM {outbox}
     WHERE message_id IN (:messages) AND aggregate_type = :type AND aggregate_id = :id";

/// Locks rows by their ids. With a lock in [`ROWS`], MySQL could scan the table, and wait for each open save.
const LOCK_ROWS: &str = "SELECT id FROM {with_ids outbox}{lock}";

const DELETE_ROWS: &str = "{delete outbox} FROM {with_ids outbox}";
const DELETE_ATTEMPTS: &str = "DELETE FROM {attempts} WHERE outbox_id {ids}";

/// Selects the row ids in the failure history of the listed messages. The history outlives a successful delivery. The
/// query scans the whole table, so it takes no locks.
const OTHER_ATTEMPTS: &str = "SELECT DISTINCT outbox_id FROM {attempts} WHERE message_id IN (:messages)";

const DELETE_EFFECTS: &str = "DELETE FROM {effects} WHERE message_id IN (:messages)";

struct RowToErase {
    id: i64,
    message: Uuid,
    key: Option<String>,
    is_held: bool,
}

/// Deletes an aggregate's messages from all tables, except messages with a row under an active lease. Returns the
/// number of deleted messages.
pub(in crate::store) async fn erase(
    store: &SeaOrmStore,
    request: &Erase<'_>,
    messages: &[MessageId],
) -> Result<u64, DbErr> {
    let params = store
        .now()
        .with("messages", one_of(messages.iter().map(|id| id.as_uuid())))
        .with("type", request.aggregate_type)
        .with("id", request.aggregate_id);
    let tx = store.begin().await?;
    // Like claims, lock the lanes first.
    let seen = rows(store, &tx, &params).await?;
    store
        .lock_lanes(&tx, seen.iter().flatten().filter_map(|row| row.key.as_deref()).map(lane).collect())
        .await?;
    let locked = lock_rows(store, &tx, &params, seen).await?;
    let held: BTreeSet<_> =
        locked.iter().flatten().filter(|row| row.is_held).map(|row| row.message).collect();
    let mut erased = BTreeSet::new();
    for (table, mut rows) in Table::ALL.into_iter().zip(locked) {
        rows.retain(|row| !held.contains(&row.message));
        erased.extend(rows.iter().map(|row| row.message));
        delete(&store.of(table), &tx, rows).await?;
    }
    if !erased.is_empty() {
        let params = Params::default().with("messages", one_of(erased.iter().copied()));
        store.execute(&tx, DELETE_EFFECTS, &params).await?;
        for table in Table::ALL {
            delete_other_attempts(&store.of(table), &tx, &params).await?;
        }
        deletions::advance_watermark(store, &tx, "erase", store.later(std::time::Duration::ZERO)).await?;
    }
    tx.commit().await?;
    Ok(erased.len() as u64)
}

async fn delete_other_attempts(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    messages: &Params,
) -> Result<(), DbErr> {
    let rows = tx.query_all_raw(store.statement(OTHER_ATTEMPTS, messages)).await?;
    let ids = rows.iter().map(|row| row.try_get_by_index(0)).collect::<Result<Vec<i64>, _>>()?;
    for ids in ids.chunks(500) {
        let params = Params::default().with("ids", store.dialect.ids(ids.iter().copied()));
        store.execute(tx, DELETE_ATTEMPTS, &params).await?;
    }
    Ok(())
}

/// Locks the rows in `seen`, and returns the current rows to erase. A replay or a hand-over can add rows until then, which
/// are locked too.
async fn lock_rows(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    params: &Params,
    mut seen: Vec<Vec<RowToErase>>,
) -> Result<Vec<Vec<RowToErase>>, DbErr> {
    let mut locked = Table::ALL.map(|_| BTreeSet::new());
    loop {
        let mut is_complete = true;
        for ((table, rows), locked) in Table::ALL.into_iter().zip(&seen).zip(&mut locked) {
            let new: Vec<_> = rows.iter().map(|row| row.id).filter(|id| locked.insert(*id)).collect();
            if !new.is_empty() {
                is_complete = false;
                let ids = Params::default().with("ids", store.dialect.ids(new.into_iter()));
                tx.query_all_raw(store.of(table).statement(LOCK_ROWS, &ids)).await?;
            }
        }
        if is_complete {
            return Ok(seen);
        }
        seen = rows(store, tx, params).await?;
    }
}

/// Selects the rows to erase, with one list for each table of `Table::ALL`.
async fn rows(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    params: &Params,
) -> Result<Vec<Vec<RowToErase>>, DbErr> {
    let read = |row: &QueryResult| {
        Ok(RowToErase {
            id: row.try_get("", "id")?,
            message: row.try_get("", "message_id")?,
            key: row.try_get("", "ordering_key")?,
            is_held: row.try_get("", "is_held")?,
        })
    };
    let mut tables = Vec::new();
    for table in Table::ALL {
        let rows = tx.query_all_raw(store.of(table).statement(ROWS, params)).await?;
        tables.push(rows.iter().map(read).collect::<Result<_, DbErr>>()?);
    }
    Ok(tables)
}

/// Deletes rows with their failure history, and makes the next row of each ordering key claimable. That row may belong
/// to another aggregate.
async fn delete(store: &SeaOrmStore, tx: &GuardedTransaction, rows: Vec<RowToErase>) -> Result<(), DbErr> {
    if rows.is_empty() {
        return Ok(());
    }
    let params = Params::default().with("ids", store.dialect.ids(rows.iter().map(|row| row.id)));
    store.execute(tx, DELETE_ATTEMPTS, &params).await?;
    store.execute(tx, DELETE_ROWS, &params).await?;
    let keys: BTreeSet<_> = rows.into_iter().filter_map(|row| row.key).collect();
    store.give_turns(tx, &Vec::from_iter(keys)).await
}
