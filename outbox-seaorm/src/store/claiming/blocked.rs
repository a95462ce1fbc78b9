//! Lists blocked ordering keys and their causes.

use super::turns;
use crate::{
    sql::template::Params,
    store::{
        SeaOrmStore,
        control::tables,
        convert::{event_name, store_error},
    },
};
use chrono::{DateTime, Utc};
use outbox_core::{
    EventName, OutboxStore, RowId, StoreError,
    operate::{BlockCause, BlockedKey},
    spi::Control,
};
use sea_orm::{DbErr, QueryResult};
use serde_json::json;
use std::collections::HashMap;

/// Number of ordering keys that one query reads.
const KEYS_PER_PAGE: i64 = 200;
const MAX_PAGES: usize = 10;

/// Selects the dead letters that block their ordering key. With `EXISTS`, PostgreSQL could hash the whole table.
const DEAD: &str = "SELECT d.ordering_key AS k, d.id, d.event_type, d.event_version, d.finished_at AS since,
        (SELECT{by_message n} n.id FROM {outbox} AS n WHERE n.message_id = d.message_id AND n.event_type = d.event_type ORDER BY n.replay DESC LIMIT 1) AS newest,
        (SELECT{by_message r} 1 FROM {outbox} AS r
          WHERE r.message_id = d.message_id AND r.event_type = d.event_type AND r.status IN ('pending', 'claimed')
          LIMIT 1) IS NOT NULL AS replaying
      FROM {outbox} AS d
     WHERE {unresolved d} AND d.ordering_key IS NOT NULL AND d.replay = 0 AND {event_of d.event_type} NOT IN ({proceed})
     ORDER BY d.ordering_key, d.id
     LIMIT :limit";

/// What a walk through the ordering keys has found.
#[derive(Default)]
pub(in crate::store) struct KeyScan {
    pub(in crate::store) keys: Vec<BlockedKey>,
    /// Whether no other key is blocked.
    pub(in crate::store) is_complete: bool,
    /// The event and the due time of each first row of a key that waits only for a relay.
    pub(in crate::store) ready: Vec<(EventName, DateTime<Utc>)>,
}

pub(in crate::store) async fn blocked_keys(
    store: &SeaOrmStore,
    limit: u32,
) -> Result<Vec<BlockedKey>, StoreError> {
    let control = store.control().await?;
    let found = scan_both_tables(store, &control, limit as usize, control.at);
    found.await.map(|scan| scan.keys).map_err(|error| store_error("list blocked keys", error))
}

/// Finds the blocked ordering keys of the outbox and the deliveries. Keys that a dead letter blocks come first.
pub(in crate::store) async fn scan_both_tables(
    store: &SeaOrmStore,
    control: &Control,
    limit: usize,
    at: DateTime<Utc>,
) -> Result<KeyScan, DbErr> {
    let mut all = KeyScan { is_complete: true, ..KeyScan::default() };
    for table in tables(control) {
        let store = store.of(table);
        let KeyScan { mut keys, is_complete, ready } = scan(&store, control, limit, at).await?;
        count_followers(&store, &mut keys).await?;
        all.keys.extend(keys.into_iter().map(|key| table.blocked(key)));
        all.is_complete &= is_complete;
        all.ready.extend(ready);
    }
    all.keys.sort_by_key(|key| !matches!(key.cause, BlockCause::Dead | BlockCause::Replaying));
    all.is_complete &= all.keys.len() <= limit;
    all.keys.truncate(limit);
    Ok(all)
}

