//! Checks that the tables exist and have all columns of this version.

use super::SeaOrmStore;
use crate::{
    migration::required_columns,
    sql::{Fault, fault},
    store::convert::store_error,
};
use outbox_core::{StoreError, spi::StoreErrorKind};
use sea_orm::{ConnectionTrait, DbErr, Statement};
use std::sync::atomic::Ordering;

pub(super) async fn check(store: &SeaOrmStore) -> Result<(), StoreError> {
    for (table, columns) in required_columns() {
        let table = store.names.qualified(table);
        probe(store, "1", &table).await.map_err(|error| table_error(error, &table, "is missing"))?;
        probe(store, &columns, &table)
            .await
            .map_err(|error| table_error(error, &table, "is older than this version"))?;
    }
    let isolation = isolation(store).await.map_err(|error| store_error("read the isolation level", error))?;
    if let Some(isolation) = isolation {
        let is_read_committed = isolation.to_ascii_uppercase().replace('-', " ") == "READ COMMITTED";
        store.is_read_committed.store(is_read_committed, Ordering::Relaxed);
    }
    Ok(())
}

/// Returns the isolation level of statements outside a transaction; `None` on SQLite.
pub(crate) async fn isolation(store: &SeaOrmStore) -> Result<Option<String>, DbErr> {
    let Some(sql) = store.dialect.isolation else { return Ok(None) };
    let row = store.db.query_one_raw(Statement::from_string(store.dialect.backend, sql)).await?;
    row.map(|row| row.try_get_by_index(store.dialect.isolation_column)).transpose()
}

async fn probe(store: &SeaOrmStore, columns: &str, table: &str) -> Result<(), DbErr> {
    let sql = format!("SELECT {columns} FROM {table} WHERE 1 = 0");
    store.db.query_all_raw(Statement::from_string(store.dialect.backend, sql)).await.map(drop)
}

fn table_error(error: DbErr, table: &str, problem: &str) -> StoreError {
    if fault(&error) != Fault::Schema {
        return store_error("check the outbox's tables", error);
    }
    let message = format!(
        "table {table} {problem}: run the outbox's migrations, by adding `outbox_seaorm::migrations()` to your Migrator or calling `outbox_seaorm::migrate`"
    );
    StoreError::new(StoreErrorKind::Setup, message).with_source(error)
}
