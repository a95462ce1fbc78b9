//! The SQL that differs between databases. Outside this folder and `migration/`, all SQL works on every backend.

pub(crate) mod access;
pub(crate) mod cascades;
pub(crate) mod commit_guard;
pub(crate) mod control_kind;
pub(crate) mod doctor;
pub(crate) mod entity_table;
mod error_codes;
mod formula;
pub(crate) mod handler;
pub(crate) mod key_columns;
pub(crate) mod limits;
pub(crate) mod lists;
mod mysql;
pub(crate) mod names;
mod postgres;
pub(crate) mod probe;
pub(crate) mod risk;
#[cfg(feature = "postgres")]
mod session;
pub(crate) mod setup;
mod sqlite;
pub(crate) mod tag;
pub(crate) mod template;
pub(crate) mod temporary_files;
pub(crate) mod tokens;
pub(crate) mod upsert;
mod without_lateral;

use error_codes::is_in_transaction;
pub(crate) use error_codes::{
    Fault, RejectedText, explain_temporary_file, fails_check, fault, has_no_savepoint, has_stale_plan,
    is_invalid_on_sqlite, is_lock_conflict, is_out_of_range, is_read_only, is_stored_already, is_unconfirmed,
    is_unknown_session, is_unknown_variable, lacks_named_locks, lacks_temporary_file, may_undo_transaction,
    refuses_lock, rejected_text, rejects_null, rejects_values, unconfirmed, undoes_transaction,
};
pub(crate) use mysql::with_variable;
pub(crate) use postgres::count_in_one_request;
#[cfg(feature = "postgres")]
pub(crate) use session::own_session;

use crate::sql::template::{Param, Params};
use chrono::{DateTime, SecondsFormat, Utc};
use doctor::Doctor;
use limits::LimitsSql;
use outbox_core::DueTime;
use probe::ServerProbeSql;
use sea_orm::{DbBackend, DbErr, SqliteTransactionMode, TransactionOptions, Value, sea_query::Expr};
use std::time::Duration;

/// A condition that no row meets. MariaDB can't prove that, so it still scans the rows. MySQL skips the comment and the scan.
pub(crate) const SCAN_WITHOUT_MATCH: &str = "(FALSE /*M!100618 OR RAND() < 0 */)";

/// Builds the condition that a tuple is one of `rows`, for PostgreSQL. The server would turn a plain list into a tree of
/// `OR`s, which JIT takes seconds to compile.
pub(crate) fn in_values(tuple: Expr, rows: Vec<Expr>) -> Expr {
    let placeholders: Vec<_> = (0..rows.len()).map(|index| format!("${}", index + 2)).collect();
    Expr::cust_with_exprs(
        format!("$1 IN (VALUES {})", placeholders.join(", ")),
        [tuple].into_iter().chain(rows),
    )
}

/// Joins conditions with OR, as a balanced tree. `sea_query` and the databases read a chain recursively.
pub(crate) fn any_of(conditions: impl Iterator<Item = Expr>) -> Option<Expr> {
    let mut level = conditions.collect::<Vec<_>>();
    while level.len() > 1 {
        let mut rest = level.into_iter();
        level = Vec::new();
        while let Some(left) = rest.next() {
            level.push(rest.next().into_iter().fold(left, sea_orm::ExprTrait::or));
        }
    }
    level.pop()
}

/// The locks for which the statements of a transaction wait at most one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockTimeout {
    None,
    /// PostgreSQL has only one timeout, so there it includes tables.
    Rows,
    /// On MySQL, it includes metadata locks.
    RowsAndTables,
}

