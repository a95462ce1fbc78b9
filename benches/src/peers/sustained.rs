//! The load generator of the task `sustained`, which is identical for all libraries.
//!
//! 1. It ages the tables by saving and handling events. The parent process then analyses the tables.
//! 2. It saves as fast as the backlog limit allows, and measures the rate.
//! 3. It saves on a fixed schedule, the same for all libraries, and measures the latency. The latency counts from the scheduled
//!    start of a save, so that a stalled producer can't hide a delay.
//!
//! The task `light` replaces steps 2 and 3 with a few saves a second, while the parent process counts requests.

use super::{answer, ready};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

/// Pool size of the other libraries. It equals the sum of this library's three default pools.
pub const CONNECTIONS: u32 = 19;
/// Number of concurrent producers.
const PRODUCERS: usize = 8;
/// Number of unhandled events at which unscheduled producers pause.
const MAX_BACKLOG: usize = 1_000;
/// Time at full speed before the rate is measured, in which the backlog builds up.
const WARM_UP: Duration = Duration::from_secs(2);
/// Saves a second at which the latency is measured. A program with a lower top rate has no meaningful latency.
const FIXED_RATE: f64 = 400.0;
/// Age of an unhandled event at which the run fails.
const EVENT_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for the last handlers to commit.
const COMMIT_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// Time after the first events, in which polls slow down.
const SETTLING: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Sustained {
    /// Number of events that age the tables.
    pub ageing_events: u64,
    /// Duration of the measurement of the rate. The latency is measured for a third of that time.
    pub duration: Duration,
    /// Saves a second of the task `light`, in which all libraries have their default settings.
    pub light_rate: Option<u32>,
}

struct Progress {
    /// Number of saves that have begun, which is also the number of the next event.
    begun: u64,
    /// Start times of the unhandled events, by their numbers.
    backlog: BTreeMap<u64, Instant>,
    /// Latencies of the events that were handled in the current phase.
    latencies: Vec<Duration>,
}

fn progress() -> MutexGuard<'static, Progress> {
    static PROGRESS: Mutex<Progress> =
        Mutex::new(Progress { begun: 0, backlog: BTreeMap::new(), latencies: Vec::new() });
    PROGRESS.lock().expect("no panic")
}

/// Records that a handler has written the row of an event. Repeated calls don't count.
pub fn handled(event: u64) {
    let mut progress = progress();
    if let Some(start) = progress.backlog.remove(&event) {
        progress.latencies.push(start.elapsed());
    }
}

/// Runs all phases and prints the results. `save` commits a row and the event with the given number.
pub async fn run<F: Future<Output = ()> + Send>(
    size: Sustained,
    save: impl Fn(u64) -> F + Clone + Send + 'static,
) {
    produce(&save, MAX_BACKLOG, move |index| (index < size.ageing_events).then(Instant::now)).await;
    if let Some(rate) = size.light_rate {
        return run_lightly(rate, size.duration, save).await;
    }
    ready();

    let end = Instant::now() + WARM_UP + size.duration;
    let full_speed = produce(&save, MAX_BACKLOG, move |_| Some(Instant::now()).filter(|now| *now < end));
    let (_, rate) = tokio::join!(full_speed, measure_rate(size.duration));

    let start = Instant::now();
    let schedule = move |index| {
        let offset = Duration::from_secs_f64(index as f64 / FIXED_RATE);
        (offset < size.duration / 3).then_some(start + offset)
    };
    let mut latencies = produce(&save, usize::MAX, schedule).await;
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3;
    answer(&[("rate", rate), ("p50", percentile(50)), ("p99", percentile(99))]);
}

/// Saves at a low rate, and prints the latencies.
async fn run_lightly<F: Future<Output = ()>>(rate: u32, duration: Duration, save: impl Fn(u64) -> F) {
    sleep(SETTLING).await;
    // The relay has to run while the parent starts its count.
    tokio::task::spawn_blocking(ready).await.expect("no panic");
    let (start, first) = (Instant::now(), progress().begun);
    for index in 0..duration.as_secs() * u64::from(rate) {
        sleep_until(start + Duration::from_secs_f64(index as f64 / f64::from(rate))).await;
        progress().backlog.insert(first + index, Instant::now());
        save(first + index).await;
    }
    sleep_until(start + duration).await;
    until_backlog_below(1).await;
    let mut latencies = std::mem::take(&mut progress().latencies);
    latencies.sort_unstable();
    let percentile = |percent: usize| {
        latencies.get(latencies.len() * percent / 100).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
    };
    answer(&[("p50", percentile(50)), ("p99", percentile(99))]);
}

/// Returns the lower of two rates after the warm-up: saves a second, and handled events a second.
async fn measure_rate(duration: Duration) -> f64 {
    let counts = || {
        let progress = progress();
        (progress.begun, progress.latencies.len() as u64)
    };
    sleep(WARM_UP).await;
    let (saved_before, handled_before) = counts();
    sleep(duration).await;
    let (saved, handled) = counts();
    (saved - saved_before).min(handled - handled_before) as f64 / duration.as_secs_f64()
}

/// Runs one phase until all its events are handled, and returns their latencies. `schedule` maps the index of a save to its
/// start time, or to `None` at the end of the phase.
async fn produce<F: Future<Output = ()> + Send>(
    save: &(impl Fn(u64) -> F + Clone + Send + 'static),
    max_backlog: usize,
    schedule: impl Fn(u64) -> Option<Instant> + Copy + Send + 'static,
) -> Vec<Duration> {
    let first = progress().begun;
    let begin_next = move || {
        let mut progress = progress();
        let event = progress.begun;
        let start = schedule(event - first)?;
        progress.begun += 1;
        progress.backlog.insert(event, start);
        Some((event, start))
    };
    let mut producers = JoinSet::new();
    for _ in 0..PRODUCERS {
        let save = save.clone();
        producers.spawn(async move {
            while let Some((event, start)) = begin_next() {
                // The timer rounds up to a millisecond, also for a deadline that has just passed.
                if start > Instant::now() {
                    sleep_until(start).await;
                }
                save(event).await;
                until_backlog_below(max_backlog).await;
            }
        });
    }
    producers.join_all().await;
    until_backlog_below(1).await;
    sleep(COMMIT_GRACE_PERIOD).await;
    std::mem::take(&mut progress().latencies)
}

async fn until_backlog_below(limit: usize) {
    while progress().backlog.len() >= limit {
        let oldest = progress().backlog.values().next().map_or(Duration::ZERO, Instant::elapsed);
        assert!(oldest < EVENT_TIMEOUT, "an event wasn't handled within {EVENT_TIMEOUT:?}");
        sleep(POLL_INTERVAL).await;
    }
}
