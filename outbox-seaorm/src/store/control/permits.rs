//! Rate limits that all relays share. Each rate-limited handler has a row in `outbox_control` with the time of its last
//! permit.

use crate::{sql::template::Param, store::SeaOrmStore};
use chrono::{DateTime, Utc};
use outbox_core::spi::{PermitRequest, Permits, test_time};
use sea_orm::{ConnectionTrait, DbErr};

const READ: &str = "SELECT (SELECT {text value} FROM {control} WHERE kind = {kind rate} AND name = :handler) AS permit, :clock AS at";

const CREATE: &str =
    "INSERT INTO {control} (kind, name, value, updated_at) VALUES ({kind rate}, :handler, {json :taken}, :now)
    {on_conflict kind, name} updated_at = {new updated_at}";

/// Advances the stored time up to which the permits of a handler's rate limit are used, by compare-and-set. Changes
/// nothing if another relay has won the race.
const TAKE: &str = "UPDATE {control} SET value = {json :taken}, updated_at = :now
    WHERE kind = {kind rate} AND name = :handler AND {text value} = :last";

pub(in crate::store) async fn take(
    store: &SeaOrmStore,
    request: &PermitRequest<'_>,
) -> Result<Permits, DbErr> {
    let params = || store.now().with("handler", request.handler);
    loop {
        let clock = Param::Each(":now", vec![store.dialect.at(None)]);
        let row = store.db.query_one_raw(store.statement(READ, &params().with("clock", clock))).await?;
        let row = row.ok_or_else(|| DbErr::RecordNotFound("the time of the database".to_owned()))?;
        let last: Option<String> = row.try_get("", "permit")?;
        let at: DateTime<Utc> = row.try_get("", "at")?;
        let nanos = last.as_deref().and_then(|last| last.parse().ok()).unwrap_or_default();
        let (permits, taken) = request.answer(nanos, test_time().unwrap_or(at));
        if permits.taken == 0 {
            return Ok(permits);
        }
        let Some(last) = last else {
            store.write(CREATE, &params().with("taken", "0"), false).await?;
            continue;
        };
        if store.write(TAKE, &params().with("taken", taken.to_string()).with("last", last), false).await? > 0
        {
            return Ok(permits);
        }
    }
}
