//! Checks on the server whether a transaction is still open, and cleans up after an implicit rollback.

use crate::sql::{Fault, commit_guard::REQUIRE_TRANSACTION, fault, has_no_savepoint};
use sea_orm::{ConnectionTrait, DbBackend, DbErr};

/// Returns whether the database has rolled back the transaction by itself, so that further statements
/// autocommit. PostgreSQL never does that.
pub(crate) async fn has_ended(tx: &impl ConnectionTrait) -> bool {
    check_ended(tx).await.unwrap_or(false)
}

/// Returns whether the database has rolled back the transaction by itself. Unlike [`has_ended`], it returns
/// the error of a failed check, which on MySQL can be the delayed error that caused the rollback.
pub(in crate::save) async fn check_ended(tx: &impl ConnectionTrait) -> Result<bool, DbErr> {
    Ok(tx.get_database_backend() != DbBackend::Postgres && check_outside(tx).await?)
}

/// Returns whether the connection is outside any transaction. A failed check returns `false`.
pub(super) async fn is_outside(tx: &impl ConnectionTrait) -> bool {
    check_outside(tx).await.unwrap_or(false)
}

async fn check_outside(tx: &impl ConnectionTrait) -> Result<bool, DbErr> {
    if tx.get_database_backend() == DbBackend::Sqlite {
        // BEGIN succeeds only outside a transaction.
        return Ok(tx.execute_unprepared("BEGIN; ROLLBACK").await.is_ok());
    }
    match tx.execute_unprepared(REQUIRE_TRANSACTION).await {
        Err(error) if has_no_savepoint(&error) => Ok(true),
        answer => answer.map(|_| false),
    }
}

/// Returns the error of the last statement, if MySQL has sent it after rows and the caller has stopped reading. The driver would
/// report it with the next statement, and a check of ours would hide it.
pub(super) async fn late_error(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    if tx.get_database_backend() != DbBackend::MySql {
        return Ok(());
    }
    tx.execute_unprepared("DO 0").await.map(drop)
}

/// Returns an error if PostgreSQL will roll back instead of committing, because a statement failed and its error was
/// ignored. It reports success for such a COMMIT.
pub(crate) async fn check_alive(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    if tx.get_database_backend() != DbBackend::Postgres {
        return Ok(());
    }
    let answer = tx.execute_unprepared("SELECT 1").await;
    answer.map(drop).map_err(|error| match fault(&error) {
        Fault::Unavailable => error,
        _ => DbErr::Custom(ABORTED.to_owned()),
    })
}

/// Makes SeaORM's rollbacks succeed after MySQL has rolled back the transaction, for example with a deadlock.
///
/// The savepoints are then gone too, which SeaORM doesn't detect. Its rollbacks would fail, and callers would
/// get their error instead of the first one. So this begins an empty transaction with the same savepoints.
/// The transaction is read-only: if a caller continues in it, the next write fails, and no part of the
/// changes is stored.
pub(crate) async fn restore_savepoints(tx: &impl ConnectionTrait) {
    if tx.get_database_backend() != DbBackend::MySql {
        return;
    }
    let savepoints = (1..=MAX_SAVEPOINTS).map(|depth| format!("SAVEPOINT _sqlx_savepoint_{depth}"));
    let begin = ["ROLLBACK", "START TRANSACTION READ ONLY"].map(str::to_owned);
    for sql in begin.into_iter().chain(savepoints) {
        if tx.execute_unprepared(&sql).await.is_err() {
            return;
        }
    }
}

/// The number of nested savepoints that are recreated after MySQL has rolled back a transaction. With deeper
/// nesting, callers get the rollback's error instead of the original error.
const MAX_SAVEPOINTS: u32 = 4;

const ABORTED: &str = "nothing was stored: a statement of this transaction failed before, and its error was ignored. \
     PostgreSQL then rolls everything back. Return the error, or run the statement in a savepoint";
