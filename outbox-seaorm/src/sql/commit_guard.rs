//! The SQL of a savepoint whose transaction can't commit until the savepoint has ended.
//!
//! | database | guard |
//! | --- | --- |
//! | PostgreSQL | a cursor `WITH HOLD` over a failing cast. COMMIT evaluates the query of a cursor that it has to keep |
//! | SQLite | a temporary row that violates a deferred foreign key |
//!
//! MySQL defers no check to the COMMIT, so its savepoint has no guard. A savepoint there replaces an older one of the same name,
//! so each has a number. It is never released, because that would also remove the savepoints of concurrent saves. SQLite has no
//! guard either while `foreign_keys` is off.

use super::{has_no_savepoint, is_invalid_on_sqlite};
use sea_orm::{DbBackend, DbErr, ExecResult, SqlErr};

/// Fails on a server unless it runs in a transaction, because only there does a savepoint outlive its statement.
pub(crate) const REQUIRE_TRANSACTION: &str = "SAVEPOINT outbox_open; RELEASE SAVEPOINT outbox_open";

/// Returns a row if MySQL's `autocommit` is off. A savepoint then also outlives its statement on a pool.
pub(crate) const LACKS_AUTOCOMMIT: &str = "SELECT 1 FROM DUAL WHERE @@autocommit = 0";

/// The text that PostgreSQL quotes in the error of a refused COMMIT.
const CANCELLED: &str = "a save in this transaction was cancelled, so nothing was stored; start again";

/// The SQL for the guards of one database.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum GuardSql {
    MySql,
    Postgres,
    Sqlite,
    SqliteWithoutForeignKeys,
}

impl GuardSql {
    pub(crate) fn of(backend: DbBackend) -> Option<Self> {
        match backend {
            DbBackend::MySql => Some(Self::MySql),
            DbBackend::Postgres => Some(Self::Postgres),
            DbBackend::Sqlite => Some(Self::Sqlite),
            _ => None,
        }
    }

    pub(crate) fn has_guard(self) -> bool {
        matches!(self, Self::Postgres | Self::Sqlite)
    }

    /// Creates the savepoint and the guard with this positive number, in one request.
    pub(crate) fn arm(self, name: &str, number: u64) -> String {
        match self {
            Self::MySql => format!("{REQUIRE_TRANSACTION}; SAVEPOINT {name}_{number}"),
            Self::SqliteWithoutForeignKeys => format!("SAVEPOINT {name}"),
            // The function keeps the planner from evaluating the cast.
            Self::Postgres => format!(
                "SAVEPOINT {name}; DECLARE outbox_guard_{number} CURSOR WITH HOLD FOR \
                 SELECT CAST('{CANCELLED}. Session ' || pg_backend_pid() AS int)"
            ),
            // The last INSERT fails unless the DELETE has cascaded, which shows whether foreign keys are checked. A query of
            // `pragma_foreign_keys` would begin a read, after which the transaction can't wait for the write lock.
            // `WITHOUT ROWID` preserves `last_insert_rowid()`.
            Self::Sqlite => format!(
                "CREATE TEMP TABLE IF NOT EXISTS outbox_unfinished_saves (id INTEGER PRIMARY KEY, parent INTEGER \
                 REFERENCES outbox_unfinished_saves ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED) WITHOUT ROWID; \
                 SAVEPOINT {name}; \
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
    pub(crate) fn release(self, name: &str, number: u64) -> String {
        match self {
            Self::MySql => REQUIRE_TRANSACTION.to_owned(),
            Self::SqliteWithoutForeignKeys => format!("RELEASE SAVEPOINT {name}"),
            Self::Postgres => format!("RELEASE SAVEPOINT {name}; CLOSE outbox_guard_{number}"),
            Self::Sqlite => format!(
                "RELEASE SAVEPOINT {name}; DELETE FROM temp.outbox_unfinished_saves WHERE id = {number}"
            ),
        }
    }

    /// Undoes the writes of the savepoint, and with them its guard.
    pub(crate) fn roll_back(self, name: &str, number: u64) -> String {
        match self {
            Self::MySql => format!("ROLLBACK TO SAVEPOINT {name}_{number}"),
            Self::Postgres | Self::Sqlite | Self::SqliteWithoutForeignKeys => {
                format!("ROLLBACK TO SAVEPOINT {name}; RELEASE SAVEPOINT {name}")
            }
        }
    }

    /// A statement without effect, whose answer shows whether it ran in a transaction. It logs no error on a server.
    pub(crate) fn transaction_probe(self) -> &'static str {
        match self {
            Self::MySql => REQUIRE_TRANSACTION,
            // Both are equal during the first statement of a transaction.
            Self::Postgres => "SELECT WHERE transaction_timestamp() <> statement_timestamp()",
            // A transaction rejects this setting, and the temporary database ignores it.
            Self::Sqlite | Self::SqliteWithoutForeignKeys => "PRAGMA temp.synchronous = OFF",
        }
    }

    /// Reads the answer to the [`transaction_probe`](Self::transaction_probe).
    pub(crate) fn is_in_transaction(self, answer: Result<ExecResult, DbErr>) -> Result<bool, DbErr> {
        match (self, answer) {
            (Self::Postgres, Ok(result)) => Ok(result.rows_affected() == 1),
            (Self::MySql, Ok(_)) => Ok(true),
            (Self::MySql, Err(error)) if has_no_savepoint(&error) => Ok(false),
            (Self::Sqlite | Self::SqliteWithoutForeignKeys, Ok(_)) => Ok(false),
            (_, Err(error)) if is_invalid_on_sqlite(&error) => Ok(true),
            (_, Err(error)) => Err(error),
        }
    }
}
