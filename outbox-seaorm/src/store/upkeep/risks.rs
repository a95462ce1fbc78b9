//! The checks of the outbox's tables and their server that make a start fail.

use super::pool_check::check_own_pools;
use crate::{
    migration::repair,
    save::on_save::{duplicate_names, table_risks},
    setup::{self, Check, SetupResult},
    sql::{Fault, fault},
    store::{SeaOrmStore, convert::store_error},
};
use outbox_core::{
    SetupRisk, StoreError,
    spi::{RiskScope, log},
};
use sea_orm::{ConnectionTrait, DbErr};
use std::sync::atomic::Ordering::Relaxed;

/// Returns the risks of a store's tables or of the application's entities, including warnings.
pub(in crate::store) async fn find(
    store: &SeaOrmStore,
    scope: RiskScope,
) -> Result<Vec<SetupRisk>, StoreError> {
    if store.connection().is_mock_connection() {
        return Ok(Vec::new());
    }
    let RiskScope::Tables { repairs, delivers } = scope else {
        let names = unless_skipped(store, duplicate_names(&store.db, store.names.names()).await)?;
        return Ok([names, unless_skipped(store, table_risks(&store.db).await)?].concat());
    };
    check_own_pools(store).await;
    let mut risks = setup::temporary_folder(store.connection()).await.unwrap_or_default();
    for (check, _) in setup::checks(store.dialect.backend) {
        if delivers || check.concerns_saves() {
            risks.extend(unless_skipped(store, run(store, check, repairs).await)?);
        }
    }
    Ok(risks)
}

async fn run(store: &SeaOrmStore, check: Check, repairs: bool) -> SetupResult {
    let target = store.check_target();
    let found = check.run(&target, false).await?;
    if found.is_empty() || !repairs || check != Check::SequenceCaches {
        return Ok(found);
    }
    Box::pin(repair(store.connection(), &store.db, target.tables)).await?;
    check.run(&target, false).await
}

/// Passes on what a check has found, or an error after which it is repeated. A check that can never work is logged once, and finds
/// nothing: the server lacks a catalogue, or an administrator has revoked what every login may read.
pub(crate) fn unless_skipped<T>(
    store: &SeaOrmStore,
    result: Result<Vec<T>, DbErr>,
) -> Result<Vec<T>, StoreError> {
    let error = match result {
        Ok(found) => return Ok(found),
        Err(error) => error,
    };
    if matches!(fault(&error), Fault::Unavailable | Fault::Conflict | Fault::Pooler) {
        return Err(store_error("read the catalogue", error));
    }
    if !store.setup.is_skipped_check_logged.swap(true, Relaxed) {
        log!(warn, %error, "a check for risks doesn't work with this server or login, so the set-up may have a risk");
    }
    Ok(Vec::new())
}
