//! Adds deliveries, and finds the keys that have open ones. `outbox_core::spi::delivery` describes how they are stored.
//!
//! A *delivery* is a copy of an event for one handler. `mark::lock_and_hand_over` calls these functions in their order.
//!
//! A delivery can outlive its event. Keeping the event instead would make each purge read past all events that have
//! deliveries.

use super::effects;
use crate::{
    connection::GuardedTransaction,
    sql::{
        lists::one_of,
        template::{Param, Params},
    },
    store::{
        SeaOrmStore,
        claiming::turns::{ids_by_key_index, keys_params},
    },
};
use outbox_core::{
    MessageId, RowId,
    operate::HandlerState,
    spi::delivery::{Table, queue_key, queue_name, split_queue_name},
};
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use uuid::Uuid;

/// Copies outbox rows into the deliveries table, once for each handler. It inserts in id order, which
/// preserves the order of each key. The counter `claims` is copied, because it is the fencing token.
/// A catch-up can raise it.
const COPY: &str = "INSERT INTO {deliveries} (message_id, event_type, event_version, aggregate_type, aggregate_id,
        aggregate_version, ordering_key, ordered, correlation_id, causation_id, occurred_at, created_at, payload_bytes, claims,
        headers, payload, available_at, turn_at, give_up_at, operated_by, operator_reason,
        status, attempts, claimed_by, lease_token, lease_expires_at)
    SELECT o.message_id, {queue_name o.event_type}, o.event_version, o.aggregate_type, o.aggregate_id,
           o.aggregate_version, {queue_key o.ordering_key}, o.ordered, o.correlation_id, o.causation_id, o.occurred_at, o.created_at,
           o.payload_bytes, CASE :raised WHEN 1 = 1 THEN :claims END, :headers, o.payload, :now, :now, :rest, :state
      FROM {outbox} AS o{by_id} CROSS JOIN (:queues) AS q WHERE o.id {ids} ORDER BY o.id
    {unless_stored}";

const QUEUE: &str = "SELECT :name AS name_prefix, :key AS key_prefix";

const SET_UNCERTAIN: &str = "UPDATE {deliveries} SET handler_progress = {json :progress}, error_class = 'uncertain', last_error = :error
     WHERE message_id = (SELECT message_id FROM {outbox} WHERE id = :id)
       AND event_type = (SELECT {queue_name o.event_type} FROM {outbox} AS o WHERE o.id = :id)
       AND status IN ('pending', 'claimed')";

/// Selects the outbox rows that reuse the message id of a purged event whose deliveries still exist, and those with a
/// delivery that has succeeded.
const REUSED: &str = "SELECT o.id, o.message_id, (
        SELECT e.handler_id FROM {effects} AS e WHERE e.message_id = o.message_id LIMIT 1) IS NOT NULL AS has_effects
      FROM {outbox} AS o{by_id} WHERE o.id {ids} AND (
        SELECT{deliveries_by_message d} d.id FROM {deliveries} AS d WHERE d.message_id = o.message_id
           AND (d.occurred_at <> o.occurred_at OR d.status = 'dispatched') LIMIT 1) IS NOT NULL";

/// Selects a handler's deliveries of the listed outbox rows that are kept after their success.
const DELIVERED: &str = "SELECT{deliveries_by_message d} d.id FROM {outbox} AS o{by_id}
      {join_deliveries_of o} AS d ON d.message_id = o.message_id AND d.event_type = {queue_name o.event_type}
     WHERE o.id {ids} AND d.replay = 0 AND d.status = 'dispatched'";

const DELETE: &str = "{delete outbox} FROM {with_ids outbox}";

const RENAME: &str = "UPDATE {deliveries} SET message_id = :new
     WHERE message_id = :old AND occurred_at <> (SELECT occurred_at FROM {outbox} WHERE id = :id)";

const RENAMED: &str = "SELECT event_type FROM {deliveries} WHERE message_id = :new";

