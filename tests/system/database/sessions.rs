use super::{booked, booking, execute, mixed, until_unfinished};
use outbox_core::{HandlerError, OutboxStore, Relay, RelayConfig, RetryPolicy, Router};
use outbox_seaorm::{HandlerPool, OutboxTransaction, SeaOrmStore, Tx};
use outbox_tests::{
    conformance::When,
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, placed},
    for_each_database, for_each_server,
    running::{Running, fast},
    subject::append,
    wait::{polls, until},
    wire::Wire,
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, TransactionTrait};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::task::JoinSet;

for_each_server! {
    the_server_ends_the_statement_of_a_handler_that_has_run_out_of_time,
    locked_tables_cost_three_more_sessions_at_most,
    a_spare_pool_whose_statements_have_just_begun_to_wait_is_kept,
    handlers_recover_from_silence_with_a_short_time_limit,
    handlers_recover_from_silence_with_a_short_wait_for_connections,
}

for_each_database! {
    a_runtime_can_end_while_its_relay_is_busy,
    a_broken_transaction_can_be_spawned_during_a_shutdown on [mysql], // Others stay usable after a dropped statement.
}

fn short_limit() -> RelayConfig {
    let pause = Duration::from_millis(10);
    let retry = RetryPolicy { base: pause, cap: pause, max_attempts: 1_000, ..RetryPolicy::default() };
    RelayConfig { handler_timeout: Duration::from_millis(700), retry, ..fast() }
}

