//! How long an operator waits for the command line beside many rows in each state.

use crate::Size;
use outbox_benches::{Backlog, analyze, fill};
use outbox_cli::{Console, Exit};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::{
    io::{Cursor, sink},
    time::{Duration, Instant},
};

const COMMANDS: [&str; 14] = [
    "status",
    "doctor",
    "events",
    "list",
    "list --live --limit 3",
    "list --status dead",
    "list --unresolved",
    "list --replayable --class timeout",
    "list --failed --event bench.order-placed",
    "list --key key-7",
    "list --key key-7 --live",
    "replay --class timeout --dry-run",
    "replay --older-than 1d --dry-run",
    "purge --older-than 7d --dry-run",
];

/// The slowest commands beside a million rows: a third each waits, is delivered and is a dead letter.
pub(crate) async fn commands(db: &DatabaseConnection, url: &str, size: Size) -> String {
    let rows = fill_each_state(db, size.of(10_000), 100).await;
    let mut slowest = Vec::new();
    for command in COMMANDS {
        let arguments = ["outbox", "--database-url", url].into_iter().chain(command.split(' '));
        let mut console =
            Console::new(Box::new(Cursor::new("")), Box::new(sink()), Box::new(std::io::stderr()), false);
        let started = Instant::now();
        let exit = outbox_cli::run(arguments, &mut console).await;
        assert!(matches!(exit, Exit::Success | Exit::Refused), "`outbox {command}`: {exit:?}");
        slowest.push((started.elapsed(), command));
    }
    slowest.sort_unstable();
    let slowest = slowest.iter().rev().filter(|(time, _)| *time > Duration::from_millis(100));
    let slowest: Vec<_> = slowest.map(|(time, command)| format!("`{command}` {time:.2?}")).collect();
    format!("{rows} rows; slower than 0.1 s: {}", slowest.join(", "))
}

/// Copies rows, which is faster than storing them one by one. Returns their number.
async fn fill_each_state(db: &DatabaseConnection, rows: usize, copies: usize) -> usize {
    fill(db, Backlog::Keys(1_000), rows).await;
    for copy in 1..copies {
        let (status, finished_at, error) = [
            ("pending", "NULL", "NULL"),
            ("dispatched", "created_at", "NULL"),
            ("dead", "created_at", "'timeout'"),
        ][copy % 3];
        let message_id = format!("lpad(to_hex(id + {}), 32, '0')::uuid", copy * 100_000_000);
        let sql = format!(
            "INSERT INTO outbox (message_id, event_type, event_version, ordering_key, ordered, payload,
                payload_bytes, headers, occurred_at, status, finished_at, error_class, last_error)
            SELECT {message_id}, event_type, event_version, ordering_key, ordered, payload,
                payload_bytes, headers, occurred_at, '{status}', {finished_at}, {error}, {error}
            FROM outbox WHERE replay = 0 ORDER BY id LIMIT {rows}"
        );
        db.execute_unprepared(&sql).await.expect("copies");
    }
    analyze(db).await;
    rows * copies
}
