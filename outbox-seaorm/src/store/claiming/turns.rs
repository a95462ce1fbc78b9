//! Passes the turn of an ordering key to its first waiting row. `claim_ordered` explains the queue.

use crate::{
    connection::GuardedTransaction,
    sql::template::{Param, Params},
    store::SeaOrmStore,
};
use outbox_core::{
    RowId,
    spi::{BLOCKED, Queue, Replays, Selection, WITHOUT_TURN},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use serde_json::json;
use std::collections::BTreeSet;

/// Selects the first unfinished, unclaimed row of each listed ordering key.
const NEXT: &str = "SELECT {bigint r.n} AS n, (
        SELECT id FROM {outbox} {live_key_index}
         WHERE finished_at IS NULL AND replay = 0 AND {same_key r.k} AND lease_token IS NULL
         ORDER BY ordering_key, id LIMIT 1) AS id
      FROM {key_list}";

/// Selects the first `:each` replays of each listed ordering key, by walking through the key's dead letters. The first value is
/// so large that MySQL gives its column the type of an id.
const REPLAYS: &str = "WITH RECURSIVE walk (k, id, n) AS (
        SELECT r.k, -9000000000000000000, 0 FROM {key_list}
        UNION ALL
        SELECT walk.k, (SELECT d.id FROM {outbox} AS d {unresolved_index}
                         WHERE {unresolved d} AND {same_key walk.k} AND d.id > walk.id AND d.replay = 0 AND :replay IS NOT NULL
                         ORDER BY d.ordering_key, d.id LIMIT 1), walk.n + 1
          FROM walk WHERE walk.id IS NOT NULL AND walk.n < :each)
    SELECT k, (SELECT :replay FROM {outbox} AS d WHERE d.id = walk.id) AS id FROM walk ORDER BY n";

/// Selects the replay of the dead letter `d`, if it has one of these `:statuses`.
const REPLAY: &str = "(SELECT{by_message o} o.id FROM {outbox} AS o
     WHERE o.message_id = d.message_id AND o.event_type = d.event_type AND o.status IN (:statuses) LIMIT 1)";

/// Resets rows that a crashed relay had claimed and not started.
pub(super) const RESET: &str = "UPDATE {outbox}{by_id}
       SET status = 'pending', attempts = CASE WHEN attempts > 0 THEN attempts - 1 ELSE 0 END, claimed_by = NULL,
           lease_token = NULL, lease_expires_at = NULL
     WHERE id {ids}";

const LOCK_FREE: &str = "SELECT id FROM {with_ids outbox} ORDER BY id{skip_locked}";

const GIVE_TURN: &str =
    "UPDATE {outbox}{by_id} SET turn_at = CASE WHEN available_at > :now THEN available_at ELSE :now END
     WHERE id {ids} AND turn_at > :now AND turn_at > available_at";

const TAKE_TURN: &str = "UPDATE {outbox}{by_id} SET turn_at = :without_turn WHERE id {ids} AND turn_at <= :now AND status = 'pending'";

const TAKE_TURN_BRIEFLY: &str =
    "UPDATE {outbox}{by_id} SET turn_at = :blocked WHERE id {ids} AND turn_at <= :now AND status = 'pending'";

type QueuedIds = BTreeSet<i64>;

/// Returns the parameters for a statement on a list of ordering keys. `proceed` names the event types whose dead
/// letters don't block their key.
pub(in crate::store) fn keys_params<'a>(
    now: Params,
    keys: impl Iterator<Item = &'a String>,
    proceed: &[&str],
) -> Params {
    let keys: Vec<_> = keys.enumerate().map(|(n, key)| json!({ "n": n, "k": key })).collect();
    now.with("keys", json!(keys).to_string()).with("proceed", json!(proceed).to_string())
}

/// Makes the first unclaimed row of each ordering key visible to claims, and defers the scanned rows behind it by
/// moving their `turn_at` (the time from which claims scan a row) into the future. Never waits for a lock; `locked`
/// holds the rows that the transaction has already locked. Returns whether any row was deferred.
pub(super) async fn pass_turns(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    keys: &[&String],
    selection: &Selection<'_>,
    queue: &Queue,
    mut locked: QueuedIds,
) -> Result<bool, DbErr> {
    // Lock the scanned rows of the keys from which this claim took nothing.
    let stuck: Vec<_> = keys.iter().copied().filter(|key| !selection.served.contains(*key)).collect();
    try_lock_rows(tx, store, queue.rows_of(&stuck).map(|id| id.0), &mut locked).await?;
    let mut behind: QueuedIds =
        queue.rows_behind(&stuck).map(|id| id.0).filter(|id| locked.contains(id)).collect();
    // Reset the rows that a crashed relay had claimed and not started.
    write(tx, store, &format!("{RESET} AND lease_expires_at <= :now"), &behind).await?;

    // Find the first waiting row of each key. It gets the turn, unless a dead letter blocks the key.
    let params = keys_params(store.now(), keys.iter().copied(), &[]);
    let first = first_rows_of(tx, store, NEXT, &params, keys.len()).await?;
    try_lock_rows(tx, store, first.iter().map(|(_, id)| *id), &mut locked).await?;
    let mut next = QueuedIds::new();
    let mut blocked = QueuedIds::new();
    for (index, id) in first {
        let key = &keys[index..=index];
        behind.remove(&id);
        if !locked.contains(&id) {
            // This row can't get the turn, so the others keep it.
            queue.rows_of(key).for_each(|row| _ = behind.remove(&row.0));
        } else if !selection.blocked.contains(key[0]) {
            next.insert(id);
        } else if queue.rows_of(key).any(|row| row.0 == id) {
            // A row that was stored since the scan keeps its turn.
            blocked.insert(id);
        }
    }

    write(tx, store, GIVE_TURN, &next).await?;
    let has_moved = write(tx, store, TAKE_TURN, &behind).await?;
    Ok(write(tx, store, TAKE_TURN_BRIEFLY, &blocked).await? || has_moved)
}