async fn the_server_ends_the_statement_of_a_handler_that_has_run_out_of_time(database: &TestDatabase) {
    execute(&database.db, "INSERT INTO notes VALUES ('locked', '')").await;
    let (holder, pool) = (database.db.begin().await.unwrap(), connect(&database.url, 6).await);
    execute(&holder, "UPDATE notes SET body = 'a'").await;
    let update = async |event: OrderPlaced, tx: Tx| {
        let sql = "UPDATE notes SET body = 'b'";
        match event.order_id {
            1 => tx.begin().await?.execute_unprepared(sql).await?,
            _ => tx.begin_plain().await?.execute_unprepared(sql).await?,
        };
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().state(HandlerPool::new(pool.clone())).on("tests.update", update);
    let relay =
        Relay::new(SeaOrmStore::new(pool.clone()), router.build().unwrap()).with_config(short_limit());
    append(&database.db, &[placed(1), placed(2)]).await;
    for _ in 0..4 {
        assert_eq!(relay.pass().when(chrono::Utc::now() + Duration::from_hours(1)).await.unwrap().retried, 2);
        // MySQL itself would end the wait after 50 seconds.
        let ended = until("no session waits", async || database.waiting_sessions().await == 0);
        tokio::time::timeout(Duration::from_secs(40), ended).await.unwrap();
        execute(&database.db, "UPDATE outbox SET available_at = created_at, turn_at = created_at").await;
        execute(&pool, "SELECT 1").await;
    }
    holder.rollback().await.unwrap();
    let running = Running::start(relay.with_config(fast()));
    until_unfinished(&database.db, 0).await;
    running.stop().await;
}

async fn locked_tables_cost_three_more_sessions_at_most(database: &TestDatabase) {
    let wire = Wire::before(&database.url).await;
    let running = Running::start(super::accepting(&connect(&wire.url, 4).await));
    append(&database.db, &mixed(0..4)).await;
    until_unfinished(&database.db, 0).await;
    let (holder, is_mysql) = (database.db.begin().await.unwrap(), database.backend == Backend::MySql);
    let tables = ["outbox", "outbox_control", "outbox_deliveries", "outbox_lanes"];
    let lock =
        if is_mysql { tables.map(|table| format!("{table} WRITE")) } else { tables.map(str::to_owned) };
    execute(&holder, &format!("LOCK TABLE {}", lock.join(", "))).await;
    // The relay gives up most statements after 30 seconds, and then sends new ones.
    let (locked, mut too_many) = (tokio::time::Instant::now(), 0);
    while locked.elapsed() < Duration::from_mins(2) {
        let sessions = database.other_sessions().await;
        // MySQL needs a second to notice a closed connection.
        too_many = if sessions > 4 + 3 { too_many + 1 } else { 0 };
        assert!(too_many < 5, "{sessions} sessions");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    if is_mysql {
        execute(&holder, "UNLOCK TABLES").await;
    }
    holder.rollback().await.unwrap();
    append(&database.db, &mixed(4..8)).await;
    until_unfinished(&database.db, 0).await;
    running.stop().await;
}

async fn a_spare_pool_whose_statements_have_just_begun_to_wait_is_kept(database: &TestDatabase) {
    let mut options = ConnectOptions::new(&database.url);
    options.max_connections(1).acquire_timeout(Duration::from_secs(1)).sqlx_logging(false);
    let pool = Database::connect(options).await.unwrap();
    let store = SeaOrmStore::new(pool.clone());
    let request = pool.begin().await.unwrap();
    let holder = database.db.begin().await.unwrap();
    let is_mysql = database.backend == Backend::MySql;
    execute(&holder, if is_mysql { "LOCK TABLE outbox_control WRITE" } else { "LOCK TABLE outbox_control" })
        .await;
    // In each round, two reads wait for the lock if the spare pool has room for them, and the others get no connection.
    let mut reads = JoinSet::new();
    for _ in 0..4 {
        for store in std::iter::repeat_n(store.clone(), 3) {
            reads.spawn(async move { store.control().await });
        }
        while reads.len() > 2 {
            let Ok(ended) = tokio::time::timeout(Duration::from_secs(20), reads.join_next()).await else {
                panic!("{} statements wait for the lock", reads.len());
            };
            assert!(ended.unwrap().unwrap().is_err());
        }
    }
    if is_mysql {
        execute(&holder, "UNLOCK TABLES").await;
    }
    holder.rollback().await.unwrap();
    request.rollback().await.unwrap();
    reads.join_all().await;
}

async fn handlers_recover_from_silence_with_a_short_time_limit(database: &TestDatabase) {
    recover_from_silence(database, Duration::from_hours(1), short_limit().handler_timeout).await;
    assert_eq!(database.count("outbox_attempts WHERE error LIKE '%make it faster%'").await, 0);
}

async fn handlers_recover_from_silence_with_a_short_wait_for_connections(database: &TestDatabase) {
    recover_from_silence(database, Duration::from_secs(2), fast().handler_timeout).await;
}

/// All connections of the handlers fall silent on their way back to the pool.
async fn recover_from_silence(database: &TestDatabase, wait: Duration, handler_timeout: Duration) {
    let wire = Wire::before(&database.url).await;
    let mut options = ConnectOptions::new(&wire.url);
    options.max_connections(4).acquire_timeout(wait).sqlx_logging(false);
    let handlers = Database::connect(options).await.unwrap();
    let config = RelayConfig { handler_timeout, ..short_limit() };
    let running = Running::start(booking(&database.db, &handlers).with_config(config));
    append(&database.db, &mixed(0..1)).await;
    until_unfinished(&database.db, 0).await;
    let mut open = Vec::new();
    for _ in 0..4 {
        open.push(handlers.begin().await.unwrap());
    }
    wire.silence();
    drop(open);
    append(&database.db, &mixed(1..6)).await;
    until_unfinished(&database.db, 0).await;
    assert_eq!(booked(&database.db).await.len(), 6);
    running.stop().await;
}

/// The panics of the threads with this name, also those that are caught.
fn note_panics(thread: &'static str) -> Arc<Mutex<Vec<String>>> {
    let panics = Arc::new(Mutex::new(Vec::new()));
    let (noted, report) = (panics.clone(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        if std::thread::current().name() == Some(thread) {
            noted.lock().unwrap().push(panic.to_string());
        }
        report(panic);
    }));
    panics
}

async fn a_runtime_can_end_while_its_relay_is_busy(database: &TestDatabase) {
    let panics = note_panics("ending");
    for round in 0..8 {
        append(&database.db, &mixed(round * 100..round * 100 + 100)).await;
        let url = database.url.clone();
        let run = move || {
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime.worker_threads(2).thread_name("ending").enable_all().build().unwrap().block_on(async {
                let db = connect(&url, 10).await;
                let before = booked(&db).await.len();
                tokio::spawn(booking(&db, &db).run(std::future::pending()));
                until("it is busy", async || booked(&db).await.len() > before + 30).await;
            });
        };
        let thread = std::thread::Builder::new().name("ending".to_owned()).spawn(run).unwrap();
        tokio::task::spawn_blocking(|| thread.join().unwrap()).await.unwrap();
    }
    assert_eq!(*panics.lock().unwrap(), [""; 0]);
}

/// The runtime drops the task inside `spawn`, where no other runtime can be entered. Tokio catches a panic of that drop.
async fn a_broken_transaction_can_be_spawned_during_a_shutdown(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    let tx = OutboxTransaction::begin(&db).await.unwrap();
    assert!(polls(1, tx.execute_unprepared("DO SLEEP(1)")).await.is_none());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let ended = runtime.handle().clone();
    runtime.shutdown_background();
    let panics = note_panics("spawning");
    let spawn = move || {
        let _entered = ended.enter();
        tokio::spawn(async move { drop(tx) });
    };
    std::thread::Builder::new().name("spawning".to_owned()).spawn(spawn).unwrap().join().unwrap();
    assert_eq!(*panics.lock().unwrap(), [""; 0]);
    execute(&db, "SELECT 1").await;
}
