use super::{execute, keyed, until_unfinished};
use outbox_core::{HandlerError, Relay, Router};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx};
use outbox_tests::{
    database::{Backend, TestDatabase},
    entities::Order,
    events::{OrderPlaced, placed_many},
    running::Running,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

/// Without a busy timeout, a writer that meets the lock of another one fails.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_of_a_sqlite_file_wait_in_line() {
    let database = TestDatabase::ready(Backend::Sqlite, "writers::line").await;
    append(&database.db, &(0..300).map(|order| keyed(order, &order.to_string())).collect::<Vec<_>>()).await;
    let mut options = ConnectOptions::new(&database.url);
    options.max_connections(4).sqlx_logging(false);
    options.map_sqlx_sqlite_opts(|options| options.busy_timeout(Duration::ZERO));
    let [db, handlers] =
        [Database::connect(options.clone()).await.unwrap(), Database::connect(options).await.unwrap()];
    let running = Running::start(super::booking(&db, &handlers));
    until_unfinished(&database.db, 0).await;
    running.stop().await;
    // A writer leaves the line if the machine is very slow.
    assert!(database.count("outbox WHERE attempts > 1").await <= 3);
    database.drop().await;
}

/// The handlers have work for five minutes, and the application waits for SQLite's lock for the usual 5 s.
#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_handlers_let_the_application_write_to_a_sqlite_file() {
    let database = TestDatabase::ready(Backend::Sqlite, "writers::application").await;
    append(&database.db, &placed_many(3_000)).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let slow = move |_: OrderPlaced, tx: Tx| {
        let counted = counted.clone();
        async move {
            tx.begin().await?.execute_unprepared("UPDATE notes SET body = 'handled'").await?;
            counted.fetch_add(1, SeqCst);
            tokio::time::sleep(Duration::from_millis(100)).await;
            Ok::<(), HandlerError>(())
        }
    };
    let router = Router::builder().state(HandlerPool::new(database.connect().await)).on("tests.slow", slow);
    let running =
        Running::start(Relay::new(SeaOrmStore::new(database.connect().await), router.build().unwrap()));
    for round in 0..6 {
        let before = calls.load(SeqCst);
        until("the handlers have the lock again", async || calls.load(SeqCst) > before + 1).await;
        if round % 2 == 0 {
            execute(&database.db, &format!("INSERT INTO notes VALUES ('{round}', '')")).await;
        } else {
            Order::place(&round.to_string()).save(&database.db).await.unwrap();
        }
    }
    assert_eq!((database.count("notes").await, database.count("orders").await), (3, 3));
    running.stop().await;
    database.drop().await;
}