/// Gives the turn to the first unclaimed replay of each ordering key, and defers the other replays in `queue`. The caller must have
/// locked the lanes of the keys. Returns whether any row was deferred.
pub(in crate::store) async fn pass_replay_turns(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    keys: &[&String],
    queue: &Queue,
) -> Result<bool, DbErr> {
    let first = first_replays(tx, store, keys, "'pending'", 1).await?;
    let next: QueuedIds = first.values().flatten().map(|id| id.0).collect();
    let mut locked = QueuedIds::new();
    let behind = queue.replays_behind(&first).into_iter().map(|id| id.0);
    try_lock_rows(tx, store, behind.chain(next.iter().copied()), &mut locked).await?;
    write(tx, store, GIVE_TURN, &(&locked & &next)).await?;
    write(tx, store, TAKE_TURN_BRIEFLY, &(&locked - &next)).await
}

/// Returns the first `each` replays of each ordering key that have one of the `statuses`, in the order of their dead letters.
pub(super) async fn first_replays(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    keys: &[&String],
    statuses: &'static str,
    each: usize,
) -> Result<Replays, DbErr> {
    let mut first = Replays::new();
    if !keys.is_empty() {
        let replay = Param::Each(REPLAY, vec![Params::default().with("statuses", Param::Sql(statuses))]);
        let params = keys_params(store.now(), keys.iter().copied(), &[]).with("replay", replay);
        let params = params.with("each", i64::try_from(each).unwrap_or(i64::MAX));
        for row in tx.query_all_raw(store.statement(REPLAYS, &params)).await? {
            let Some(id) = row.try_get("", "id")? else { continue };
            first.entry(row.try_get("", "k")?).or_default().push(RowId(id));
        }
    }
    Ok(first)
}

/// Runs `sql` for locked rows. Returns whether it has changed any.
pub(super) async fn write(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    sql: &str,
    rows: &QueuedIds,
) -> Result<bool, DbErr> {
    let params = store.now().with("ids", store.dialect.ids(rows.iter().copied()));
    let params = params.with("without_turn", store.later(WITHOUT_TURN)).with("blocked", store.later(BLOCKED));
    Ok(!rows.is_empty() && store.execute(tx, sql, &params).await? > 0)
}

/// Locks `rows` and adds them to `locked`, skipping rows that another transaction has locked.
pub(in crate::store) async fn try_lock_rows(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    rows: impl Iterator<Item = i64>,
    locked: &mut QueuedIds,
) -> Result<(), DbErr> {
    let rows: QueuedIds = rows.filter(|id| !locked.contains(id)).collect();
    if !rows.is_empty() {
        let params = Params::default().with("ids", store.dialect.ids(rows.into_iter()));
        for row in tx.query_all_raw(store.statement(LOCK_FREE, &params)).await? {
            locked.insert(row.try_get("", "id")?);
        }
    }
    Ok(())
}

/// Runs a query that selects at most one row for each listed key, and returns pairs of key index and row id. `keys` is
/// the length of the list.
pub(super) async fn first_rows_of(
    db: &impl ConnectionTrait,
    store: &SeaOrmStore,
    sql: &str,
    params: &Params,
    keys: usize,
) -> Result<Vec<(usize, i64)>, DbErr> {
    if keys == 0 {
        return Ok(Vec::new());
    }
    ids_by_key_index(&db.query_all_raw(store.statement(sql, params)).await?)
}

/// Converts the results of a query on a list of keys to pairs of key index and row id. Omits keys without a row.
pub(in crate::store) fn ids_by_key_index(rows: &[QueryResult]) -> Result<Vec<(usize, i64)>, DbErr> {
    let mut first = Vec::new();
    for row in rows {
        let index = usize::try_from(row.try_get::<i64>("", "n")?).unwrap_or_default();
        first.extend(row.try_get::<Option<i64>>("", "id")?.map(|id| (index, id)));
    }
    Ok(first)
}

impl SeaOrmStore {
    /// Locks lanes, waiting if necessary. No claim can then see a partial change of their keys.
    pub(in crate::store) async fn lock_lanes(
        &self,
        tx: &GuardedTransaction,
        lanes: BTreeSet<u8>,
    ) -> Result<(), DbErr> {
        if lanes.is_empty() {
            return Ok(());
        }
        let sql = "SELECT lane FROM {lanes}{by_id} WHERE lane {ids} ORDER BY lane{lock}";
        let params = Params::default().with("ids", self.dialect.ids(lanes.into_iter().map(i64::from)));
        tx.query_all_raw(self.statement(sql, &params)).await.map(drop)
    }

    /// Makes the first unclaimed row of each ordering key visible to claims, by resetting its `turn_at` (the time from
    /// which claims scan a row). The caller must have locked the lanes of the keys.
    pub(in crate::store) async fn give_turns(
        &self,
        tx: &GuardedTransaction,
        keys: &[String],
    ) -> Result<(), DbErr> {
        let params = keys_params(self.now(), keys.iter(), &[]);
        let next = first_rows_of(tx, self, NEXT, &params, keys.len()).await?;
        write(tx, self, GIVE_TURN, &next.into_iter().map(|(_, id)| id).collect()).await.map(drop)
    }
}
