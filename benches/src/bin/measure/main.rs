//! The measurements of `RESULTS.md`. `benches/run.sh` starts their servers, and calls this program:
//!
//! `measure PART ROUNDS PERCENT DATABASE_URL [ARGUMENT]`
//!
//! Each part is a module, prints its tables, and empties the outbox of the database. With a PERCENT below 100, it has less work.
//! They are one program because an optimised build of the relay takes minutes.

// This program prints its results.
#![allow(clippy::print_stdout)]

mod backfill;
mod backlog;
mod compare;
mod consume;
mod operate;
mod order;
mod publish;
mod scale;
mod sqs;
mod webhooks;

const USAGE: &str = "usage: measure PART ROUNDS PERCENT DATABASE_URL [ARGUMENT]";

/// How much a part measures.
#[derive(Clone, Copy, Debug)]
struct Size {
    rounds: usize,
    percent: usize,
}

impl Size {
    /// The share of a usual amount of work.
    fn of(self, usual: usize) -> usize {
        (usual * self.percent).div_ceil(100)
    }
}

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (part, arguments) = arguments.split_first().expect(USAGE);
    // Some parts run this program again, as the process that they measure.
    match part.as_str() {
        compare::SUBJECT => return Box::pin(compare::run_subject(arguments)).await,
        operate::COMMAND => return Box::pin(operate::command(arguments)).await,
        scale::RELAY => return scale::relay(arguments).await,
        _ => {}
    }
    let [rounds, percent, url, more @ ..] = arguments else { panic!("{USAGE}") };
    let size = Size { rounds: rounds.parse().expect(USAGE), percent: percent.parse().expect(USAGE) };
    let argument = || more.first().expect("one more argument");
    match part.as_str() {
        "backfill" => Box::pin(backfill::run(url, argument(), size)).await,
        "backlog" => Box::pin(backlog::run(url, size)).await,
        "compare" => compare::run(url, argument(), size).await,
        "consume" => Box::pin(consume::run(url, argument(), size)).await,
        "operate" => Box::pin(operate::run(url, more.first(), size)).await,
        "order" => order::run(url, size).await,
        "publish" => Box::pin(publish::run(url, argument(), size)).await,
        "scale" => scale::run(url, size).await,
        "sqs" => Box::pin(sqs::run(url, argument(), size)).await.expect("an answer of SQS"),
        "webhooks" => webhooks::run(url, size).await,
        other => panic!("there is no part {other:?}"),
    }
}

/// The median of each figure of the rounds.
fn medians<const N: usize>(rounds: &[[f64; N]]) -> [f64; N] {
    std::array::from_fn(|figure| {
        let mut values: Vec<_> = rounds.iter().map(|round| round[figure]).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    })
}
