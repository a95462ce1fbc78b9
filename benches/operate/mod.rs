//! The part `operate`: times the jobs of `jobs.txt` on a week of events, and on one with ten times the rows.
//!
//! `measure` includes this module for the SQL databases, and `mongodb_bench` for MongoDB.

pub(crate) mod clients;
pub(crate) mod week;

use clients::{Console, Program};
use outbox_core::{
    OutboxOperator, OutboxStore, Relay,
    operate::{LiveRelay, Purge, PurgeTarget},
    spi::Announcement,
};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const JOBS: &str = "benches/operate/jobs.txt";
/// A relay's first purge falls at a random time within three seconds.
const WARM_UP: Duration = Duration::from_secs(5);
/// This includes one heartbeat and one full poll.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// A database with an outbox.
pub(crate) trait WeekStore {
    /// The word with which this store's bare statements begin in `jobs.txt`.
    const LANGUAGE: &str;

    fn store(&self) -> impl OutboxOperator + 'static;

    /// Replaces the contents of the outbox by the rows of [`week`].
    async fn fill(&self, rows: u32);

    /// Returns the time of a bare statement, and undoes its changes.
    async fn bare(&self, statement: &str) -> Duration;

    /// Returns the time that the store's requests have taken since the last call.
    fn take_busy_time(&self) -> Duration;
}

/// The result of one interface of a job.
#[derive(Default)]
struct Timing {
    name: String,
    /// Whether the number of selected rows grows with the table.
    is_share: bool,
    time: Duration,
    bare: Option<Duration>,
    megabytes: u32,
}

pub(crate) async fn run(week: &impl WeekStore, program: &Program, rounds: usize, rows: u32) {
    let small = measure(week, program, rounds, rows / 10).await;
    let large = measure(week, program, rounds, rows).await;
    println!(
        "| job | {} rows, ms | {rows} rows, ms | growth for each selected row | bare, ms | memory, MB |",
        rows / 10
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: |");
    let ms = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
    for (small, large) in small.iter().zip(large) {
        let growth = large.time.div_duration_f64(small.time) / if large.is_share { 10.0 } else { 1.0 };
        let bare = large.bare.map_or_default(ms);
        let memory = if large.is_share && large.megabytes > 0 {
            format!("{} to {}", small.megabytes, large.megabytes)
        } else {
            String::new()
        };
        println!(
            "| {} | {} | {} | {growth:.1} | {bare} | {memory} |",
            large.name,
            ms(small.time),
            ms(large.time)
        );
    }
}

async fn measure<W: WeekStore>(week: &W, program: &Program, rounds: usize, rows: u32) -> Vec<Timing> {
    week.fill(rows).await;
    let mut timings = idle_relay(week).await;
    let console = Console::start(program);
    let mut jobs = std::fs::read_to_string(JOBS).expect(JOBS);
    for percent in 1..100 {
        jobs = jobs.replace(&format!("{{{percent}%}}"), &(rows / 100 * percent).to_string());
    }
    for job in jobs.split("\n\n").filter(|job| !job.starts_with('#')) {
        let (mut rounds, mut is_share, mut bare) = (rounds, false, None);
        for line in job.lines() {
            let (line, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            match word {
                "selects" => is_share = rest == "a share",
                "once" => rounds = 1,
                _ if word == W::LANGUAGE => bare = Some(median(rounds, async || week.bare(rest).await).await),
                "sql" | "mongodb" => {}
                _ => {
                    let mut timing = Timing { name: line.to_owned(), is_share, bare, ..Timing::default() };
                    let round = async || {
                        let started = Instant::now();
                        let output;
                        (output, timing.megabytes) = perform(week, program, &console, word, rest).await;
                        let time = started.elapsed();
                        if !output.replace(',', "").contains(expected) {
                            let main = output.split("<main").last().unwrap_or_default();
                            println!("**FAILED** at {rows} rows: `{line}` lacks {expected:?}: {main:.600}\n");
                        }
                        time
                    };
                    timing.time = median(rounds, round).await;
                    timings.push(timing);
                }
            }
        }
    }
    timings
}

/// Returns the output of an interface, and the memory of a command.
async fn perform(
    week: &impl WeekStore,
    program: &Program,
    console: &Console,
    word: &str,
    rest: &str,
) -> (String, u32) {
    let output = match word {
        "outbox" => return program.run(rest),
        "GET" => console.get(rest),
        "POST" => {
            let (page, fields) = rest.split_once(' ').unwrap_or((rest, ""));
            console.submit(page, fields)
        }
        "monitor" => week.store().signals().await.map(|_| String::new()).expect("signals"),
        other => panic!("{JOBS} has the unknown word {other:?}"),
    };
    (output, 0)
}

/// Runs a relay while nothing is due, which also registers the handlers.
async fn idle_relay(week: &impl WeekStore) -> Vec<Timing> {
    let mut busy = Duration::ZERO;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let relay = Relay::new(week.store(), week::router()).run(async move { drop(stopped.await) });
    let (ended, control) = tokio::join!(relay, async {
        sleep(WARM_UP).await;
        week.take_busy_time();
        sleep(IDLE_TIME).await;
        busy = week.take_busy_time().div_f64(IDLE_TIME.as_secs_f64());
        let control = week.store().control().await;
        drop(stop);
        control
    });
    ended.expect("a relay");
    announce(&week.store(), &control.expect("the relays").relays[0]).await;

    let older_than = Duration::from_hours(7 * 24);
    let purge = Purge { target: PurgeTarget::Dispatched, older_than, limit: 1_000 };
    let purge = median(3, async || {
        let started = Instant::now();
        OutboxStore::purge(&week.store(), &purge).await.expect("a purge");
        started.elapsed()
    });
    let times =
        [("a second of an idle relay's requests", busy), ("a relay's purge without old rows", purge.await)];
    times.map(|(name, time)| Timing { name: name.to_owned(), time, ..Timing::default() }).into()
}

/// Makes a stopped relay count as live. Some commands need one, but it must not handle the rows that they repair.
async fn announce(store: &impl OutboxStore, relay: &LiveRelay) {
    let announcement = Announcement {
        relay: &relay.name,
        program: &relay.program,
        handlers: &relay.handlers,
        publications: &relay.publications.iter().map(String::as_str).collect::<Vec<_>>(),
        proceed: &[],
        schedules: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    store.announce(&announcement).await.expect("an announcement");
}

async fn median(rounds: usize, mut round: impl AsyncFnMut() -> Duration) -> Duration {
    let mut times = Vec::new();
    for _ in 0..rounds {
        times.push(round().await);
    }
    times.sort_unstable();
    times[times.len() / 2]
}
