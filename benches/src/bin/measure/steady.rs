//! Measures a service under constant load: producers save rows with their events, a relay handles the events, and finished
//! ones are purged after a minute. First it finds the highest rate, and then it keeps 80 % of that for three minutes.
//! A PERCENT of 2,000 makes that an hour.
//!
//! The argument is the number of events in a save. With more than one, it follows the advice for high rates in
//! `docs/databases.md`: two relays, which delete delivered events at once.

use crate::Size;
use outbox_benches::{
    Backlog, OrderPlaced, connect, fill,
    own::{self, Saved},
    table_bytes,
};
use outbox_core::{HandlerError, Relay, RelayConfig, Retention, Router};
use outbox_seaorm::SeaOrmStore;
use sea_orm::DatabaseConnection;
use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::sleep};

const PRODUCERS: u64 = 8;
/// How long the highest rate is measured, after a start of the same length.
const FULL_SPEED: Duration = Duration::from_secs(15);
const MINUTE: Duration = Duration::from_mins(1);
/// How many of the last events have a known time of commit.
const RECENT: usize = 1 << 20;

/// When events were committed and handled.
struct Events {
    started: Instant,
    /// Microseconds from the start to the commit of an event, by its number modulo the length.
    committed: Vec<AtomicU64>,
    /// The number of the next event.
    next: AtomicU64,
    saved: AtomicU64,
    handled: AtomicU64,
    /// Milliseconds from commit to handler, since they were taken last.
    delays: Mutex<Vec<f64>>,
}

impl Events {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            committed: (0..RECENT).map(|_| AtomicU64::new(0)).collect(),
            next: AtomicU64::new(0),
            saved: AtomicU64::new(0),
            handled: AtomicU64::new(0),
            delays: Mutex::default(),
        })
    }

    fn time_of(&self, number: u64) -> &AtomicU64 {
        &self.committed[usize::try_from(number).expect("64 bits") % RECENT]
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).expect("a short time")
    }

    #[allow(clippy::cast_precision_loss)] // Short times.
    fn handled(&self, number: u64) {
        self.handled.fetch_add(1, Ordering::Relaxed);
        // Zero if the handler is faster than the answer to the COMMIT.
        let committed = self.time_of(number).load(Ordering::Relaxed);
        let delay = if committed == 0 { 0 } else { self.now().saturating_sub(committed) };
        self.delays.lock().unwrap_or_else(PoisonError::into_inner).push(delay as f64 / 1_000.0);
    }

    fn take_percentiles(&self) -> [f64; 3] {
        let mut delays = std::mem::take(&mut *self.delays.lock().unwrap_or_else(PoisonError::into_inner));
        delays.sort_by(f64::total_cmp);
        [50, 99, 100].map(|percent| {
            delays.get((delays.len() * percent / 100).min(delays.len().max(1) - 1)).copied().unwrap_or(0.0)
        })
    }
}

pub(crate) async fn run(url: &str, in_save: u64, size: Size) {
    let db = connect(url).await;
    own::create_orders(&db).await;
    fill(&db, Backlog::Unordered, 0).await;
    let events = Events::new();
    let mut relays = JoinSet::new();
    for n in 0..in_save.min(2) {
        let kept = if in_save == 1 { MINUTE } else { Duration::ZERO };
        relays.spawn(relay(db.clone(), events.clone(), format!("bench-{n}"), kept));
    }

    let producers = produce(&db, &events, in_save, None);
    sleep(FULL_SPEED).await;
    let before = events.handled.load(Ordering::Relaxed);
    sleep(FULL_SPEED).await;
    let highest = (events.handled.load(Ordering::Relaxed) - before) / FULL_SPEED.as_secs();
    drop(producers);
    println!("highest rate: {highest} events a second, saved and handled\n");
    while waiting(&events) > 0 {
        sleep(Duration::from_millis(100)).await;
    }

    let rate = highest * 80 / 100;
    println!("| minute, at {rate} a second | handled | p50 ms | p99 ms | longest ms | waiting | tables MB |");
    println!("| ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
    let _producers = produce(&db, &events, in_save, Some(rate));
    events.take_percentiles();
    let mut before = events.handled.load(Ordering::Relaxed);
    for minute in 1..=size.of(3) {
        sleep(MINUTE).await;
        let handled = events.handled.load(Ordering::Relaxed);
        let [p50, p99, longest] = events.take_percentiles();
        let (waiting, megabytes) = (waiting(&events), table_bytes(&db).await / 1_000_000);
        println!(
            "| {minute} | {} | {p50:.1} | {p99:.1} | {longest:.0} | {waiting} | {megabytes} |",
            handled - before
        );
        before = handled;
    }
}

fn waiting(events: &Events) -> u64 {
    events.saved.load(Ordering::Relaxed).saturating_sub(events.handled.load(Ordering::Relaxed))
}

/// Saves events at a constant rate, or as fast as possible, until the result is dropped.
fn produce(db: &DatabaseConnection, events: &Arc<Events>, in_save: u64, rate: Option<u64>) -> JoinSet<()> {
    let started = Instant::now();
    let first = events.next.load(Ordering::Relaxed);
    let mut producers = JoinSet::new();
    for _ in 0..PRODUCERS {
        let (db, events) = (db.clone(), events.clone());
        producers.spawn(async move {
            loop {
                let number = events.next.fetch_add(1, Ordering::Relaxed);
                if let Some(rate) = rate {
                    let due = started + Duration::from_micros((number - first) * in_save * 1_000_000 / rate);
                    tokio::time::sleep_until(due.into()).await;
                }
                events.time_of(number).store(0, Ordering::Relaxed);
                own::save(&db, number, Saved::Events(in_save)).await;
                events.time_of(number).store(events.now(), Ordering::Relaxed);
                events.saved.fetch_add(in_save, Ordering::Relaxed);
            }
        });
    }
    producers
}

async fn relay(db: DatabaseConnection, events: Arc<Events>, name: String, kept: Duration) {
    let handle = move |event: OrderPlaced| {
        events.handled(event.order_id);
        async { Ok::<(), HandlerError>(()) }
    };
    let router = Router::builder().on("bench.note", handle).build().expect("a router");
    let retention = Retention { dispatched: Some(kept), ..Retention::default() };
    let config = RelayConfig { name, retention, ..RelayConfig::default() };
    let relay = Relay::new(SeaOrmStore::new(db), router).with_config(config);
    relay.run(std::future::pending()).await.expect("a relay");
}
