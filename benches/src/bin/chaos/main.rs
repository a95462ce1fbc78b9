//! Runs a service under load while everything around it fails, and checks what its handlers saw.
//!
//! `cargo run --release -p outbox-benches --bin chaos -- [MINUTES] [URL]`, an hour by default. It starts NATS, Kafka and a
//! PostgreSQL with a synchronous standby, which `scripts/test.sh` has installed. With the URL of an empty database, it uses that
//! one, without failovers.
//!
//! This process is the web process: it saves orders with their events, with and without ordering keys, and rolls some back. Two
//! workers with two replicas each run handlers and publish to both brokers, and another service consumes from both.
//! Meanwhile processes are killed, brokers stop, the database is cut off
//! and fails over, handlers fail for minutes, and new versions are deployed and rolled back. Each version adds a handler.
//!
//! Afterwards, every handler must have seen every event that was committed since any worker of its version started
//! and no event that was rolled back, under one message id and in the order of its key. Each consumer must have written one row for each event. No
//! event may be a dead letter, and no operator command is run.

// It is a program that prints.
#![allow(clippy::print_stdout)]

mod consumers;
mod ledger;
#[path = "../../../../tests/src/own_server.rs"]
#[allow(dead_code, unreachable_pub, reason = "the tests use all of it")]
mod own_server;
mod relays;
mod servers;
mod trouble;

use ledger::{Ledger, Outcome};
use outbox_benches::{OrderPlaced, connect, proxy::Proxy};
use outbox_core::Envelope;
use outbox_seaorm::Outbox;
use relays::{Addresses, CONSUMERS};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, QueryResult, Statement, TransactionTrait};
use servers::Servers;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::sleep};
use trouble::World;

const PRODUCERS: u64 = 4;
/// Keys of each producer.
const KEYS: u64 = 25;
/// How long the last events may take after the end of all trouble.
const PATIENCE: Duration = Duration::from_mins(3);

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if let [flag, addresses, version, worker] = &arguments[..]
        && flag == "--process"
    {
        let addresses = serde_json::from_str(addresses).expect("addresses");
        match version.parse().expect("a version") {
            CONSUMERS => consumers::run(&addresses).await,
            version => relays::run(&addresses, version, worker.parse().expect("a worker")).await,
        }
        // Reading the input blocks a thread.
        std::process::exit(0);
    }
    let minutes: u64 = arguments.first().map_or(60, |text| text.parse().expect("a number of minutes"));
    let mut servers = Servers::start(arguments.len() < 2).await;
    let proxy = Proxy::start(servers.pair.as_ref().map_or_else(|| &*arguments[1], servers::Pair::url)).await;
    let db = connect(&proxy.url).await;
    for table in ["chaos_orders (number BIGINT)", "chaos_effects (handler INTEGER, number BIGINT)"] {
        db.execute_unprepared(&format!("CREATE TABLE {table}")).await.expect("an empty database");
    }
    let addresses = Addresses {
        database: proxy.url.clone(),
        nats: servers.nats.url.clone(),
        kafka: servers.kafka.url.clone(),
        failing: std::env::temp_dir().join(format!("outbox-chaos-{}", std::process::id())),
    };
    let web = relays::options(&addresses, 1).without_relay().start(&db).await.expect("a web process");
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    let (relays, consumers) = Default::default();
    let mut world =
        World { servers: &mut servers, proxy: &proxy, addresses, ledger: ledger.clone(), relays, consumers };
    world.begin().await;
    let (stop, stopped) = watch::channel(false);
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|producer| tokio::spawn(produce(db.clone(), producer, ledger.clone(), stopped.clone())))
        .collect();
    world.cause_trouble(Instant::now() + Duration::from_mins(minutes)).await;
    stop.send_replace(true);
    for producer in producers {
        producer.await.expect("no panic");
    }
    let healed = Instant::now();
    let orders = rows(&db, "SELECT number FROM chaos_orders").await;
    ledger::lock(&ledger).settle(&orders.iter().map(number).collect());
    // A consumer's call comes before its commit.
    let effects = async || rows(&db, "SELECT number, handler FROM chaos_effects").await;
    while healed.elapsed() < PATIENCE {
        let is_complete = ledger::lock(&ledger).is_complete();
        if is_complete && effects().await.len() >= orders.len() * 2 {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    println!("the last event was handled {} s after the end of all trouble", healed.elapsed().as_secs());
    world.stop().await;
    web.shutdown().await.expect("a graceful stop");
    let effect =
        |row: &QueryResult| (row.try_get_by_index::<i32>(1).expect("a handler").unsigned_abs(), number(row));
    let effects: Vec<_> = effects().await.iter().map(effect).collect();
    let dead = dead_letters(&db).await;
    ledger::lock(&ledger).check(dead, &effects);
}

async fn rows(db: &DatabaseConnection, sql: &str) -> Vec<QueryResult> {
    db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await.expect(sql)
}

fn number(row: &QueryResult) -> u64 {
    row.try_get_by_index::<i64>(0).expect("a number").unsigned_abs()
}

async fn dead_letters(db: &DatabaseConnection) -> usize {
    let mut dead = 0;
    for prefix in consumers::PREFIXES.into_iter().chain([""]) {
        for table in ["outbox", "outbox_deliveries"] {
            dead += rows(db, &format!("SELECT id FROM {prefix}{table} WHERE status = 'dead'")).await.len();
        }
    }
    dead
}

/// Saves events, one after the other, until it is stopped.
async fn produce(
    db: DatabaseConnection,
    producer: u64,
    ledger: Arc<Mutex<Ledger>>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut number = producer;
    while !*stopped.borrow_and_update() {
        number += PRODUCERS;
        let envelope = Envelope::new(&OrderPlaced::numbered(number)).expect("a small event");
        let key = number.is_multiple_of(3).then(|| producer * KEYS + fastrand::u64(..KEYS));
        let envelope = key.map_or(envelope.clone(), |key| envelope.with_ordering_key(&format!("key-{key}")));
        ledger::lock(&ledger).raised(number, envelope.message_id, key);
        // After an error, the database may have committed it.
        let outcome = save(&db, number, &envelope).await.unwrap_or(Outcome::Unknown);
        ledger::lock(&ledger).ended(number, outcome);
        sleep(Duration::from_millis(fastrand::u64(10..100))).await;
    }
}

/// Rolls back one in twenty.
async fn save(db: &DatabaseConnection, number: u64, envelope: &Envelope) -> Result<Outcome, DbErr> {
    let tx = db.begin().await?;
    tx.execute_unprepared(&format!("INSERT INTO chaos_orders VALUES ({number})")).await?;
    let stored = Outbox::default().append_envelopes(&tx, std::slice::from_ref(envelope)).await;
    stored.map_err(|error| DbErr::Custom(error.to_string()))?;
    if fastrand::u8(..20) == 0 {
        return tx.rollback().await.map(|()| Outcome::RolledBack);
    }
    tx.commit().await.map(|()| Outcome::Committed)
}
