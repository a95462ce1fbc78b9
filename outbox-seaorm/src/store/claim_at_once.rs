//! Claims rows with an ordering key in one round trip, with a function of PostgreSQL. The function takes only the usual
//! case, and leaves the rest to `claim_ordered`. It is in `migration/sql/effects/postgres_claim.sql`.

use super::{
    SeaOrmStore,
    convert::{add_claimed, claimed_row, store_error},
};
use crate::sql::{Fault, fault, template::Param};
use outbox_core::{
    StoreError,
    spi::{ClaimRequest, Claimed, JUST_CLAIMED, MAX_RUN},
};
use sea_orm::{ConnectionTrait, DbErr};
use std::sync::atomic::Ordering::Relaxed;

/// Returns `None` if nothing was tried, or the function has declined. `window` rows of the queue are read.
pub(super) async fn claim(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    window: usize,
) -> Result<Option<Claimed>, StoreError> {
    // Each statement of the function has to see what was committed before it.
    let may_call = store.is_read_committed.load(Relaxed) && !store.claims().lacks_function.load(Relaxed);
    let Some(sql) = store.dialect.claim_at_once.filter(|_| may_call) else { return Ok(None) };
    let number = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let params = store
        .claim_params(request)
        .with("recent", recent(store, request))
        .with("window", number(window))
        .with("run", number(MAX_RUN));
    let mut rows = match store.db.query_all_raw(store.statement(sql, &params)).await {
        // It is missing, a right is, or the server only resembles PostgreSQL.
        Err(error) if matches!(fault(&error), Fault::Other | Fault::Denied) => {
            tracing::warn!(
                %error,
                "ordered claims need more round trips, because the function `outbox_claim` can't be called; run the script of \
                 `outbox migrate sql postgres` and grants.sql, and restart the relay"
            );
            store.claims().lacks_function.store(true, Relaxed);
            return Ok(None);
        }
        rows => rows.map_err(failed)?,
    };
    // After an error, rows that were rolled back can come before the one without an id.
    let Some(last) = rows.last() else { return Ok(Some(Claimed::default())) };
    let mut claimed = Claimed { oldest: last.try_get("", "oldest").map_err(failed)?, ..Claimed::default() };
    if last.try_get::<Option<i64>>("", "id").map_err(failed)?.is_none() {
        let is_declined: bool = last.try_get("", "is_declined").map_err(failed)?;
        return Ok((!is_declined).then_some(claimed));
    }
    rows.sort_by_cached_key(|row| row.try_get_by_index::<i64>(0).ok());
    for row in &rows {
        add_claimed(&mut claimed, row, claimed_row(row))?;
    }
    Ok(Some(claimed))
}

pub(super) fn failed(error: DbErr) -> StoreError {
    store_error("claim ordered rows", error)
}

/// Leases that end later than this were taken just now.
pub(super) fn recent(store: &SeaOrmStore, request: &ClaimRequest<'_>) -> Param {
    store.later(request.lease.saturating_sub(JUST_CLAIMED))
}
