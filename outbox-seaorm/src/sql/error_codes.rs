//! Classifies database errors by SQLSTATE or error code. Their text is only searched for the name of an index.

use super::temporary_files::{NO_FOLDER, REMEDY};
use sea_orm::{DbErr, SqlErr};

/// The kinds of database errors that are handled differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A unique constraint was violated.
    Duplicate,
    /// One of the outbox's tables or columns is missing.
    Schema,
    /// The login lacks a privilege, or the file is read-only.
    Denied,
    /// A conflict with another transaction, or a timeout.
    Conflict,
    /// The server is unreachable or read-only, or the connection was lost.
    Unavailable,
    /// A pooler has sent the statement to a server session that didn't prepare it.
    Pooler,
    /// Any other database error.
    Other,
}

/// The code of an error that the database returned.
#[allow(dead_code)] // Without a driver.
enum Code {
    /// MySQL's error number. The SQLSTATE is too coarse ("HY000" for a lock wait timeout).
    MySql(u16),
    /// SQLite's primary result code. Extended codes only add details.
    Sqlite(u16),
    /// PostgreSQL's SQLSTATE.
    Postgres(String),
}

pub(crate) fn fault(error: &DbErr) -> Fault {
    if let Some(SqlErr::UniqueConstraintViolation(_)) = error.sql_err() {
        return Fault::Duplicate;
    }
    match driver::code(error) {
        Some(Code::MySql(number)) => mysql_fault(number),
        Some(Code::Sqlite(code)) => sqlite_fault(code),
        // PgBouncer has one code for all of its own errors, such as a server that has stopped.
        Some(Code::Postgres(state)) if state == "08P01" && driver::is_from_pooler(error) => {
            Fault::Unavailable
        }
        Some(Code::Postgres(state)) => postgres_fault(&state),
        None if driver::is_disconnected(error) => Fault::Unavailable,
        None => Fault::Other,
    }
}

const UNCONFIRMED: &str = "the connection was lost during the COMMIT, so either everything or nothing is stored; look which before you repeat it";

/// Wraps the error of a COMMIT whose outcome is unknown in an explanation, and returns other errors unchanged. The
/// wrapped error isn't transient, because a retry could store everything twice.
pub(crate) fn unconfirmed(error: DbErr) -> DbErr {
    if may_have_committed(&error) { DbErr::Custom(format!("{UNCONFIRMED} ({error})")) } else { error }
}

/// Whether this error reports a COMMIT with an unknown outcome; see [`unconfirmed`].
pub(crate) fn is_unconfirmed(error: &DbErr) -> bool {
    matches!(error, DbErr::Custom(text) if text.starts_with(UNCONFIRMED))
}

/// Whether a COMMIT with this error may have stored everything: there was no response, or the server ended the session.
fn may_have_committed(error: &DbErr) -> bool {
    match driver::code(error) {
        // Shutdown, errors of the network, error during the commit, interrupted, connection killed, gone or lost.
        Some(Code::MySql(number)) => matches!(number, 1053 | 1158..=1161 | 1180 | 1317 | 1927 | 2006 | 2013),
        // connection_exception, which poolers send too; statement_completion_unknown. After
        // idle_in_transaction_session_timeout, the server hasn't read the COMMIT.
        Some(Code::Postgres(state)) => {
            state.starts_with("08") || state == "40003" || (driver::ends_session(error) && state != "25P03")
        }
        // SQLITE_IOERR: the log may be written, but not synchronised.
        Some(Code::Sqlite(code)) => code == 10,
        None => driver::is_disconnected(error),
    }
}

/// Whether SQLite has found no folder for a temporary file (`SQLITE_IOERR_GETTEMPPATH`).
pub(crate) fn lacks_temporary_file(error: &DbErr) -> bool {
    driver::full_code(error).is_some_and(|code| code == "6410")
}

/// Adds the remedy to the error of [`lacks_temporary_file`], which reads "disk I/O error". The result is classified as before.
pub(crate) fn explain_temporary_file(error: DbErr) -> DbErr {
    if lacks_temporary_file(&error) {
        DbErr::Custom(format!("{NO_FOLDER}; {REMEDY} ({error})"))
    } else {
        error
    }
}

