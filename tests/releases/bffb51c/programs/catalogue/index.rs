//! The search engine: SQLite's FTS5, in a file of its own. For another engine, replace `write` and `find`.

use sea_orm::sqlx::ConnectOptions;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DbBackend, DbErr, RuntimeErr, Statement, Value,
    sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions},
};
use std::{path::Path, time::Duration};

/// The searchable texts of a product.
pub struct Document {
    pub name: String,
    pub brand: String,
}

#[derive(Clone)]
pub struct Index(DatabaseConnection);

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

    /// Replaces the document of a product, or removes it. Repeating the call changes nothing.
    pub async fn write(&self, id: i32, document: Option<Document>) -> Result<(), DbErr> {
        let write = match document {
            Some(Document { name, brand }) => statement(
                "REPLACE INTO documents (rowid, name, brand) VALUES (?, ?, ?)",
                [id.into(), name.into(), brand.into()],
            ),
            None => statement("DELETE FROM documents WHERE rowid = ?", [id.into()]),
        };
        self.0.execute_raw(write).await.map(drop)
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

fn statement(sql: &str, values: impl IntoIterator<Item = Value>) -> Statement {
    Statement::from_sql_and_values(DbBackend::Sqlite, sql, values)
}
