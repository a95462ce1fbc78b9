//! Gets the locks of busy rows and of named ordering keys, without ever waiting for one lock while holding another.
//!
//! A page skips what is locked, and the next page tries it again. Only when nothing else is left, a transaction waits for one such lock as
//! its first statement. That keeps a row which is always locked from being skipped forever.

use super::{key::RowKey, obstacle::Obstacle, table::SourceTable};
use crate::{
    connection::{GuardedTransaction, TransactionTimeouts},
    save::insert::lock_keys,
    sql::{is_lock_conflict, lists::one_of, template::Params},
    store::SeaOrmStore,
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult};
use std::collections::{BTreeMap, BTreeSet};

/// The number of transactions in a row that must get none of the busy rows before one waits for a lock. On MySQL, a waiting transaction
/// delays the inserts of the row's children.
pub(super) const ATTEMPTS_BEFORE_WAITING: u32 = 3;

/// The most ordering keys in one statement. MariaDB turns a list of 1,000 into a join.
const MAX_KEYS: usize = 500;

const FIND_KEYS: &str = "SELECT ordering_key FROM {keys}{by_id} WHERE ordering_key IN (:keys)";

/// On MySQL, it doesn't meet a key that an open save has inserted, which would give that save a gap lock; see `sql/mysql.rs`.
const TRY_KEYS: &str =
    "SELECT ordering_key FROM {keys}{by_id} WHERE ordering_key IN (:keys){and_lock_key}{lock_scanned}";

/// A lock that a page didn't get.
#[derive(Clone, Debug)]
pub(super) enum BusyLock {
    Row(RowKey),
    /// The row of `outbox_keys` for an event with `ordering = key(…)`.
    OrderingKey(String),
    /// An ordering key that has no committed row yet.
    NewOrderingKey(String),
}

/// Locks ordering keys without waiting. Returns the keys that are busy, or have no row yet.
pub(super) async fn try_ordering_keys(
    store: &SeaOrmStore,
    tx: &GuardedTransaction,
    keys: BTreeSet<&str>,
) -> Result<BTreeMap<String, BusyLock>, DbErr> {
    let mut busy = BTreeMap::new();
    if store.dialect.backend == DbBackend::Sqlite {
        return Ok(busy);
    }
    for chunk in Vec::from_iter(keys).chunks(MAX_KEYS) {
        let locked = store.scan_and_lock(tx, TRY_KEYS, &listed(chunk)).await?;
        let others = absent(store, chunk, &locked)?;
        if others.is_empty() {
            continue;
        }
        let new =
            absent(store, &others, &tx.query_all_raw(store.statement(FIND_KEYS, &listed(&others))).await?)?;
        for key in others {
            let lock = if new.contains(&key) { BusyLock::NewOrderingKey } else { BusyLock::OrderingKey };
            busy.insert(key.to_owned(), lock(key.to_owned()));
        }
    }
    Ok(busy)
}

fn listed(keys: &[&str]) -> Params {
    Params::default().with("keys", one_of(keys.iter().copied()))
}

/// Returns the keys that none of the rows has.
fn absent<'k>(store: &SeaOrmStore, keys: &[&'k str], rows: &[QueryResult]) -> Result<Vec<&'k str>, DbErr> {
    // MySQL's collation ignores spaces at the end, so it can return another spelling.
    let ignored: &[char] = if store.dialect.backend == DbBackend::MySql { &[' '] } else { &[] };
    let trimmed =
        |row: &QueryResult| Ok(row.try_get_by_index::<String>(0)?.trim_end_matches(ignored).to_owned());
    let found: BTreeSet<_> = rows.iter().map(trimmed).collect::<Result<_, DbErr>>()?;
    Ok(keys.iter().copied().filter(|key| !found.contains(key.trim_end_matches(ignored))).collect())
}

/// Creates the row of an ordering key, in a transaction of its own. Returns `false` if another transaction has created it.
async fn create_ordering_key(store: &SeaOrmStore, key: &str) -> Result<bool, DbErr> {
    let tx = store.db.begin_uncommitted(TransactionTimeouts::WITH_TABLE_LOCK_TIMEOUT).await?;
    // As for `TRY_KEYS`, the INSERT mustn't meet the row of an open save.
    let is_new = store.dialect.backend != DbBackend::MySql
        || tx.query_all_raw(store.statement(FIND_KEYS, &listed(&[key]))).await?.is_empty();
    if is_new && let Err(error) = lock_keys(&tx, store.names.names(), &[key]).await {
        drop(tx.rollback().await);
        return Err(error);
    }
    tx.commit().await.map(|()| is_new)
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
        let tx = store.begin_with_table_lock_timeout().await?;
        // The choice is random, so that one lock which is held for hours doesn't hide the others.
        let lock = fastrand::choice(&self.busy).filter(|_| self.stalls >= ATTEMPTS_BEFORE_WAITING);
        let waited = match lock {
            Some(BusyLock::Row(key)) => table.wait_for_row(&tx, key).await,
            Some(BusyLock::OrderingKey(key)) => lock_keys(&tx, store.names.names(), &[key]).await,
            Some(BusyLock::NewOrderingKey(_)) | None => Ok(()),
        };
        match waited {
            // The other rows may be free by now.
            Err(error) if is_lock_conflict(&error) => {
                tx.rollback().await?;
                store.begin_with_table_lock_timeout().await
            }
            waited => waited.map(|()| tx),
        }
    }

    /// Records the result of a page that has ended, and creates the rows of its new ordering keys. Returns whether it has created any.
    pub(super) async fn record(
        &mut self,
        store: &SeaOrmStore,
        mut busy: Vec<BusyLock>,
        has_progress: bool,
    ) -> Result<bool, DbErr> {
        fastrand::shuffle(&mut busy);
        self.busy = busy;
        self.stalls = if has_progress { 0 } else { self.stalls.saturating_add(1) };
        let mut has_created = false;
        for lock in &self.busy {
            let BusyLock::NewOrderingKey(key) = lock else { continue };
            match create_ordering_key(store, key).await {
                Err(error) if is_lock_conflict(&error) => break,
                created => has_created |= created?,
            }
        }
        Ok(has_created)
    }

    /// Names one of the busy locks.
    pub(super) fn obstacle(&self, table: &SourceTable<'_>) -> Obstacle {
        Obstacle::Locked(match self.busy.first() {
            Some(BusyLock::Row(key)) => format!("the row {key} of {}", table.source.table),
            Some(BusyLock::OrderingKey(key) | BusyLock::NewOrderingKey(key)) => {
                format!("the ordering key {key}")
            }
            None => format!("rows of {}", table.source.table),
        })
    }
}
