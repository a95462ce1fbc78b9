//! Checks that the collections of an outbox are unsharded and on one shard.
//!
//! Only then do they share a clock and an oplog. A claim that reads two shards can see an event before its predecessor.

use super::{collections, setup_error};
use crate::db::{Db, Name, Result, Time};
use mongodb::bson::doc;
use outbox_core::spi::delivery::Table;
use parking_lot::Mutex;

/// The shard on which the last check found all collections; `None` if it found a problem.
#[derive(Default)]
pub(crate) struct Placement(Mutex<Option<String>>);

impl Placement {
    /// Checks all collections. It sends no request to a replica set.
    pub(crate) async fn check(&self, db: &Db) -> Result<()> {
        if !db.is_sharded().await? {
            return Ok(());
        }
        let found = common_shard(db).await;
        *self.0.lock() = found.as_ref().ok().cloned().flatten();
        found.map(drop)
    }

    /// Returns the time for a claim. The same response shows where its rows are, so a change is checked immediately.
    pub(crate) async fn clock(&self, db: &Db, table: Table) -> Result<Time> {
        let (now, shards) = db.clock_and_shards(Name::Rows(table)).await?;
        if !shards.is_empty() && shards != self.0.lock().as_slice() {
            Box::pin(self.check(db)).await?;
        }
        Ok(now)
    }
}

async fn common_shard(db: &Db) -> Result<Option<String>> {
    let mut first = None;
    for (name, _) in collections() {
        let name = db.name(name);
        // The stage `$collStats` doesn't reveal a sharded collection with one chunk, and `config.collections` needs another role.
        let stats = db.command(doc! { "collStats": &name }).await?;
        if stats.get_bool("sharded").unwrap_or_default() {
            return Err(setup_error(format!(
                "the collection {name} is sharded, which would reorder events; run `unshardCollection` with the \
                 database's primary shard as `toShard`, or before MongoDB 8 stop the service, and dump, drop and restore the collection"
            )));
        }
        let shard = stats.get_document("shards").ok().and_then(|shards| shards.keys().next().cloned());
        if *first.get_or_insert_with(|| shard.clone()) != shard {
            return Err(setup_error(format!(
                "the collections {name} and {} are on different shards, which would reorder events; bring all collections of the \
                 outbox to one shard. After a `moveCollection`, run `movePrimary` to the same shard, which brings the others there \
                 within seconds",
                db.name(Name::Control)
            )));
        }
    }
    Ok(first.flatten())
}