/// Copies the records of calls as `Effect::for_new_id` does. The new message id serves as the new token.
const COPY_EFFECTS: &str = "INSERT INTO {effects} (message_id, handler_id, state, token, replay, receipt, started_at)
    SELECT :new, handler_id, CASE WHEN state = 'done' THEN state ELSE 'uncertain' END,
           CASE WHEN state = 'done' OR receipt IS NOT NULL THEN token ELSE :new END, replay, receipt, started_at
      FROM {effects} WHERE message_id = :old";

/// Selects, with a shared lock, the listed handlers whose queue is open, meaning that it accepts deliveries. The lock
/// keeps a queue from being closed before its new deliveries are committed.
const QUEUES: &str = "SELECT name FROM {control} WHERE kind = {kind queue} AND name IN (:handlers){share}";

/// Selects an unfinished row or a dead letter that was neither skipped nor successfully replayed, of each listed
/// ordering key. It omits the rows for which `:is_selected` holds.
pub(in crate::store) const OPEN: &str = "SELECT {bigint r.n} AS n, COALESCE(
        (SELECT id FROM {outbox} {live_key_index}
          WHERE finished_at IS NULL AND {same_key r.k} AND NOT (:is_selected) ORDER BY ordering_key, id LIMIT 1),
        (SELECT d.id FROM {outbox} AS d
          WHERE {unresolved d} AND {same_key r.k} AND NOT (:is_selected) ORDER BY d.ordering_key, d.id LIMIT 1)) AS id
      FROM {key_list}";

/// Returns the handlers whose queue accepts deliveries, and locks those queues against closing until the transaction
/// ends.
pub(in crate::store) async fn open_queues(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handlers: &BTreeSet<&String>,
) -> Result<BTreeSet<String>, DbErr> {
    if handlers.is_empty() {
        return Ok(BTreeSet::new());
    }
    let params = Params::default().with("handlers", one_of(handlers.iter().map(|id| id.as_str())));
    tx.query_all_raw(store.statement(QUEUES, &params))
        .await?
        .iter()
        .map(|row| row.try_get("", "name"))
        .collect()
}

/// Assigns new message ids to leftover deliveries of purged events whose ids `rows` reuse. Call it before creating
/// deliveries of `rows`, or the leftovers would be mistaken for those. The records of steps are copied to
/// the new id. Any further such call needs an operator's consent, because both events may be the same request.
///
/// Returns whether any of the rows may have a delivery that has succeeded; see [`delete_delivered`].
pub(in crate::store) async fn reassign_reused_ids(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    rows: &[RowId],
) -> Result<bool, DbErr> {
    if rows.is_empty() {
        return Ok(false);
    }

    let params = Params::default().with("ids", store.dialect.ids(rows.iter().map(|id| id.0)));
    let found = tx.query_all_raw(store.statement(REUSED, &params)).await?;
    for row in &found {
        let new = MessageId::new();
        let params = Params::default()
            .with("id", row.try_get::<i64>("", "id")?)
            .with("old", row.try_get::<Uuid>("", "message_id")?)
            .with("new", new.as_uuid());
        if store.execute(tx, RENAME, &params).await? == 0 {
            continue;
        }

        if row.try_get("", "has_effects")? {
            store.execute(tx, COPY_EFFECTS, &params).await?;
        }
        let mut handlers = BTreeSet::new();
        for renamed in tx.query_all_raw(store.statement(RENAMED, &params)).await? {
            let name: String = renamed.try_get("", "event_type")?;
            handlers.extend(split_queue_name(&name).map(|(handler, _)| handler.to_owned()));
        }
        effects::forbid_calls(store, tx, handlers.into_iter().map(|handler| (new, handler)).collect())
            .await?;
    }
    Ok(!found.is_empty())
}

/// Deletes a handler's deliveries of `rows` that only record a late success. They would keep new ones from being stored.
pub(super) async fn delete_delivered(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handler: &str,
    rows: &[RowId],
) -> Result<(), DbErr> {
    if rows.is_empty() {
        return Ok(());
    }
    let ids = store.dialect.ids(rows.iter().map(|id| id.0));
    let params = Params::default().with("ids", ids).with("queue", queue_name(handler, ""));
    let found = tx.query_all_raw(store.statement(DELIVERED, &params)).await?;
    let ids = found.iter().map(|row| row.try_get("", "id")).collect::<Result<Vec<i64>, _>>()?;
    if !ids.is_empty() {
        let params = Params::default().with("ids", store.dialect.ids(ids.into_iter()));
        store.of(Table::Deliveries).execute(tx, DELETE, &params).await?;
    }
    Ok(())
}

