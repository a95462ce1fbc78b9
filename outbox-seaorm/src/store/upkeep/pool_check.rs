//! Checks that all pools of a relay reach the same tables.
//!
//! Names prove nothing: two pools can have other databases or search paths, and two names can mean one table. So both pools
//! read a row that differs between sets of tables.

use crate::{
    handler_pool::HandlerPool,
    sql::{
        Fault, fault,
        names::TableNames,
        template::{Params, statement},
    },
    store::{SeaOrmStore, control::connections::abandon, convert::store_error},
};
use chrono::{DateTime, Utc};
use outbox_core::{StoreError, StoreErrorKind, spi::States};
use sea_orm::{ConnectionTrait, DbErr};

/// Selects a row that serves as a fingerprint of a set of tables. The migration inserts the row, and each starting
/// relay changes it.
const VERSION: &str =
    "SELECT {text value} AS value, updated_at FROM {control} WHERE kind = {kind version} AND name = 'relays'";

/// Falls back to the application's pool if the relay's own connections don't reach its tables. A private in-memory database
/// exists only for one connection, and a server can refuse further ones.
pub(in crate::store) async fn check_own_pools(store: &SeaOrmStore) {
    let Some(pools) = store.db.own_pools().filter(|pools| pools.are_used()) else { return };
    if pools.is_checked() {
        return;
    }
    let tables = store.names.names();
    // The other checks report errors of the application's pool.
    let Ok(before) = version(&pools.application, tables).await else { return };
    let own = version(&store.db, tables).await;
    // If another relay has started meanwhile, a difference means nothing.
    let is_usable = own.as_ref().is_ok_and(|own| *own == before)
        || (own.is_ok() && version(&pools.application, tables).await.is_ok_and(|after| after != before));
    if is_usable {
        return pools.set_checked();
    }
    abandon(pools, own.err().map(|error| error.to_string()).as_deref());
}

/// Checks that the router's `HandlerPool` uses the same tables as the store. Otherwise each call would be rolled back
/// and repeated.
pub(in crate::store) async fn check(store: &SeaOrmStore, states: &States) -> Result<(), StoreError> {
    let Some(pool) = states.required::<HandlerPool>() else { return Ok(()) };
    let tables = store.names.names();
    let own = || async {
        let own = version(&store.db, tables).await;
        own.map_err(|error| store_error("compare the tables of the `HandlerPool`", error))
    };
    let before = own().await?;
    let differs = match version(&pool.db, pool.tables).await {
        // If another relay has started meanwhile, the difference means nothing.
        Ok(theirs) => theirs != before && own().await? == before,
        // The pool can have a login with fewer privileges. Handlers report its other errors, and are retried.
        Err(error) => fault(&error) == Fault::Schema,
    };
    if !differs {
        return Ok(());
    }
    let ours = tables.outbox_table();
    let theirs = pool.tables.outbox_table();
    let mismatch = if ours == theirs {
        format!("another database or schema than the relay's table `{ours}`")
    } else {
        format!("the table `{theirs}`, but the relay uses `{ours}`")
    };
    Err(StoreError::new(
        StoreErrorKind::Setup,
        format!(
            "the router's `HandlerPool` uses {mismatch}, so no handler with `Tx` could commit; create both for the same database and names: `TABLES.store(db)` and `TABLES.handler_pool(db)`"
        ),
    ))
}

async fn version(
    db: &impl ConnectionTrait,
    tables: TableNames,
) -> Result<Option<(Option<String>, DateTime<Utc>)>, DbErr> {
    let backend = db.get_database_backend();
    let row = db
        .query_one_raw(statement(backend, &tables.for_backend(backend), VERSION, &Params::default()))
        .await?;
    row.map(|row| Ok((row.try_get("", "value")?, row.try_get("", "updated_at")?))).transpose()
}
