//! Claims due rows without an ordering key, oldest first.

use crate::{
    connection::GuardedTransaction,
    sql::template::{Param, Params},
    store::{
        SeaOrmStore,
        convert::{add_claimed, store_error, turn_at},
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    StoreError,
    spi::{ClaimRequest, Claimed, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::sync::atomic::Ordering;

/// The condition that an unordered row is unclaimed, and wasn't running when a relay crashed.
const FREE: &str = "ordered = 0 AND lease_token IS NULL AND crashes = 0";

/// Selects the event types that have due rows, each with its earliest due time. MySQL sorts by the index only if the
/// ORDER BY also names the columns before `turn_at`. `:guard` and `:guard_end` can make the lookup conditional.
pub(super) const DUE_EVENTS: &str = "SELECT n, head FROM (SELECT {bigint r.n} AS n, :guard(
        SELECT turn_at FROM {outbox} {live_index}
         WHERE finished_at IS NULL AND {is_of_route} AND event_version = r.event_version
           AND turn_at >= :since{and_head_is_due} AND :state
         ORDER BY event_type, event_version, turn_at, id LIMIT 1):guard_end AS head
      FROM {route_list}) AS heads WHERE head <= :now";

const PICK: &str = "SELECT id, payload_bytes, turn_at FROM {outbox} {live_index}
     WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
       AND turn_at >= :since AND turn_at <= :now AND :state{and_lock_row outbox}
     ORDER BY turn_at, id LIMIT :limit{lock_scanned}";

const CLAIM: &str = "UPDATE {outbox}{by_id}
       SET status = 'claimed', attempts = attempts + 1, claims = claims + 1, claimed_by = :claimed_by,
           lease_token = :token, lease_expires_at = :lease_ends,
           turn_at = CASE WHEN turn_at > :now THEN :now ELSE turn_at END
     WHERE id {ids}";

const SELECT_CLAIMED: &str = "SELECT {claimed} FROM {outbox} WHERE id {ids}";

pub(in crate::store) async fn claim(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
) -> Result<Claimed, StoreError> {
    let rows = match store.dialect.claim {
        Some(sql) => {
            // The unique index of deliveries has the event as its second column. If PostgreSQL may sort, and expects
            // an empty table, it reads all of that index for each event.
            let forces_index =
                store.names.table == Table::Deliveries || store.claims().has_backlog.load(Ordering::Relaxed);
            store.query(sql, &store.claim_params(request), forces_index).await
        }
        None => claim_in_steps(store, request).await,
    };
    let mut rows = rows.map_err(failed)?;
    store.claims().has_backlog.store(rows.len() * 2 >= request.limit as usize, Ordering::Relaxed);
    sort_by_turn(&mut rows);
    let mut claimed =
        Claimed { oldest: rows.first().and_then(|row| turn_at(row).ok()), ..Claimed::default() };
    add_claimed(&mut claimed, &rows)?;
    Ok(claimed)
}

/// Sorts claimed rows by when they became due. Databases don't return the rows of an UPDATE in any order.
pub(super) fn sort_by_turn(rows: &mut [QueryResult]) {
    rows.sort_by_cached_key(|row| (turn_at(row).ok(), row.try_get_by_index::<i64>(0).ok()));
}

/// Claims unordered rows in a transaction, on databases that can't claim and return rows in one statement.
async fn claim_in_steps(store: &SeaOrmStore, request: &ClaimRequest<'_>) -> Result<Vec<QueryResult>, DbErr> {
    let events = due_events(store, request, FREE).await?;
    if events.is_empty() {
        return Ok(Vec::new());
    }
    let tx = store.begin().await?;
    let mut picked = Vec::new();
    for event in events {
        let capacity =
            (request.limit as usize).saturating_sub(picked.len()).min(request.event_limit as usize);
        if capacity == 0 {
            break;
        }
        let params = event_params(store, request, event, FREE, capacity);
        for row in store.scan_and_lock(&tx, PICK, &params).await? {
            let due: DateTime<Utc> = row.try_get("", "turn_at")?;
            picked.push((due, row.try_get::<i64>("", "id")?, bytes(&row)?));
        }
    }
    picked.sort_unstable();
    let ids = within_byte_limit(picked.into_iter().map(|(_, id, bytes)| (id, bytes)), request.max_bytes);
    let rows = claim_locked(&tx, store, request, ids).await?;
    tx.commit().await?;
    Ok(rows)
}

/// Returns the indexes in `request.routes` of the event types that have due rows matching the SQL condition `state`.
/// The type with the oldest row comes first.
pub(super) async fn due_events(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    state: &'static str,
) -> Result<Vec<usize>, DbErr> {
    let state = Param::Each(state, vec![store.now()]);
    let params = store
        .claim_params(request)
        .with("state", state)
        .with("guard", Param::Sql(""))
        .with("guard_end", Param::Sql(""));
    routes_by_head(&store.search(DUE_EVENTS, &params).await?, request)
}

/// Converts query results to indexes in `request.routes`, sorted by the due time of each event type's oldest row. Omits
/// types without a due row.
pub(super) fn routes_by_head(rows: &[QueryResult], request: &ClaimRequest<'_>) -> Result<Vec<usize>, DbErr> {
    let mut due = Vec::new();
    for row in rows {
        let head: Option<DateTime<Utc>> = row.try_get("", "head")?;
        let index = usize::try_from(row.try_get::<i64>("", "n")?).unwrap_or(usize::MAX);
        due.extend(head.map(|head| (head, index)));
    }
    due.sort_unstable();
    Ok(due.into_iter().map(|(_, index)| index).filter(|index| *index < request.routes.len()).collect())
}

/// Returns the parameters that select due rows of the event type `request.routes[event]`.
pub(super) fn event_params(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    event: usize,
    state: &'static str,
    limit: usize,
) -> Params {
    let route = &request.routes[event];
    store
        .now()
        .with("event_type", &*route.name)
        .with("event_version", i32::from(route.version))
        .with("since", store.since(request))
        .with("state", Param::Each(state, vec![store.now()]))
        .with("limit", i64::try_from(limit).unwrap_or(i64::MAX))
}

pub(in crate::store) fn bytes(row: &QueryResult) -> Result<u64, DbErr> {
    Ok(u64::try_from(row.try_get::<i32>("", "payload_bytes")?).unwrap_or(0))
}

/// Keeps rows until their payloads reach `max_bytes`, but at least one.
pub(super) fn within_byte_limit<T>(rows: impl Iterator<Item = (T, u64)>, max_bytes: u64) -> Vec<T> {
    let mut sum = 0_u64;
    let fits = |(_, bytes): &(T, u64)| {
        let before = sum;
        sum = sum.saturating_add(*bytes);
        before < max_bytes.max(1)
    };
    rows.take_while(fits).map(|(row, _)| row).collect()
}

/// Claims rows that the transaction has locked, and returns the updated rows.
pub(super) async fn claim_locked(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    ids: Vec<i64>,
) -> Result<Vec<QueryResult>, DbErr> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let params = store.lease_params(request).with("ids", store.dialect.ids(ids.into_iter()));
    if let Some(returning) = store.dialect.returning {
        return tx.query_all_raw(store.statement(&format!("{CLAIM}{returning}"), &params)).await;
    }
    store.execute(tx, CLAIM, &params).await?;
    tx.query_all_raw(store.statement(SELECT_CLAIMED, &params)).await
}

fn failed(error: DbErr) -> StoreError {
    store_error("claim rows", error)
}

#[cfg(test)]
mod tests {
    use super::within_byte_limit;

    #[test]
    fn a_claim_stops_at_a_number_of_bytes_but_takes_one_row() {
        let rows = |bytes: &[u64], max| within_byte_limit(bytes.iter().copied().enumerate(), max).len();
        assert_eq!(rows(&[10, 10, 10, 10], 20), 2);
        assert_eq!(rows(&[10, 900, 10], 20), 2);
        assert_eq!(rows(&[900, 900], 20), 1);
        assert_eq!((rows(&[900], 0), rows(&[], 9)), (1, 0));
    }
}
