//! Gives and takes the turns of ordered rows. `outbox_core::spi::Queue` explains them.
//!
//! No lock protects a key. Whoever takes turns away looks at the key again afterwards, and whoever moves a key on looks for rows without
//! a turn afterwards. So one of the two sees the other, and the first waiting row gets its turn back.

use crate::{
    db::{Db, Name, Result, Time, Update},
    rows::{Fields, Stored, date, first_rows, ids, read, unresolved},
    setup::index,
};
use mongodb::bson::{doc, oid::ObjectId};
use outbox_core::{
    RowId,
    spi::{
        BLOCKED, WITHOUT_TURN,
        delivery::Table,
        whole_rows::{after, blocks_key},
    },
};
use std::{collections::BTreeSet, time::Duration};

/// How long rows lose their turn before their key was looked at again. If the relay dies in between, no key waits longer.
const AT_FIRST: Duration = Duration::from_secs(30);

/// The first row of each key that no relay has.
pub(super) async fn first_waiting(db: &Db, table: Table, keys: Vec<String>) -> Result<Vec<Stored>> {
    Ok(first_rows(db, table, keys, doc! { "lease": { "$exists": false } }, 1)
        .await?
        .into_values()
        .flatten()
        .collect())
}

/// Those of the keys that a dead letter blocks. Read it after their rows: a row that isn't live any more can have died.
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

/// After a claim: gives each key's turn to its first waiting row, if that has lost it.
pub(super) async fn restore(db: &Db, table: Table, keys: Vec<String>, now: Time) -> Result<()> {
    let behind = db
        .query(Name::Rows(table), doc! { "behind": true, "live_key": { "$in": &keys } })
        .index(index::BEHIND);
    if keys.is_empty() || !behind.exists().await? {
        return Ok(());
    }
    let mut firsts = first_waiting(db, table, keys).await?;
    firsts.retain(|first| first.row.turn_at > now.max(first.row.available_at));
    give(db, table, &firsts, now).await
}

/// The same in a transaction that ends or deletes rows. Its snapshot can be old, so it also writes rows that have their turn.
pub(super) async fn pass_on(tx: &Db, table: Table, keys: BTreeSet<String>, now: Time) -> Result<()> {
    give(tx, table, &first_waiting(tx, table, Vec::from_iter(keys)).await?, now).await
}

async fn give(db: &Db, table: Table, rows: &[Stored], now: Time) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let turn = doc! { "$min": ["$turn_at", { "$max": ["$available_at", date(now)] }] };
    let change =
        vec![doc! { "$set": { "turn_at": turn, "touched": ObjectId::new() } }, doc! { "$unset": "behind" }];
    let filter = doc! { "_id": { "$in": ids(rows.iter().map(Stored::id)) } };
    db.update(Name::Rows(table), vec![Update::many(filter, change).by_id()]).await.map(drop)
}

/// The rows of the queue whose keys can't go on.
pub(super) struct Stuck<'a> {
    pub(super) keys: Vec<String>,
    pub(super) rows: Vec<RowId>,
    /// Those of the keys that a dead letter blocks.
    pub(super) blocked: &'a BTreeSet<String>,
    pub(super) proceed: &'a [&'a str],
}

/// Takes the turns of these rows, except that of the first waiting row of each key that isn't blocked.
pub(super) async fn take(db: &Db, table: Table, stuck: Stuck<'_>, now: Time) -> Result<()> {
    let Stuck { mut keys, mut rows, blocked: were_blocked, proceed } = stuck;
    let firsts = first_waiting(db, table, keys.clone()).await?;
    let (behind_dead, next): (Vec<_>, Vec<_>) =
        firsts.iter().partition(|first| first.key().is_some_and(|key| were_blocked.contains(key)));
    let next: BTreeSet<_> = next.into_iter().map(Stored::id).collect();
    rows.retain(|row| !next.contains(row));
    if rows.is_empty() {
        return Ok(());
    }
    let at_first = date(after(now, AT_FIRST));
    let filter = doc! {
        "_id": { "$in": ids(rows.iter().copied()) }, "live_key": { "$exists": true }, "lease": { "$exists": false },
        "turn_at": { "$lte": date(now) },
    };
    let change = doc! { "$set": { "turn_at": &at_first, "behind": true } };
    db.update(Name::Rows(table), vec![Update::many(filter, change).by_id()]).await?;
    let still_blocked = blocked(db, table, Vec::from_iter(were_blocked.clone()), proceed).await?;
    keys.retain(|key| !still_blocked.contains(key));
    restore(db, table, keys, now).await?;
    let extended = |rows: Vec<RowId>, time| {
        let filter = doc! { "_id": { "$in": ids(rows) }, "behind": true, "turn_at": &at_first };
        Update::many(filter, doc! { "$set": { "turn_at": date(after(now, time)) } }).by_id()
    };
    let behind_dead = behind_dead.into_iter().map(Stored::id).collect();
    db.update(Name::Rows(table), vec![extended(behind_dead, BLOCKED), extended(rows, WITHOUT_TURN)])
        .await
        .map(drop)
}
