//! Reads the rows of `outbox_control` that relays poll.
//!
//! The registry, the announcements and the queues grow with the number of handlers, and seldom change. So a poll reads only their
//! names and times, and takes the rest from the last full read.

use crate::{
    sql::{control_kind::ControlKind, template::Param},
    store::SeaOrmStore,
};
use chrono::{DateTime, Utc};
use outbox_core::spi::test_time;
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DbErr, QueryResult};
use std::sync::Arc;

const READ: &str =
    "SELECT kind, name, :value AS value, set_by, reason, updated_at, :clock AS at FROM {control}
     WHERE kind IN ({kind pause-all}, {kind pause-event}, {kind pause-handler}, {kind pause-header},
                    {kind version}, {kind program}, {kind registry}, {kind catch-up}, {kind backfill}:queue)
        OR (kind = {kind relay} AND expires_at > :now)
     ORDER BY kind, name";

const SMALL_VALUE: &str =
    "CASE WHEN kind NOT IN ({kind program}, {kind registry}, {kind relay}) THEN {text value} END";

#[derive(Clone, Debug)]
pub(in crate::store) struct ControlRow {
    pub(in crate::store) kind: ControlKind,
    pub(in crate::store) name: String,
    pub(in crate::store) value: Option<String>,
    pub(super) set_by: Option<String>,
    pub(in crate::store) reason: Option<String>,
    pub(in crate::store) updated_at: DateTime<Utc>,
    /// The database's clock when the row was read.
    pub(super) read_at: DateTime<Utc>,
}

/// A cache of the `outbox_control` rows from the last full read.
#[derive(Debug, Default)]
pub(in crate::store) struct ControlCache(Mutex<Option<Arc<[ControlRow]>>>);

/// Reads the rows of `outbox_control` that relays poll, with all their values, bypassing the cache.
pub(super) async fn read_all(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
) -> Result<Vec<ControlRow>, DbErr> {
    select(store, db, "{text value}", ", {kind queue}").await
}

/// Reads and parses the rows of `outbox_control` that relays poll, with unchanged large values from the cache. Rows
/// that can't be parsed aren't cached, because a repair by hand may not change their timestamps.
pub(super) async fn read_cached<T>(
    store: &SeaOrmStore,
    parse: impl Fn(&[ControlRow]) -> Result<T, DbErr>,
) -> Result<T, DbErr> {
    let cache = || store.control_cache.0.lock();
    let cached = cache().clone();
    // A stopped test clock gives all changes the same timestamp, so the cache couldn't be validated.
    if let (Some(cached), None) = (cached, test_time())
        && let Some(rows) = complete(select(store, &store.db, SMALL_VALUE, "").await?, &cached)
    {
        return parse(&rows);
    }
    let rows = read_all(store, &store.db).await?;
    let parsed = parse(&rows)?;
    *cache() = Some(rows.into());
    Ok(parsed)
}

async fn select(
    store: &SeaOrmStore,
    db: &impl ConnectionTrait,
    value: &'static str,
    queue: &'static str,
) -> Result<Vec<ControlRow>, DbErr> {
    let clock = Param::Each(":now", vec![store.dialect.at(None)]);
    let params =
        store.now().with("clock", clock).with("value", Param::Sql(value)).with("queue", Param::Sql(queue));
    let read = |row: &QueryResult| {
        let kind: String = row.try_get("", "kind")?;
        // The collation of a table that was changed by hand can select another spelling.
        let Some(kind) = ControlKind::parse(&kind) else { return Ok(None) };
        Ok(Some(ControlRow {
            kind,
            name: row.try_get("", "name")?,
            value: row.try_get("", "value")?,
            set_by: row.try_get("", "set_by")?,
            reason: row.try_get("", "reason")?,
            updated_at: row.try_get("", "updated_at")?,
            read_at: row.try_get("", "at")?,
        }))
    };
    db.query_all_raw(store.statement(READ, &params))
        .await?
        .iter()
        .map(read)
        .filter_map(Result::transpose)
        .collect()
}

/// Completes a partial read of `outbox_control` with the large values and the rows that list per-handler queues, both
/// from the cache. Returns `None` if the cache may be stale.
///
/// Queue rows change only together with the version row. The value of a relay's heartbeat row never changes, and its
/// time is that of its last heartbeat.
fn complete(mut rows: Vec<ControlRow>, cached: &[ControlRow]) -> Option<Vec<ControlRow>> {
    use ControlKind::{Program, Queue, Registry, Relay, Version};
    let has = |rows: &[ControlRow], kind| rows.iter().any(|row| row.kind == kind);
    if !has(&rows, Version) || has(&rows, Registry) != has(cached, Registry) {
        return None;
    }
    for row in rows.iter_mut().filter(|row| [Program, Registry, Relay, Version].contains(&row.kind)) {
        let known = cached.iter().find(|known| known.kind == row.kind && known.name == row.name)?;
        let is_unchanged = match row.kind {
            Relay => true,
            Version => known.value == row.value && known.updated_at == row.updated_at,
            _ => known.updated_at == row.updated_at,
        };
        if !is_unchanged {
            return None;
        }
        row.value.clone_from(&known.value);
    }
    let read_at = rows.first()?.read_at;
    rows.extend(
        cached.iter().filter(|row| row.kind == Queue).map(|row| ControlRow { read_at, ..row.clone() }),
    );
    Some(rows)
}
