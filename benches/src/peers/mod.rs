//! Protocol of the compared programs. The programs of the other libraries include this file as a module, so it uses only
//! the standard library and Tokio.
//!
//! With `DATABASE_URL`:
//!
//! | arguments | task | results |
//! | --- | --- | --- |
//! | `enqueue N EVENTS` | save N rows, each with EVENTS events, while nothing is delivered | `rate` of the rows, and the milliseconds for `each` |
//! | `drain N WORKERS` | handle a backlog of N events | `rate start steady` |
//! | `order N WORKERS` | the same with a hundred ordering keys | `rate start steady inversions` |
//! | `usual N KEYS CALLS` | handle a backlog of ordered events of 1 kB, and write a row for each. CALLS is `single`, `loop` or `batch` | `rate start steady` |
//! | `latency RATE SECONDS TROUBLE` | save at a constant rate while handling | `p50 p99 dead` |
//! | `sustained N SECONDS [CALLS]` | age the tables with N events, then save and handle concurrently. CALLS is `batches` or `single` for cf-gears, and `single` or `three` for hexeract | `rate p50 p99` |
//! | `light RATE SECONDS` | save RATE events a second while handling, with default settings | `p50 p99` |
//! | `fill N` | store a backlog and exit | |
//! | `work N` | handle the backlog and print the number of each event, until killed | |
//!
//! A program prints `ready`, waits for a line, and then does the measured work. It prints `answer NAME X NAME Y`, or
//! `cannot` and the reason. `rate` includes the start. `start` is the milliseconds until the first event is handled, and `steady`
//! the rate from then on.

#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

mod sink;
pub mod sustained;

pub use sink::{Order, Sink, Times};
use std::{
    io::{BufRead, Write},
    time::{Duration, Instant},
};
use sustained::Sustained;
use tokio::task::JoinSet;

/// Connections in a pool.
pub const POOL: u32 = 20;
/// Number of concurrent producers.
pub const PRODUCERS: u64 = 4;
/// Rows in a batch.
pub const BATCH: u32 = 100;
/// Number of ordering keys; event n has key n modulo this.
pub const KEYS: u64 = 100;
/// Lease of a worker that will be killed.
pub const LEASE: Duration = Duration::from_secs(3);
/// Attempts until a row is dead.
pub const ATTEMPTS: u32 = 3;
/// Backoff after the first failed attempt.
pub const BACKOFF: Duration = Duration::from_millis(200);

/// Events in a transaction that stores a backlog, without a row.
pub const BACKLOG: u64 = 1_000;

/// Bytes of padding in an event of the usual workload.
pub const KILOBYTE: usize = 1_000;

/// Bytes of padding that make an event of about 100 bytes of JSON.
pub const NOTE: usize = 70;

/// Creates the table of the business rows, on PostgreSQL.
pub const ORDERS: &str =
    "CREATE TABLE IF NOT EXISTS bench_orders (id bigserial PRIMARY KEY, cents bigint NOT NULL)";
/// Inserts a business row, with the statement that SeaORM sends.
pub const ORDER: &str = "INSERT INTO bench_orders (cents) VALUES ($1) RETURNING id, cents";

/// The table in which handlers of the usual workload write, on PostgreSQL.
pub const EFFECTS: &str = "CREATE TABLE bench_effects (id bigserial PRIMARY KEY, order_id bigint NOT NULL)";
/// Inserts a handler's row.
pub const EFFECT: &str = "INSERT INTO bench_effects (order_id) VALUES ($1)";

/// Returns the INSERT for a number of a handler's rows.
pub fn effects(rows: usize) -> String {
    let more: Vec<_> = (2..=rows).map(|n| format!(", (${n})")).collect();
    format!("{EFFECT}{}", more.concat())
}

/// Task of a program.
#[derive(Clone, Copy, Debug)]
pub enum Command {
    /// Save a number of rows, each with a number of events.
    Enqueue(u64, u64),
    /// Handle a backlog with a number of workers.
    Drain(u64, usize),
    /// The same, in the order of each key.
    Order(u64, usize),
    /// The usual workload.
    Usual(Usual),
    /// Save at a constant rate while handling.
    Latency(Load),
    /// Find the highest rate of saving and handling, and the latency.
    Sustained(Sustained),
    /// Store a backlog.
    Fill(u64),
    /// Handle a backlog until killed.
    Work(u64),
}

/// A backlog whose handler writes a row for each event.
#[derive(Clone, Copy, Debug)]
pub struct Usual {
    /// Number of events.
    pub events: u64,
    /// Number of aggregates; event n belongs to n modulo this.
    pub keys: u64,
    /// How the handler writes.
    pub calls: Calls,
}

/// How many events share a statement and a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    /// An INSERT and a commit for each event.
    Single,
    /// An INSERT for each event, and a commit for each batch.
    Loop,
    /// An INSERT and a commit for each batch.
    Batch,
}

impl Calls {
    /// The most events of a commit.
    pub fn of_a_commit(self) -> u32 {
        if self == Self::Single { 1 } else { BATCH }
    }

