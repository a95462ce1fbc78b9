//! Finds blocked ordering keys.

use crate::{
    db::{Db, Name, Result},
    rows::{Fields, Reader, Stored, first_of_keys, of_messages, read, unresolved},
    store::turns,
};
use mongodb::bson::doc;
use outbox_core::{
    operate::{BlockCause, BlockedKey},
    spi::{
        Control,
        delivery::Table,
        store_rules::{blocked_key, blocks_key, dead_cause, wait_cause},
    },
};
use std::collections::HashMap;

/// The maximum number of dead letters, and of ordering keys, that the search for blocked keys reads from a
/// table.
const MAX_SCAN_ROWS: usize = 3_000;

/// Returns up to `limit` blocked ordering keys from the outbox and the per-handler queues, and whether the list is
/// complete. Keys blocked by dead letters come first.
pub(super) async fn keys(db: &Db, control: &Control, limit: usize) -> Result<(Vec<BlockedKey>, bool)> {
    let mut keys = Vec::new();
    let mut has_all = true;
    for table in Table::ALL {
        let (mut blocking, is_complete) = blocking_rows(db, table, control).await?;
        has_all &= is_complete && blocking.len() <= limit;
        blocking.truncate(limit);
        let dead = blocking
            .iter()
            .filter(|(_, cause)| cause.is_none())
            .map(|(stored, _)| stored.row.envelope.message_id);
        let copies = of_messages(db, table, dead.collect()).await?;
        let live = live_rows(
            db,
            table,
            blocking.iter().filter_map(|(stored, _)| stored.key()).map(str::to_owned).collect(),
        )
        .await?;
        for (stored, cause) in &blocking {
            let copies = Stored::copies(&copies, &stored.row);
            let live = stored.key().and_then(|key| live.get(key));
            let followers = live.map_or(0, |live| live.saturating_sub(cause.is_some().into()));
            keys.push(table.blocked(blocked_key(
                &stored.row,
                &copies,
                cause.unwrap_or_else(|| dead_cause(&copies)),
                followers,
            )));
        }
    }
    keys.sort_by_key(|key| !matches!(key.cause, BlockCause::Dead | BlockCause::Replaying));
    has_all &= keys.len() <= limit;
    keys.truncate(limit);
    Ok((keys, has_all))
}

/// Returns the row that blocks each key with its cause (`None` for a dead letter), and whether all keys were
/// checked.
async fn blocking_rows(
    db: &Db,
    table: Table,
    control: &Control,
) -> Result<(Vec<(Stored, Option<BlockCause>)>, bool)> {
    let proceed = Vec::from_iter(control.proceed());
    let dead =
        unresolved(db, table, doc! { "ordering_key": { "$gt": "" }, "replay": 0 }).limit(MAX_SCAN_ROWS);
    let mut dead = read(dead, Fields::WithoutPayload).await?;
    let firsts = first_of_keys(db, table, "", MAX_SCAN_ROWS).await?;
    let is_complete = dead.len().max(firsts.len()) < MAX_SCAN_ROWS;
    dead.retain(|dead| blocks_key(&dead.row, &proceed));
    dead.dedup_by(|next, first| next.key() == first.key());
    let with_cause =
        |first: Stored| wait_cause(&first.row, control, control.at).map(|cause| (first, Some(cause)));
    let mut waiting: Vec<_> = firsts.into_iter().filter_map(with_cause).collect();
    let keys = waiting.iter().filter_map(|(first, _)| first.key()).map(str::to_owned).collect();
    let behind_dead = turns::blocked(db, table, keys, &proceed).await?;
    waiting.retain(|(first, _)| first.key().is_some_and(|key| !behind_dead.contains(key)));
    Ok((dead.into_iter().map(|dead| (dead, None)).chain(waiting).collect(), is_complete))
}

/// Counts the unfinished rows of each key, up to `BlockedKey::MAX_FOLLOWERS + 1`.
async fn live_rows(db: &Db, table: Table, keys: Vec<String>) -> Result<HashMap<String, u64>> {
    if keys.is_empty() {
        return Ok(HashMap::new());
    }
    let count = vec![
        doc! { "$limit": BlockedKey::MAX_FOLLOWERS.cast_signed() + 1 },
        doc! { "$group": { "_id": "$live_key", "rows": { "$sum": 1 } } },
    ];
    let counts = db.for_each(Name::Rows(table), "live_key", keys, count).all().await?;
    Ok(counts
        .iter()
        .map(Reader::new)
        .filter_map(|count| count.text("_id").zip(count.number("rows")))
        .collect())
}
