//! Runs `tests/upgrades/programs`, built with the last release or with the current crates.

use super::history::releases;
use outbox_seaorm::{SeaOrmStore, TableNames};
use outbox_tests::{
    command::{Finished, finish},
    database::{Backend, TestDatabase},
    process::program,
    wait::TIMEOUT,
};
use sea_orm::{ConnectionTrait, Statement};
use std::{path::PathBuf, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, Command},
};

pub(super) const FORMAT_1: &str = "bcb0571";
pub(super) const FORMAT_2: &str = "1ce79b0";
pub(super) const CURRENT: &str = "current";
pub(super) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The release whose service `scripts/release.sh build` builds.
pub(super) fn last_release() -> &'static str {
    releases().last().unwrap()
}

/// The directory with the `source` and the `service` of a release.
pub(super) fn home(release: &str) -> PathBuf {
    let home = program("../services").join(release);
    assert!(home.join("service").exists(), "release {release} isn't built; run ./scripts/release.sh build");
    home
}

/// One set of tables in a test's database.
#[derive(Clone, Copy)]
pub(super) struct Site<'a> {
    pub(super) database: &'a TestDatabase,
    pub(super) schema: &'static str,
    pub(super) prefix: &'static str,
}

impl<'a> Site<'a> {
    /// Also empties `calls`.
    pub(super) async fn new(database: &'a TestDatabase, prefix: &str) -> Self {
        let site = Self { database, schema: "", prefix: prefix.to_owned().leak() };
        let id = if database.backend == Backend::Sqlite { "INTEGER" } else { "SERIAL" };
        site.execute(&format!(
            "CREATE TABLE IF NOT EXISTS calls (id {id} PRIMARY KEY, handler TEXT, label TEXT, relay TEXT)"
        ))
        .await;
        site.execute("DELETE FROM calls").await;
        site
    }

    pub(super) fn tables(self) -> TableNames {
        let tables = TableNames::new().prefix(self.prefix);
        if self.schema.is_empty() { tables } else { tables.schema(self.schema) }
    }

    pub(super) fn store(self) -> SeaOrmStore {
        self.tables().store(self.database.db.clone())
    }

    pub(super) fn quoted(self, name: &str) -> String {
        let quote = if self.database.backend == Backend::MySql { "`" } else { "\"" };
        format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
    }

    pub(super) fn table(self, name: &str) -> String {
        let table = self.quoted(&format!("{}{name}", self.prefix));
        if self.schema.is_empty() { table } else { format!("{}.{table}", self.quoted(self.schema)) }
    }

    pub(super) async fn execute(self, sql: &str) {
        self.database.db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{error}: {sql:.300}"));
    }

    /// The first column of a query.
    pub(super) async fn texts(self, sql: &str) -> Vec<String> {
        let db = &self.database.db;
        let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap();
        rows.iter().map(|row| row.try_get_by_index(0).unwrap()).collect()
    }

    pub(super) async fn migrate(self) {
        self.tables().migrate(&self.database.db).await.unwrap();
    }

    fn command(self, build: &str, action: &str) -> Command {
        let mut command =
            Command::new(if build == CURRENT { program("service") } else { home(build).join("service") });
        command.args([action, &self.database.url, self.schema, self.prefix, build]).kill_on_drop(true);
        command
    }

    pub(super) async fn run(self, build: &str, action: &str) -> Finished {
        finish(self.command(build, action)).await
    }

    pub(super) fn serve(self, build: &str) -> Serving {
        self.start(build, "serve")
    }

    pub(super) fn start(self, build: &str, action: &str) -> Serving {
        Serving(self.command(build, action).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }
}

/// A service with a running relay.
pub(super) struct Serving(Child);

impl Serving {
    /// Returns when the service has committed the event.
    pub(super) async fn save(&mut self, label: &str) {
        let (line, mut answer) = (format!("{label}\n"), String::new());
        self.0.stdin.as_mut().unwrap().write_all(line.as_bytes()).await.unwrap();
        let mut output = BufReader::new(self.0.stdout.as_mut().unwrap());
        tokio::time::timeout(TIMEOUT, output.read_line(&mut answer)).await.expect("the save ends").unwrap();
        assert_eq!(answer, line, "the save has failed");
    }

    pub(super) async fn stop(mut self) {
        // `wait` closes the input.
        assert!(tokio::time::timeout(TIMEOUT, self.0.wait()).await.unwrap().unwrap().success());
    }
}
