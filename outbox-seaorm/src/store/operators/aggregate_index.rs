//! The optional index with which lists and erasures find the rows of an aggregate.

use crate::store::SeaOrmStore;
use outbox_core::spi::delivery::Table;
use sea_orm::{ConnectionTrait, DbErr};

/// Whether the store's table is the outbox, and has a valid index that begins with `aggregate_id`, under any name.
pub(crate) async fn exists(store: &SeaOrmStore) -> Result<bool, DbErr> {
    if store.names.table != Table::Outbox {
        return Ok(false);
    }
    let indexes = store.statement(store.dialect.doctor.indexes, &store.catalogue_params("outbox"));
    for index in store.db.query_all_raw(indexes).await? {
        let columns = index.try_get::<Option<String>>("", "columns")?.unwrap_or_default();
        if columns.split(',').next() == Some("aggregate_id") && index.try_get("", "is_valid")? {
            return Ok(true);
        }
    }
    Ok(false)
}
