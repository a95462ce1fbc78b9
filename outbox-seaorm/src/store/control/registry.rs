//! Changes the registry and the queues of handlers. They are rows of `outbox_control`.

use super::{Entries, FORGET_PROGRAM, control_rows::read_all, parse_rows};
use crate::{
    connection::GuardedTransaction,
    sql::{control_kind::ControlKind, template::Params},
    store::{SeaOrmStore, conflict::retried, convert::store_error},
};
use outbox_core::{
    StoreError,
    operate::OperateError,
    spi::{Control, Ended, RegistryUpdate, delivery::Table, forget_handlers, lane},
};
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::json;
use std::collections::BTreeSet;

/// Locks the version row in `outbox_control`, which serializes updates of the stored list of handlers. Starting relays
/// write this row, so they wait too.
const LOCK: &str = "SELECT name FROM {control} WHERE kind = {kind version} AND name = 'relays'{lock}";

/// Locks the `outbox_control` row that represents a handler's own queue of events. Returns no row while a transaction
/// that adds events to the queue holds a shared lock on that row.
const LOCK_QUEUE: &str = "SELECT name FROM {control} WHERE kind = {kind queue} AND name = :name{skip_locked}";
const CLOSE_QUEUE: &str = "DELETE FROM {control} WHERE kind = {kind queue} AND name = :name";

/// Selects the deliveries that are unfinished, or are dead letters that still need attention, in a range of event names
/// and versions. If `:only_free` is 1, it omits rows under an active lease.
const OPEN: &str = "SELECT * FROM (
        SELECT id, ordering_key FROM {outbox} {live_index}
         WHERE finished_at IS NULL AND event_type >= :first AND event_type <= :last AND event_version BETWEEN :oldest AND :newest
           AND (:only_free = 0 OR lease_token IS NULL OR lease_expires_at <= :now) LIMIT :limit) AS live
     UNION ALL SELECT * FROM (
        SELECT d.id, d.ordering_key FROM {outbox} AS d
         WHERE {unresolved d} AND d.event_type >= :first AND d.event_type <= :last AND d.event_version BETWEEN :oldest AND :newest
         ORDER BY d.ordering_key, d.id LIMIT :limit) AS dead";

const DELETE: &str =
    "{delete outbox} FROM {with_ids outbox} AND (lease_token IS NULL OR lease_expires_at <= :now)";

pub(in crate::store) async fn update(
    store: &SeaOrmStore,
    update: &RegistryUpdate<'_>,
) -> Result<u64, StoreError> {
    let updated = async {
        let tx = store.begin().await?;
        tx.query_all_raw(store.statement(LOCK, &Params::default())).await?;
        let stored = parse_rows(&read_all(store, &tx).await?)?;
        let mut control = stored.clone().completed();
        (update.change)(&mut control);
        let deliveries = store.of(Table::Deliveries);
        let deleted = delete(&deliveries, &tx, &control.ended()).await?;
        for handler in control.idle_queues() {
            if close(&deliveries, &tx, &handler).await? {
                control.queues.remove(&handler);
            }
        }
        write(store, &tx, &stored, &control).await?;
        tx.commit().await.map(|()| deleted)
    };
    updated.await.map_err(|error| store_error("register handlers", error))
}

/// Writes the differences between `stored` and `control` to `outbox_control`.
async fn write(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    stored: &Control,
    control: &Control,
) -> Result<(), DbErr> {
    let mut entries = Entries::new(store);
    if control.registry != stored.registry {
        entries.add(ControlKind::Registry, "handlers", &json!(control.registry));
    }
    for handler in control.queues.difference(&stored.queues) {
        entries.add(ControlKind::Queue, handler, &json!({}));
    }
    if control.queues != stored.queues || !control.registry.has_rules_of(&stored.registry) {
        entries.add_version();
    }
    if let Some(statement) = entries.statement() {
        tx.execute_raw(statement).await?;
    }
    Ok(())
}

/// Returns up to `limit` unfinished deliveries and up to `limit` dead-lettered deliveries, with their ordering keys.
async fn open_rows(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    Ended { names: [first, last], versions: [oldest, newest] }: &Ended,
    params: Params,
) -> Result<Vec<(i64, Option<String>)>, DbErr> {
    let params = params.with("first", first.as_str()).with("last", last.as_str());
    let params = params.with("oldest", i32::from(*oldest)).with("newest", i32::from(*newest));
    let rows = tx.query_all_raw(store.statement(OPEN, &params)).await?;
    rows.iter().map(|row| Ok((row.try_get("", "id")?, row.try_get("", "ordering_key")?))).collect()
}

/// Deletes a batch of deliveries whose handler no longer subscribes to their event type, and returns their number.
/// Makes the next delivery of each key claimable, because it may belong to another event type.
async fn delete(store: &SeaOrmStore, tx: &GuardedTransaction, ended: &[Ended]) -> Result<u64, DbErr> {
    let mut rows = Vec::new();
    let limit = RegistryUpdate::MAX_DELETED;
    for ended in ended {
        if rows.len() < limit as usize {
            let params = store.now().with("only_free", 1).with("limit", i64::from(limit));
            rows.append(&mut open_rows(store, tx, ended, params).await?);
        }
    }
    rows.truncate(limit as usize);
    if rows.is_empty() {
        return Ok(0);
    }
    let keys: BTreeSet<_> = rows.iter().filter_map(|(_, key)| key.clone()).collect();
    store.lock_lanes(tx, keys.iter().map(|key| lane(key)).collect()).await?;
    let params = store.now().with("ids", store.dialect.ids(rows.iter().map(|(id, _)| *id)));
    let deleted = store.execute(tx, DELETE, &params).await?;
    store.give_turns(tx, &Vec::from_iter(keys)).await?;
    Ok(deleted)
}

/// Closes a handler's own queue of events if it is empty, so that relays add no more events to it. Returns whether the
/// queue was closed.
async fn close(store: &SeaOrmStore, tx: &GuardedTransaction, handler: &str) -> Result<bool, DbErr> {
    let is_empty = async || {
        let params = store.now().with("only_free", 0).with("limit", 1_i64);
        Ok::<_, DbErr>(open_rows(store, tx, &Ended::all_of(handler), params).await?.is_empty())
    };
    let name = Params::default().with("name", handler);
    // Double-checked locking: the first check avoids a lock that would delay hand-overs.
    let closes = is_empty().await?
        && tx.query_one_raw(store.statement(LOCK_QUEUE, &name)).await?.is_some()
        && is_empty().await?;
    if closes {
        store.execute(tx, CLOSE_QUEUE, &name).await?;
    }
    Ok(closes)
}

pub(crate) async fn forget_program(store: &SeaOrmStore, program: &str) -> Result<bool, OperateError> {
    if !forget_handlers(store, program).await? {
        return Ok(false);
    }
    let params = Params::default().with("program", program);
    let forget = || async {
        let deleted = store.write(FORGET_PROGRAM, &params, false).await;
        deleted.map(|_| true).map_err(|error| store_error("forget a program", error))
    };
    Ok(retried(forget).await?)
}