    /// The most events of an INSERT.
    pub fn of_an_insert(self) -> usize {
        if self == Self::Batch { BATCH as usize } else { 1 }
    }
}

/// A constant load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Events per second.
    pub rate: u64,
    /// Duration.
    pub seconds: u64,
    /// Problem of one event in a hundred.
    pub trouble: Trouble,
}

/// Problem of one event in a hundred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Nothing.
    None,
    /// Their handler fails every time.
    Fails,
    /// Their handler sleeps until the end.
    Sleeps,
}

impl Load {
    /// Total number of events.
    pub fn events(self) -> u64 {
        self.rate * self.seconds
    }

    /// The pause between two events.
    pub fn pause(self) -> Duration {
        Duration::from_secs(1) / u32::try_from(self.rate).expect("a rate")
    }
}

impl Command {
    /// Number of events that is known in advance.
    pub fn events(self) -> u64 {
        match self {
            Self::Enqueue(n, each) => n * each,
            Self::Drain(n, _) | Self::Order(n, _) | Self::Fill(n) | Self::Work(n) => n,
            Self::Usual(usual) => usual.events,
            Self::Latency(load) => load.events(),
            Self::Sustained(size) => size.ageing_events,
        }
    }

    /// Bytes of padding in each event.
    pub fn padding(self) -> usize {
        if matches!(self, Self::Usual(_) | Self::Sustained(_)) { KILOBYTE } else { NOTE }
    }

    /// Whether a library keeps its default settings, instead of those for throughput.
    pub fn has_default_settings(self) -> bool {
        matches!(self, Self::Sustained(Sustained { light_rate: Some(_), .. }))
    }

    /// Size of the connection pool.
    pub fn connections(self) -> u32 {
        if matches!(self, Self::Sustained(_)) { sustained::CONNECTIONS } else { POOL }
    }
}

/// Parses the arguments.
pub fn command(arguments: &[String]) -> Command {
    let number = |n: usize| arguments[n].parse().expect("a number");
    let workers = || usize::try_from(number(2)).expect("a few");
    match arguments[0].as_str() {
        "enqueue" => Command::Enqueue(number(1), number(2)),
        "drain" => Command::Drain(number(1), workers()),
        "order" => Command::Order(number(1), workers()),
        "usual" => {
            let calls = match arguments[3].as_str() {
                "single" => Calls::Single,
                "loop" => Calls::Loop,
                "batch" => Calls::Batch,
                other => panic!("unknown calls {other}"),
            };
            Command::Usual(Usual { events: number(1), keys: number(2), calls })
        }
        "sustained" => Command::Sustained(Sustained {
            ageing_events: number(1),
            duration: Duration::from_secs(number(2)),
            light_rate: None,
        }),
        "light" => Command::Sustained(Sustained {
            ageing_events: 20,
            duration: Duration::from_secs(number(2)),
            light_rate: Some(arguments[1].parse().expect("a rate")),
        }),
        "fill" => Command::Fill(number(1)),
        "work" => Command::Work(number(1)),
        "latency" => {
            let trouble = match arguments[3].as_str() {
                "none" => Trouble::None,
                "fails" => Trouble::Fails,
                "sleeps" => Trouble::Sleeps,
                other => panic!("unknown trouble {other}"),
            };
            Command::Latency(Load { rate: number(1), seconds: number(2), trouble })
        }
        other => panic!("unknown command {other}"),
    }
}

/// Signals that the program is prepared, and waits for the start of the measurement.
pub fn ready() -> Instant {
    print_line("ready");
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line).expect("a line");
    Instant::now()
}

/// Prints results.
pub fn answer(values: &[(&str, f64)]) {
    let words: Vec<_> = values.iter().map(|(name, value)| format!(" {name} {value}")).collect();
    print_line(&format!("answer{}", words.concat()));
}

/// Calls `save` with each number below `saves`, from concurrent producers, and prints the rate.
pub async fn measure_saves<F: Future<Output = ()> + Send>(
    saves: u64,
    save: impl Fn(u64) -> F + Clone + Send + 'static,
) {
    let started = ready();
    let mut producers = JoinSet::new();
    for producer in 0..PRODUCERS {
        let save = save.clone();
        producers.spawn(async move {
            for number in (0..saves).filter(|number| number % PRODUCERS == producer) {
                save(number).await;
            }
        });
    }
    producers.join_all().await;
    let rate = saves as f64 / started.elapsed().as_secs_f64();
    answer(&[("rate", rate), ("each", PRODUCERS as f64 / rate * 1e3)]);
}

/// Reports that this program doesn't support the task.
pub fn cannot(why: &str) {
    print_line(&format!("cannot {why}"));
}

fn print_line(line: &str) {
    println!("{line}");
    std::io::stdout().flush().expect("an open pipe");
}

/// Selects one event in a hundred, all with the same key.
pub fn is_troubled(event: u64) -> bool {
    event.is_multiple_of(KEYS)
}
