//! Postpones ordered rows that wait for their key, and makes them claimable again, by changing `turn_at`. See
//! `outbox_core::spi::Queue`.
//!
//! No lock protects a key. A claim that postpones rows checks the key again afterwards, and an operation that
//! advances a key checks for postponed rows afterwards. In a race at least one side detects the other, so the
//! first waiting row always becomes claimable again.

use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Fields, Stored, date, first_replays, first_rows, ids, read, unresolved},
    setup::index,
};
use mongodb::bson::{doc, oid::ObjectId};
use outbox_core::{
    RowId,
    spi::{
        BLOCKED, Queue, Replays, WITHOUT_TURN,
        delivery::Table,
        store_rules::{after, blocks_key},
    },
};
use std::{collections::BTreeSet, time::Duration};

/// How long a claim first postpones rows that wait behind an earlier row of their ordering key, before it checks the
/// key again. This bounds the rows' delay if the relay dies before that check.
const PROVISIONAL_DELAY: Duration = Duration::from_secs(30);

/// Returns the first unclaimed, unfinished row of each key.
pub(super) async fn first_waiting(db: &Db, table: Table, keys: Vec<String>) -> Result<Vec<Stored>> {
    Ok(first_rows(db, table, keys, doc! { "lease": { "$exists": false } }, 1)
        .await?
        .into_values()
        .flatten()
        .collect())
}

/// Returns the keys that a dead letter blocks. Call it after reading the keys' unfinished rows, because a row
/// missing from that read may have become a dead letter.
pub(super) async fn blocked(
    db: &Db,
    table: Table,
    keys: Vec<String>,
    proceed: &[&str],
) -> Result<BTreeSet<String>> {
    if keys.is_empty() {
        return Ok(BTreeSet::new());
    }
    let dead = read(unresolved(db, table, doc! { "ordering_key": { "$in": keys } }), Fields::State).await?;
    let blocking = dead.into_iter().filter(|dead| blocks_key(&dead.row, proceed));
    Ok(blocking.filter_map(|dead| dead.row.envelope.ordering_key).collect())
}

/// Makes the first waiting row of each key claimable again, if it was postponed. It runs after a claim.
pub(super) async fn restore(db: &Db, table: Table, keys: Vec<String>, now: Time) -> Result<()> {
    let behind = db
        .query(Name::Rows(table), doc! { "behind": true, "live_key": { "$in": &keys } })
        .index(index::BEHIND);
    if keys.is_empty() || !behind.exists().await? {
        return Ok(());
    }
    let mut firsts = first_waiting(db, table, keys).await?;
    firsts.retain(|first| first.row.turn_at > now.max(first.row.available_at));
    make_claimable(db, table, &firsts, now).await
}

/// Makes the first waiting row of each ordering key claimable, in a transaction that finishes or deletes rows. The row
/// is written even if it appears claimable, because a concurrent claim may have postponed it.
pub(super) async fn pass_on(tx: &Db, table: Table, keys: BTreeSet<String>, now: Time) -> Result<()> {
    make_claimable(tx, table, &first_waiting(tx, table, Vec::from_iter(keys)).await?, now).await
}

/// Makes the first unclaimed replay of each ordering key claimable, and postpones the other replays in `queue`.
pub(super) async fn pass_on_replays(
    db: &Db,
    table: Table,
    keys: &[&String],
    queue: &Queue,
    now: Time,
) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let unclaimed = doc! { "lease": { "$exists": false } };
    let mut next = first_replays(db, table, keys, unclaimed.clone(), 1).await?;
    let behind = queue.replays_behind(&replay_ids(&next));
    if !behind.is_empty() {
        let filter =
            doc! { "_id": { "$in": ids(behind) }, "status": "pending", "turn_at": { "$lte": date(now) } };
        let change = doc! { "$set": { "turn_at": date(after(now, BLOCKED)) } };
        db.update(Name::Rows(table), vec![Update::many(filter, change).by_id()]).await?;
        next = first_replays(db, table, keys, unclaimed, 1).await?;
    }
    make_claimable(db, table, &next, now).await
}

/// Groups the ids of replays by ordering key.
pub(super) fn replay_ids(replays: &[Stored]) -> Replays {
    let by_key = replays.chunk_by(|first, next| first.key() == next.key());
    by_key
        .map(|rows| (rows[0].key().unwrap_or_default().to_owned(), rows.iter().map(Stored::id).collect()))
        .collect()
}

async fn make_claimable(db: &Db, table: Table, rows: &[Stored], now: Time) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let turn = doc! { "$min": ["$turn_at", { "$max": ["$available_at", date(now)] }] };
    let change =
        vec![doc! { "$set": { "turn_at": turn, "touched": ObjectId::new() } }, doc! { "$unset": "behind" }];
    let filter = doc! { "_id": { "$in": ids(rows.iter().map(Stored::id)) } };
    db.update(Name::Rows(table), vec![Update::many(filter, change).by_id()]).await.map(drop)
}

/// The ordering keys from which a claim could take nothing, and their scanned rows.
pub(super) struct Stuck<'a> {
    pub(super) keys: Vec<String>,
    pub(super) rows: Vec<RowId>,
    /// The ordering keys that a dead letter blocks.
    pub(super) blocked: &'a BTreeSet<String>,
    pub(super) proceed: &'a [&'a str],
}

/// Postpones the rows of ordering keys from which a claim could take nothing, so that later claims don't scan them. The
/// first waiting row of a key is exempt, unless a dead letter blocks the key.
pub(super) async fn postpone(db: &Db, table: Table, stuck: Stuck<'_>, now: Time) -> Result<()> {
    let Stuck { mut keys, mut rows, blocked: were_blocked, proceed } = stuck;
    let firsts = first_waiting(db, table, keys.clone()).await?;
    let (behind_dead, next): (Vec<_>, Vec<_>) =
        firsts.iter().partition(|first| first.key().is_some_and(|key| were_blocked.contains(key)));
    let next: BTreeSet<_> = next.into_iter().map(Stored::id).collect();
    rows.retain(|row| !next.contains(row));
    if rows.is_empty() {
        return Ok(());
    }
    let provisional = date(after(now, PROVISIONAL_DELAY));
    let filter = doc! {
        "_id": { "$in": ids(rows.iter().copied()) }, "live_key": { "$exists": true }, "lease": { "$exists": false },
        "turn_at": { "$lte": date(now) },
    };
    let change = doc! { "$set": { "turn_at": &provisional, "behind": true } };
    db.update(Name::Rows(table), vec![Update::many(filter, change).by_id()]).await?;
    let still_blocked = blocked(db, table, Vec::from_iter(were_blocked.clone()), proceed).await?;
    keys.retain(|key| !still_blocked.contains(key));
    restore(db, table, keys, now).await?;
    let extended = |rows: Vec<RowId>, time| {
        let filter = doc! { "_id": { "$in": ids(rows) }, "behind": true, "turn_at": &provisional };
        Update::many(filter, doc! { "$set": { "turn_at": date(after(now, time)) } }).by_id()
    };
    let behind_dead = behind_dead.into_iter().map(Stored::id).collect();
    db.update(Name::Rows(table), vec![extended(behind_dead, BLOCKED), extended(rows, WITHOUT_TURN)])
        .await
        .map(drop)
}