/// Whether a migration has changed the result type of a statement that PostgreSQL had prepared. sqlx then prepares it again, but
/// repeats it only outside a transaction. The code alone means any unsupported feature.
#[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
pub(crate) fn has_stale_plan(error: &DbErr) -> bool {
    #[cfg(feature = "postgres")]
    return driver::postgres_error(error)
        .is_some_and(|error| (error.code(), error.routine()) == ("0A000", Some("RevalidateCachedQuery")));
    #[cfg(not(feature = "postgres"))]
    false
}

/// Whether the error comes from a read-only server, such as a former primary.
pub(crate) fn is_read_only(error: &DbErr) -> bool {
    match driver::code(error) {
        Some(Code::MySql(number)) => matches!(number, 1290 | 1836),
        Some(Code::Postgres(state)) => state == "25006",
        _ => false,
    }
}

/// Whether a row violates a CHECK constraint of MariaDB.
pub(crate) fn fails_check(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::MySql(4025)))
}

/// Whether the result of an expression is too large for its type on MySQL.
pub(crate) fn is_out_of_range(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::MySql(1690)))
}

/// Whether the database has rejected a statement because of its values, and has kept the transaction. PostgreSQL then
/// needs a rollback to a savepoint.
pub(crate) fn rejects_values(error: &DbErr) -> bool {
    driver::code(error).is_some()
        && matches!(fault(error), Fault::Duplicate | Fault::Other)
        && !undoes_transaction(error)
}

/// Whether PostgreSQL has refused to lock a row, because it has changed since the snapshot or the login may not update it.
pub(crate) fn refuses_lock(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::Postgres(state)) if state == "40001" || state == "42501")
}

/// Whether MySQL has rejected a NULL in a required column.
pub(crate) fn rejects_null(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::MySql(1048)))
}

/// Whether SQLite has returned its generic error, as it does for a statement that it can't prepare.
pub(crate) fn is_invalid_on_sqlite(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::Sqlite(1)))
}

/// Whether MySQL has reported an unknown system variable.
pub(crate) fn is_unknown_variable(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::MySql(1193)))
}

/// Whether MySQL's `KILL` has failed because the session doesn't exist.
pub(crate) fn is_unknown_session(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::MySql(1094)))
}

/// Whether a server has refused `GET_LOCK`, as some clusters of MySQL and MariaDB do.
pub(crate) fn lacks_named_locks(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::MySql(1235 | 1105)))
}

/// Why a PostgreSQL database that doesn't use UTF-8 has rejected a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectedText {
    /// The text exceeds a length constraint, because `SQL_ASCII` counts bytes as characters.
    TooLong,
    /// The encoding lacks a character.
    Untranslatable,
}

pub(crate) fn rejected_text(error: &DbErr) -> Option<RejectedText> {
    match driver::code(error) {
        Some(Code::Postgres(state)) if state == "23514" => Some(RejectedText::TooLong),
        Some(Code::Postgres(state)) if state == "22P05" => Some(RejectedText::Untranslatable),
        _ => None,
    }
}

/// Whether the database may or may not have rolled back the transaction with this error. That depends on
/// `RAISE(ROLLBACK)` and the like on SQLite, and on `innodb_rollback_on_timeout` on MySQL.
pub(crate) fn may_undo_transaction(error: &DbErr) -> bool {
    matches!(driver::code(error), Some(Code::Sqlite(_) | Code::MySql(1205)))
}

/// Whether the database rolled back the whole transaction with this error, so that the next statement runs outside of
/// it. PostgreSQL never does this: it rejects all statements until the rollback.
pub(crate) fn undoes_transaction(error: &DbErr) -> bool {
    match driver::code(error) {
        // Deadlock, too many locks, and a row that changed after the snapshot (MariaDB).
        Some(Code::MySql(number)) => matches!(number, 1213 | 1206 | 1020),
        // SQLITE_NOMEM, SQLITE_INTERRUPT, SQLITE_IOERR, SQLITE_FULL: it may have, without reporting it.
        Some(Code::Sqlite(code)) => matches!(code, 7 | 9 | 10 | 13),
        _ => false,
    }
}

/// Whether the error is a lock timeout or a deadlock on PostgreSQL or MySQL.
pub(crate) fn is_lock_conflict(error: &DbErr) -> bool {
    match driver::code(error) {
        Some(Code::MySql(number)) => matches!(number, 1205 | 1213 | 3572),
        Some(Code::Postgres(state)) => matches!(&*state, "55P03" | "40P01"),
        _ => false,
    }
}

