//! Savepoints that keep a plain transaction from committing a part of a save.
//!
//! A nested transaction of SeaORM ends the wrong level if it is dropped in its `begin`, or while another statement runs. A
//! savepoint in raw SQL has no `Drop`, so nothing undoes a cancelled save. Instead, a guard in the database fails the COMMIT until
//! the savepoint has ended. Rolling back the transaction, or a savepoint around the save, removes the guard too.

use super::{is_executor, is_plain_transaction, savepoint, scope};
use crate::sql::commit_guard::{GuardSql, ROLL_BACK};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DbErr, ExecResult};

/// The numbers that tell the guards of one connection apart.
static GUARD_NUMBERS: Mutex<GuardNumbers> = Mutex::new(GuardNumbers { free: Vec::new(), highest: 0 });

/// A cancelled save keeps its number, because its guard remains. The others are used again, because `pg_stat_statements` has an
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
#[derive(Clone, Copy)]
pub(super) struct CommitGuard {
    sql: GuardSql,
    number: u64,
}

/// The result of [`CommitGuard::arm`].
pub(super) enum Arming {
    Armed(CommitGuard),
    /// The connection is no plain transaction, or its database has no guard.
    Unavailable,
    /// The connection is an executor that holds a pool.
    Pool,
    /// The connection has turned out to be SeaORM's mock, and the attempt has consumed one of its results.
    Mock,
}

impl CommitGuard {
    /// Creates a savepoint with a guard, if `db` is a plain transaction that can have one.
    pub(super) async fn arm<C: ConnectionTrait>(db: &C) -> Result<Arming, DbErr> {
        if !(is_plain_transaction::<C>() || is_executor::<C>()) || scope::is_capturing() {
            return Ok(Arming::Unavailable);
        }
        let Some(sql) = GuardSql::of(db.get_database_backend()) else { return Ok(Arming::Unavailable) };
        // Generic code can't see whether an executor holds a pool or a transaction.
        if is_executor::<C>() {
            let answer = db.execute_unprepared(sql.transaction_probe()).await;
            if answer.as_ref().is_ok_and(is_from_mock) {
                return Ok(Arming::Mock);
            }
            if !sql.is_in_transaction(answer)? {
                return Ok(Arming::Pool);
            }
        }
        let guard = Self { sql, number: GUARD_NUMBERS.lock().take() };
        match db.execute_unprepared(&sql.arm(guard.number)).await {
            Ok(result) if is_from_mock(&result) => Ok(Arming::Mock),
            Ok(_) => Ok(Arming::Armed(guard)),
            Err(error) if sql.is_ineffective(&error) => guard.release(db).await.map(|()| Arming::Unavailable),
            // No rollback: the newest savepoint may be that of a cancelled save, whose guard must stay.
            Err(error) => Err(error),
        }
    }

    /// Keeps the writes of the savepoint, and allows the COMMIT again.
    pub(super) async fn release(self, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
        if let Err(error) = tx.execute_unprepared(&self.sql.release(self.number)).await {
            drop(self.roll_back(tx).await);
            savepoint::require_open(tx).await?;
            return Err(error);
        }
        GUARD_NUMBERS.lock().free.push(self.number);
        Ok(())
    }

    /// Undoes the writes of the savepoint, and allows the COMMIT again.
    pub(super) async fn roll_back(self, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
        tx.execute_unprepared(ROLL_BACK).await?;
        GUARD_NUMBERS.lock().free.push(self.number);
        Ok(())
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
        match CommitGuard::arm(tx).await? {
            Arming::Armed(guard) => Ok(Self(Some(guard))),
            Arming::Unavailable | Arming::Pool | Arming::Mock => {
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
