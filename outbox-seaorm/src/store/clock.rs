//! The database's clock.

use super::SeaOrmStore;
use chrono::{DateTime, Utc};
use outbox_core::{operate::ListRequest, spi::test_time};
use sea_orm::{ConnectionTrait, DbErr};

/// Returns the time at which a list evaluates its filter.
pub(crate) async fn time_of(store: &SeaOrmStore, request: &ListRequest<'_>) -> Result<DateTime<Utc>, DbErr> {
    match request.as_of {
        Some(time) => Ok(time),
        None => clock(store).await,
    }
}

/// Returns the time of a test's clock or of the database.
pub(crate) async fn clock(store: &SeaOrmStore) -> Result<DateTime<Utc>, DbErr> {
    if let Some(now) = test_time() {
        return Ok(now);
    }
    let statement = store.statement("SELECT :now AS at", &store.dialect.at(None));
    let row = store.db.query_one_raw(statement).await?;
    row.ok_or_else(|| DbErr::Custom("the database returned no time".to_owned()))?.try_get("", "at")
}