/// Whether an INSERT failed because its message is already stored. With another unique violation, new rows get ids that
/// exist, for example because a restored database has old sequences.
pub(crate) fn is_stored_already(error: &DbErr) -> bool {
    // The databases name the index, or its columns.
    matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(text)) if text.contains("message_id"))
}

/// Whether the savepoint to release no longer exists, or the whole transaction doesn't.
pub(crate) fn has_no_savepoint(error: &DbErr) -> bool {
    match driver::code(error) {
        Some(Code::MySql(number)) => number == 1305,
        // SQLITE_ERROR
        Some(Code::Sqlite(code)) => code == 1,
        // invalid_savepoint_specification, no_active_sql_transaction
        Some(Code::Postgres(state)) => matches!(&*state, "3B001" | "25P01"),
        None => false,
    }
}

/// Whether a BEGIN failed because its connection is in a transaction already. PostgreSQL accepts a second BEGIN.
pub(super) fn is_in_transaction(error: &DbErr) -> bool {
    // The isolation level can't be changed; SQLITE_ERROR.
    matches!(driver::code(error), Some(Code::MySql(1568) | Code::Sqlite(1)))
}

#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod driver {
    use super::Code;
    use sea_orm::{
        DbErr, RuntimeErr,
        sqlx::{Error, error::DatabaseError},
    };

    fn sqlx_error(error: &DbErr) -> Option<&Error> {
        match error {
            DbErr::Exec(RuntimeErr::SqlxError(error)) | DbErr::Query(RuntimeErr::SqlxError(error)) => {
                Some(error)
            }
            _ => None,
        }
    }

    pub(super) fn full_code(error: &DbErr) -> Option<std::borrow::Cow<'_, str>> {
        sqlx_error(error)?.as_database_error()?.code()
    }

    pub(super) fn code(error: &DbErr) -> Option<Code> {
        if matches!(error, DbErr::Custom(text) if text.starts_with(super::NO_FOLDER)) {
            return Some(Code::Sqlite(10));
        }
        let error = sqlx_error(error)?.as_database_error()?;
        mysql_number(error).map(Code::MySql).or_else(|| error.code().map(|code| parsed(&code)))
    }

    /// Parses an error code of PostgreSQL or SQLite. A SQLSTATE has five characters, and SQLite's codes have fewer.
    pub(super) fn parsed(code: &str) -> Code {
        match code.parse::<u16>() {
            Ok(number) if code.len() < 5 => Code::Sqlite(number & 0xff),
            _ => Code::Postgres(code.to_owned()),
        }
    }

    #[cfg(feature = "mysql")]
    fn mysql_number(error: &dyn DatabaseError) -> Option<u16> {
        use sea_orm::sqlx::mysql::MySqlDatabaseError;
        error.try_downcast_ref::<MySqlDatabaseError>().map(MySqlDatabaseError::number)
    }

    #[cfg(not(feature = "mysql"))]
    fn mysql_number(_: &dyn DatabaseError) -> Option<u16> {
        None
    }

    /// Whether a connection pooler has raised this error. PostgreSQL names the function that has raised an error; a
    /// pooler doesn't.
    #[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
    pub(super) fn is_from_pooler(error: &DbErr) -> bool {
        #[cfg(feature = "postgres")]
        return postgres_error(error).is_some_and(|error| error.routine().is_none());
        #[cfg(not(feature = "postgres"))]
        false
    }

    /// Whether PostgreSQL closes the connection after this error.
    #[cfg_attr(not(feature = "postgres"), allow(unused_variables))]
    pub(super) fn ends_session(error: &DbErr) -> bool {
        #[cfg(feature = "postgres")]
        return postgres_error(error)
            .is_some_and(|error| error.severity() != sqlx::postgres::PgSeverity::Error);
        #[cfg(not(feature = "postgres"))]
        false
    }

    #[cfg(feature = "postgres")]
    pub(super) fn postgres_error(error: &DbErr) -> Option<&sqlx::postgres::PgDatabaseError> {
        sqlx_error(error)?.as_database_error()?.try_downcast_ref()
    }

    /// Whether the connection is missing or broken.
    pub(super) fn is_disconnected(error: &DbErr) -> bool {
        match sqlx_error(error) {
            // Programming errors and wrong values: a retry can't help.
            Some(
                Error::Database(_)
                | Error::Configuration(_)
                | Error::InvalidArgument(_)
                | Error::RowNotFound
                | Error::TypeNotFound { .. }
                | Error::ColumnIndexOutOfBounds { .. }
                | Error::ColumnNotFound(_)
                | Error::ColumnDecode { .. }
                | Error::Encode(_)
                | Error::Decode(_),
            ) => false,
            Some(_) => true,
            None => matches!(error, DbErr::ConnectionAcquire(_) | DbErr::Conn(_)),
        }
    }
}

