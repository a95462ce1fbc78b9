//! The database's clock.

use super::SeaOrmStore;
use chrono::{DateTime, Utc};
use outbox_core::spi::test_time;
use sea_orm::{ConnectionTrait, DbErr};

/// Returns `now`, or the time of a test's clock or of the database.
pub(crate) async fn clock(store: &SeaOrmStore, now: Option<DateTime<Utc>>) -> Result<DateTime<Utc>, DbErr> {
    if let Some(now) = now.or_else(test_time) {
        return Ok(now);
    }
    let statement = store.statement("SELECT :now AS at", &store.dialect.at(None));
    let row = store.db.query_one_raw(statement).await?;
    row.ok_or_else(|| DbErr::Custom("the database returned no time".to_owned()))?.try_get("", "at")
}
