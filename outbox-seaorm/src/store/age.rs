//! Reads the age of a row: how long its event has been waiting to be handled.

use super::SeaOrmStore;
use crate::sql::template::{Param, Params};
use chrono::{DateTime, Utc};
use outbox_core::{RowId, spi::delivery::Table, spi::test_time};
use sea_orm::{ConnectionTrait, DbErr};
use std::time::Duration;

const TIMES: &str =
    "SELECT created_at, failing_since, replay = 0 AND operated_by IS NOT NULL AS is_repeated, :clock AS at
      FROM {outbox} WHERE id = :id";

pub(super) async fn age_of(store: &SeaOrmStore, id: RowId) -> Result<Option<Duration>, DbErr> {
    let clock = Param::Each(":now", vec![store.dialect.at(None)]);
    let params = Params::default().with("id", Table::of(id).id(id).0).with("clock", clock);
    let Some(row) = store.db.query_one_raw(store.statement(TIMES, &params)).await? else { return Ok(None) };
    let now = test_time().unwrap_or(row.try_get("", "at")?);
    let column =
        if id.is_delivery() && row.try_get("", "is_repeated")? { "failing_since" } else { "created_at" };
    let since: Option<DateTime<Utc>> = row.try_get("", column)?;
    Ok(Some((now - since.unwrap_or(now)).to_std().unwrap_or_default()))
}
