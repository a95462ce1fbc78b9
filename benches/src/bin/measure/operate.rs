//! The part `operate` on the SQL databases, and its bulk actions compared with the command of a release.

#[path = "../../../operate/mod.rs"]
mod jobs;

use crate::Size;
use jobs::{
    WeekStore,
    clients::Program,
    week::{BLOCKED_AFTER, ERROR, KINDS, PAYLOAD, RowState, SECONDS, TENANTS},
};
use outbox_benches::{analyze, connect, delay::Delay};
use outbox_core::OutboxOperator;
use outbox_seaorm::SeaOrmStore;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, TransactionTrait};
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// The first argument with which this program is the `outbox` command.
pub(crate) const COMMAND: &str = "outbox";

const TABLES: [&str; 5] =
    ["outbox", "outbox_attempts", "outbox_deliveries", "outbox_delivery_attempts", "outbox_keys"];

struct SqlWeek {
    db: DatabaseConnection,
    busy: Arc<Mutex<Duration>>,
}

/// Measures the jobs, or with the path of a release's command, compares with that.
pub(crate) async fn run(url: &str, release: Option<&String>, size: Size) {
    let mut week = SqlWeek { db: connect(url).await, busy: Arc::default() };
    let busy = week.busy.clone();
    week.db.set_metric_callback(move |statement| *busy.lock().expect("no panic") += statement.elapsed);
    let own = vec![std::env::current_exe().expect("a path").display().to_string(), COMMAND.to_owned()];
    if let Some(release) = release {
        return compare(&week, url, [vec![release.clone()], own]).await;
    }
    let rows = u32::try_from(size.of(500_000)).expect("fewer rows");
    jobs::run(&week, &Program { words: own, url: url.to_owned() }, size.rounds, rows).await;
}

/// The releases skip at most 1,000 rows with one command.
async fn compare(week: &SqlWeek, url: &str, programs: [Vec<String>; 2]) {
    let delay = Delay::start(url, Duration::from_millis(1));
    println!("| command | program | rows | rows/s at 1 ms | requests |\n| --- | --- | ---: | ---: | ---: |");
    for (name, words) in ["the release", "this build"].into_iter().zip(programs) {
        let program = Program { words, url: delay.url(url) };
        week.fill(20_000).await;
        for (command, done) in [
            ("replay --event week.invoice-due --limit 1000 --yes", ": replayed as "),
            ("skip --event week.mail-due --yes", ": skipped"),
        ] {
            let started = Instant::now();
            let rows = u32::try_from(program.run(command).0.matches(done).count()).expect("few rows");
            let rate = f64::from(rows) / started.elapsed().as_secs_f64();
            println!("| {command} | {name} | {rows} | {rate:.0} | {} |", delay.take_requests());
        }
    }
}

/// The command's own `main` would parse this program's first argument too.
pub(crate) async fn command(arguments: &[String]) {
    let arguments = [COMMAND].into_iter().chain(arguments.iter().map(String::as_str));
    outbox_cli::run(arguments, &mut outbox_cli::Console::stdio()).await;
}

impl SqlWeek {
    async fn execute(&self, sql: &str) {
        self.db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{error}: {sql:.300}"));
    }

    /// Returns the SQL for a time that is some seconds from now.
    fn time(&self, seconds: &str) -> String {
        match self.db.get_database_backend() {
            DbBackend::Postgres => format!("now() + ({seconds}) * interval '1 second'"),
            DbBackend::MySql => format!("UTC_TIMESTAMP(6) + INTERVAL ({seconds}) * 1000000 MICROSECOND"),
            _ => format!("strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now', ({seconds}) || ' seconds')"),
        }
    }

