//! Records up to when delivered rows may be deleted. A save reads that before it takes a missing row for a rollback.

use super::SeaOrmStore;
use crate::sql::template::{Param, Params};
use sea_orm::{ConnectionTrait, DbErr};
use std::{sync::PoisonError, time::Duration};
use tokio::time::Instant;

/// How often a store records it while its marks delete rows.
const INTERVAL: Duration = Duration::from_mins(1);

const RECORD: &str = "INSERT INTO {control} (kind, name, updated_at) VALUES ('deleted', :by, :until)
    {on_conflict kind, name} updated_at = CASE WHEN {new updated_at} > {control}.updated_at
        THEN {new updated_at} ELSE {control}.updated_at END";

/// Call it before a mark deletes rows. It covers the next marks too, so that they need no statement for it.
pub(super) async fn before_marks(store: &SeaOrmStore) -> Result<(), DbErr> {
    let recorded = || store.deletions_recorded.lock().unwrap_or_else(PoisonError::into_inner);
    if recorded().is_some_and(|at| at.elapsed() < INTERVAL) {
        return Ok(());
    }
    let asked = Instant::now();
    let params = Params::default().with("by", "marks").with("until", store.dialect.later(None, INTERVAL * 2));
    store.write(RECORD, &params, false).await?;
    *recorded() = Some(asked);
    Ok(())
}

/// Call it in the transaction that purges rows which were dispatched before `until`.
pub(super) async fn with_purge(
    store: &SeaOrmStore,
    tx: &impl ConnectionTrait,
    until: Param,
) -> Result<(), DbErr> {
    store.execute(tx, RECORD, &Params::default().with("by", "purge").with("until", until)).await.map(drop)
}