/// Stubs for builds without a database driver, which compile but can't connect. They let a library leave the choice of
/// driver to the application.
#[cfg(not(any(feature = "mysql", feature = "postgres", feature = "sqlite")))]
mod driver {
    pub(super) fn code(_: &sea_orm::DbErr) -> Option<super::Code> {
        None
    }

    pub(super) fn full_code(_: &sea_orm::DbErr) -> Option<String> {
        None
    }

    pub(super) fn is_disconnected(_: &sea_orm::DbErr) -> bool {
        true
    }

    pub(super) fn is_from_pooler(_: &sea_orm::DbErr) -> bool {
        false
    }

    pub(super) fn ends_session(_: &sea_orm::DbErr) -> bool {
        false
    }
}

fn postgres_fault(state: &str) -> Fault {
    match state {
        // undefined_table, undefined_column, invalid_schema_name
        "42P01" | "42703" | "3F000" => Fault::Schema,
        // insufficient_privilege
        "42501" => Fault::Denied,
        // invalid_sql_statement_name, duplicate_prepared_statement, protocol_violation (other parameters)
        "26000" | "42P05" | "08P01" => Fault::Pooler,
        // serialization_failure, deadlock_detected, lock_not_available, query_canceled (statement_timeout)
        "40001" | "40P01" | "55P03" | "57014" => Fault::Conflict,
        // admin_shutdown, crash_shutdown, cannot_connect_now, database_dropped, idle_session_timeout,
        // idle_in_transaction_session_timeout, read_only_sql_transaction
        // (a standby)
        "57P01" | "57P02" | "57P03" | "57P04" | "57P05" | "25P03" | "25006" => Fault::Unavailable,
        // connection_exception, insufficient_resources
        code if code.starts_with("08") || code.starts_with("53") => Fault::Unavailable,
        _ => Fault::Other,
    }
}

fn sqlite_fault(code: u16) -> Fault {
    match code {
        // SQLITE_ERROR: our statements are tested, so the schema must be wrong.
        1 => Fault::Schema,
        // SQLITE_BUSY, SQLITE_LOCKED
        5 | 6 => Fault::Conflict,
        // SQLITE_READONLY
        8 => Fault::Denied,
        // SQLITE_IOERR, SQLITE_FULL, SQLITE_CANTOPEN
        10 | 13 | 14 => Fault::Unavailable,
        _ => Fault::Other,
    }
}

fn mysql_fault(number: u16) -> Fault {
    match number {
        // unknown database, unknown column, no such table
        1049 | 1054 | 1146 => Fault::Schema,
        // denied: a database, a table, a column, an action
        1044 | 1142 | 1143 | 1227 => Fault::Denied,
        // lock wait timeout, deadlock, record has changed since last read, query interrupted, query timeout (MySQL,
        // MariaDB)
        1205 | 1213 | 1020 | 1317 | 3024 | 1969 => Fault::Conflict,
        // too many connections (of a user), not ready (Galera), shutdown in progress, table full, read-only, connection
        // killed, gone or lost, disconnected while idle
        1040 | 1203 | 1047 | 1053 | 1114 | 1290 | 1836 | 1927 | 2006 | 2013 | 4031 => Fault::Unavailable,
        _ => Fault::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_of_sqlite_codes_do_not_matter() {
        for (code, fault) in [
            ("5", Fault::Conflict),
            // SQLITE_BUSY_SNAPSHOT, SQLITE_IOERR_WRITE, SQLITE_READONLY_DIRECTORY
            ("517", Fault::Conflict),
            ("778", Fault::Unavailable),
            ("1544", Fault::Denied),
            // Not SQLite's.
            ("40001", Fault::Conflict),
            ("42501", Fault::Denied),
        ] {
            let found = match driver::parsed(code) {
                Code::Sqlite(code) => sqlite_fault(code),
                Code::Postgres(state) => postgres_fault(&state),
                Code::MySql(_) => unreachable!("MySQL's numbers aren't parsed"),
            };
            assert_eq!(found, fault, "{code}");
        }
    }
}
