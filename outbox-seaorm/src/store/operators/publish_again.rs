//! Republishes dispatched events by making their rows pending again, for one publication. This is the fallback while
//! relays run that don't support deliveries.
//!
//! A row keeps its id, and with it the message id and the position in its ordering key. So the events of a key are
//! published in their order, before new ones.

use crate::{
    connection::GuardedTransaction,
    sql::template::Params,
    store::{
        SeaOrmStore,
        clock::clock,
        conflict::retried_action,
        convert::{commit_failed, store_error},
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    EventName, OutboxStore, StoreError,
    operate::{OperateError, PublishAgain},
    spi::{HandlerState, lane},
};
use sea_orm::{ConnectionTrait, DbErr};
use serde_json::json;

/// Maximum number of rows in one statement. MySQL accepts 65,535 values.
const MAX_ROWS: usize = 10_000;

/// Selects the messages that were dispatched in a time range. For a replayed message it selects the original row, whose
/// id gives the message's position within its ordering key.
const DELIVERED: &str = "SELECT o.id, o.ordering_key FROM {outbox} AS o
     WHERE o.finished_at IS NOT NULL AND (o.finished_at >= :since OR o.resolved_at >= :since)
       AND COALESCE(o.resolved_at, o.finished_at) <= :until
       AND o.replay = 0 AND (o.status = 'dispatched' OR (o.resolved_at IS NOT NULL AND EXISTS (
           SELECT{by_message c} 1 FROM {outbox} AS c WHERE c.message_id = o.message_id AND c.replay > 0 AND c.status = 'dispatched')))
       AND EXISTS (SELECT 1 FROM {route_list} WHERE r.event_type = o.event_type AND r.event_version = o.event_version)
     LIMIT :limit";

const PUBLISH_AGAIN: &str = "UPDATE {outbox}{by_id}
       SET status = 'pending', finished_at = NULL, resolved_at = NULL, error_class = NULL, last_error = NULL,
           failing_since = NULL, give_up_at = NULL, attempts = 0, crashes = 0, available_at = :now, turn_at = :now,
           handler_progress = {json :progress}, operated_by = :by, operator_reason = :reason
     WHERE id {ids} AND finished_at IS NOT NULL";

pub(super) async fn reopen_rows(
    store: &SeaOrmStore,
    request: &PublishAgain<'_>,
    by: &str,
    reason: Option<&str>,
) -> Result<u64, OperateError> {
    let events = request.events(&store.control(request.now).await?)?;
    let now = clock(store, request.now).await.map_err(failed)?;
    let counted = request.count(store, by).await?;
    let events = retried_action(|| async {
        let tx = store.begin().await.map_err(failed)?;
        let rows = delivered(&tx, store, request, &events, now).await.map_err(failed)?;
        let count = request.check(rows.len());
        if count.is_ok() && !request.dry_run {
            let progress = json!({ request.publication: HandlerState::Again }).to_string();
            let params = store.now().with("progress", progress);
            let params = params.with("by", by).with("reason", reason);
            reopen(&tx, store, &rows, &params).await.map_err(failed)?;
        }
        tx.commit().await.map_err(commit_failed)?;
        count
    })
    .await?;
    // A row that was skipped after its publication can't become pending, because that would end the skip.
    let mut left_out = counted.left_out;
    left_out.count += counted.events.saturating_sub(events);
    if left_out.count == 0 { Ok(events) } else { Err(OperateError::LeftOut { events, left_out }) }
}

async fn delivered(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    request: &PublishAgain<'_>,
    events: &[EventName],
    now: DateTime<Utc>,
) -> Result<Vec<(i64, Option<String>)>, DbErr> {
    let routes: Vec<_> = events
        .iter()
        .map(|event| json!({ "n": 0, "event_type": event.name, "event_version": event.version }))
        .collect();
    let params = Params::default()
        .with("since", store.dialect.time(request.since))
        .with("until", store.dialect.time(request.until.unwrap_or(now)))
        .with("routes", json!(routes).to_string())
        .with("limit", i64::from(request.limit) + 1);
    let rows = tx.query_all_raw(store.statement(DELIVERED, &params)).await?;
    rows.iter().map(|row| Ok((row.try_get("", "id")?, row.try_get("", "ordering_key")?))).collect()
}

async fn reopen(
    tx: &GuardedTransaction,
    store: &SeaOrmStore,
    rows: &[(i64, Option<String>)],
    params: &Params,
) -> Result<(), DbErr> {
    store.lock_lanes(tx, rows.iter().filter_map(|(_, key)| key.as_deref()).map(lane).collect()).await?;
    for part in rows.chunks(MAX_ROWS) {
        let ids = store.dialect.ids(part.iter().map(|(id, _)| *id));
        store.execute(tx, PUBLISH_AGAIN, &params.clone().with("ids", ids)).await?;
    }
    Ok(())
}

fn failed(error: DbErr) -> StoreError {
    store_error("publish events again", error)
}