    fn insert(&self, rows: u32) -> String {
        let (message_id, json, divide) = match self.db.get_database_backend() {
            DbBackend::Postgres => ("lpad(to_hex(n), 32, '0')::uuid", "::json", "/"),
            DbBackend::MySql => ("UNHEX(LPAD(HEX(n), 32, '0'))", "", "DIV"),
            _ => ("unhex(printf('%032x', n))", "", "/"),
        };
        let digits = (0..10).map(|d| format!("SELECT {d} AS d")).collect::<Vec<_>>().join(" UNION ALL ");
        let places = 0..=(rows - 1).ilog10();
        let number: Vec<_> =
            places.clone().map(|place| format!("d{place}.d * {}", 10_u32.pow(place))).collect();
        let sources: Vec<_> = places.map(|place| format!("({digits}) AS d{place}")).collect();
        let kinds = KINDS.map(|(range, aggregate, event, state)| {
            format!(
                "SELECT {} AS first_place, {} AS next_place, '{aggregate}' AS noun, '{event}' AS name, '{}' AS status,
                    {} AS failed, {} AS postponed, {} AS blocked",
                range.start, range.end, state.status(), u8::from(state.has_failed()),
                u8::from(state.is_postponed()), u8::from(state == RowState::Blocked),
            )
        });
        let (stored, tomorrow) =
            (self.time(&format!("(n - {rows}) * ({SECONDS}.0 / {rows})")), self.time("86400"));
        let aggregate =
            format!("CASE WHEN noun = 'order' THEN n {divide} 4 ELSE n - blocked * {BLOCKED_AFTER} END");
        format!(
            "INSERT INTO outbox (message_id, event_type, event_version, aggregate_type, aggregate_id, ordering_key, ordered,
                headers, payload, payload_bytes, occurred_at, created_at, available_at, turn_at, status, attempts, finished_at,
                error_class, last_error, failing_since)
            SELECT {message_id}, name, 1, noun, concat('', {aggregate}), concat(noun, '/', {aggregate}), 1,
                concat('{{\"tenant\":\"t', ({aggregate}) % {TENANTS}, '\"}}'){json}, '{PAYLOAD}'{json}, {bytes}, {stored}, {stored},
                CASE WHEN postponed = 1 THEN {tomorrow} ELSE {stored} END,
                CASE WHEN postponed + blocked = 1 THEN {tomorrow} ELSE {stored} END,
                status, failed, CASE WHEN status <> 'pending' THEN {stored} END,
                CASE WHEN failed = 1 THEN 'timeout' END, CASE WHEN failed = 1 THEN '{ERROR}' END,
                CASE WHEN failed = 1 THEN {stored} END
            FROM (SELECT n, CASE WHEN n < {incident} OR n = {rows} THEN 99 ELSE n % 100 END AS place
                    FROM (SELECT 1 + {number} AS n FROM {sources}) AS numbers WHERE n <= {rows}) AS week
            JOIN ({kinds}) AS kinds ON place >= first_place AND place < next_place
            ORDER BY n",
            bytes = PAYLOAD.len(),
            incident = rows / 4 * 3,
            number = number.join(" + "),
            sources = sources.join(" CROSS JOIN "),
            kinds = kinds.join(" UNION ALL "),
        )
    }
}

impl WeekStore for SqlWeek {
    const LANGUAGE: &str = "sql";

    fn store(&self) -> impl OutboxOperator + 'static {
        SeaOrmStore::new(self.db.clone())
    }

    async fn fill(&self, rows: u32) {
        for table in TABLES {
            let empty = match self.db.get_database_backend() {
                DbBackend::Postgres => format!("TRUNCATE {table} RESTART IDENTITY"),
                DbBackend::MySql => format!("TRUNCATE {table}"),
                _ => format!("DELETE FROM {table}; DELETE FROM sqlite_sequence WHERE name = '{table}'"),
            };
            self.execute(&empty).await;
        }
        self.execute("DELETE FROM outbox_control WHERE kind NOT IN ('lock', 'version')").await;
        self.execute(&self.insert(rows)).await;
        let history = "INSERT INTO outbox_attempts
                (outbox_id, message_id, attempt, relay, error_class, error, fingerprint, first_failed_at, failed_at)
            SELECT id, message_id, 1, 'week', error_class, last_error, 1, failing_since, failing_since
              FROM outbox WHERE error_class IS NOT NULL";
        self.execute(history).await;
        analyze(&self.db).await;
    }

    async fn bare(&self, statement: &str) -> Duration {
        let tx = self.db.begin().await.expect("a transaction");
        let started = Instant::now();
        tx.execute_unprepared(statement).await.expect(statement);
        let time = started.elapsed();
        tx.rollback().await.expect("a rollback");
        if !statement.starts_with("SELECT") {
            analyze(&self.db).await;
        }
        time
    }

    fn take_busy_time(&self) -> Duration {
        std::mem::take(&mut self.busy.lock().expect("no panic"))
    }
}
