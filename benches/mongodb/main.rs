//! The benchmarks on MongoDB; `run.sh` describes them.

#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

mod bare;
mod failover;
mod members;
mod operate;
mod rates;
mod servers;

use outbox_mongodb::prelude::*;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The number of aggregates.
const KEYS: u32 = 1_000;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.ordered", version = 1)]
struct Ordered {
    number: u32,
    text: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.unordered", version = 1, ordering = none)]
struct Unordered {
    text: String,
}

/// What makes a payload 1 kB.
fn text() -> String {
    "0123456789".repeat(100)
}

#[tokio::main]
async fn main() -> Result {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let number = |place: usize, default: u32| arguments.get(place).map_or(Ok(default), |text| text.parse());
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["rates", ..] => rates::run(number(1, 3)?, number(2, 20_000)?).await,
        ["failover", "sharded", ..] => failover::run(number(2, 20_000)?, true).await,
        ["failover", ..] => failover::run(number(1, 20_000)?, false).await,
        ["operate", command, ..] => operate::run(command, number(2, 3)?, number(3, 500_000)?).await,
        ["memory", url, _] => rates::drain_for_memory(url, number(2, 0)?).await,
        _ => {
            Err("usage: benches/mongodb/run.sh rates [ROUNDS] [EVENTS] | failover [sharded] [EVENTS] | operate COMMAND [ROUNDS] [ROWS]".into())
        }
    }
}
