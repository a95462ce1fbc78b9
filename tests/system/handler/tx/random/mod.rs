//! Random handlers run beside well-behaved ones and plain writers, all on one pool.
//!
//! Each seed is one event. Its first call that gets a transaction runs a random [`Program`]; later calls behave well.
//! `OUTBOX_TEST_TX_SEEDS` chooses the seeds: a number, or a range such as `100..200`.

mod checker;
mod program;
mod run;

use super::{Effects, Fine, impatient};
use outbox_core::{
    Batch, CircuitPolicy, Envelope, HandlerError, Relay, RelayConfig, RetryPolicy, Router, State,
};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx};
use outbox_tests::{
    database::{TestDatabase, connect},
    events::{NoteTaken, OrderNumbered, OrderPlaced},
    for_each_database,
    running::Running,
    subject::append,
    wait::until,
};
use program::Program;
use run::{Calls, Written};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};
use tokio::time::sleep;

for_each_database!(random_handlers_harm_nothing_else, random_handlers_harm_nothing_else_in_direct_calls);

const GOOD_EVENTS_PER_SEED: u32 = 2;
const POOL: u32 = 8;
const TIME_LIMIT: Duration = Duration::from_millis(700);

/// How the handlers are registered.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Single,
    /// A random handler gets batches of one event, so that each seed still has its own transaction.
    Batches,
}

impl Kind {
    fn seeds(self) -> Range<u32> {
        let usual = if self == Self::Single { 0..20 } else { 60..80 };
        outbox_tests::seeds::chosen_by("OUTBOX_TEST_TX_SEEDS", usual)
    }

    /// The seeds that share a relay and a pool. After a direct batch has failed, no commit marks its rows for a while.
    fn seeds_of_a_round(self) -> u32 {
        if self == Self::Single { 100 } else { 5 }
    }
}

async fn random_handlers_harm_nothing_else(database: &TestDatabase) {
    assert_eq!(run_seeds(database, Kind::Single).await, 0);
}

async fn random_handlers_harm_nothing_else_in_direct_calls(database: &TestDatabase) {
    assert_ne!(run_seeds(database, Kind::Batches).await, 0);
}

/// Returns how many seeds had a direct call.
async fn run_seeds(database: &TestDatabase, kind: Kind) -> u32 {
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
    let (all, mut direct_calls) = (kind.seeds(), 0);
    for first in all.clone().step_by(kind.seeds_of_a_round() as usize) {
        let calls = Arc::new(Calls::new(database.backend));
        let violations =
            round(database, kind, first..all.end.min(first + kind.seeds_of_a_round()), &calls).await;
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        direct_calls += calls.direct.load(SeqCst);
        for table in ["effects", "orders", "outbox", "outbox_deliveries"] {
            database.db.execute_unprepared(&format!("DELETE FROM {table}")).await.unwrap();
        }
    }
    holder.rollback().await.unwrap();
    direct_calls
}

/// Returns the broken promises.
async fn round(database: &TestDatabase, kind: Kind, seeds: Range<u32>, calls: &Arc<Calls>) -> Vec<String> {
    let good = |seed| (seed * GOOD_EVENTS_PER_SEED..).take(GOOD_EVENTS_PER_SEED as usize);
    let events = seeds.clone().flat_map(|seed| {
        let good = good(seed).map(|number| Envelope::new(&NoteTaken { text: number.to_string() }).unwrap());
        good.chain([Envelope::new(&OrderNumbered { number: seed })
            .unwrap()
            .with_aggregate("seed", &seed.to_string())])
    });
    append(&database.db, &events.collect::<Vec<_>>()).await;

    let pool = connect(&database.url, POOL).await;
    let running = Running::start(relay(kind, &pool, calls));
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
    violations.extend(seeds.filter_map(|seed| stored.check_random(seed, calls)));
    if violations.is_empty() {
        checker::until_no_session_is_left(database).await;
        pool.close().await.unwrap();
    }
    violations
}

async fn until_finished(database: &TestDatabase) {
    let both =
        "(SELECT finished_at FROM outbox UNION ALL SELECT finished_at FROM outbox_deliveries) AS both_tables";
    let unfinished = async || database.count(&format!("{both} WHERE finished_at IS NULL")).await;
    loop {
        let before = unfinished().await;
        if before == 0 {
            return;
        }
        until("another event is finished", async || unfinished().await != before).await;
    }
}

fn relay(kind: Kind, pool: &DatabaseConnection, calls: &Arc<Calls>) -> Relay<SeaOrmStore> {
    let router = Router::builder().state(HandlerPool::new(pool.clone())).state(calls.clone());
    let router = match kind {
        Kind::Single => router.on("tests.random", random).on("tests.good", good),
        Kind::Batches => {
            router.on_batch("tests.random", 1, random_batch).on_batch("tests.good", 10, good_batch)
        }
    };
    let router =
        router.timeout("tests.random", TIME_LIMIT).on("tests.saved", async |_: OrderPlaced| Fine::Ok(()));
    let config = RelayConfig {
        // Handlers that wait for SQLite's only writer would run out of time before their program begins.
        concurrency: if calls.backend.has_concurrent_writers() { 6 } else { 1 },
        retry: RetryPolicy { max_attempts: 1_000, ..impatient().retry },
        circuit: CircuitPolicy { failures: 1_000, ..CircuitPolicy::default() },
        ..impatient()
    };
    Relay::new(SeaOrmStore::new(pool.clone()), router.build().unwrap()).with_config(config)
}

async fn good(event: NoteTaken, tx: Tx, State(calls): State<Arc<Calls>>) -> Fine {
    behave(&event, &tx, &calls).await
}

async fn good_batch(batch: Batch<NoteTaken>, tx: Tx, State(calls): State<Arc<Calls>>) -> Fine {
    for (event, _) in &batch {
        behave(event, &tx, &calls).await?;
    }
    Ok(())
}

async fn behave(event: &NoteTaken, tx: &Tx, calls: &Calls) -> Fine {
    let name = Written { owner: format!("good{}", event.text), call: calls.next(), step: 0 };
    run::behave(tx.begin().await?, name).await.map(drop).map_err(HandlerError::from)
}

async fn random_batch(batch: Batch<OrderNumbered>, tx: Tx, State(calls): State<Arc<Calls>>) -> Fine {
    let (event, message) = &batch[0];
    // A delivery goes on with the tokens of its event.
    calls.direct.fetch_add(u32::from(message.fencing_token() == 1), SeqCst);
    calls.call(event.number, &tx).await
}

async fn random(event: OrderNumbered, tx: Tx, State(calls): State<Arc<Calls>>) -> Fine {
    calls.call(event.number, &tx).await
}

/// Notes the rows whose INSERT has returned `Ok`, until it is dropped.
async fn write_plainly(
    pool: &DatabaseConnection,
    inserted: &mut BTreeSet<i32>,
    violations: &mut Vec<String>,
) {
    for number in 0..i32::MAX {
        match pool.execute_unprepared(&format!("INSERT INTO effects VALUES ('plain', {number})")).await {
            Ok(_) => drop(inserted.insert(number)),
            // SQLite has no queue for writers.
            Err(error) if error.to_string().contains("database is locked") => {}
            Err(error) => violations.push(format!("a plain write has failed: {error}")),
        }
        sleep(Duration::from_millis(10)).await;
    }
}
