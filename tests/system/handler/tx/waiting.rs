use super::{Effects, Fine, effect, impatient};
use outbox_core::{Batch, Envelope, ErrorClass, Relay, RelayConfig, Router};
use outbox_seaorm::{HandlerPool, SeaOrmStore, State, Tx, migrate};
use outbox_tests::{
    database::{TestDatabase, connect, count},
    events::{NoteTaken, OrderPlaced, placed_many},
    for_each_database, for_each_server,
    own_server::OwnServer,
    running::Running,
    subject::{Subject, append},
    wait::until,
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, TransactionTrait};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

for_each_database! {
    waiting_for_a_connection_uses_neither_the_timeout_nor_an_attempt,
    a_pool_without_a_free_connection_uses_no_attempt on [sqlite], // On a server, the spare pool takes over.
}

for_each_server! {
    a_handler_that_hangs_leaves_a_connection_to_the_others,
}

async fn waiting_for_a_connection_uses_neither_the_timeout_nor_an_attempt(database: &TestDatabase) {
    const TIMEOUT: Duration = Duration::from_secs(4);
    let effects = Effects::new(database).await;
    effects.subject.append(&placed_many(12)).await;
    // The pool allows one transaction, so the last call waits longer than its timeout.
    let slow = async |event: OrderPlaced, tx: Tx| -> Fine {
        effect(tx.begin().await?, &event, "slow").await?;
        tokio::time::sleep(TIMEOUT / 8).await;
        Ok(())
    };
    let router = Router::builder().state(HandlerPool::new(connect(&database.url, 3).await));
    let report =
        effects.relay_of(router.on("tests.slow", slow).timeout("tests.slow", TIMEOUT)).pass().await.unwrap();
    assert_eq!(
        (report.dispatched, effects.count().await, database.count("outbox_attempts").await),
        (12, 12, 0)
    );
}

async fn a_pool_without_a_free_connection_uses_no_attempt(database: &TestDatabase) {
    let (effects, order) = Effects::of_one(database).await;
    let mut options = ConnectOptions::new(&database.url);
    options.max_connections(1).acquire_timeout(Duration::from_secs(2));
    let pool = Database::connect(options).await.unwrap();
    let request = pool.begin().await.unwrap();
    // The check of the pool at the start gets no connection either, and leaves the error to the handler.
    let router = Router::builder().state(HandlerPool::new(pool.clone())).on("tests.count", super::count);
    assert_eq!(effects.relay_of(router).pass().await.unwrap().waiting, 1);
    assert_eq!(
        (effects.error(&order).await.0, effects.row(&order).await.attempts),
        (ErrorClass::Unavailable, 0)
    );
    request.rollback().await.unwrap();
}

async fn a_handler_that_hangs_leaves_a_connection_to_the_others(database: &TestDatabase) {
    let effects = Effects::new(database).await;
    let released = Arc::new(Semaphore::new(0));
    let hang = async |_: OrderPlaced, tx: Tx, State(released): State<Arc<Semaphore>>| -> Fine {
        tx.begin().await?;
        drop(released.acquire().await);
        Ok(())
    };
    let healthy = async |_: NoteTaken, tx: Tx| -> Fine {
        tx.begin().await?.execute_unprepared("INSERT INTO effects VALUES ('healthy', 1)").await?;
        Ok(())
    };
    let router = effects.router().state(released.clone()).on("tests.hang", hang).on("tests.healthy", healthy);
    let config = RelayConfig { handler_timeout: Duration::from_hours(1), ..impatient() };
    effects.subject.append(&placed_many(20)).await;
    let running = Running::start(effects.relay_of(router).with_config(config));
    until("the calls hang", async || database.other_sessions().await >= 7).await;
    effects.subject.append(&[Envelope::new(&NoteTaken { text: "a".into() }).unwrap()]).await;
    until("the healthy handler has run", async || effects.count().await == 1).await;
    released.add_permits(20);
    running.stop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn calls_add_few_entries_to_pg_stat_statements() {
    let setting = "shared_preload_libraries=pg_stat_statements".to_owned();
    let server = OwnServer::start_with("postgres", vec![("OUTBOX_TEST_POSTGRES_SETTINGS", setting)]);
    let db = connect(&server.url, 4).await;
    migrate(&db).await.unwrap();
    db.execute_unprepared("CREATE EXTENSION pg_stat_statements").await.unwrap();
    let single = async |_: OrderPlaced, tx: Tx| -> Fine { Ok(tx.begin().await.map(drop)?) };
    let batch = async |_: Batch<OrderPlaced>, tx: Tx| -> Fine { Ok(tx.begin().await.map(drop)?) };
    let router = Router::builder().state(HandlerPool::new(db.clone())).on("tests.single", single);
    let relay =
        Relay::new(SeaOrmStore::new(db.clone()), router.on_batch("tests.batch", 100, batch).build().unwrap());
    let entries_after = async |sizes: std::ops::Range<i32>| {
        for size in sizes {
            append(&db, &placed_many(size)).await;
            relay.pass().await.unwrap();
        }
        assert_eq!(count(&db, "outbox WHERE finished_at IS NULL").await.unwrap(), 0);
        count(&db, "pg_stat_statements WHERE query NOT LIKE 'INSERT INTO \"outbox\"%'").await.unwrap()
    };
    let before = entries_after(1..5).await;
    let added = entries_after(5..18).await - before;
    assert!(added <= 5, "{added} entries were added by 143 calls and 13 batches");
}
