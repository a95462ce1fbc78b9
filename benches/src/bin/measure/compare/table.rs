//! Prints the medians of all rounds.

use super::{server::Measured, subject::Subject};

/// Columns of a scenario: heading, name and decimal places.
type Column = (&'static str, &'static str, usize);

const RATE: Column = ("events/s", "rate", 0);
const START: Column = ("ms to the first event", "start", 0);
const REQUESTS: Column = ("requests for each event", "requests", 2);
const WAL: Column = ("WAL bytes for each event", "wal", 0);

fn columns(scenario: &str) -> &'static [Column] {
    match scenario {
        "latency" | "failing" => &[("p50 ms", "p50", 1), ("p99 ms", "p99", 1)],
        "light" => &[("requests/s", "requests", 0), ("p50 ms", "p50", 1), ("p99 ms", "p99", 1)],
        "crash" => &[
            ("seconds from the kill until all are handled", "settled", 2),
            ("handled twice", "twice", 0),
            ("lost", "lost", 0),
        ],
        "order" => &[RATE, START, ("out of order", "inversions", 0), WAL],
        "sustained" => &[
            RATE,
            ("p50 ms at 400/s", "p50", 1),
            ("p99 ms at 400/s", "p99", 1),
            ("handled twice", "twice", 0),
            ("lost", "lost", 0),
        ],
        "insert" => &[("ms for each", "each", 1), REQUESTS],
        "save" => &[("saves/s", "rate", 0), REQUESTS, WAL],
        _ => &[RATE, START, REQUESTS, WAL],
    }
}

/// Prints medians, and the spread of the first column.
pub(crate) fn print(scenario: &str, subjects: &[Subject], results: &[Result<Vec<Measured>, String>]) {
    let columns = columns(scenario);
    let (title, first, digits) = columns[0];
    println!("{scenario}\n");
    let headings: Vec<_> = columns.iter().map(|(heading, ..)| *heading).collect();
    println!("| subject | {} | spread of {title} |", headings.join(" | "));
    println!("| ---{} |", " | ---:".repeat(columns.len() + 1));
    for (subject, result) in subjects.iter().zip(results) {
        let rounds = match result {
            Ok(rounds) if !rounds.is_empty() => rounds,
            Ok(_) => {
                println!("| {} | not measured{} |", subject.name, " |".repeat(columns.len()));
                continue;
            }
            Err(why) => {
                println!("| {} | {why}{} |", subject.name, " |".repeat(columns.len()));
                continue;
            }
        };
        let cell = |&(_, name, digits): &Column| {
            spread(rounds, name)
                .map(|[_, median, _]| median)
                .filter(|value| value.is_finite())
                .map_or("-".to_owned(), |value| format!("{value:.digits$}"))
        };
        let cells: Vec<_> = columns.iter().map(cell).collect();
        let [least, _, most] = spread(rounds, first).unwrap_or([f64::NAN; 3]);
        println!("| {} | {} | {least:.digits$}–{most:.digits$} |", subject.name, cells.join(" | "));
    }
    println!();
}

/// Minimum, median and maximum.
fn spread(rounds: &[Measured], name: &str) -> Option<[f64; 3]> {
    let mut all: Vec<_> = rounds.iter().filter_map(|one| one.get(name).copied()).collect();
    all.sort_by(f64::total_cmp);
    Some([*all.first()?, all[all.len() / 2], *all.last()?])
}
