//! Savepoints in raw SQL, for code that has only a `ConnectionTrait` and so can't create one through SeaORM.
//!
//! Those of [`begin`] have the same name. On PostgreSQL and SQLite it refers to the innermost savepoint; on
//! MySQL a new savepoint replaces the previous one. So no application code may run inside one. Such code
//! could also write concurrently, and have those writes rolled back.

use super::{
    is_outbox_transaction, scope,
    transaction::{BEGIN_WRITE, KEEP_WRITE, UNDO_WRITE, check_ended},
};
use crate::sql::{Fault, fault, rejects_values};
use sea_orm::{ConnectionTrait, DbBackend, DbErr};

/// Creates a savepoint with raw SQL, so that the following writes can be undone. A savepoint that is never ended is
/// harmless, and disappears with its transaction.
pub(super) async fn begin(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    require_open(tx).await?;
    tx.execute_unprepared(BEGIN_WRITE).await.map(drop)
}

/// Ends the savepoint from [`begin`]: keeps its writes if `result` is `Ok`, and rolls them back otherwise.
pub(super) async fn end<T, E: From<DbErr>>(tx: &impl ConnectionTrait, result: Result<T, E>) -> Result<T, E> {
    if result.is_err() {
        // This fails only if everything is rolled back already.
        drop(roll_back(tx).await);
    } else if tx.get_database_backend() != DbBackend::MySql {
        // MySQL skips the release: SeaORM begins the savepoints of several links before it ends the first,
        // and MySQL keeps only one per name.
        tx.execute_unprepared(KEEP_WRITE).await?;
    }
    result
}

/// Rolls back to the savepoint from [`begin`], and releases it.
pub(super) async fn roll_back(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    tx.execute_unprepared(UNDO_WRITE).await.map(drop)
}

/// Runs `write` in a savepoint, which is rolled back if `write` fails.
pub(super) async fn around<T, E: From<DbErr>>(
    tx: &impl ConnectionTrait,
    write: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    begin(tx).await?;
    end(tx, write.await).await
}

/// Runs a write to the outbox's tables. Inside `without_events`, it is left out if the database or the login lacks them.
pub(super) async fn if_outbox_exists(
    tx: &impl ConnectionTrait,
    write: impl Future<Output = Result<(), DbErr>>,
) -> Result<(), DbErr> {
    if !scope::is_without_events() {
        return write.await;
    }
    match around(tx, write).await {
        Err(error) if matches!(fault(&error), Fault::Schema | Fault::Denied) => Ok(()),
        result => result,
    }
}

/// Runs `write`, and undoes it and returns `None` if the database rejects its values. This savepoint has another name, so `write` can
/// use those of [`begin`].
pub(super) async fn unless_rejected<T>(
    tx: &impl ConnectionTrait,
    write: impl Future<Output = Result<T, DbErr>>,
) -> Result<Option<T>, DbErr> {
    tx.execute_unprepared("SAVEPOINT outbox_attempt").await?;
    match write.await {
        Ok(written) if tx.get_database_backend() == DbBackend::MySql => Ok(Some(written)),
        Ok(written) => tx.execute_unprepared("RELEASE SAVEPOINT outbox_attempt").await.map(|_| Some(written)),
        Err(error) if rejects_values(&error) => {
            let undo = "ROLLBACK TO SAVEPOINT outbox_attempt; RELEASE SAVEPOINT outbox_attempt";
            tx.execute_unprepared(undo).await.map(|_| None).or(Err(error))
        }
        Err(error) => Err(error),
    }
}

/// Rejects a transaction that the database has rolled back: an event or a record of the inbox would be stored without its change. An
/// `OutboxTransaction` notices that by itself.
pub(crate) async fn require_open<T: ConnectionTrait>(tx: &T) -> Result<(), DbErr> {
    if is_outbox_transaction::<T>() || !check_ended(tx).await? { Ok(()) } else { Err(ended_error()) }
}

/// Returns the error for a transaction that the database has rolled back.
pub(super) fn ended_error() -> DbErr {
    DbErr::Custom(
        "the database rolled back this transaction after an earlier error, so this call stored nothing; roll back and start again"
            .to_owned(),
    )
}