/// The statements of one backend, as templates with placeholders for values and table names (see [`template`]).
#[derive(Debug)]
pub(crate) struct Dialect {
    pub(crate) backend: DbBackend,
    /// One row of the INSERT that stores messages.
    pub(crate) insert_row: &'static str,
    /// The `:guard` fragment of `insert_row`, which makes the INSERT fail outside a transaction.
    pub(crate) only_in_transaction: Option<&'static str>,
    /// The clause that makes the INSERT into the outbox skip messages whose id is already stored.
    pub(crate) insert_once: &'static str,
    /// Selects the maximum statement size, on backends that close the connection after a larger statement.
    pub(crate) max_statement_bytes: Option<&'static str>,
    /// Locks the ordering keys of new rows, so that their ids follow commit order.
    pub(crate) lock_keys: &'static str,
    /// A prefix that lets a statement lock rows that have changed since the snapshot of its transaction.
    pub(crate) ignore_snapshot: &'static str,
    /// The query suffixes for an exclusive and a shared row lock, which fail instead of waiting. Set for backends on
    /// which a foreign key's lock conflicts with an UPDATE.
    pub(crate) try_locks: Option<[&'static str; 2]>,
    /// Claims rows without an ordering key, on backends that can do it in one statement.
    pub(crate) claim: Option<&'static str>,
    /// Calls the stored function that claims ordered rows in one round trip, on backends that have it.
    pub(crate) claim_function: Option<&'static str>,
    /// Reads the oldest rows with an ordering key and the first unfinished row of each of these keys, on backends that
    /// can do it in one statement.
    pub(crate) queue: Option<&'static str>,
    /// The RETURNING clause for claimed rows, if the backend supports it.
    pub(crate) returning: Option<&'static str>,
    /// Selects the next sorted page of ordering keys that have unfinished rows. A page can be short, but is empty only
    /// at the end.
    pub(crate) walk_keys: &'static str,
    /// Selects the first unfinished row of each listed ordering key, unless a dead letter blocks the key.
    pub(crate) heads: &'static str,
    /// Selects the first `:each` unfinished rows of each listed ordering key, unless a dead letter blocks the key.
    pub(crate) runs: &'static str,
    /// Counts the unfinished rows behind the first row of each listed ordering key, up to the limit `:most`.
    pub(crate) followers: &'static str,
    /// Locks the first unfinished rows of each listed ordering key, and the rows listed in `:others`, skipping locked
    /// rows. Selects their `:columns`, and the number of candidates. Set for backends that can find and lock rows in
    /// one statement.
    pub(crate) lock_runs: Option<&'static str>,
    /// Marks rows as dead or for a retry, if the lease token still matches.
    pub(crate) mark_failed: &'static str,
    /// Adds a handler to a row's list of finished handlers, unless the handler is listed already or the lease token has
    /// changed.
    pub(crate) finish_handler: &'static str,
    /// Selects which handlers have finished, for the rows whose lease token still matches.
    pub(crate) own_progress: &'static str,
    /// Records messages in the inbox and returns the new ones. On MySQL it records one message, and fails if that isn't
    /// new.
    pub(crate) record: &'static str,
    /// Deletes old inbox records.
    pub(crate) purge_inbox: &'static str,
    /// Wakes the relays of other processes, if the backend has notifications.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code))]
    pub(crate) notify: Option<&'static str>,
    /// Expressions that change the planner settings of a transaction, so that outdated statistics can't cause a full scan.
    pub(crate) index_plans: Option<&'static str>,
    /// Returns the SQL that configures a new transaction, given its idle timeout and its lock timeout. On
    /// PostgreSQL, the SQL also sets READ COMMITTED.
    pub(crate) settings: fn(Duration, LockTimeout) -> Option<String>,
    /// Restores the session's timeouts, on backends where `settings` outlasts the transaction.
    pub(crate) restore_settings: Option<&'static str>,
    /// The queries for whether the server is writable, and which statements it is running. `None` for SQLite.
    #[cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(dead_code))]
    pub(crate) probe: Option<ServerProbeSql>,
    /// The statements that read the connection limits. `None` for SQLite.
    pub(crate) limits: Option<LimitsSql>,
    /// Selects the isolation level of the session, if the backend has levels.
    pub(crate) isolation: Option<&'static str>,
    /// The index of the column with the isolation level in the result of `isolation`.
    pub(crate) isolation_column: usize,
    /// Selects the next sorted page of event types that have unfinished rows. A page can be short, but is empty only at
    /// the end.
    pub(crate) walk_events: &'static str,
    /// The statements of `outbox doctor`.
    pub(crate) doctor: Doctor,
    /// The SQL expression for the database's current time.
    now: &'static str,
    /// The SQL expression for `:now` plus `:span`.
    later: &'static str,
    earlier: &'static str,
    /// Pairs of a placeholder name and this backend's SQL for it. Templates write `{name}` or `{name argument}`, and
    /// the argument replaces `@` in the SQL.
    fragments: &'static [(&'static str, &'static str)],
}

/// SQL template fragments that are the same for all backends.
const SHARED_FRAGMENTS: &[(&str, &str)] = &[
    // Row `r` replays a dead letter, and is unfinished or unresolved. The deliveries of a message differ in their names.
    // Don't use it with NOT EXISTS: PostgreSQL would read the whole table.
    (
        "open_replay",
        "r.message_id = @.message_id AND r.event_type = @.event_type AND r.replay > @.replay \
         AND r.resolved_at IS NULL AND r.status <> 'dispatched' LIMIT 1",
    ),
    // A delivery that succeeds at its first attempt, unless a catch-up has raised its fencing token. In the outbox, the fragment is empty.
    // `replay` is the last column of an index. Without `+ 0`, PostgreSQL reads all of that index if it expects an empty table.
    (
        "and_without_history",
        " AND error_class IS NULL AND replay + 0 = 0 AND attempts <= 1 AND operator_reason IS NULL \
         AND (operated_by IS NULL OR claims <= 2)",
    ),
    // A claimed, scheduled event whose `available_at` is still its due time. The argument is empty, or a table's alias with its dot.
    // `headers_with_due` sets `Envelope::DUE_HEADER` of such an event, which may have been moved since it was stored.
    // `catch_up_headers` also marks a traced event, so that its call begins a new trace.
    (
        "is_scheduled",
        "@ordered = 0 AND @available_at > @created_at AND @lease_token IS NOT NULL AND @error_class IS NULL",
    ),
    // The names of the events that have unfinished rows, with one lookup for each.
    (
        "waiting_names",
        "WITH RECURSIVE walk (name) AS (
            SELECT (SELECT event_type FROM {outbox} WHERE finished_at IS NULL AND event_type > '' ORDER BY event_type LIMIT 1)
            UNION ALL
            SELECT (SELECT event_type FROM {outbox} WHERE finished_at IS NULL AND event_type > walk.name ORDER BY event_type LIMIT 1)
              FROM walk WHERE walk.name IS NOT NULL)
        SELECT name FROM walk",
    ),
    // The id of the first dead letter that blocks a key.
    (
        "blocking_dead_letter",
        "(SELECT d.id FROM {outbox} AS d
           WHERE {unresolved d} AND {same_key @} AND {event_of d.event_type} NOT IN ({proceed})
           ORDER BY d.ordering_key, d.id LIMIT 1)",
    ),
];

