//! Compares this library with bare statements and with other libraries on PostgreSQL. On other databases, it measures this
//! library alone. Each run creates a database, so the login needs that privilege.
//!
//! The argument is a list of scenarios, separated by commas:
//!
//! | | |
//! | --- | --- |
//! | `usual` | the usual workload: ordered events of 1 kB from 1,000 aggregates, and a handler that writes a row |
//! | `one` | the same for one aggregate |
//! | `save` | four producers save a row with its events, while nothing is delivered |
//! | `insert` | the same for a plain `insert` and for `#[on_save]`, with the time of one call |
//! | `sustained` | the highest rate at which rows are saved and their events handled, and the latency at 400 a second; PostgreSQL only |
//! | `light` | requests and latency at 0, 1 and 10 events a second, with default settings; write `light@0` to count requests |
//! | `order` | two workers drain a backlog with a hundred ordering keys; counts events out of order |
//! | `latency` | the time from commit to handler at 200 events a second |
//! | `failing` | the same for healthy events, while one event in a hundred fails or hangs |
//! | `crash` | two processes drain a backlog, and one is killed after a third; leases of 3 seconds |
//!
//! With `@` and milliseconds behind a scenario, as in `usual@1`, a proxy adds this time to each request, and counts them.
//!
//! The programs of the other libraries are built first, with their own lock file. Those that don't build are reported
//! as missing. To build only some, name their files in `benches/peers`: `PEERS=gears`.

mod child;
mod kill;
mod server;
mod subject;
mod sustained;
mod table;

use crate::Size;
use server::Server;
use std::time::Duration;
use subject::Subject;

/// The first argument with which this program is a subject.
pub(crate) const SUBJECT: &str = "subject";

pub(crate) async fn run_subject(arguments: &[String]) {
    let url = std::env::var("DATABASE_URL").expect("DATABASE_URL");
    child::run(&arguments[0], &url, &arguments[1..]).await;
}

pub(crate) async fn run(url: &str, scenarios: &str, size: Size) {
    let mut server = Server::connect(url).await;
    let peers = if server.is_postgres() { Subject::peers() } else { Vec::new() };
    for scenario in scenarios.split(',') {
        let (scenario, delay) =
            scenario.split_once('@').map_or((scenario, None), |(name, ms)| (name, Some(ms)));
        server.set_delay(delay.map(|ms| Duration::from_millis(ms.parse().expect("milliseconds"))));
        compare(&server, scenario, &peers, size).await;
    }
}

async fn compare(server: &Server, scenario: &str, peers: &[Subject], size: Size) {
    let mut subjects = Subject::of(scenario, peers, size);
    subjects.retain(|subject| server.is_postgres() || subject.runs_everywhere());
    if let Ok(part) = std::env::var("SUBJECTS") {
        subjects.retain(|subject| part.split('|').any(|end| subject.name.ends_with(end)));
    }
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
                "crash" => kill::run(server, subject).await,
                _ => server.run(subject).await,
            };
            match (result, &mut results[n]) {
                (Ok(measured), Ok(rounds)) => rounds.push(measured),
                (Ok(measured), result) => *result = Ok(vec![measured]),
                (Err(why), result) => {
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
