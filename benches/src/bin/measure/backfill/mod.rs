//! The rate of a backfill, the delay that it causes for live changes, and its cost in memory and on disk.
//!
//! The argument is `handlers`, `growth`, or the address of Kafka after `kafka://`. Each run replaces the database `outbox_bench`.

mod debezium;
mod handled;
mod kafka;
mod table;

use crate::{Size, medians};
use handled::{Case, Figures, Handler, Scan, measure};
use outbox_benches::usage::peak_memory;
use std::time::Duration;
use table::NAME_BYTES;

pub(crate) async fn run(url: &str, argument: &str, size: Size) {
    match (argument, argument.strip_prefix("kafka://")) {
        ("handlers", _) => compare_handlers(url, size).await,
        ("growth", _) => compare_sizes(url, size).await,
        (_, Some(brokers)) => kafka::compare(url, brokers, rows(size, 30_000), size.rounds).await,
        _ => panic!("the argument must be `handlers`, `growth` or `kafka://HOST:PORT`, not {argument:?}"),
    }
}

fn rows(size: Size, usual: usize) -> i32 {
    size.of(usual).try_into().expect("fewer rows")
}

fn usual_case(rows: i32) -> Case {
    Case { scan: Scan::Backfill, handler: Handler::Batch(2), rows, name_bytes: NAME_BYTES }
}

async fn compare_handlers(url: &str, size: Size) {
    let of = |usual| usual_case(rows(size, usual));
    let cases = [
        ("a transaction for each row, batches", Case { scan: Scan::TransactionForEachRow, ..of(4_000) }),
        ("batches", of(20_000)),
        ("batches with `Tx`", Case { handler: Handler::BatchWithTx, ..of(20_000) }),
        ("batches, rows of 1 kB", Case { name_bytes: 1_000, ..of(20_000) }),
        ("batches that take 200 ms", Case { handler: Handler::Batch(200), ..of(4_000) }),
        ("independent", Case { handler: Handler::Independent, ..of(20_000) }),
        ("ordinary", Case { handler: Handler::Ordinary, ..of(20_000) }),
    ];
    let mut results = cases.map(|_| Vec::new());
    for _ in 0..size.rounds {
        for ((_, case), rounds) in cases.iter().zip(&mut results) {
            rounds.push(Box::pin(measure(url, *case)).await);
        }
    }

    println!(
        "| handler | rows/s | range | ratio | live change: median, ms | longest, ms | bytes for each row |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: |");
    for ((name, _), rounds) in cases.iter().zip(&results) {
        let figures = |(own, reference): (&Figures, &Figures)| {
            let ratio = own.rows_per_second / reference.rows_per_second;
            [own.rows_per_second, ratio, milliseconds(own.waits[own.waits.len() / 2]), own.bytes_per_row]
        };
        let [rate, ratio, wait, bytes] =
            medians(&rounds.iter().zip(&results[0]).map(figures).collect::<Vec<_>>());
        let range = range(rounds.iter().map(|round| round.rows_per_second));
        let longest = rounds.iter().map(longest_wait).fold(0.0, f64::max);
        println!("| {name} | {rate:.0} | {range} | {ratio:.1} | {wait:.0} | {longest:.0} | {bytes:.0} |");
    }
}

/// Has one round. The smaller table comes first, because the peak of a process's memory never falls.
async fn compare_sizes(url: &str, size: Size) {
    println!("| rows | rows/s | time for each row | longest live change, ms | MB | bytes for each row |");
    println!("| ---: | ---: | ---: | ---: | ---: | ---: |");
    let mut baseline = None;
    for rows in [rows(size, 100_000), rows(size, 1_000_000)] {
        let figures = Box::pin(measure(url, usual_case(rows))).await;
        let Figures { rows_per_second: rate, bytes_per_row: bytes, .. } = figures;
        let (time, longest) = (*baseline.get_or_insert(rate) / rate, longest_wait(&figures));
        println!("| {rows} | {rate:.0} | {time:.2} | {longest:.0} | {} | {bytes:.0} |", peak_memory());
    }
}

fn longest_wait(figures: &Figures) -> f64 {
    milliseconds(*figures.waits.last().expect("a live change"))
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}

/// Formats the lowest and the highest rate.
fn range(rates: impl Iterator<Item = f64> + Clone) -> String {
    format!("{:.0}–{:.0}", rates.clone().fold(f64::INFINITY, f64::min), rates.fold(0.0, f64::max))
}
