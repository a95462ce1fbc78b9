use outbox_core::{
    Batch, HandlerError, OutboxStore, Relay, RelayConfig, Router, observe::Observed, spi::Recovery,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::request,
    database::{Backend, TestDatabase},
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    interposed::{Asked, Interposed},
    running::{Running, fast},
    statements::Statements,
    subject::{Sql, Subject},
    wait::until,
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{sync::Semaphore, time::sleep};

for_each_database! {
    a_relay_with_slow_handlers_claims_no_more_than_a_batch,
    a_relay_that_was_idle_begins_with_one_batch,
    a_backlog_takes_a_claim_and_a_mark_for_each_batch,
    ordered_claims_grow_while_handlers_are_faster,
    an_ordered_claim_takes_half_of_what_a_relay_holds on [postgres, mysql], // A relay holds fewer rows of SQLite.
    a_large_claim_does_not_lengthen_the_transactions_of_one_writer on [sqlite],
    a_large_ordered_claim_leaves_keys_for_the_next_one on [postgres], // It needs the function `outbox_claim`.
}

const BATCH: u32 = 10;

fn config() -> RelayConfig {
    RelayConfig { batch_size: BATCH, ..RelayConfig::default() }
}

/// Returns a relay whose handlers wait for permits, and the number of started handlers.
fn watched<S: OutboxStore>(store: S, open: &Arc<Semaphore>) -> (Relay<S>, Arc<AtomicUsize>) {
    let (open, begun) = (open.clone(), Arc::new(AtomicUsize::new(0)));
    let count = begun.clone();
    let accept = move |_: OrderPlaced| {
        count.fetch_add(1, SeqCst);
        let open = open.clone();
        async move {
            open.acquire().await?.forget();
            Ok::<(), HandlerError>(())
        }
    };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    (Relay::new(store, router).with_config(config()), begun)
}

/// Also returns the number of claims that have found rows. Empty ones depend on how long the relay runs, and on the commits
/// of other tests, which wake it.
fn counting_claims(relay: Relay<SeaOrmStore>) -> (Relay<SeaOrmStore>, Arc<AtomicUsize>) {
    let claims = Arc::new(AtomicUsize::new(0));
    let count = claims.clone();
    let relay = relay.observe(move |observed| {
        count.fetch_add(usize::from(matches!(observed, Observed::Claimed { rows: 1.., .. })), SeqCst);
    });
    (relay, claims)
}

async fn dispatched(database: &TestDatabase, rows: i64) {
    until("rows are dispatched", || async {
        database.count("outbox WHERE status = 'dispatched'").await == rows
    })
    .await;
}

async fn a_relay_with_slow_handlers_claims_no_more_than_a_batch(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(100)).await;
    let open = Arc::new(Semaphore::new(0));
    let (relay, begun) = watched(SeaOrmStore::new(database.db.clone()), &open);
    let running = Running::start(relay);
    for done in 0..10_usize {
        until("a batch runs", || async { begun.load(SeqCst) >= BATCH as usize + 5 * done }).await;
        assert_eq!(database.count("outbox WHERE status = 'claimed'").await, i64::from(BATCH));
        // The calls take at least this long, so the relay finishes less than a batch in 100 ms.
        sleep(Duration::from_millis(100)).await;
        // Exactly half a batch ends, which is the room that a claim needs. With more, it could begin before all have ended.
        open.add_permits(5);
        dispatched(database, 5 * (i64::try_from(done).unwrap() + 1)).await;
    }
    open.add_permits(100);
    dispatched(database, 100).await;
    running.stop().await;
}

async fn a_relay_that_was_idle_begins_with_one_batch(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(500)).await;
    let open = Arc::new(Semaphore::new(500));
    let polls = Arc::new(AtomicUsize::new(0));
    let count = polls.clone();
    let store = Interposed::new(SeaOrmStore::new(database.db.clone()), move |asked: Asked<'_>| {
        count.fetch_add(usize::from(["claim", "due"].contains(&asked.name())), SeqCst);
        None
    });
    let (relay, begun) = watched(store, &open);
    let running = Running::start(relay.with_config(RelayConfig { batch_size: BATCH, ..fast() }));
    dispatched(database, 500).await;
    polls.store(0, SeqCst);
    until("the relay has been idle", async || polls.load(SeqCst) >= 40).await;
    Sql::new(database).append(&placed_many(100)).await;
    until("the burst has begun", async || begun.load(SeqCst) > 500).await;
    assert_eq!(database.count("outbox WHERE status = 'claimed'").await, i64::from(BATCH));
    open.add_permits(100);
    dispatched(database, 600).await;
    running.stop().await;
}

