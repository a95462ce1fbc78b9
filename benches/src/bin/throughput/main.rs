//! Compares this library with the same raw statements and with other libraries on PostgreSQL:
//!
//! `cargo run --release -p outbox-benches --bin throughput -- URL [SCENARIOS] [ROUNDS] [ROWS] [SECONDS]`
//!
//! On MariaDB and SQLite it measures this library alone. Two processes can't share a SQLite file, so leave out `s4` and `s6`.
//! Each run creates a new database, so the login needs that privilege. SCENARIOS is a comma-separated list:
//!
//! | | |
//! | --- | --- |
//! | `s1` | save a row with one event, or with five, with 4 producers; a quarter of the rows |
//! | `s2` | drain a backlog |
//! | `s3` | latency from commit to handler at 200 events per second |
//! | `s4` | two processes drain a quarter of the rows, and one is killed after a third; leases of 3 seconds |
//! | `s5` | `s3` with one event in a hundred that always fails, and is dead after three attempts |
//! | `s6` | two workers drain a quarter of the rows with a hundred ordering keys; counts events out of order |
//! | `s7` | `s2` while an old snapshot is open |
//! | `s8` | `s3` with a hundred ordering keys, one of which has a sleeping handler; this library only |
//! | `usual` | the usual workload: ordered events of 1 kB from 1,000 aggregates, and a handler that writes a row |
//! | `one` | the same for one aggregate, with half of the rows |
//!
//! With `@` and milliseconds behind a scenario, as in `usual@1`, a proxy adds this time to each request, and counts them.
//!
//! The programs of the other libraries are built first, each with its own lockfile. Those that don't build are reported
//! as missing. To build only some, name their folders in `benches/peers`: `PEERS=gears,release`.

// This program prints its results.
#![allow(clippy::print_stdout)]

mod child;
mod delay;
mod kill;
mod server;
mod subject;
mod table;

use outbox_benches::proxy;
use server::Server;
use std::time::Duration;
use subject::{Size, Subject};

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if arguments[0] == "--as" {
        let url = std::env::var("DATABASE_URL").expect("DATABASE_URL");
        return child::run(&arguments[1], &url, &arguments[2..]).await;
    }
    let number =
        |n: usize, default: usize| arguments.get(n).map_or(default, |text| text.parse().expect("a number"));
    let scenarios = arguments.get(1).map_or("usual@1,one@2,s1,s2,s3,s4,s5,s6,s7,s8", String::as_str);
    let size = Size { rounds: number(2, 5), rows: number(3, 20_000), seconds: number(4, 10) };
    let mut server = Server::connect(&arguments[0]).await;
    let peers = if server.is_postgres() { Subject::peers() } else { Vec::new() };
    for scenario in scenarios.split(',') {
        let (scenario, delay) =
            scenario.split_once('@').map_or((scenario, None), |(name, ms)| (name, Some(ms)));
        server.set_delay(delay.map(|ms| Duration::from_millis(ms.parse().expect("milliseconds"))));
        run(&server, scenario, &peers, size).await;
    }
}

async fn run(server: &Server, scenario: &str, peers: &[Subject], size: Size) {
    let mut subjects = Subject::of(scenario, peers, size);
    subjects.retain(|subject| server.is_postgres() || subject.runs_everywhere());
    let mut results: Vec<Result<Vec<_>, String>> = subjects.iter().map(|_| Ok(Vec::new())).collect();
    for round in 0..size.rounds {
        // Alternates the direction, so that no subject always runs after the same one.
        let mut order: Vec<_> = (0..subjects.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for n in order {
            let subject = &subjects[n];
            let result = match scenario {
                "s4" => kill::run(server, subject).await,
                _ => server.run(subject, scenario == "s7").await,
            };
            match (result, &mut results[n]) {
                (Ok(measured), result) => {
                    println!("{scenario} round {round}: {:<34} {}", subject.name, table::line(&measured));
                    match result {
                        Ok(rounds) => rounds.push(measured),
                        Err(_) => *result = Ok(vec![measured]),
                    }
                }
                (Err(why), result) => {
                    println!("{scenario} round {round}: {:<34} {why}", subject.name);
                    assert!(!subject.is_own(), "{}: {why}", subject.name);
                    // Keeps the results of other rounds.
                    if result.as_ref().is_ok_and(Vec::is_empty) {
                        *result = Err(why);
                    }
                }
            }
        }
    }
    table::print(scenario, &subjects, &results);
}
