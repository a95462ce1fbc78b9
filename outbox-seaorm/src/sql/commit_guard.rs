//! The SQL of a savepoint whose transaction can't commit until the savepoint has ended.
//!
//! | database | guard |
//! | --- | --- |
//! | PostgreSQL | a cursor `WITH HOLD` over a failing cast. COMMIT evaluates the query of a cursor that it has to keep |
//! | SQLite | a temporary row that violates a deferred foreign key |
//!
//! MySQL defers no check to the COMMIT, so it has no guard.

use super::is_invalid_on_sqlite;
use sea_orm::{DbBackend, DbErr, ExecResult, SqlErr};

/// Undoes the writes of the savepoint, and with them its guard.
pub(crate) const ROLL_BACK: &str = "ROLLBACK TO SAVEPOINT outbox_save; RELEASE SAVEPOINT outbox_save";

/// The text that PostgreSQL quotes in the error of a refused COMMIT.
const CANCELLED: &str = "a save in this transaction was cancelled, so nothing was stored; start again";

/// The SQL for the guards of one database.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GuardSql {
    Postgres,
    Sqlite,
}

impl GuardSql {
    pub(crate) fn of(backend: DbBackend) -> Option<Self> {
        match backend {
            DbBackend::Postgres => Some(Self::Postgres),
            DbBackend::Sqlite => Some(Self::Sqlite),
            _ => None,
        }
    }

    /// Creates the savepoint and the guard with this positive number, in one request.
    pub(crate) fn arm(self, number: u64) -> String {
        match self {
            // The function keeps the planner from evaluating the cast.
            Self::Postgres => format!(
                "SAVEPOINT outbox_save; DECLARE outbox_guard_{number} CURSOR WITH HOLD FOR \
                 SELECT CAST('{CANCELLED}. Session ' || pg_backend_pid() AS int)"
            ),
            // The last INSERT fails unless the DELETE has cascaded, which shows whether foreign keys are checked. A query of
            // `pragma_foreign_keys` would begin a read, after which the transaction can't wait for the write lock.
            // `WITHOUT ROWID` preserves `last_insert_rowid()`.
            Self::Sqlite => format!(
                "CREATE TEMP TABLE IF NOT EXISTS outbox_unfinished_saves (id INTEGER PRIMARY KEY, parent INTEGER \
                 REFERENCES outbox_unfinished_saves ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED) WITHOUT ROWID; \
                 SAVEPOINT outbox_save; \
                 INSERT INTO temp.outbox_unfinished_saves VALUES (-{number}, NULL), ({number}, -{number}); \
                 DELETE FROM temp.outbox_unfinished_saves WHERE id = -{number}; \
                 INSERT INTO temp.outbox_unfinished_saves VALUES ({number}, 0)"
            ),
        }
    }

    /// Returns whether [`arm`](Self::arm) has failed because SQLite checks no foreign keys. The savepoint then exists.
    pub(crate) fn is_ineffective(self, error: &DbErr) -> bool {
        matches!((self, error.sql_err()), (Self::Sqlite, Some(SqlErr::UniqueConstraintViolation(_))))
    }

    /// Releases the savepoint, and then removes the guard. In this order, the guard also refuses a release that would commit,
    /// because SQLite has rolled back the transaction around it.
    pub(crate) fn release(self, number: u64) -> String {
        match self {
            Self::Postgres => format!("RELEASE SAVEPOINT outbox_save; CLOSE outbox_guard_{number}"),
            Self::Sqlite => format!(
                "RELEASE SAVEPOINT outbox_save; DELETE FROM temp.outbox_unfinished_saves WHERE id = {number}"
            ),
        }
    }

    /// A statement without effect, whose answer shows whether it ran in a transaction. It logs no error on a server.
    pub(crate) fn transaction_probe(self) -> &'static str {
        match self {
            // Both are equal during the first statement of a transaction.
            Self::Postgres => "SELECT WHERE transaction_timestamp() <> statement_timestamp()",
            // A transaction rejects this setting, and the temporary database ignores it.
            Self::Sqlite => "PRAGMA temp.synchronous = OFF",
        }
    }

    /// Reads the answer to the [`transaction_probe`](Self::transaction_probe).
    pub(crate) fn is_in_transaction(self, answer: Result<ExecResult, DbErr>) -> Result<bool, DbErr> {
        match (self, answer) {
            (Self::Postgres, Ok(result)) => Ok(result.rows_affected() == 1),
            (Self::Sqlite, Ok(_)) => Ok(false),
            (_, Err(error)) if is_invalid_on_sqlite(&error) => Ok(true),
            (_, Err(error)) => Err(error),
        }
    }
}
