//! Random handlers run beside well-behaved ones and plain writers, all on one pool.
//!
//! Each seed is one event. Its first call that gets a transaction runs a random [`Program`]; later calls behave well.
//! `OUTBOX_TEST_TX_SEEDS` chooses the seeds: a number, or a range such as `100..200`.

mod checker;
mod program;
mod run;

use super::{Effects, Fine, impatient};
use outbox_core::{
    Envelope, HandlerError, Relay, RelayConfig, RetryPolicy, Router, State, router::CircuitPolicy,
};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    events::{NoteTaken, OrderNumbered, OrderPlaced},
    for_each_database,
    running::Running,
    subject::append,
    wait::until,
};
use program::Program;
use run::{Calls, Written};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};
use tokio::time::sleep;

for_each_database!(random_handlers_harm_nothing_else);

const SEEDS: u32 = 60;
/// The seeds that share a relay and a pool.
const ROUND: usize = 100;
const GOOD_EVENTS_PER_SEED: u32 = 2;
const POOL: u32 = 8;
const TIME_LIMIT: Duration = Duration::from_millis(700);

fn seeds() -> Range<u32> {
    let Ok(seeds) = std::env::var("OUTBOX_TEST_TX_SEEDS") else { return 0..SEEDS };
    let (first, end) = seeds.split_once("..").unwrap_or(("0", &seeds));
    first.parse().unwrap()..end.parse().unwrap()
}

async fn random_handlers_harm_nothing_else(database: &TestDatabase) {
    Effects::new(database).await.pool.close().await.unwrap();
    for sql in [
        "CREATE TABLE scratch (n INT)",
        "CREATE TABLE counters (id INT PRIMARY KEY, n INT)",
        "INSERT INTO counters VALUES (0, 0), (1, 0), (2, 0)",
    ] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    // Handlers wait for this lock in vain.
    let holder = database.db.begin().await.unwrap();
    if database.backend.has_concurrent_writers() {
        holder.execute_unprepared("UPDATE counters SET n = 1 WHERE id = 0").await.unwrap();
    }
    for first in seeds().step_by(ROUND) {
        let seeds = first..seeds().end.min(first + u32::try_from(ROUND).unwrap());
        let violations = round(database, seeds).await;
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        for table in ["effects", "orders", "outbox"] {
            database.db.execute_unprepared(&format!("DELETE FROM {table}")).await.unwrap();
        }
    }
    holder.rollback().await.unwrap();
}

/// Returns the broken promises.
async fn round(database: &TestDatabase, seeds: Range<u32>) -> Vec<String> {
    let good = |seed| (seed * GOOD_EVENTS_PER_SEED..).take(GOOD_EVENTS_PER_SEED as usize);
    let events = seeds.clone().flat_map(|seed| {
        let good = good(seed).map(|number| Envelope::new(&NoteTaken { text: number.to_string() }).unwrap());
        good.chain([Envelope::new(&OrderNumbered { number: seed })
            .unwrap()
            .with_aggregate("seed", &seed.to_string())])
    });
    append(&database.db, &events.collect::<Vec<_>>()).await;

    let (pool, calls) = (connect(&database.url, POOL).await, Arc::new(Calls::new(database.backend)));
    let running = Running::start(relay(database.backend, &pool, &calls));
    let (mut inserted, mut violations) = (BTreeSet::new(), Vec::new());
    tokio::select! {
        () = until_finished(database) => {}
        () = write_plainly(&pool, &mut inserted, &mut violations) => {}
        sessions = checker::too_many_sessions(database) => violations.push(format!("{sessions} sessions")),
    }
    running.stop().await;

    let stored = checker::Stored::read(database).await;
    violations.extend(stored.lost_writes(&inserted));
    violations.extend(seeds.clone().flat_map(good).filter_map(|number| stored.check_good(number)));
    violations.extend(seeds.filter_map(|seed| stored.check_random(seed, &calls)));
    if violations.is_empty() {
        checker::until_no_session_is_left(database).await;
        pool.close().await.unwrap();
    }
    violations
}

async fn until_finished(database: &TestDatabase) {
    let unfinished = async || database.count("outbox WHERE finished_at IS NULL").await;
    loop {
        let before = unfinished().await;
        if before == 0 {
            return;
        }
        until("another event is finished", async || unfinished().await != before).await;
    }
}

fn relay(backend: Backend, pool: &DatabaseConnection, calls: &Arc<Calls>) -> Relay<SeaOrmStore> {
    let router = Router::builder()
        .state(HandlerPool::new(pool.clone()))
        .state(calls.clone())
        .on("tests.random", random)
        .timeout("tests.random", TIME_LIMIT)
        .on("tests.good", good)
        .on("tests.saved", async |_: OrderPlaced| Fine::Ok(()));
    let config = RelayConfig {
        // Handlers that wait for SQLite's only writer would run out of time before their program begins.
        concurrency: if backend.has_concurrent_writers() { 6 } else { 1 },
        retry: RetryPolicy { max_attempts: 1_000, ..impatient().retry },
        circuit: CircuitPolicy { failures: 1_000, ..CircuitPolicy::default() },
        ..impatient()
    };
    Relay::new(SeaOrmStore::new(pool.clone()), router.build().unwrap()).with_config(config)
}

async fn good(event: NoteTaken, tx: Tx, State(calls): State<Arc<Calls>>) -> Fine {
    let name = Written { owner: format!("good{}", event.text), call: calls.next(), step: 0 };
    run::behave(tx.begin().await?, name).await.map(drop).map_err(HandlerError::from)
}

async fn random(event: OrderNumbered, tx: Tx, State(calls): State<Arc<Calls>>) -> Fine {
    calls.call(event.number, &tx).await
}

/// Notes the rows whose INSERT has returned `Ok`. Never ends.
async fn write_plainly(
    pool: &DatabaseConnection,
    inserted: &mut BTreeSet<i32>,
    violations: &mut Vec<String>,
) {
    for number in 0.. {
        match pool.execute_unprepared(&format!("INSERT INTO effects VALUES ('plain', {number})")).await {
            Ok(_) => drop(inserted.insert(number)),
            // SQLite has no queue for writers.
            Err(error) if error.to_string().contains("database is locked") => {}
            Err(error) => violations.push(format!("a plain write has failed: {error}")),
        }
        sleep(Duration::from_millis(10)).await;
    }
}
