//! Measures one kind of work on an empty database, and prints a figure: `rates URL WORK EVENTS`.
//!
//! `benches/release.sh` builds this file with a release too, so it can use only names that the last release has.
//!
//! | WORK | figure |
//! | --- | --- |
//! | `save` | saves of an aggregate a second, with four producers |
//! | `append` | the same for a row and an ordered event in a plain transaction |
//! | `unordered`, `ordered` | events a second that a relay with an empty handler drains |
//! | `tx` | the same for ordered events and a handler that inserts a row with `Tx` |
//! | `batch` | the same for batches of 100, each with one INSERT |
//! | `independent` | `ordered` with an independent handler |
//! | `few-keys`, `two-relays` | `ordered` with 100 keys instead of 1,000, and one or two relays |
//! | `usual-empty`, `usual-tx`, `usual-batch` | `ordered`, `tx` and `batch` with payloads of 1 kB, and 1 ms more for each request |
//! | `usual-loop` | the same for batches with an INSERT for each event |
//! | `one-key-empty`, `one-key-tx`, `one-key-batch` | the first three with one key instead of 1,000 |
//! | `latency` | median microseconds from a commit to the handler of its unordered event |
//! | `beside` | as `ordered`, while a million deliveries of other events wait for an independent handler that is down |
//! | `handing` | the same, and that handler is also owed each of the drained events |
//! | `beside-slow` | as `ordered`, while an independent handler takes 30 ms for each event |
//! | `memory` | the most megabytes that the process needs for `beside` |

// This program prints its results.
#![allow(clippy::print_stdout)]

use outbox_seaorm::{
    Aggregate, Envelope, EventBuffer, HandlerError, HandlerPool, Outbox, OutboxEvent, Relay, Router,
    RouterBuilder, SeaOrmStore, Tx, migrate,
};
use schemars::JsonSchema;
use sea_orm::{
    ActiveModelTrait, ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, Schema, Set,
    Statement, TransactionTrait,
};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

#[allow(dead_code, unreachable_pub)]
#[path = "../delay.rs"]
mod delay;
#[allow(dead_code, unreachable_pub)]
#[path = "../proxy.rs"]
mod proxy;

mod orders {
    #![allow(unreachable_pub)]
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub cents: i64,
    }

    #[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "order")]
struct Order {
    #[aggregate(root)]
    root: orders::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<orders::Model>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.placed", version = 1, ordering = none)]
struct Placed {
    text: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.waiting", version = 1, ordering = none)]
struct Waiting {}

const PRODUCERS: u32 = 4;
const KEYS: u32 = 1_000;

fn row() -> orders::ActiveModel {
    orders::ActiveModel { cents: Set(100), ..Default::default() }
}

fn event() -> Placed {
    Placed { text: "x".repeat(100) }
}

fn envelope(number: u32, is_ordered: bool) -> Envelope {
    let envelope = Envelope::new(&event()).expect("a small event");
    if is_ordered { envelope.with_ordering_key(&(number % KEYS).to_string()) } else { envelope }
}

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [url, work, events] = &arguments[..] else { panic!("usage: rates URL WORK EVENTS") };
    let events: u32 = events.parse().expect("a number of events");
    let db = connect(url).await;
    replace_tables(&db).await;
    println!(
        "{:.0}",
        match &**work {
            "save" | "append" => produce(&db, events, work == "append").await,
            "unordered" | "ordered" | "few-keys" | "two-relays" | "tx" | "beside" | "handing"
            | "beside-slow" | "batch" | "independent" => drain(&db, events, work).await,
            "usual-empty" | "usual-tx" | "usual-batch" | "usual-loop" =>
                usual(&db, url, events, KEYS, &work["usual-".len()..]).await,
            "one-key-empty" | "one-key-tx" | "one-key-batch" =>
                usual(&db, url, events, 1, &work["one-key-".len()..]).await,
            "memory" => {
                drain(&db, events, "beside").await;
                peak_megabytes()
            }
            "latency" => latency(&db, events).await,
            _ => panic!("unknown work {work}"),
        }
    );
}

async fn connect(url: &str) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.max_connections(16).sqlx_logging(false);
    Database::connect(options).await.expect("a database")
}

