//! Estimates from its text how a handler's statement can affect its transaction and its session.
//!
//! A false positive only costs a few round trips, in which the server reports what has really happened.

use super::tokens::from_keyword;
use sea_orm::DbBackend;

/// The side effects that a handler's SQL may have, besides reading and changing rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Risk {
    pub(crate) may_end_transaction: bool,
    /// Whether the SQL may leave a setting, a lock or a temporary table for the next user of the connection.
    pub(crate) may_change_session: bool,
}

/// The leading keywords of statements that can't end a transaction on any database.
const SAFE_KEYWORDS: [&str; 9] =
    ["select", "insert", "update", "delete", "replace", "with", "savepoint", "release", "rollback to"];
/// The keywords that can end a transaction on PostgreSQL and SQLite. On MySQL, many other statements commit implicitly.
const ENDING_KEYWORDS: [&str; 5] = ["commit", "rollback", "end", "abort", "prepare"];

const SESSION_KEYWORDS: [&str; 7] = ["set", "use", "reset", "discard", "deallocate", "listen", "pragma"];
const TRANSACTION_LOCAL_KEYWORDS: [&str; 4] =
    ["set local", "set constraints", "set transaction", "pragma defer_foreign_keys"];
const TEMPORARY_TABLES: [&str; 4] = ["temp table", "temporary table", "into temp ", "into temporary "];
const SESSION_LOCKS: [&str; 2] = ["advisory_lock", "get_lock"];

impl Risk {
    /// Classifies SQL by its keywords. Prepared SQL is a single statement, so it isn't split at semicolons.
    pub(crate) fn of(backend: DbBackend, sql: &str, is_prepared: bool) -> Self {
        let sql = sql.to_ascii_lowercase();
        let is_mysql = backend == DbBackend::MySql;
        let contains = |words: &[&str]| words.iter().any(|word| sql.contains(word));
        let mut risk = Self {
            may_end_transaction: false,
            may_change_session: contains(&SESSION_LOCKS)
                || (contains(&TEMPORARY_TABLES) && !sql.contains("on commit drop"))
                || (sql.contains("set_config") && sql.contains("false")),
        };
        // A semicolon in a string or a comment can only cause a false positive. So the result doesn't depend on how the server
        // is set up to read strings.
        let most = if is_prepared { 1 } else { usize::MAX };
        let after_semicolons = sql.match_indices(';').map(|(at, _)| &sql[at + 1..]);
        for rest in [&*sql].into_iter().chain(after_semicolons).take(most) {
            let statement = from_keyword(backend, rest).splitn(most, ';').next().unwrap_or_default();
            let starts = |words: &[&str]| words.iter().any(|word| statement.starts_with(word));
            // MySQL and MariaDB run some comments as statements.
            if (statement.is_empty() && !rest.contains("/*!") && !rest.contains("/*m!"))
                || starts(&SAFE_KEYWORDS)
                || (is_mysql && sets_one_user_variable(statement))
            {
                continue;
            }
            risk.may_end_transaction |= is_mysql || contains(&ENDING_KEYWORDS);
            // For MySQL, LOCAL means the session.
            risk.may_change_session |=
                starts(&SESSION_KEYWORDS) && (is_mysql || !starts(&TRANSACTION_LOCAL_KEYWORDS));
        }
        risk
    }
}

/// Whether a MySQL statement only sets one user variable. Applications use such variables because MySQL has no
/// transaction-local settings.
fn sets_one_user_variable(statement: &str) -> bool {
    statement.starts_with("set @") && !statement.starts_with("set @@") && !statement.contains(',')
}

#[cfg(test)]
mod tests {
    use super::*;
    use sea_orm::DatabaseBackend::{MySql, Postgres, Sqlite};

    #[test]
    fn only_unusual_statements_are_suspected() {
        for (backend, sql, may_end_transaction, may_change_session) in [
            (Postgres, "UPDATE a SET ended = 'commit'", false, false),
            (Postgres, " /* a */ -- b\n(SELECT 1);", false, false),
            (Postgres, "ROLLBACK TO SAVEPOINT a; RELEASE a", false, false),
            (Postgres, "SET LOCAL search_path = a; TRUNCATE b", false, false),
            (Postgres, "SELECT set_config('a.b', '1', true), pg_advisory_xact_lock(1)", false, false),
            (Postgres, "SELECT set_config('a.b', '1', false)", false, true),
            (Postgres, "SELECT pg_try_advisory_lock(1)", false, true),
            (Postgres, "set role a", false, true),
            (Postgres, "SELECT 1; /* a; b */ End", true, false),
            (Sqlite, "CREATE TEMP TABLE a (n INT)", false, true),
            (Sqlite, "-- a; b\nCOMMIT", true, false),
            (MySql, "SET @tenant = 7", false, false),
            (MySql, "SET @tenant = 7, autocommit = 0", true, true),
            (MySql, "SET LOCAL autocommit = 0", true, true),
            (MySql, "CALL a()", true, false),
            (MySql, "/*!40000 ALTER TABLE a DISABLE KEYS */", true, false),
            (MySql, "/*M! COMMIT */ /* a */", true, false),
            (MySql, "/*M! SET STATEMENT a = 1 FOR */ SELECT 1;", false, false),
            (MySql, "# a\nSET autocommit = 0", true, true),
            (Postgres, "/* a /* b */ select */ COMMIT", true, false),
            (Postgres, "-- a; select\nCOMMIT", true, false),
        ] {
            assert_eq!(
                Risk::of(backend, sql, false),
                Risk { may_end_transaction, may_change_session },
                "{sql}"
            );
        }
        assert_eq!(Risk::of(MySql, "SELECT 'a; b'", true), Risk::default());
    }
}
