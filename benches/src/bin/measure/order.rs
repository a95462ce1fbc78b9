//! Compares ordered with unordered delivery.

use crate::{Size, medians};
use outbox_benches::{Backlog, connect, drain, fill};

const BACKLOGS: [Backlog; 5] =
    [Backlog::Unordered, Backlog::Keys(1), Backlog::Keys(10), Backlog::Keys(1_000), Backlog::Keys(20_000)];

pub(crate) async fn run(url: &str, size: Size) {
    let (db, rows) = (connect(url).await, size.of(40_000));
    let mut rounds = vec![[0.0; BACKLOGS.len()]; size.rounds];
    for round in &mut rounds {
        for (backlog, rate) in BACKLOGS.iter().zip(round) {
            fill(&db, *backlog, rows).await;
            // Only half of the rows, so that there is always a backlog.
            *rate = drain(&db, 1, rows / 2).await;
        }
    }
    println!("| backlog | events/s | relative to unordered |\n| --- | ---: | ---: |");
    let rates = medians(&rounds);
    for (backlog, rate) in BACKLOGS.iter().zip(rates) {
        println!("| {} | {rate:.0} | {:.2} |", backlog.name(), rate / rates[0]);
    }
}
