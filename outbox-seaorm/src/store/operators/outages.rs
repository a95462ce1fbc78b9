//! Groups failing rows by the handler and the tenant that their errors name.

use crate::{
    sql::template::Params,
    store::{SeaOrmStore, convert::event_name},
};
use outbox_core::{
    ErrorClass, RowId,
    operate::{BlockCause, BlockedKey, Outage},
    spi::{FailingRows, NOT_CALLED, delivery::Table, last_error},
};
use sea_orm::{DbErr, QueryResult};
use std::collections::HashMap;

/// Counts failing rows by handler and tenant, and selects the newest row of each group. Rows whose handler wasn't
/// called form separate groups, because their errors lack the cause.
const GROUPS: &str = "SELECT g.n, g.since, o.id, {event_of o.event_type} AS event_type, o.event_version, o.error_class, o.last_error
      FROM (SELECT COUNT(*) AS n, MIN(failing_since) AS since, MAX(id) AS id
              FROM (SELECT f.id, f.failing_since, {tenant_mark f.last_error} AS tenant,
                           CASE WHEN f.error_class = 'unavailable' THEN {until_colon f.last_error} END AS named,
                           f.last_error LIKE :uncalled AS is_uncalled
                      FROM {outbox} AS f WHERE {failing f}{by_failing_index f}
                     LIMIT :limit) AS failing
             GROUP BY tenant, named, is_uncalled) AS g
      JOIN {outbox} AS o ON o.id = g.id";

const HEADS: &str =
    "SELECT {bigint 0} AS n, failing_since AS since, id, {event_of event_type} AS event_type, event_version,
        error_class, last_error
      FROM {outbox}{by_id} WHERE id {ids} AND failing_since IS NOT NULL";

/// Returns the failing rows of one table grouped by handler and tenant, and whether all rows were counted. `keys` are
/// the blocked ordering keys of the outbox and deliveries tables.
pub(super) async fn failing_rows(
    store: &SeaOrmStore,
    keys: &[BlockedKey],
) -> Result<(Vec<FailingRows>, bool), DbErr> {
    let params = Params::default()
        .with("limit", i64::from(Outage::MAX_READ))
        .with("uncalled", last_error::with_handler("%", NOT_CALLED) + "%");
    let mut groups = store.search(GROUPS, &params).await?.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    let has_all = groups.iter().map(|group| group.rows).sum::<u64>() < Outage::MAX_READ.into();
    let table = store.names.table;
    let holds_up = |key: &&BlockedKey| {
        matches!(key.cause, BlockCause::Backoff { .. }) && key.followers > 0 && Table::of(key.head) == table
    };
    let behind: HashMap<_, _> =
        keys.iter().filter(holds_up).map(|key| (table.id(key.head).0, key.followers)).collect();
    if !behind.is_empty() && groups.iter().any(FailingRows::has_tenant) {
        let params = Params::default().with("ids", store.dialect.ids(behind.keys().copied()));
        for row in store.search(HEADS, &params).await? {
            let head = read(&row)?;
            groups.push(FailingRows { behind: behind.get(&head.id.0).copied().unwrap_or(0), ..head });
        }
    }
    Ok((groups, has_all))
}

fn read(row: &QueryResult) -> Result<FailingRows, DbErr> {
    let class: Option<String> = row.try_get("", "error_class")?;
    Ok(FailingRows {
        rows: row.try_get::<i64>("", "n")?.unsigned_abs(),
        behind: 0,
        since: row.try_get("", "since")?,
        id: RowId(row.try_get("", "id")?),
        event: event_name(row)?,
        is_unavailable: class.as_deref() == Some(ErrorClass::Unavailable.as_str()),
        error: row.try_get::<Option<String>>("", "last_error")?.unwrap_or_default(),
    })
}
