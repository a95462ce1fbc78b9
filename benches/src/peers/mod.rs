//! Protocol of the compared programs. The programs of the other libraries include this file as a module, so it uses only
//! the standard library.
//!
//! With `DATABASE_URL`:
//!
//! | arguments | task | results |
//! | --- | --- | --- |
//! | `enqueue N EVENTS` | save N rows, each with so many events | `rate` of the rows |
//! | `drain N WORKERS` | handle a backlog of N events | `rate start steady` |
//! | `order N WORKERS` | the same with a hundred ordering keys | `rate start steady inversions` |
//! | `usual N KEYS CALLS` | handle a backlog of ordered events of 1 kB, and write a row for each. CALLS is `single`, `loop` or `batch` | `rate start steady` |
//! | `latency RATE SECONDS TROUBLE` | save at a constant rate while handling | `p50 p99 dead` |
//! | `fill N` | store a backlog and exit | |
//! | `work N` | handle the backlog and print the number of each event, until killed | |
//!
//! A program prints `ready`, waits for a line, and then does the measured work. It prints `answer NAME X NAME Y`, or
//! `cannot` and the reason. `rate` includes the start. `start` is the milliseconds until the first event is handled, and `steady`
//! the rate from then on.

#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

mod sink;

pub use sink::{Order, Sink, Times};
use std::{
    io::{BufRead, Write},
    time::{Duration, Instant},
};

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

/// The table in which handlers of the usual workload write, on PostgreSQL.
pub const EFFECTS: &str = "CREATE TABLE bench_effects (id bigserial PRIMARY KEY, order_id bigint NOT NULL)";
/// Writes one of its rows.
pub const EFFECT: &str = "INSERT INTO bench_effects (order_id) VALUES ($1)";

/// The same for a number of rows.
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
    /// Number of events.
    pub fn events(self) -> u64 {
        match self {
            Self::Enqueue(n, each) => n * each,
            Self::Drain(n, _) | Self::Order(n, _) | Self::Fill(n) | Self::Work(n) => n,
            Self::Usual(usual) => usual.events,
            Self::Latency(load) => load.events(),
        }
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

/// Prints the rate since the start.
pub fn answer_rate(events: u64, started: Instant) {
    answer(&[("rate", events as f64 / started.elapsed().as_secs_f64())]);
}

/// Reports that this program doesn't support the task.
pub fn cannot(why: &str) {
    print_line(&format!("cannot {why}"));
}

fn print_line(line: &str) {
    println!("{line}");
    std::io::stdout().flush().expect("an open pipe");
}

/// Bytes of padding in the events of a task, if it has no size of its own.
pub fn padding(command: Command, small: usize) -> usize {
    if let Command::Usual(_) = command { KILOBYTE } else { small }
}

/// Selects one event in a hundred, all with the same key.
pub fn is_troubled(event: u64) -> bool {
    event.is_multiple_of(KEYS)
}