/// Selects the newest row of a message: its last replay, if there is one.
pub(crate) const NEWEST: &str = "WHERE message_id = :message_id ORDER BY replay DESC LIMIT 1";

/// Caps ages at 1,000 years: MySQL rejects dates before the year 1000.
pub(crate) const LONGEST_AGE: Duration = Duration::from_hours(24 * 365 * 1_000);

impl Dialect {
    /// The dialect of a backend.
    pub(crate) fn of(backend: DbBackend) -> Result<&'static Self, DbErr> {
        match backend {
            DbBackend::Postgres => Ok(&postgres::DIALECT),
            DbBackend::MySql => Ok(&mysql::DIALECT),
            DbBackend::Sqlite => Ok(&sqlite::DIALECT),
            other => Err(DbErr::BackendNotSupported { db: other.as_str(), ctx: "outbox" }),
        }
    }

    /// Returns this backend's SQL for the template fragment `{word}`.
    pub(crate) fn fragment(&self, word: &str) -> Option<&'static str> {
        self.fragments.iter().chain(SHARED_FRAGMENTS).find(|(known, _)| *known == word).map(|(_, text)| *text)
    }

    /// The time `span` from now, by the database's clock unless `now` is set.
    pub(crate) fn later(&self, now: Option<DateTime<Utc>>, span: Duration) -> Param {
        Param::Each(self.later, vec![self.at(now).with("span", self.span(span))])
    }

    /// The time `span` ago, at most [`LONGEST_AGE`].
    pub(crate) fn earlier(&self, now: Option<DateTime<Utc>>, span: Duration) -> Param {
        Param::Each(self.earlier, vec![self.at(now).with("span", self.span_ago(span))])
    }

    /// Returns the SQL expression for the due time of a new row, which is never in the past.
    pub(crate) fn due(&self, now: Option<DateTime<Utc>>, due: Option<DueTime>) -> Param {
        match due {
            Some(DueTime::At(time)) => {
                let params = self.at(now).with("time", self.time(time));
                Param::Each("CASE WHEN :time > :now THEN :time ELSE :now END", vec![params])
            }
            Some(DueTime::After(delay)) => self.later(now, delay),
            None => Param::Each(":now", vec![self.at(now)]),
        }
    }

    /// Returns the SQL expression for `time` plus `span`.
    pub(crate) fn after(&self, time: Param, span: Duration) -> Param {
        Param::Each(self.later, vec![Params::default().with("now", time).with("span", self.span(span))])
    }

    /// Returns parameters that bind `:now` to `now`, or to the database's clock if it is `None`.
    pub(crate) fn at(&self, now: Option<DateTime<Utc>>) -> Params {
        let now = now.map_or(Param::Sql(self.now), |now| Param::Value(self.time(now)));
        Params::default().with("now", now)
    }

    /// A time in the format of the backend's columns.
    pub(crate) fn time(&self, time: DateTime<Utc>) -> Value {
        match self.backend {
            DbBackend::Sqlite => text_time(time).into(),
            // With a time zone, sqlx sends a TIMESTAMP. It ends in 2038, and MariaDB reads later ones as NULL.
            DbBackend::MySql => time.naive_utc().into(),
            _ => time.into(),
        }
    }

    /// A duration in the unit of the backend's SQL: seconds on PostgreSQL, microseconds on MySQL, a `strftime` modifier
    /// on SQLite.
    pub(crate) fn span(&self, span: Duration) -> Value {
        match self.backend {
            DbBackend::Postgres => span.as_secs_f64().into(),
            DbBackend::Sqlite => format!("{:+.6} seconds", span.as_secs_f64()).into(),
            _ => i64::try_from(span.as_micros()).unwrap_or(i64::MAX).into(),
        }
    }

    /// Converts a duration that is subtracted from a time to the backend's unit, like [`span`](Self::span). Caps it at
    /// [`LONGEST_AGE`].
    pub(crate) fn span_ago(&self, span: Duration) -> Value {
        let span = span.min(LONGEST_AGE);
        match self.backend {
            DbBackend::Sqlite => format!("{:+.6} seconds", -span.as_secs_f64()).into(),
            _ => self.span(span),
        }
    }

    /// Converts row ids to the parameter `:ids`. PostgreSQL and SQLite get one text, so that the statement is the same
    /// for any number of rows. MySQL gets a list.
    pub(crate) fn ids(&self, ids: impl Iterator<Item = i64>) -> Param {
        match self.backend {
            DbBackend::MySql => lists::one_of(ids),
            backend => {
                let ids: Vec<_> = ids.map(|id| id.to_string()).collect();
                let list = ids.join(",");
                Param::from(if backend == DbBackend::Sqlite { format!("[{list}]") } else { list })
            }
        }
    }
}

/// The format of times on SQLite: UTC with six decimals, like `strftime` in our statements.
fn text_time(time: DateTime<Utc>) -> String {
    time.to_rfc3339_opts(SecondsFormat::Micros, false)
}

/// Returns transaction options that use `BEGIN IMMEDIATE` on SQLite. Otherwise, SQLite rejects a write after a read if
/// another connection wrote in between.
pub(crate) fn immediate() -> TransactionOptions {
    TransactionOptions {
        sqlite_transaction_mode: Some(SqliteTransactionMode::Immediate),
        ..Default::default()
    }
}

/// Explains why a BEGIN failed. Without this, an open transaction would look like a missing table on SQLite, which has one
/// code for both.
pub(crate) fn explain_begin(error: DbErr) -> DbErr {
    if !is_in_transaction(&error) {
        return error;
    }
    DbErr::Custom(format!(
        "a connection of the pool is still in a transaction that something else has begun and not ended; end each `BEGIN` with `COMMIT` or `ROLLBACK`, also after errors ({error})"
    ))
}