async fn a_backlog_takes_a_claim_and_a_mark_for_each_batch(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(500)).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let config = RelayConfig { batch_size: 100, ..RelayConfig::default() };
    let (relay, claims) = counting_claims(Relay::new(SeaOrmStore::new(db), router).with_config(config));
    let running = Running::start(relay);
    dispatched(database, 500).await;
    running.stop().await;
    let sent = statements.take();
    let updates =
        |status: &str| sent.iter().filter(|sql| sql.contains(&format!("SET status = '{status}'"))).count();
    // At least two, because the first claim has one batch. A claim can begin when half a batch is left, so there can
    // be twice as many.
    let (claims, marks) = (claims.load(SeqCst), updates("dispatched"));
    assert!((2..=10 + 10).contains(&claims), "{claims} claims");
    // Marks of two batches are written together, with one statement for each claim.
    assert!((2..=updates("claimed") + 10).contains(&marks), "{marks} marks of {claims} claims");
}

async fn ordered_claims_grow_while_handlers_are_faster(database: &TestDatabase) {
    let keyed = |n: i32| placed(n).with_ordering_key(&format!("key-{}", n % 100));
    Sql::new(database).append(&(0..500).map(keyed).collect::<Vec<_>>()).await;
    let db = database.connect().await;
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let (relay, claims) = counting_claims(Relay::new(SeaOrmStore::new(db), router).with_config(config()));
    let running = Running::start(relay);
    dispatched(database, 500).await;
    running.stop().await;
    let claims = claims.load(SeqCst);
    let fewest = if database.backend == Backend::Sqlite { 10 } else { 4 };
    assert!((fewest..50).contains(&claims), "{claims} claims");
    assert_eq!(database.count("outbox WHERE claims = 1").await, 500);
}

async fn an_ordered_claim_takes_half_of_what_a_relay_holds(database: &TestDatabase) {
    let keyed = |n: i32| placed(n).with_ordering_key(&n.to_string());
    Sql::new(database).append(&(0..1_000).map(keyed).collect::<Vec<_>>()).await;
    let accept = |_: Batch<OrderPlaced>| async { Ok::<(), HandlerError>(()) };
    let router = Router::builder().on_batch("tests.accept", 100, accept).build().unwrap();
    let largest = Arc::new(AtomicUsize::new(0));
    let seen = largest.clone();
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router).with_config(config());
    let running = Running::start(relay.observe(move |observed| {
        if let Observed::Claimed { rows, .. } = observed {
            seen.fetch_max(usize::try_from(*rows).unwrap(), SeqCst);
        }
    }));
    dispatched(database, 1_000).await;
    running.stop().await;
    assert!(largest.load(SeqCst) <= 10 * BATCH as usize, "{largest:?} rows");
}

async fn a_large_claim_does_not_lengthen_the_transactions_of_one_writer(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(300)).await;
    let largest = Arc::new(AtomicUsize::new(0));
    let seen = largest.clone();
    let write = move |batch: Batch<OrderPlaced>, _: outbox_seaorm::Tx| {
        seen.fetch_max(batch.events().count(), SeqCst);
        async { Ok::<(), HandlerError>(()) }
    };
    let store = SeaOrmStore::new(database.db.clone());
    let router = Router::builder().state(store.handler_pool()).on_batch("tests.write", 100, write);
    let running = Running::start(Relay::new(store, router.build().unwrap()).with_config(config()));
    dispatched(database, 300).await;
    running.stop().await;
    assert_eq!(largest.load(SeqCst), BATCH as usize);
}

async fn a_large_ordered_claim_leaves_keys_for_the_next_one(database: &TestDatabase) {
    let subject = Sql::new(database);
    let keyed = |n: i32| placed(n).with_ordering_key(&(n % 500).to_string());
    subject.append(&(0..1_000).map(keyed).collect::<Vec<_>>()).await;
    subject.store().check().await.unwrap();
    for _ in 0..2 {
        let recovery = Recovery::Beside { slots: 1, single: true };
        let rows = subject.store().claim_ordered(&request(500), recovery).await.unwrap().rows;
        let keys: BTreeSet<_> = rows.iter().map(|row| &row.envelope.ordering_key).collect();
        assert_eq!((rows.len(), keys.len()), (500, 250));
    }
}
