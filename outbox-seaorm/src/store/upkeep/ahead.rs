//! Corrects the due times of rows that were stored while the database's clock was ahead. After the clock is set back,
//! such rows would wait until it catches up.

use crate::{
    sql::template::{Param, Params},
    store::{SeaOrmStore, claiming::turns::try_lock_rows, operators::signals::unfinished_events},
};
use outbox_core::{
    EventName, RowId,
    spi::{CLOCK_TOLERANCE, delivery::Table},
};
use sea_orm::DbErr;
use std::collections::BTreeSet;

/// Maximum number of event types in one query. Each adds two terms to a UNION, and SQLite allows at most 500.
const EVENTS_PER_QUERY: usize = 100;

/// Maximum number of ordered rows, and of unordered rows, that are scanned for each event type, earliest first.
/// Millions of rows can be scheduled.
const MAX_SCAN_ROWS: i64 = 1_000;

/// Selects rows of one event type that are due in the future without being in backoff or scheduled. A scheduled row has
/// no ordering key, and is due later than it was created.
const AHEAD: &str = "SELECT id FROM (
        SELECT id, available_at, created_at, error_class, lease_token FROM {outbox} {live_index}
         WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version AND ordered = :ordered
           AND turn_at > :soon
         ORDER BY turn_at, id LIMIT :limit) AS later
     WHERE available_at > :soon AND error_class IS NULL AND lease_token IS NULL:unscheduled";

/// Makes rows due immediately, like an operator's `retry-now`. The next claim postpones rows that wait behind an
/// earlier row with the same ordering key.
const MAKE_DUE: &str = "UPDATE {outbox}{by_id}
       SET available_at = :now, turn_at = CASE WHEN turn_at > :now THEN :now ELSE turn_at END
     WHERE id {ids} AND status = 'pending' AND error_class IS NULL AND available_at > :now";

/// Returns some rows that were stored while the database's clock was wrongly set to the future, all from one table. The
/// scan is bounded, so it misses rows behind many other future rows of their event type.
pub(crate) async fn find(store: &SeaOrmStore) -> Result<Vec<RowId>, DbErr> {
    for table in Table::ALL {
        let store = store.of(table);
        let events = Vec::from_iter(unfinished_events(&store).await?);
        for events in events.chunks(EVENTS_PER_QUERY) {
            let each = events.iter().flat_map(|event| [0, 1].map(|ordered| params(&store, event, ordered)));
            let params = Params::default()
                .with("events", Param::Union(AHEAD, each.collect()))
                .with("limit", MAX_SCAN_ROWS);
            let rows = store.search(":events LIMIT :limit", &params).await?;
            if !rows.is_empty() {
                return rows.iter().map(|row| Ok(table.id(RowId(row.try_get("", "id")?)))).collect();
            }
        }
    }
    Ok(Vec::new())
}

fn params(store: &SeaOrmStore, event: &EventName, ordered: i32) -> Params {
    let may_be_scheduled = ordered == 0 && store.names.table == Table::Outbox;
    Params::default()
        .with("event_type", &*event.name)
        .with("event_version", i32::from(event.version))
        .with("ordered", ordered)
        .with("soon", store.later(CLOCK_TOLERANCE))
        .with("limit", MAX_SCAN_ROWS)
        .with(
            "unscheduled",
            Param::Sql(if may_be_scheduled { " AND available_at <= created_at" } else { "" }),
        )
}

pub(in crate::store) async fn correct_due_times(store: &SeaOrmStore) -> Result<u64, DbErr> {
    let found = find(store).await?;
    let Some(table) = found.first().copied().map(Table::of) else { return Ok(0) };
    let store = store.of(table);
    let mut free = BTreeSet::new();
    let mut corrected = 0;
    let tx = store.begin().await?;
    try_lock_rows(&tx, &store, found.iter().map(|id| table.id(*id).0), &mut free).await?;
    if !free.is_empty() {
        let params = store.now().with("ids", store.dialect.ids(free.into_iter()));
        corrected = store.execute(&tx, MAKE_DUE, &params).await?;
    }
    tx.commit().await?;
    Ok(corrected)
}