/// Finds up to `limit` blocked ordering keys of one table. Doesn't count the rows that wait behind the blocking rows.
async fn scan(
    store: &SeaOrmStore,
    control: &Control,
    limit: usize,
    at: DateTime<Utc>,
) -> Result<KeyScan, DbErr> {
    let proceed: Vec<_> = control.proceed().into_iter().collect();
    let mut found = KeyScan { keys: dead(store, limit, &proceed).await?, ..KeyScan::default() };
    // A key can have several dead letters, so a full page can have fewer keys than the limit.
    let has_all_dead = found.keys.len() < limit;
    found.keys.dedup_by(|next, first| next.key == first.key);
    let mut after = None;
    for _ in 0..MAX_PAGES {
        if found.keys.len() >= limit {
            break;
        }
        let keys = walk_keys(store, after.as_deref()).await?;
        after = keys.last().cloned();
        if keys.is_empty() {
            return Ok(KeyScan { is_complete: has_all_dead, ..found });
        }
        let params = turns::keys_params(store.dialect.at(Some(at)), keys.iter(), &proceed);
        for row in store.search(store.dialect.heads, &params).await? {
            found.keys.extend(waiting(&row, control)?);
            if row.try_get("", "is_ready")? {
                found.ready.push((event_name(&row)?, row.try_get("", "turn_at")?));
            }
        }
    }
    found.keys.truncate(limit);
    Ok(found)
}

async fn dead(store: &SeaOrmStore, limit: usize, proceed: &[&str]) -> Result<Vec<BlockedKey>, DbErr> {
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let params = Params::default().with("limit", limit).with("proceed", json!(proceed).to_string());
    let rows = store.search(DEAD, &params).await?;
    let key = |row: &QueryResult| {
        let cause = if row.try_get("", "replaying")? { BlockCause::Replaying } else { BlockCause::Dead };
        let key = blocked(row, cause, row.try_get("", "since")?)?;
        Ok(BlockedKey { newest: RowId(row.try_get("", "newest")?), ..key })
    };
    rows.iter().map(key).collect()
}

/// Returns the next page of ordering keys that have unfinished rows. A page can be short, but is empty only at the end.
pub(super) async fn walk_keys(store: &SeaOrmStore, after: Option<&str>) -> Result<Vec<String>, DbErr> {
    let params = Params::default().with("after", after.unwrap_or_default()).with("limit", KEYS_PER_PAGE);
    let rows = store.search(store.dialect.walk_keys, &params).await?;
    rows.iter().map(|row| row.try_get("", "k")).collect()
}

/// Converts the first row of an ordering key to a [`BlockedKey`], if that row has no relay that handles it, or is
/// waiting for a retry.
fn waiting(row: &QueryResult, control: &Control) -> Result<Option<BlockedKey>, DbErr> {
    let name = event_name(row)?;
    let due: DateTime<Utc> = row.try_get("", "available_at")?;
    let created: DateTime<Utc> = row.try_get("", "created_at")?;
    if control.is_read(&name) == Some(false) {
        return blocked(row, BlockCause::Unroutable, created).map(Some);
    }
    if row.try_get::<bool>("", "backoff")? {
        return blocked(row, BlockCause::Backoff { until: due }, created).map(Some);
    }
    Ok(None)
}

fn blocked(row: &QueryResult, cause: BlockCause, since: DateTime<Utc>) -> Result<BlockedKey, DbErr> {
    let head = RowId(row.try_get("", "id")?);
    Ok(BlockedKey {
        key: row.try_get("", "k")?,
        head,
        newest: head,
        event: event_name(row)?,
        cause,
        since,
        followers: 0,
    })
}

async fn count_followers(store: &SeaOrmStore, keys: &mut [BlockedKey]) -> Result<(), DbErr> {
    if keys.is_empty() {
        return Ok(());
    }
    let heads: Vec<_> = keys.iter().map(|key| json!({ "k": key.key, "id": key.head.0 })).collect();
    let most = i64::try_from(BlockedKey::MAX_FOLLOWERS).unwrap_or(i64::MAX);
    let params = Params::default().with("rows", json!(heads).to_string()).with("most", most);
    let rows = store.search(store.dialect.followers, &params).await?;
    let count = |row: &QueryResult| Ok((row.try_get("", "id")?, row.try_get("", "n")?));
    let counts = rows.iter().map(count).collect::<Result<HashMap<i64, i64>, DbErr>>()?;
    for key in keys {
        key.followers = counts.get(&key.head.0).map_or(0, |n| n.unsigned_abs());
    }
    Ok(())
}
