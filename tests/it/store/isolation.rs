use outbox_core::{
    HandlerError, OutboxOperator, OutboxStore, Relay, RelayConfig, Router,
    operate::{Purge, PurgeTarget},
    spi::{AttemptOutcome, Mark, MarksHeldUp, Transition},
};
use outbox_seaorm::{Outbox, SeaOrmStore};
use outbox_tests::{
    conformance::{When, claim},
    database::{TestDatabase, connect},
    entities::Order,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::{TIMEOUT, until},
};
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DatabaseConnection, Statement, TransactionTrait};
use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

for_each_database! {
    a_relay_uses_read_committed_whatever_the_default_is on [postgres], // Only on PostgreSQL can a trigger read the isolation level.
    a_check_for_due_rows_takes_no_predicate_locks on [postgres], // The others have none.
    producers_and_relays_do_not_disturb_each_other,
    a_mark_is_retried_after_a_deadlock on [postgres, mysql], // With one writer at a time, there are no deadlocks.
    purges_conflict_with_no_other_transaction,
    an_old_lock_of_a_key_is_purged_unless_it_is_held,
    an_open_transaction_is_not_reported_as_missing_tables on [sqlite, mysql], // It accepts a second BEGIN.
}

const PLACED: OrderPlaced = OrderPlaced { order_id: 1, total_cents: 100 };

fn relay(db: DatabaseConnection, name: &str) -> Relay<SeaOrmStore> {
    let accept = |event: OrderPlaced| async move {
        if event.order_id % 10 == 0 { Err(HandlerError::terminal("a tenth fails")) } else { Ok(()) }
    };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let poll = Duration::from_millis(5);
    let config = RelayConfig {
        name: name.into(),
        batch_size: 20,
        poll_min: poll,
        poll_max: poll,
        ..RelayConfig::default()
    };
    Relay::new(SeaOrmStore::new(db), router).with_config(config)
}

/// Opens a pool for one of several busy writers. On a slow machine, SQLite's default of five seconds would turn the wait for
/// its write lock into a failure. A real conflict fails without a wait.
async fn patient_pool(database: &TestDatabase) -> DatabaseConnection {
    let mut options = ConnectOptions::new(&database.url);
    options.max_connections(10).acquire_timeout(TIMEOUT).sqlx_logging(false);
    options.map_sqlx_sqlite_opts(|sqlite| sqlite.busy_timeout(TIMEOUT));
    Database::connect(options).await.unwrap()
}

async fn a_relay_uses_read_committed_whatever_the_default_is(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(40)).await;
    let name = database.url.rsplit_once('/').unwrap().1;
    for sql in [
        "CREATE TABLE seen (level text NOT NULL)",
        "CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             INSERT INTO seen VALUES (current_setting('transaction_isolation')); RETURN NULL; END $$",
        "CREATE TRIGGER see AFTER UPDATE ON outbox FOR EACH STATEMENT EXECUTE FUNCTION see()",
        &format!("ALTER DATABASE {name} SET default_transaction_isolation = 'serializable'"),
    ] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    let db = database.connect().await;
    let level = Statement::from_string(db.get_database_backend(), "SHOW transaction_isolation");
    let level = db.query_one_raw(level).await.unwrap().unwrap().try_get_by_index::<String>(0).unwrap();
    assert_eq!(level, "serializable", "the session's default");
    let report = relay(db.clone(), "one").pass().await.unwrap();
    assert_eq!((report.dispatched, report.dead), (18, 2));
    db.close().await.unwrap();
    assert!(database.count("seen").await >= 3);
    assert_eq!(database.count("seen WHERE level <> 'read committed'").await, 0);
}

