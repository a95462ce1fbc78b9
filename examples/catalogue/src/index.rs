//! The search engine: SQLite's FTS5, in a file of its own. For another engine, replace `write`, `find` and `classify`.

use outbox_seaorm::{HandlerError, ResultExt};
use sea_orm::sqlx::ConnectOptions;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, RuntimeErr, Statement, Value,
    sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions},
};
use std::{path::Path, time::Duration};

const SQLITE_ERROR: i32 = 1;
const SQLITE_BUSY: i32 = 5;
const SQLITE_FULL: i32 = 13;
const SQLITE_CANTOPEN: i32 = 14;
const SQLITE_TOOBIG: i32 = 18;
const SQLITE_CONSTRAINT: i32 = 19;

/// The searchable texts of a product.
pub struct Document {
    pub id: i32,
    pub name: String,
    pub brand: String,
}

#[derive(Clone)]
pub struct Index(pub DatabaseConnection);

impl Index {
    /// Opens the file, which the replicas on one machine can share.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, DbErr> {
        let options = SqliteConnectOptions::new()
            .filename(file)
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .busy_timeout(Duration::from_secs(20))
            .disable_statement_logging();
        let pool = SqlitePoolOptions::new().max_connections(1).connect_with(options).await;
        let db =
            DatabaseConnection::from(pool.map_err(|error| DbErr::Conn(RuntimeErr::SqlxError(error.into())))?);
        db.execute_unprepared("CREATE VIRTUAL TABLE IF NOT EXISTS documents USING fts5(name, brand)").await?;
        Ok(Self(db))
    }

    /// Replaces some documents and removes others, with one request for each. Repeating the call changes nothing.
    pub async fn write(&self, documents: Vec<Document>, removed: Vec<i32>) -> Result<(), HandlerError> {
        if !documents.is_empty() {
            let rows = vec!["(?, ?, ?)"; documents.len()].join(", ");
            let sql = format!("REPLACE INTO documents (rowid, name, brand) VALUES {rows}");
            let values =
                documents.into_iter().flat_map(|own| [own.id.into(), own.name.into(), own.brand.into()]);
            classify(self.0.execute_raw(statement(&sql, values)).await)?;
        }
        if !removed.is_empty() {
            let sql =
                format!("DELETE FROM documents WHERE rowid IN ({})", vec!["?"; removed.len()].join(", "));
            classify(self.0.execute_raw(statement(&sql, removed.into_iter().map(Value::from))).await)?;
        }
        Ok(())
    }

    /// Returns the newest products that have a word beginning with each word of the text.
    pub async fn find(&self, text: &str, limit: u32) -> Result<Vec<i32>, DbErr> {
        // In quotes, a user's `OR`, `-` or `name:` is text, and not syntax of FTS5.
        let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
        let query: Vec<_> = words.map(|word| format!("\"{}\"*", word.replace('"', "\"\""))).collect();
        if query.is_empty() {
            return Ok(Vec::new());
        }
        let sql = "SELECT rowid FROM documents WHERE documents MATCH ? ORDER BY rowid DESC LIMIT ?";
        let rows = self.0.query_all_raw(statement(sql, [query.join(" ").into(), limit.into()])).await?;
        rows.iter().map(|row| row.try_get_by_index(0)).collect()
    }
}

/// Distinguishes a rejected document from an outage. An outage makes the whole batch wait, so it must never be the class of an
/// error that one document can cause. After any other error, the relay calls the handler with each event separately.
fn classify<T>(result: Result<T, DbErr>) -> Result<T, HandlerError> {
    match result.as_ref().err().and_then(result_code) {
        Some(SQLITE_TOOBIG | SQLITE_CONSTRAINT) => result.terminal(),
        // A missing table is an `SQLITE_ERROR`. Without a code, the pool has no connection.
        Some(SQLITE_ERROR | SQLITE_BUSY | SQLITE_FULL | SQLITE_CANTOPEN) | None => result.unavailable(),
        Some(_) => Ok(result?),
    }
}

/// Returns SQLite's primary result code, which is the lowest byte of the extended one.
fn result_code(error: &DbErr) -> Option<i32> {
    let (DbErr::Conn(RuntimeErr::SqlxError(error)) | DbErr::Exec(RuntimeErr::SqlxError(error))) = error
    else {
        return None;
    };
    Some(error.as_database_error()?.code()?.parse::<i32>().ok()? & 0xFF)
}

fn statement(sql: &str, values: impl IntoIterator<Item = Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Sqlite, sql, values)
}
