//! Measures large tables and high load on PostgreSQL:
//!
//! `cargo run --release -p outbox-benches --bin growth -- URL [PARTS] [ROWS] [EVENTS] [SECONDS]`
//!
//! PARTS is a comma-separated list; the default is all of them:
//!
//! | part | measures | default |
//! | --- | --- | --- |
//! | `claims` | pages read by a claim in a table with many other rows | 5,000,000 rows |
//! | `memory` | peak memory of a relay with a large backlog | a fifth of the rows |
//! | `snapshot` | pages read by a claim while an old snapshot is open | 100,000 events |
//! | `purge` | latency at 500 events per second during a purge | 20 seconds |
//! | `scale` | time and memory of a relay with ten times the backlog, keys, handlers or tenants; on any database | a fifth of the events |
//! | `wakeups` | saves by 64 writers, with and without notifying other processes | a tenth of the events per round |
//!
//! The program empties the outbox of the database. Five million rows take three gigabytes.

// This program prints its results.
#![allow(clippy::print_stdout)]

mod claims;
mod pages;
mod purge;
mod scale;
mod snapshot;
mod wakeups;

use outbox_benches::{Backlog, append, connect, drain, fill};
use sea_orm::DatabaseConnection;

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let number =
        |n: usize, default: usize| arguments.get(n).map_or(default, |text| text.parse().expect("a number"));
    let url = arguments.first().expect("the URL of a database whose outbox may be emptied");
    let parts = arguments.get(1).map_or("claims,memory,snapshot,purge,scale,wakeups", String::as_str);
    if parts == "relay" {
        return scale::relay(url, [2, 3, 4].map(|n| number(n, 0))).await;
    }
    let (rows, events, seconds) = (number(2, 5_000_000), number(3, 100_000), number(4, 20));
    let db = connect(url).await;
    for part in parts.split(',') {
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        println!("\n{part}, load {}\n", load.trim());
        match part {
            "claims" => claims::run(&db, rows).await,
            "memory" => relay_memory(&db, rows / 5).await,
            "snapshot" => snapshot::run(&db, url, events).await,
            "purge" => purge::run(&db, events, seconds).await,
            "scale" => scale::run(&db, url, events / 5).await,
            "wakeups" => wakeups::run(url, events / 10).await,
            other => panic!("unknown part {other}"),
        }
    }
}

/// Target: 100 MB.
async fn relay_memory(db: &DatabaseConnection, rows: usize) {
    fill(db, Backlog::Unordered, 0).await;
    append(db, Backlog::Unordered, rows, 70).await;
    let before = memory();
    let rate = drain(db, 1, rows / 20).await;
    println!("a backlog of {rows}: {before} MiB before, {} MiB at most, {rate:.0} rows/s", memory());
}

/// Peak memory of this process, in MiB.
fn memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) / 1024
}
