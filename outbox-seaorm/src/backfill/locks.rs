//! Gets the locks of busy rows and of named ordering keys, without ever waiting for one lock while holding another.
//!
//! A page skips what is locked, and the next page tries it again. Only when nothing else is left, a transaction waits for one such lock as
//! its first statement. That keeps a row which is always locked from being skipped forever.

use super::{key::RowKey, obstacle::Obstacle, table::SourceTable};
use crate::{
    connection::GuardedTransaction,
    save::insert::lock_keys,
    sql::{is_lock_conflict, lists::one_of, template::Params},
    store::SeaOrmStore,
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr};
use std::collections::BTreeSet;

/// The number of transactions in a row that must get none of the busy rows before one waits for a lock. On MySQL, a waiting transaction
/// delays the inserts of the row's children.
pub(super) const ATTEMPTS_BEFORE_WAITING: u32 = 3;

/// The most ordering keys in one statement. MariaDB turns a list of 1,000 into a join.
const MAX_KEYS: usize = 500;

const TRY_KEYS: &str = "SELECT ordering_key FROM {keys}{by_id} WHERE ordering_key IN (:keys){skip_locked}";

/// A lock that a page didn't get.
#[derive(Clone, Debug)]
pub(super) enum BusyLock {
    Row(RowKey),
    /// The row of `outbox_keys` for an event with `ordering = key(…)`. That row may also be missing.
    OrderingKey(String),
}

/// Locks ordering keys without waiting. Returns the keys that are busy, or have no row yet.
pub(super) async fn try_ordering_keys<'k>(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    mut keys: BTreeSet<&'k str>,
) -> Result<BTreeSet<&'k str>, DbErr> {
    if store.dialect.backend == DbBackend::Sqlite {
        return Ok(BTreeSet::new());
    }
    // MySQL's collation ignores spaces at the end, so it can return another spelling.
    let ignored: &[char] = if store.dialect.backend == DbBackend::MySql { &[' '] } else { &[] };
    let mut locked = BTreeSet::new();
    for chunk in Vec::from_iter(&keys).chunks(MAX_KEYS) {
        let params = Params::default().with("keys", one_of(chunk.iter().map(|key| **key)));
        for row in tx.query_all_raw(store.statement(TRY_KEYS, &params)).await? {
            locked.insert(row.try_get_by_index::<String>(0)?.trim_end_matches(ignored).to_owned());
        }
    }
    keys.retain(|key| !locked.contains(key.trim_end_matches(ignored)));
    Ok(keys)
}

/// The locks that the last page didn't get.
#[derive(Debug, Default)]
pub(super) struct Contention {
    busy: Vec<BusyLock>,
    /// The number of transactions in a row that made no progress.
    pub(super) stalls: u32,
}

impl Contention {
    /// Begins the transaction of a page. After repeated stalls, it first waits for one of the busy locks, for up to a second.
    pub(super) async fn begin(
        &self,
        store: &SeaOrmStore,
        table: &SourceTable<'_>,
    ) -> Result<GuardedTransaction, DbErr> {
        let tx = store.begin_with_lock_timeout().await?;
        // The choice is random, so that one lock which is held for hours doesn't hide the others.
        let lock = fastrand::choice(&self.busy).filter(|_| self.stalls >= ATTEMPTS_BEFORE_WAITING);
        let waited = match lock {
            Some(BusyLock::Row(key)) => table.wait_for_row(&tx, key).await,
            Some(BusyLock::OrderingKey(key)) => lock_keys(&tx, store.names.names(), &[key]).await,
            None => Ok(()),
        };
        match waited {
            // The other rows may be free by now.
            Err(error) if is_lock_conflict(&error) => {
                tx.rollback().await?;
                store.begin_with_lock_timeout().await
            }
            waited => waited.map(|()| tx),
        }
    }

    /// Records the result of a committed page, and creates the rows of its missing ordering keys, each in a transaction of its own.
    pub(super) async fn record(
        &mut self,
        store: &SeaOrmStore,
        mut busy: Vec<BusyLock>,
        has_progress: bool,
    ) -> Result<(), DbErr> {
        fastrand::shuffle(&mut busy);
        self.busy = busy;
        self.stalls = if has_progress { 0 } else { self.stalls.saturating_add(1) };
        for lock in &self.busy {
            let BusyLock::OrderingKey(key) = lock else { continue };
            let tx = store.begin_with_lock_timeout().await?;
            match lock_keys(&tx, store.names.names(), &[key]).await {
                Ok(()) => tx.commit().await?,
                Err(error) if is_lock_conflict(&error) => return tx.rollback().await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Names one of the busy locks.
    pub(super) fn obstacle(&self, table: &SourceTable<'_>) -> Obstacle {
        Obstacle::Locked(match self.busy.first() {
            Some(BusyLock::Row(key)) => format!("the row {key} of {}", table.source.table),
            Some(BusyLock::OrderingKey(key)) => format!("the ordering key {key}"),
            None => format!("rows of {}", table.source.table),
        })
    }
}
