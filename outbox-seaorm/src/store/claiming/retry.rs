//! Retries failing rows early, because their handler works again.

use crate::store::{SeaOrmStore, convert::store_error};
use outbox_core::{
    EventName, StoreError,
    spi::{RetryFailing, RetryReport},
};
use sea_orm::DbErr;

/// Locks the rows in backoff that can be retried early. It omits rows that wait behind another row of their key
/// (`turn_at` is later than `available_at`), and rows of error class `delayed`, whose handler chose the delay. Rows of
/// class `paused` or `unavailable` qualify regardless of when they began to fail. Rows that record any state for the
/// handler qualify only if they are being published `again`.
const PICK: &str = "SELECT id FROM {outbox} {live_index}
     WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version AND ordered = :ordered
       AND turn_at > :now AND turn_at <= :latest AND turn_at = available_at AND lease_token IS NULL
       AND ((failing_since >= :since AND error_class <> 'delayed') OR error_class IN ('paused', 'unavailable'))
       AND ({text handler_progress} IS NULL OR {text handler_progress} NOT LIKE :done
            OR {text handler_progress} LIKE '%\"again\"%'){and_lock_row outbox}
     ORDER BY turn_at, id LIMIT :limit{lock_scanned}";

/// Makes rows due immediately, and refunds an attempt. Rows that began to fail during the handler's outage that has
/// just ended regain their original position in the claim order. Rows that failed earlier may fail again, so they come
/// last.
const RETRY: &str = "UPDATE {outbox}{by_id}
       SET turn_at = CASE WHEN failing_since >= :since AND created_at < :now THEN created_at ELSE :now END,
           available_at = :now, attempts = CASE WHEN attempts > 0 THEN attempts - 1 ELSE 0 END
     WHERE id {ids}";

pub(in crate::store) async fn retry_failing(
    store: &SeaOrmStore,
    request: &RetryFailing<'_>,
) -> Result<RetryReport, StoreError> {
    let mut rows = 0;
    for event in request.events {
        for ordered in [0_i32, 1] {
            let left = request.limit.saturating_sub(u32::try_from(rows).unwrap_or(u32::MAX));
            if left == 0 {
                return Ok(RetryReport { rows, is_complete: false });
            }
            let retried = retry_event(store, request, event, ordered, left).await;
            rows += retried.map_err(|error| store_error("retry failing rows", error))?;
        }
    }
    Ok(RetryReport { rows, is_complete: rows < u64::from(request.limit) })
}

async fn retry_event(
    store: &SeaOrmStore,
    request: &RetryFailing<'_>,
    event: &EventName,
    ordered: i32,
    limit: u32,
) -> Result<u64, DbErr> {
    let params = store
        .now()
        .with("event_type", &*event.name)
        .with("event_version", i32::from(event.version))
        .with("ordered", ordered)
        .with("latest", store.later(request.longest_delay))
        .with("since", store.earlier(request.failing_for))
        .with("done", format!("%\"{}\"%", request.handler))
        .with("limit", i64::from(limit));
    let tx = store.begin().await?;
    let picked = store.scan_and_lock(&tx, PICK, &params).await?;
    let ids = picked.iter().map(|row| row.try_get::<i64>("", "id")).collect::<Result<Vec<_>, _>>()?;
    let mut rows = 0;
    if !ids.is_empty() {
        let params = params.with("ids", store.dialect.ids(ids.into_iter()));
        rows = store.execute(&tx, RETRY, &params).await?;
    }
    tx.commit().await?;
    Ok(rows)
}