async fn a_check_for_due_rows_takes_no_predicate_locks(database: &TestDatabase) {
    use outbox_core::{EventName, OutboxStore};
    let name = database.url.rsplit_once('/').unwrap().1;
    let serializable = format!("ALTER DATABASE {name} SET default_transaction_isolation = 'serializable'");
    database.db.execute_unprepared(&serializable).await.unwrap();
    let db = database.connect().await;
    let store = SeaOrmStore::new(db.clone());
    store.check().await.unwrap();
    // Predicate locks last as long as a transaction that has overlapped theirs.
    let request = db.begin().await.unwrap();
    request.execute_unprepared("SELECT 1").await.unwrap();
    assert!(!store.may_have_due_rows(&[EventName::stored("orders.order-placed", 1)]).await.unwrap());
    let here = "database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    assert_eq!(database.count(&format!("pg_locks WHERE mode = 'SIReadLock' AND {here}")).await, 0);
    request.rollback().await.unwrap();
    db.close().await.unwrap();
}

/// Uses the server's default level, which is REPEATABLE READ on MySQL.
async fn producers_and_relays_do_not_disturb_each_other(database: &TestDatabase) {
    let (producers, saves) = if database.backend.has_concurrent_writers() { (8, 60) } else { (2, 40) };
    let relays = if database.backend.has_concurrent_writers() { 4 } else { 1 };
    let (stop, _) = tokio::sync::broadcast::channel::<()>(1);
    let mut running = Vec::new();
    for n in 0..relays {
        let relay = relay(patient_pool(database).await, &format!("relay-{n}"));
        let mut stopped = stop.subscribe();
        running.push(tokio::spawn(relay.run(async move { drop(stopped.recv().await) })));
    }
    let mut tasks = JoinSet::new();
    let (failed, mut failures) = oneshot::channel::<String>();
    let failed = Arc::new(std::sync::Mutex::new(Some(failed)));
    let db = patient_pool(database).await;
    for producer in 0..producers {
        let (db, failed) = (db.clone(), failed.clone());
        tasks.spawn(async move {
            for n in 0..saves {
                if let Err(error) = Order::place(&format!("{producer}-{n}")).save(&db).await
                    && let Some(failed) = failed.lock().unwrap().take()
                {
                    drop(failed.send(error.to_string()));
                }
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(failures.try_recv().ok(), None, "a producer failed because of a relay");
    let all = i64::from(producers * saves);
    until("everything is finished", || async {
        database.count("outbox WHERE finished_at IS NOT NULL").await == all
    })
    .await;
    drop(stop);
    for relay in running {
        relay.await.unwrap().unwrap();
    }
    assert_eq!(database.count("outbox WHERE attempts <> 1").await, 0);
}

async fn a_mark_is_retried_after_a_deadlock(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(30)).await;
    let (token, rows) = claim(&subject, 30, None).await;
    let (first, last) = (rows[0].clone(), rows[29].clone());
    let db = connect(&database.url, 1).await;
    // PostgreSQL aborts the transaction that detects the deadlock, MySQL the one with fewer changes.
    let _ = db.execute_unprepared("SET deadlock_timeout = '60s'").await;
    let tx = db.begin().await.unwrap();
    let change = |which: String| format!("UPDATE outbox SET correlation_id = 'x' WHERE id {which}");
    tx.execute_unprepared(&change(format!("> {}", first.id))).await.unwrap();
    let marking = tokio::spawn({
        let (database, first, last) = (Sql::new(database), first.clone(), last.clone());
        async move {
            let later = Transition::Retry { delay: Duration::ZERO, outcome: AttemptOutcome::default() };
            let mark = |id| Mark { id, token, transition: later.clone(), is_replay: false };
            // The other transaction can have locked the rows again by the second try.
            let marks = [mark(first.id), mark(last.id)];
            while let Err(error) = database.store().mark(&marks).await {
                assert!(error.source().is_some_and(<dyn Error>::is::<MarksHeldUp>), "{error}");
            }
        }
    });
    // On a slow machine, it has given up and marked the first row alone.
    let is_alone = async || database.count("outbox WHERE status = 'pending'").await == 1;
    until("the mark waits for the last row", async || {
        database.waiting_sessions().await == 1 || is_alone().await
    })
    .await;
    tx.execute_unprepared(&change(format!("= {}", first.id)))
        .await
        .expect("this transaction was aborted instead of the mark");
    tx.rollback().await.unwrap();
    marking.await.unwrap();
    assert_eq!(database.count("outbox WHERE status = 'pending'").await, 2);
    db.close().await.unwrap();
}

/// Deletes all finished rows as soon as possible.
async fn purge_until(store: SeaOrmStore, has_one_writer: bool, stopped: watch::Receiver<bool>) {
    while !*stopped.borrow() {
        let began = Instant::now();
        for target in [PurgeTarget::Resolved, PurgeTarget::Dispatched, PurgeTarget::History] {
            let purge = Purge { target, older_than: Duration::ZERO, limit: 1_000 };
            store.purge(&purge).await.unwrap();
        }
        // SQLite has no queue, and the store's own gives up on a slow machine. Purges without a pause would then starve the
        // other writers until their calls time out.
        if has_one_writer {
            sleep(began.elapsed()).await;
        }
    }
}

/// Operators skip and replay dead letters, a relay delivers the replays, and purges delete both.
async fn purges_conflict_with_no_other_transaction(database: &TestDatabase) {
    let subject = Sql::new(database);
    let keyed = (1..=600).map(|n| placed(n).with_ordering_key(&format!("key-{}", n % 60)));
    let letters = subject.append(&keyed.collect::<Vec<_>>()).await;
    let die = "UPDATE outbox SET status = 'dead', error_class = 'terminal', finished_at = created_at";
    database.db.execute_unprepared(die).await.unwrap();
    let mut db = patient_pool(database).await;
    let failed = Arc::new(AtomicUsize::new(0));
    let count = failed.clone();
    db.set_metric_callback(move |info| {
        count.fetch_add(usize::from(info.failed), SeqCst);
    });
    let store = SeaOrmStore::new(db);
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router).with_config(fast()));
    let (stop, stopped) = watch::channel(false);
    let has_one_writer = !database.backend.has_concurrent_writers();
    let purging = tokio::spawn(purge_until(store.clone(), has_one_writer, stopped));
    let mut operators = JoinSet::new();
    for letters in letters.chunks(150).map(<[_]>::to_vec) {
        let store = store.clone();
        operators.spawn(async move {
            for pair in letters.chunks(2) {
                store.replay(pair[0], "ann", None).await.unwrap();
                store.skip(pair[1], "ann", None).await.unwrap();
            }
        });
    }
    operators.join_all().await;
    until("everything is purged", async || database.count("outbox").await == 0).await;
    stop.send_replace(true);
    purging.await.unwrap();
    running.stop().await;
    assert_eq!(failed.load(SeqCst), 0, "statements failed because of conflicts");
}

async fn an_old_lock_of_a_key_is_purged_unless_it_is_held(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&["a", "b"].map(|key| placed(1).with_ordering_key(key))).await;
    let purge = Purge { target: PurgeTarget::Keys, older_than: Duration::ZERO, limit: 9 };
    if database.backend.has_concurrent_writers() {
        let tx = database.db.begin().await.unwrap();
        Outbox::default().append_ordered(&tx, "a", PLACED).await.unwrap();
        let purged = timeout(Duration::from_secs(30), subject.store().purge(&purge).at(0)).await;
        assert_eq!(purged.expect("it doesn't wait for the lock").unwrap().rows, 1);
        tx.commit().await.unwrap();
        assert_eq!(database.count("outbox_keys").await, 1);
    }
    subject.store().purge(&purge).at(0).await.unwrap();
    assert_eq!(database.count("outbox_keys").await, 0);
    subject.append(&[placed(3).with_ordering_key("a")]).await;
}

async fn an_open_transaction_is_not_reported_as_missing_tables(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    db.execute_unprepared("BEGIN").await.unwrap();
    db.query_one_raw(Statement::from_string(db.get_database_backend(), "SELECT 1")).await.unwrap();
    let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 1 };
    let error = SeaOrmStore::new(db.clone()).purge(&purge).await.unwrap_err().to_string();
    assert!(error.contains("still in a transaction") && !error.contains("migrations"), "{error}");
    db.close().await.unwrap();
}
