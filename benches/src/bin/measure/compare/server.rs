//! The database server, and the cost of a run.

use super::subject::Subject;
use outbox_benches::delay::Delay;
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, Statement};
use std::{collections::BTreeMap, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

/// Results of a run by name: those of the program, and the cost per event for the database.
pub(crate) type Measured = BTreeMap<String, f64>;

pub(crate) struct Server {
    db: DatabaseConnection,
    url: String,
    delay: Option<Delay>,
}

/// The new database of a run.
pub(crate) struct Fresh {
    pub(crate) url: String,
    /// Connection to this database.
    pub(crate) db: DatabaseConnection,
}

/// Time limit of a run.
const PATIENCE: Duration = Duration::from_mins(10);

impl Server {
    pub(crate) async fn connect(url: &str) -> Self {
        let db = connect(url).await.expect("a database");
        Self { db, url: url.to_owned(), delay: None }
    }

    /// Puts a proxy between the next subjects and the server. SQLite has none.
    pub(crate) fn set_delay(&mut self, round_trip: Option<Duration>) {
        let has_server = self.db.get_database_backend() != DbBackend::Sqlite;
        self.delay = round_trip.filter(|_| has_server).map(|round_trip| Delay::start(&self.url, round_trip));
    }

    pub(crate) fn is_postgres(&self) -> bool {
        self.db.get_database_backend() == DbBackend::Postgres
    }

    /// Creates an empty database, next to that of the URL.
    pub(crate) async fn fresh(&self) -> Result<Fresh, String> {
        let create: &[&str] = match self.db.get_database_backend() {
            DbBackend::Postgres => &[
                "DROP DATABASE IF EXISTS outbox_bench WITH (FORCE)",
                "CREATE DATABASE outbox_bench",
                "CHECKPOINT",
            ],
            DbBackend::MySql => &["DROP DATABASE IF EXISTS outbox_bench", "CREATE DATABASE outbox_bench"],
            _ => &[],
        };
        for sql in create {
            self.db.execute_unprepared(sql).await.map_err(text)?;
        }
        let (start, _) = self.url.rsplit_once('/').ok_or("the URL names no database")?;
        let mut url = format!("{start}/outbox_bench");
        if create.is_empty() {
            let file = url.trim_start_matches("sqlite://");
            for end in ["", "-wal", "-shm"] {
                drop(std::fs::remove_file(format!("{file}{end}")));
            }
            url += "?mode=rwc";
        }
        let db = connect(&url).await.map_err(text)?;
        Ok(Fresh { url, db })
    }

    /// Runs a subject in a new database.
    pub(crate) async fn run(&self, subject: &Subject) -> Result<Measured, String> {
        let fresh = self.fresh().await?;
        let url = self.delay.as_ref().map_or_else(|| fresh.url.clone(), |delay| delay.url(&fresh.url));
        let mut program = Program::start(subject, &subject.arguments, &url)?;
        program.until_ready().await?;
        if subject.is_sustained() {
            // The tables are aged, and no event is waiting.
            for sql in ["ANALYZE", "CHECKPOINT"] {
                fresh.db.execute_unprepared(sql).await.map_err(text)?;
            }
        }
        let wal_before = self.wal_bytes().await;
        self.delay.as_ref().map(Delay::take_requests);
        program.go().await?;
        let mut measured =
            timeout(PATIENCE, program.answer()).await.map_err(|_| "has not ended after ten minutes")??;
        #[allow(clippy::cast_precision_loss)] // Small counts.
        let events = subject.events as f64;
        let requests = self.delay.as_ref().map(|delay| f64::from(delay.take_requests()) / events);
        measured.extend(requests.map(|requests| ("requests".to_owned(), requests)));
        measured.insert("wal".to_owned(), (self.wal_bytes().await - wal_before) / events);
        if !program.child.wait().await.map_err(text)?.success() {
            return Err("it failed after its answer".to_owned());
        }
        if subject.is_sustained() {
            let saved = number(&fresh.db, "SELECT count(*) FROM bench_orders").await;
            let written = number(&fresh.db, "SELECT count(*) FROM bench_effects").await;
            let handled = number(&fresh.db, "SELECT count(DISTINCT order_id) FROM bench_effects").await;
            measured.insert("lost".to_owned(), saved * f64::from(subject.handlers()) - handled);
            measured.insert("twice".to_owned(), written - handled);
        }
        Ok(measured)
    }

    /// What the whole server has written to its write-ahead log so far.
    async fn wal_bytes(&self) -> f64 {
        if !self.is_postgres() {
            return f64::NAN;
        }
        number(&self.db, "SELECT pg_current_wal_insert_lsn() - '0/0'").await
    }
}

/// A running program.
pub(crate) struct Program {
    pub(crate) child: Child,
    pub(crate) lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    pub(crate) fn start(subject: &Subject, arguments: &[String], url: &str) -> Result<Self, String> {
        let mut child = Command::new(subject.program.as_ref().ok_or("is not built")?)
            .args(&subject.start)
            .args(arguments)
            .env("DATABASE_URL", url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(text)?;
        let lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
        Ok(Self { child, lines })
    }

    async fn line(&mut self) -> Result<String, String> {
        let line = self.lines.next_line().await.ok().flatten().ok_or("it ended early")?;
        match line.strip_prefix("cannot ") {
            Some(why) => Err(format!("cannot: {why}")),
            None => Ok(line),
        }
    }

    pub(crate) async fn until_ready(&mut self) -> Result<(), String> {
        while self.line().await? != "ready" {}
        Ok(())
    }

    pub(crate) async fn go(&mut self) -> Result<(), String> {
        let mut input = self.child.stdin.take().ok_or("no input")?;
        input.write_all(b"go\n").await.map_err(text)
    }

    async fn answer(&mut self) -> Result<Measured, String> {
        let line = loop {
            let line = self.line().await?;
            if line.starts_with("answer ") {
                break line;
            }
        };
        let words: Vec<_> = line.split(' ').skip(1).collect();
        let pair = |pair: &[&str]| Some((pair[0].to_owned(), pair.get(1)?.parse().ok()?));
        Ok(words.chunks(2).filter_map(pair).collect())
    }
}

async fn connect(url: &str) -> Result<DatabaseConnection, sea_orm::DbErr> {
    let mut options = ConnectOptions::new(url);
    options.max_connections(2).sqlx_logging(false);
    Database::connect(options).await
}

pub(crate) async fn number(db: &DatabaseConnection, sql: &str) -> f64 {
    let backend = db.get_database_backend();
    let double = if backend == DbBackend::MySql { "double" } else { "double precision" };
    let sql = format!("SELECT CAST(({sql}) AS {double})");
    let row = db.query_one_raw(Statement::from_string(backend, sql)).await;
    row.expect("an answer").expect("a row").try_get_by_index(0).expect("a number")
}

#[allow(clippy::needless_pass_by_value)] // It is given to `map_err`.
fn text(error: impl ToString) -> String {
    error.to_string()
}