async fn replace_tables(db: &DatabaseConnection) {
    if db.get_database_backend() == DbBackend::Sqlite {
        db.execute_unprepared("PRAGMA journal_mode = WAL").await.expect("a write-ahead log");
    }
    for table in ["orders", "outbox", "outbox_keys", "outbox_control", "outbox_migrations"] {
        db.execute_unprepared(&format!("DROP TABLE IF EXISTS {table}")).await.expect("no tables");
    }
    migrate(db).await.expect("the tables");
    let orders = Schema::new(db.get_database_backend()).create_table_from_entity(orders::Entity);
    db.execute(&orders).await.expect("a table");
}

async fn save(db: &DatabaseConnection) {
    let mut order = Order::new(row());
    order.raise(event());
    order.save(db).await.expect("a save");
}

async fn append(db: &DatabaseConnection, envelopes: &[Envelope]) {
    let tx = db.begin().await.expect("a transaction");
    row().insert(&tx).await.expect("a row");
    Outbox::new().append_envelopes(&tx, envelopes).await.expect("events");
    tx.commit().await.expect("a commit");
}

async fn produce(db: &DatabaseConnection, events: u32, appends: bool) -> f64 {
    let started = Instant::now();
    let mut producers = tokio::task::JoinSet::new();
    for first in 0..PRODUCERS {
        let db = db.clone();
        producers.spawn(async move {
            for number in (first..events).step_by(PRODUCERS as usize) {
                if appends { append(&db, &[envelope(number, true)]).await } else { save(&db).await }
            }
        });
    }
    producers.join_all().await;
    f64::from(events) / started.elapsed().as_secs_f64()
}

fn start_relay(db: &DatabaseConnection, router: RouterBuilder) {
    let router = router.state(HandlerPool::new(db.clone())).build().expect("a router");
    tokio::spawn(Relay::new(SeaOrmStore::new(db.clone()), router).run(std::future::pending()));
}

/// Starts the relays, which report the time of each call.
fn report_calls(db: &DatabaseConnection, work: &str) -> mpsc::UnboundedReceiver<Instant> {
    let (calls, called) = mpsc::unbounded_channel();
    for _ in 0..if work == "two-relays" { 2 } else { 1 } {
        start_relay(db, adapt_to_work(reporting_router(work, calls.clone()), work));
    }
    called
}

fn reporting_router(work: &str, calls: mpsc::UnboundedSender<Instant>) -> RouterBuilder {
    if work == "tx" {
        Router::builder().on("bench.insert", move |_: Placed, tx: Tx| {
            let calls = calls.clone();
            async move {
                row().insert(tx.begin().await?).await?;
                calls.send(Instant::now()).map_err(HandlerError::transient)
            }
        })
    } else if work == "batch" {
        batches(calls, 100)
    } else if work == "loop" {
        batches(calls, 1)
    } else {
        Router::builder().on("bench.nothing", move |_: Placed| {
            std::future::ready(calls.send(Instant::now()).map_err(HandlerError::transient))
        })
    }
}

fn batches(calls: mpsc::UnboundedSender<Instant>, rows_per_insert: usize) -> RouterBuilder {
    Router::builder().on_batch(
        "bench.insert-many",
        100,
        move |batch: outbox_seaorm::Batch<Placed>, tx: Tx| {
            let calls = calls.clone();
            async move {
                for part in batch.chunks(rows_per_insert) {
                    let insert =
                        <orders::Entity as sea_orm::EntityTrait>::insert_many(part.iter().map(|_| row()));
                    insert.exec_without_returning(tx.begin().await?).await?;
                }
                batch.events().try_for_each(|_| calls.send(Instant::now())).map_err(HandlerError::transient)
            }
        },
    )
}

