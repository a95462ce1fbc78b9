//! Claims rows with an ordering key in one round trip, with a stored function on PostgreSQL. The function handles only
//! the common case, and leaves the rest to `claim_ordered`. Its source is `migration/sql/effects/postgres_claim.sql`.

use crate::{
    sql::{Fault, fault, template::Param},
    store::{
        SeaOrmStore,
        convert::{add_claimed, store_error},
        id_order,
    },
};
use outbox_core::{
    StoreError,
    spi::{ClaimReport, ClaimRequest, Claimed, JUST_CLAIMED, MAX_RUN, Recovery, delivery::queue_key, log},
};
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use serde_json::Value;
use std::sync::atomic::Ordering::Relaxed;

/// Adds the column `report` to the statement `:claim`. The keys in its arguments make it run after the claim.
const WITH_REPORT: &str = "WITH claimed AS MATERIALIZED (:claim)
    SELECT claimed.*, (SELECT CAST({index:outbox_claim_report}(CAST(:routes AS json), :since, :now, CAST(:queues AS json),
        ARRAY(SELECT DISTINCT ordering_key FROM claimed WHERE id IS NOT NULL)) AS text)) AS report FROM claimed";

/// The result of trying to claim with the function.
pub(in crate::store) enum FunctionOutcome {
    Claimed(Claimed),
    /// The function is unavailable or doesn't handle this case, so the caller claims with separate statements.
    Declined,
    /// As `Declined`, but a connection was lost, so the caller has to check the sequence of ids first.
    Unchecked,
}

/// Claims ordered rows with the PostgreSQL function `outbox_claim`, which scans the oldest `window` due rows.
pub(in crate::store) async fn claim(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    recovery: Recovery,
    window: usize,
) -> Result<FunctionOutcome, StoreError> {
    // Each statement of the function has to see what was committed before it.
    let may_call = recovery != Recovery::Alone
        && store.is_read_committed.load(Relaxed)
        && !store.claims().lacks_function.load(Relaxed);
    let Some(sql) = store.dialect.claim_function.filter(|_| may_call) else {
        return without_function(store).await;
    };

    let number = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let params = store
        .claim_params(request)
        .with("recent", recent_lease_cutoff(store, request))
        .with("is_checked", store.ids.still_checked().unwrap_or(Param::Sql("TRUE")))
        .with("window", number(window))
        .with("run", number(MAX_RUN));
    let report_on = request.report_on.filter(|_| !store.claims().lacks_report.load(Relaxed));
    let statement = match report_on {
        Some(handlers) => {
            let queues: Value = handlers.iter().map(|handler| queue_key(handler, "")).collect();
            let outer = store.claim_params(request).with("queues", queues.to_string());
            store.statement(WITH_REPORT, &outer.with("claim", Param::Each(sql, vec![params])))
        }
        None => store.statement(sql, &params),
    };
    // A function is missing, the login lacks a privilege, or the server is only compatible with PostgreSQL.
    let is_unusable = |error: &DbErr| matches!(fault(error), Fault::Other | Fault::Denied);
    let mut rows = match store.db.query_all_raw(statement).await {
        Err(error) if report_on.is_some() && is_unusable(&error) => {
            log!(
                info,
                %error,
                "light traffic needs more requests, because the function `outbox_claim_report` of table format 6 can't be called; \
                 migrate the tables, and restart the relay"
            );
            store.claims().lacks_report.store(true, Relaxed);
            return Box::pin(claim(store, request, recovery, window)).await;
        }
        Err(error) if is_unusable(&error) => {
            log!(
                warn,
                %error,
                "ordered claims need more round trips, because the function `outbox_claim` can't be called; run the script of \
                 `outbox migrate sql postgres` and grants.sql, and restart the relay"
            );
            store.claims().lacks_function.store(true, Relaxed);
            return without_function(store).await;
        }
        rows => rows.map_err(failed)?,
    };

    // Only the last row shows the outcome: after an error, rolled-back rows can precede the final row without an id.
    // If the function returns nothing, that row has only `is_checked`.
    let Some(last) = rows.last() else { return Ok(FunctionOutcome::Declined) };
    if !last.try_get::<bool>("", "is_checked").map_err(failed)? {
        return Ok(FunctionOutcome::Unchecked);
    }
    let report = report_on.map(|_| report_in(last)).transpose().map_err(failed)?;
    let mut claimed =
        Claimed { oldest: last.try_get("", "oldest").map_err(failed)?, report, ..Claimed::default() };
    if last.try_get::<Option<i64>>("", "id").map_err(failed)?.is_none() {
        let is_declined = last.try_get::<Option<bool>>("", "is_declined").map_err(failed)? == Some(true);
        return Ok(if is_declined { FunctionOutcome::Declined } else { FunctionOutcome::Claimed(claimed) });
    }

    rows.sort_by_cached_key(|row| row.try_get_by_index::<i64>(0).ok());
    add_claimed(&mut claimed, &rows)?;
    Ok(FunctionOutcome::Claimed(claimed))
}

fn report_in(row: &QueryResult) -> Result<ClaimReport, DbErr> {
    let ((has_unordered_rows, has_ordered_rows), open_queue_keys) =
        serde_json::from_str(&row.try_get::<String>("", "report")?)
            .map_err(|error| DbErr::Json(error.to_string()))?;
    Ok(ClaimReport { has_unordered_rows, has_ordered_rows, open_queue_keys })
}

async fn without_function(store: &SeaOrmStore) -> Result<FunctionOutcome, StoreError> {
    let is_checked = id_order::is_still_checked(store).await.map_err(failed)?;
    Ok(if is_checked { FunctionOutcome::Declined } else { FunctionOutcome::Unchecked })
}

pub(in crate::store) fn failed(error: DbErr) -> StoreError {
    store_error("claim ordered rows", error)
}

/// Returns the cutoff for recent claims: a lease that expires after this time was taken within [`JUST_CLAIMED`].
pub(super) fn recent_lease_cutoff(store: &SeaOrmStore, request: &ClaimRequest<'_>) -> Param {
    store.later(request.lease.saturating_sub(JUST_CLAIMED))
}
