//! Claims rows whose relay stopped without reporting, and writes their lost attempts into the history.

use super::{
    claim_unordered::{claim_locked, event_params, routes_by_head, sort_by_turn},
    turns::{RESET, write},
};
use crate::{
    connection::GuardedTransaction,
    sql::template::Param,
    store::{
        SeaOrmStore,
        convert::{add_claimed, store_error},
        history::record,
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    RowId, StoreError,
    spi::{ClaimRequest, Claimed, FailedAttempt, Recovery, Selection},
};
use sea_orm::{ConnectionTrait, DbErr};

/// Maximum number of rows of each event type that are scanned in one search for rows left by crashed relays.
const MAX_ROWS: usize = 500;

/// The condition that an unordered row needs recovery: its lease has expired, or it is pending after a crash.
const LOST: &str = "ordered = 0 AND (lease_expires_at <= :now OR (lease_token IS NULL AND crashes > 0))";

/// Selects the event types whose oldest due row is claimed or was being handled when a relay crashed. Other types have
/// nothing to recover yet; see [`PICK`]. Without `AS held`, PostgreSQL would name the CASE `turn_at`, and sort all rows by it.
const HELD_EVENTS: &str = "SELECT n, head FROM (SELECT {bigint r.n} AS n, (
        SELECT CASE WHEN lease_token IS NULL AND crashes = 0 THEN NULL ELSE turn_at END AS held FROM {outbox} {live_index}
         WHERE finished_at IS NULL AND {is_of_route} AND event_version = r.event_version
           AND ordered = 0 AND turn_at >= :since{and_head_is_due}
         ORDER BY event_type, event_version, turn_at, id LIMIT 1) AS head
      FROM {route_list}) AS heads WHERE head <= :now";

const FIRST_FREE: &str = "SELECT turn_at FROM {outbox} {live_index}
     WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
       AND ordered = 0 AND lease_token IS NULL AND crashes = 0 AND turn_at >= :since AND turn_at <= :now
     ORDER BY turn_at, id LIMIT 1";

/// Locks the rows that crashed relays have left, up to the first normally claimable row of their event type. Going
/// further would scan the whole backlog, and every such row eventually reaches the front, because the oldest rows are
/// claimed first. `:until` is a bound value, because MariaDB would read all rows for a subquery.
const PICK: &str = "SELECT id, crashes, lease_token IS NOT NULL AS expired FROM {outbox} {live_index}
     WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
       AND turn_at >= :since AND turn_at <= :until AND :state{and_lock_row outbox}
     ORDER BY turn_at, id LIMIT :limit{lock_scanned}";

const COUNT_CRASH: &str = "UPDATE {outbox}{by_id} SET crashes = crashes + 1 WHERE id {ids}";

pub(in crate::store) async fn recover(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    recovery: Recovery,
) -> Result<Claimed, StoreError> {
    let mut claimed = Claimed::default();
    // Usually there is nothing to recover.
    let events = store.search(HELD_EVENTS, &store.claim_params(request)).await;
    let events = events.and_then(|rows| routes_by_head(&rows, request)).map_err(failed)?;
    if events.is_empty() {
        return Ok(claimed);
    }
    let tx = store.begin().await.map_err(failed)?;
    let mut selection = Selection::new(request, recovery);
    let mut ids = Vec::new();
    for event in events {
        let params = event_params(store, request, event, LOST, MAX_ROWS);
        let free = tx.query_one_raw(store.statement(FIRST_FREE, &params)).await.map_err(failed)?;
        let until = match free {
            Some(row) => {
                Param::Value(store.dialect.time(row.try_get::<DateTime<Utc>>("", "turn_at").map_err(failed)?))
            }
            None => Param::Each(":now", vec![store.now()]),
        };
        let params = params.with("until", until);
        for row in store.scan_and_lock(&tx, PICK, &params).await.map_err(failed)? {
            let get = || {
                Ok::<_, DbErr>((
                    row.try_get("", "id")?,
                    row.try_get::<i16>("", "crashes")?,
                    row.try_get("", "expired")?,
                ))
            };
            let (id, crashes, expired) = get().map_err(failed)?;
            if ids.len() < request.limit as usize
                && selection.recover(RowId(id), u32::try_from(crashes).unwrap_or(0), expired)
            {
                ids.push(id);
            }
        }
    }
    record_crashes(&tx, store, &selection, &mut claimed).await?;
    let mut rows = claim_locked(&tx, store, request, ids).await.map_err(failed)?;
    sort_by_turn(&mut rows);
    add_claimed(&mut claimed, &rows)?;
    tx.commit().await.map_err(failed)?;
    Ok(claimed)
}

/// Records a crash for the rows in `selection.crashed`, and makes the rows in `selection.reset` pending again. Call
/// it before the rows are claimed again.
pub(super) async fn record_crashes(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    selection: &Selection<'_>,
    claimed: &mut Claimed,
) -> Result<(), StoreError> {
    claimed.needs_idle_relay |= selection.needs_idle_relay;
    let lost = FailedAttempt::lost();
    let suspects: Vec<_> = selection.crashed.iter().map(|id| (*id, &lost)).collect();
    record(store, tx, &suspects).await.map_err(failed)?;
    for (sql, rows) in [(RESET, &selection.reset), (COUNT_CRASH, &selection.crashed)] {
        write(tx, store, sql, &rows.iter().map(|id| id.0).collect()).await.map_err(failed)?;
    }
    Ok(())
}

fn failed(error: DbErr) -> StoreError {
    store_error("recover rows", error)
}
