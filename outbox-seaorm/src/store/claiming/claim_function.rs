//! Claims rows with an ordering key in one round trip, with a stored function on PostgreSQL. The function handles only
//! the common case, and leaves the rest to `claim_ordered`. Its source is `migration/sql/effects/postgres_claim.sql`.

use crate::{
    sql::{Fault, fault, template::Param},
    store::{
        SeaOrmStore,
        convert::{add_claimed, claimed_row, store_error},
    },
};
use outbox_core::{
    StoreError,
    spi::{ClaimRequest, Claimed, JUST_CLAIMED, MAX_RUN, log},
};
use sea_orm::{ConnectionTrait, DbErr};
use std::sync::atomic::Ordering::Relaxed;

/// Claims ordered rows with the PostgreSQL function `outbox_claim`, which scans the oldest `window` due rows. Returns
/// `None` if the function is unavailable or doesn't handle this case; the caller then claims with separate statements.
pub(in crate::store) async fn claim(
    store: &SeaOrmStore,
    request: &ClaimRequest<'_>,
    window: usize,
) -> Result<Option<Claimed>, StoreError> {
    // Each statement of the function has to see what was committed before it.
    let may_call = store.is_read_committed.load(Relaxed) && !store.claims().lacks_function.load(Relaxed);
    if !may_call {
        return Ok(None);
    }
    let Some(sql) = store.dialect.claim_function else { return Ok(None) };

    let number = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let params = store
        .claim_params(request)
        .with("recent", recent_lease_cutoff(store, request))
        .with("window", number(window))
        .with("run", number(MAX_RUN));
    let mut rows = match store.db.query_all_raw(store.statement(sql, &params)).await {
        // The function is missing, the login lacks a privilege, or the server is only compatible with PostgreSQL.
        Err(error) if matches!(fault(&error), Fault::Other | Fault::Denied) => {
            log!(
                warn,
                %error,
                "ordered claims need more round trips, because the function `outbox_claim` can't be called; run the script of \
                 `outbox migrate sql postgres` and grants.sql, and restart the relay"
            );
            store.claims().lacks_function.store(true, Relaxed);
            return Ok(None);
        }
        rows => rows.map_err(failed)?,
    };

    // Only the last row shows the outcome: after an error, rolled-back rows can precede the final row without an id.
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

pub(in crate::store) fn failed(error: DbErr) -> StoreError {
    store_error("claim ordered rows", error)
}

/// Returns the cutoff for recent claims: a lease that expires after this time was taken within [`JUST_CLAIMED`].
pub(super) fn recent_lease_cutoff(store: &SeaOrmStore, request: &ClaimRequest<'_>) -> Param {
    store.later(request.lease.saturating_sub(JUST_CLAIMED))
}