fn adapt_to_work(router: RouterBuilder, work: &str) -> RouterBuilder {
    let down = async |_| Err::<(), _>(HandlerError::unavailable("it is down"));
    let slow = async |_: Placed| {
        tokio::time::sleep(Duration::from_millis(30)).await;
        Ok::<_, HandlerError>(())
    };
    match work {
        "independent" => router.independent("*"),
        "beside" => router.on_any("bench.down", "bench.waiting", down).independent("bench.down"),
        "handing" => router.on_any("bench.down", "bench.*", down).independent("bench.down"),
        "beside-slow" => router.on("slow.call", slow).independent("slow.call"),
        _ => router,
    }
}

/// Stores 2^20 deliveries with 1,000 keys, or keeps those of an earlier run.
async fn fill_deliveries(db: &DatabaseConnection) {
    let run = async |sql: &str| db.execute_unprepared(sql).await.expect("deliveries");
    run(
        "DELETE FROM outbox_deliveries WHERE finished_at IS NULL AND event_type = '@bench.down:bench.placed'",
    )
    .await;
    let any = Statement::from_string(db.get_database_backend(), "SELECT id FROM outbox_deliveries LIMIT 1");
    if db.query_one_raw(any).await.expect("deliveries").is_some() {
        return;
    }
    let (message_id, key) = match db.get_database_backend() {
        DbBackend::Postgres => ("gen_random_uuid()", "'@0:' || id % 1000"),
        DbBackend::MySql => ("UNHEX(REPLACE(UUID(), '-', ''))", "CONCAT('@0:', id % 1000)"),
        _ => ("randomblob(16)", "'@0:' || (id % 1000)"),
    };
    for source in std::iter::once("outbox ORDER BY id LIMIT 1").chain(["outbox_deliveries"; 20]) {
        run(&format!(
            "INSERT INTO outbox_deliveries (message_id, event_type, event_version, ordering_key, ordered, occurred_at, headers, payload)
             SELECT {message_id}, '@bench.down:bench.waiting', 1, {key}, 1, occurred_at, headers, payload FROM {source}"
        ))
        .await;
    }
}

fn peak_megabytes() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the peak");
    peak.trim_end_matches("kB").trim().parse::<f64>().expect("a number") / 1024.0
}

async fn drain(db: &DatabaseConnection, events: u32, work: &str) -> f64 {
    let keys = if matches!(work, "few-keys" | "two-relays") { 100 } else { KEYS };
    let envelopes: Vec<_> = (0..events).map(|number| envelope(number % keys, work != "unordered")).collect();
    for part in envelopes.chunks(512) {
        append(db, part).await;
    }
    if matches!(work, "beside" | "handing") {
        fill_deliveries(db).await;
    } else {
        db.execute_unprepared("DELETE FROM outbox_deliveries")
            .await
            .expect("no deliveries of an earlier run");
    }
    rate(db, events, work).await
}

async fn usual(db: &DatabaseConnection, url: &str, events: u32, keys: u32, work: &str) -> f64 {
    let envelope = |number: u32| {
        let event = Placed { text: "x".repeat(1_000) };
        Envelope::new(&event).expect("a small event").with_ordering_key(&(number % keys).to_string())
    };
    for part in (0..events).map(envelope).collect::<Vec<_>>().chunks(512) {
        append(db, part).await;
    }
    db.execute_unprepared("TRUNCATE outbox_deliveries").await.expect("no deliveries of an earlier run");
    let delay = delay::Delay::start(url, Duration::from_millis(1));
    rate(&connect(&delay.url(url)).await, events, work).await
}

/// Events a second, from the first call to the last.
async fn rate(db: &DatabaseConnection, events: u32, work: &str) -> f64 {
    let mut called = report_calls(db, work);
    let started = called.recv().await.expect("a relay");
    for _ in 1..events {
        called.recv().await.expect("a relay");
    }
    f64::from(events) / started.elapsed().as_secs_f64()
}

async fn latency(db: &DatabaseConnection, events: u32) -> f64 {
    let mut called = report_calls(db, "latency");
    let mut waits = Vec::new();
    for _ in 0..events {
        tokio::time::sleep(Duration::from_millis(5)).await;
        save(db).await;
        let committed = Instant::now();
        waits.push(called.recv().await.expect("a relay").saturating_duration_since(committed));
    }
    waits.sort_unstable();
    waits[waits.len() / 2].as_secs_f64() * 1e6
}