/// Why deliveries are stored.
pub(in crate::store) enum Purpose<'a> {
    /// A relay hands events over. If it has called the handlers already, it holds the deliveries for the time `lease`.
    HandOver { lease: Option<Duration> },
    /// An operator has asked for the events, so their deliveries ignore `give_up_after`. `raised` lists the rows whose deliveries
    /// continue from another fencing token than their own, by that token.
    CatchUp { by: &'a str, reason: Option<&'a str>, raised: BTreeMap<i64, Vec<i64>> },
}

/// Copies outbox rows into the deliveries table, once for each handler. Skips rows that were already copied.
pub(in crate::store) async fn hand_over(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handlers: &[&str],
    rows: &[RowId],
    purpose: Purpose<'_>,
) -> Result<(), DbErr> {
    if rows.is_empty() {
        return Ok(());
    }
    let (lease, operator, raised) = match purpose {
        Purpose::HandOver { lease } => (lease, None, BTreeMap::new()),
        Purpose::CatchUp { by, reason, raised } => (None, Some((by, reason)), raised),
    };
    let state = lease.map_or(Param::Sql("'pending', 0, NULL, NULL, NULL"), |lease| {
        let ends = Params::default().with("ends", store.later(lease));
        Param::Each("'claimed', 1, o.claimed_by, o.lease_token, :ends", vec![ends])
    });
    let rest = operator.map_or(Param::Sql("o.give_up_at, NULL, NULL"), |(by, reason)| {
        Param::Each("NULL, :by, :reason", vec![Params::default().with("by", by).with("reason", reason)])
    });
    let queue = |handler: &&str| {
        Params::default().with("name", queue_name(handler, "")).with("key", queue_key(handler, ""))
    };
    let case = |(claims, ids): (i64, Vec<i64>)| {
        Params::default().with("claims", claims).with("ids", store.dialect.ids(ids.into_iter()))
    };
    let params = store
        .now()
        .with("raised", Param::Cases("WHEN o.id {ids} THEN :claims", raised.into_iter().map(case).collect()))
        .with("headers", Param::Sql(operator.map_or("{headers_with_due o.}", |_| "{catch_up_headers o.}")))
        .with("ids", store.dialect.ids(rows.iter().map(|id| id.0)))
        .with("queues", Param::Union(QUEUE, handlers.iter().map(queue).collect()))
        .with("queue", Param::Sql("q.name_prefix"))
        .with("queue_key", Param::Sql("q.key_prefix"))
        .with("claims", Param::Sql(if lease.is_some() { "o.claims + 1" } else { "o.claims" }))
        .with("state", state)
        .with("rest", rest);
    store.execute(tx, COPY, &params).await.map(drop)
}

/// Flags a new delivery as possibly handled already, so that the handler isn't called again.
pub(in crate::store) async fn set_uncertain(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    handler: &str,
    row: RowId,
    error: &str,
) -> Result<(), DbErr> {
    let params = Params::default()
        .with("id", row.0)
        .with("queue", queue_name(handler, ""))
        .with("progress", json!({ handler: HandlerState::Refused }).to_string())
        .with("error", error);
    store.execute(tx, SET_UNCERTAIN, &params).await.map(drop)
}

/// Returns the ordering keys with a delivery that is unfinished, or is a dead letter that still needs attention.
/// `store` must target the deliveries table.
pub(in crate::store) async fn open_keys(
    store: &SeaOrmStore,
    keys: &BTreeSet<String>,
) -> Result<BTreeSet<String>, DbErr> {
    let params = keys_params(store.now(), keys.iter(), &[]).with("is_selected", Param::Sql("1 = 0"));
    let keys = Vec::from_iter(keys);
    let open = ids_by_key_index(&store.search(OPEN, &params).await?)?;
    Ok(open.into_iter().map(|(index, _)| keys[index].clone()).collect())
}
