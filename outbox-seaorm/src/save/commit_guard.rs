//! Savepoints that keep a plain transaction from committing a part of a save.
//!
//! A nested transaction of SeaORM ends the wrong level if it is dropped in its `begin`, or while another statement runs. A
//! savepoint in raw SQL has no `Drop`, so nothing undoes a cancelled save. Instead, a guard in the database fails the COMMIT until
//! the savepoint has ended. Rolling back the transaction, or a savepoint around the save, removes the guard too. MySQL has no
//! guard, and neither has SQLite without foreign keys, so a cancelled save is only logged there.

use super::{is_executor, is_plain_transaction, is_save, savepoint, scope};
use crate::{
    connection::cancel_safe,
    sql::{
        commit_guard::{GuardSql, LACKS_AUTOCOMMIT},
        has_no_savepoint,
    },
};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, ExecResult, Statement};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The name of the savepoint of a save.
pub(super) const SAVE: &str = "outbox_save";

/// The numbers that tell the guards of one connection apart.
static GUARD_NUMBERS: Mutex<GuardNumbers> = Mutex::new(GuardNumbers { free: Vec::new(), highest: 0 });

/// A cancelled save keeps its number if its guard remains. The others are used again, because `pg_stat_statements` has an
/// entry for each name of a cursor.
struct GuardNumbers {
    free: Vec<u64>,
    highest: u64,
}

impl GuardNumbers {
    fn take(&mut self) -> u64 {
        self.free.pop().unwrap_or_else(|| {
            self.highest += 1;
            self.highest
        })
    }
}

/// An open savepoint with its guard.
pub(crate) struct CommitGuard {
    sql: GuardSql,
    name: &'static str,
    number: u64,
    is_open: AtomicBool,
    /// Whether the savepoint is inside a save, which logs a cancellation itself if that is necessary.
    is_in_save: bool,
}

impl Drop for CommitGuard {
    fn drop(&mut self) {
        let (is_open, is_guarded) = (*self.is_open.get_mut(), self.sql.has_guard());
        if !(is_open && is_guarded) {
            GUARD_NUMBERS.lock().free.push(self.number);
        }
        if is_open && !is_guarded && !self.is_in_save {
            tracing::warn!(
                "a save was cancelled in a plain transaction of SeaORM. If that transaction is committed, it can store a change \
                 without its event, or a record of the inbox without its effect; roll it back or drop it, or use an `OutboxTransaction`"
            );
        }
    }
}

/// The result of [`CommitGuard::arm`].
pub(crate) enum Arming {
    Armed(CommitGuard),
    /// The connection is no plain transaction, or MySQL can't tell it from a pool.
    Unavailable,
    /// The connection is an executor that holds a pool.
    Pool,
    /// The connection has turned out to be SeaORM's mock, and the attempt has consumed this result.
    Mock(ExecResult),
}

impl CommitGuard {
    /// Creates a savepoint with a guard, if `db` is a plain transaction that can have one.
    pub(crate) async fn arm<C: ConnectionTrait>(db: &C, name: &'static str) -> Result<Arming, DbErr> {
        if !(is_plain_transaction::<C>() || is_executor::<C>()) || scope::is_capturing() {
            return Ok(Arming::Unavailable);
        }
        let backend = db.get_database_backend();
        let Some(sql) = GuardSql::of(backend) else { return Ok(Arming::Unavailable) };
        // Generic code can't see whether an executor holds a pool or a transaction.
        if is_executor::<C>() {
            let is_in_transaction =
                match cancel_safe(backend, db.execute_unprepared(sql.transaction_probe())).await {
                    Ok(result) if is_from_mock(&result) => return Ok(Arming::Mock(result)),
                    answer => sql.is_in_transaction(answer)?,
                };
            if !is_in_transaction {
                return Ok(Arming::Pool);
            }
            let query = Statement::from_string(backend, LACKS_AUTOCOMMIT);
            if backend == DbBackend::MySql && cancel_safe(backend, db.query_one_raw(query)).await?.is_some() {
                return Ok(Arming::Unavailable);
            }
        }
        match Self::open(db, sql, name).await? {
            Arming::Unavailable => {
                // Only a guard would refuse a release that commits.
                savepoint::require_open(db).await?;
                Self::open(db, GuardSql::SqliteWithoutForeignKeys, name).await
            }
            arming => Ok(arming),
        }
    }

    /// Creates the savepoint, unless its guard turns out to have no effect.
    async fn open<C: ConnectionTrait>(db: &C, sql: GuardSql, name: &'static str) -> Result<Arming, DbErr> {
        let number = GUARD_NUMBERS.lock().take();
        // Nothing is written yet, but a guard may exist.
        let is_open = AtomicBool::new(sql.has_guard());
        let guard = Self { sql, name, number, is_open, is_in_save: is_save::<C>() };
        match db.execute_unprepared(&sql.arm(name, number)).await {
            Ok(result) if is_from_mock(&result) => Ok(Arming::Mock(result)),
            Ok(_) => {
                guard.is_open.store(true, Relaxed);
                Ok(Arming::Armed(guard))
            }
            Err(error) if sql.is_ineffective(&error) => guard.release(db).await.map(|()| Arming::Unavailable),
            Err(error) if sql == GuardSql::MySql && has_no_savepoint(&error) => Err(savepoint::ended_error()),
            // No rollback: the newest savepoint may be that of a cancelled save, whose guard must stay.
            Err(error) => Err(error),
        }
    }

    /// Keeps the writes of the savepoint, and allows the COMMIT again.
    pub(crate) async fn release(&self, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
        if let Err(error) = tx.execute_unprepared(&self.sql.release(self.name, self.number)).await {
            drop(self.roll_back(tx).await);
            savepoint::require_open(tx).await?;
            return Err(error);
        }
        self.is_open.store(false, Relaxed);
        Ok(())
    }

    /// Undoes the writes of the savepoint, and allows the COMMIT again.
    pub(crate) async fn roll_back(&self, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
        let result = tx.execute_unprepared(&self.sql.roll_back(self.name, self.number)).await;
        self.is_open.store(result.is_err() && self.sql.has_guard(), Relaxed);
        result.map(drop)
    }
}

/// Returns whether a mock has answered. SeaORM shows that neither for a transaction nor for an executor.
fn is_from_mock(result: &ExecResult) -> bool {
    format!("{result:?}").contains("MockExecResult")
}

/// A savepoint around statements of the library that must be committed together. It has a guard where that is possible.
pub(super) struct AtomicWrite(Option<CommitGuard>);

impl AtomicWrite {
    pub(super) async fn begin(tx: &impl ConnectionTrait) -> Result<Self, DbErr> {
        match CommitGuard::arm(tx, SAVE).await? {
            Arming::Armed(guard) => Ok(Self(Some(guard))),
            Arming::Unavailable | Arming::Pool | Arming::Mock(_) => {
                savepoint::begin(tx).await.map(|()| Self(None))
            }
        }
    }

    pub(super) async fn keep(self, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
        match self.0 {
            Some(guard) => guard.release(tx).await,
            None => savepoint::end(tx, Ok(())).await,
        }
    }

    /// Rolls the statements back. That fails only if everything is rolled back already.
    pub(super) async fn undo(self, tx: &impl ConnectionTrait) {
        drop(match self.0 {
            Some(guard) => guard.roll_back(tx).await,
            None => savepoint::roll_back(tx).await,
        });
    }
}
