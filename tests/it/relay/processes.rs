use outbox_core::{
    HealthStatus, RelayConfig, RelayError, RelayHandle,
    consume::{Positions, Received, Source, SourceError},
    testing::{MemoryBroker, Stored},
};
use outbox_seaorm::{
    Publication, StartError, StartOptions, State, TableNames,
    doctor::{DoctorOptions, examine},
    prelude::*,
};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    events::{NoteTaken, OrderPlaced, placed, placed_many},
    for_each_database, for_each_empty_database,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::{
    assert_matches,
    collections::BTreeSet,
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_empty_database! {
    handlers_get_either_own_or_received_events,
    a_test_relay_has_the_handlers_states_and_settings_of_production,
    without_migration_no_process_starts_on_missing_tables,
}

for_each_database! {
    workers_with_different_handlers_share_an_outbox,
    consumers_and_wakeups_stay_within_the_budget on [postgres], // MySQL has no wake-ups.
    a_web_process_sends_wakeups_and_a_worker_receives_them on [postgres], // MySQL has no wake-ups.
}

const INBOUND: TableNames = TableNames::new().prefix("in_");

async fn create_calls(db: &DatabaseConnection) {
    db.execute_unprepared("CREATE TABLE calls (handler VARCHAR(50), order_id INT)").await.unwrap();
}

async fn record(event: OrderPlaced, tx: Tx, message: MessageContext) -> Result<(), HandlerError> {
    let sql = format!("INSERT INTO calls VALUES ('{}', {})", message.handler_id(), event.order_id);
    tx.begin().await?.execute_unprepared(&sql).await?;
    Ok(())
}

async fn needs_a_state(_: NoteTaken, State(_): State<u8>) -> Result<(), HandlerError> {
    Ok(())
}

/// Options without the `#[handler]`s of other tests.
fn with_handlers<const N: usize>(ids: [&str; N]) -> StartOptions {
    let options = StartOptions::new().router(|router| router.discover_only([]).accept_risk("two-sources:*"));
    ids.into_iter().fold(options, |options, id| options.router(|router| router.on(id, record)))
}

/// Lets another service publish these orders to a destination.
async fn publish(broker: &MemoryBroker, destination: &str, orders: impl IntoIterator<Item = i32>) {
    let db = connect("sqlite::memory:", 1).await;
    let publication = Publication::new("broker.orders", broker.clone()).events("orders.*").to(destination);
    let mut relay =
        with_handlers([]).router(|router| router.publish(publication)).test_relay(&db).await.unwrap();
    append(&db, &orders.into_iter().map(placed).collect::<Vec<_>>()).await;
    relay.drain().await.assert_all_dispatched();
}

async fn until_status(handle: &RelayHandle, status: &str) {
    until(status, async || handle.health().status().as_str() == status).await;
}

async fn handlers_get_either_own_or_received_events(database: &TestDatabase) {
    create_calls(&database.db).await;
    let broker = MemoryBroker::default();
    publish(&broker, "eu", [1]).await;
    publish(&broker, "us", [2]).await;
    let monitored = Arc::new(Mutex::new(BTreeSet::new()));
    let tables = monitored.clone();
    let handle = with_handlers(["own.record", "received.record"])
        .config(RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() })
        .consume(broker.subscribe("eu", "eu"), ["received.*"])
        .consume(broker.subscribe("us", "us"), ["received.record"])
        .monitor(move |monitor| {
            let tables = tables.clone();
            monitor.on_signals(move |signals| {
                _ = tables.lock().unwrap().insert((signals.tables.clone(), signals.relays.len()));
            })
        })
        .start(&database.db)
        .await
        .unwrap();
    append(&database.db, &[placed(3)]).await;
    until("all events are finished", async || {
        database.count("outbox WHERE status = 'dispatched'").await == 1
            && database.count("in_outbox WHERE status = 'dispatched'").await == 2
    })
    .await;
    let expected = "calls WHERE (handler = 'own.record') = (order_id = 3)";
    assert_eq!((database.count("calls").await, database.count(expected).await), (3, 3));
    until("both sets of tables are monitored", async || monitored.lock().unwrap().len() >= 2).await;
    assert_eq!(*monitored.lock().unwrap(), [("in_outbox".to_owned(), 2), ("outbox".to_owned(), 1)].into());
    let report = examine(&INBOUND.store(database.db.clone()), &DoctorOptions::default()).await.unwrap();
    assert!(!format!("{:?}", report.findings).contains("received.record"), "{report:?}");

    until_status(&handle, "working").await;
    broker.set_down(true);
    until_status(&handle, "failing").await;
    handle.shutdown().await.unwrap();
    assert_eq!(handle.health().status(), HealthStatus::Stopped);
    for control in ["outbox_control", "in_outbox_control"] {
        assert_eq!(database.count(&format!("{control} WHERE kind = 'relay'")).await, 0);
    }
    assert_eq!(Arc::strong_count(&monitored), 1, "the monitors have ended");
}

async fn workers_with_different_handlers_share_an_outbox(database: &TestDatabase) {
    create_calls(&database.db).await;
    let options = || {
        with_handlers(["mail.send", "stock.reserve", "received.record"])
            .router(|router| router.on("notes.keep", needs_a_state).max_running("notes.keep", 1))
            .consume(MemoryBroker::default().subscribe("eu", "eu"), ["received.*"])
    };
    let mail = options().only_handlers("mail-worker", ["mail.*"]).start(&database.db).await.unwrap();
    let stock = options().only_handlers("stock-worker", ["stock.reserve"]).start(&database.db).await.unwrap();
    append(&database.db, &[placed(1)]).await;
    until("both workers have run", async || database.count("calls").await == 2).await;
    mail.shutdown().await.unwrap();
    stock.shutdown().await.unwrap();
    assert_eq!(database.count("calls WHERE handler IN ('mail.send', 'stock.reserve')").await, 2);
    assert_eq!(database.count("outbox_control WHERE kind = 'program' AND name LIKE '%-worker'").await, 2);
    assert_eq!(database.count("in_outbox_control WHERE kind = 'program'").await, 0, "no consumer has run");

    let misspelled = options().only_handlers("mail-worker", ["mail.sent"]).start(&database.db).await;
    let error = misspelled.unwrap_err().to_string();
    assert!(error.contains("mail.send") && error.contains("processes.rs"), "{error}");
}

#[outbox_tests::test]
async fn a_consumer_stores_the_events_of_a_worker_that_has_not_started_yet() {
    let database = TestDatabase::empty(Backend::Sqlite, "relay::processes::later_worker").await;
    create_calls(&database.db).await;
    let broker = MemoryBroker::default();
    publish(&broker, "eu", [1]).await;
    let options = || {
        with_handlers(["received.record"])
            .state(1_u8)
            .router(|router| router.on("received.keep", needs_a_state))
            .consume(broker.subscribe("eu", "eu"), ["received.*"])
    };
    let first = options().only_handlers("notes", ["received.keep"]).start(&database.db).await.unwrap();
    until("the event is stored", async || database.count("in_outbox").await == 1).await;
    first.shutdown().await.unwrap();
    let second = options().only_handlers("orders", ["received.record"]).start(&database.db).await.unwrap();
    until("the event is handled", async || database.count("calls").await == 1).await;
    second.shutdown().await.unwrap();

    let without_handlers = options().consume(broker.subscribe("us", "us"), Vec::<String>::new());
    for options in [without_handlers, options().only_handlers("", ["received.*"])] {
        assert_matches!(options.start(&database.db).await, Err(StartError::Relay(RelayError::Config(_))));
    }
    database.drop().await;
}

#[outbox_tests::test]
async fn a_wildcard_gives_a_consumer_no_publication() {
    let db = connect("sqlite::memory:", 1).await;
    let broker = MemoryBroker::default();
    let publication =
        Publication::new("broker.orders", broker.clone()).events("orders.order-placed").to("out");
    let options = with_handlers([]).router(|router| router.publish(publication));
    let relay = options.consume(broker.subscribe("eu", "eu"), ["*"]).test_relay(&db).await.unwrap();
    assert_eq!(relay.router().handlers().map(|(_, id)| id).collect::<Vec<_>>(), ["broker.orders"]);
}

async fn without_migration_no_process_starts_on_missing_tables(database: &TestDatabase) {
    let web = || with_handlers([]).router(|router| router.on("notes.keep", needs_a_state)).without_relay();
    for options in [web(), with_handlers(["own.record"])] {
        let error = options.without_migration().start(&database.db).await.unwrap_err();
        assert_matches!(error, StartError::Relay(RelayError::Store(_)));
    }
    let web = web().start(&database.db).await.unwrap();
    assert_eq!(database.count("outbox_control WHERE kind = 'relay'").await, 0);
    web.shutdown().await.unwrap();

    let consumer = with_handlers(["own.record", "received.record"])
        .consume(MemoryBroker::default().subscribe("eu", "eu"), ["received.*"]);
    consumer.without_migration().start(&database.db).await.unwrap_err();
    assert_eq!(database.count("outbox_control WHERE kind = 'relay'").await, 0, "the relay has stopped too");
}

/// A broker that rejects the subscription, after it was unavailable for some attempts.
struct Rejecting {
    attempts: Arc<AtomicU32>,
    unavailable: u32,
}

impl Source for Rejecting {
    fn name(&self) -> &'static str {
        "mailer"
    }

    async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
        let is_down = self.attempts.fetch_add(1, SeqCst) < self.unavailable;
        Err(if is_down { SourceError::unavailable("down") } else { SourceError::rejected("no such stream") })
    }

    async fn receive(&mut self, _: usize) -> Result<Vec<Received>, SourceError> {
        pending().await
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        Ok(0)
    }
}

#[outbox_tests::test]
async fn a_rejected_subscription_fails_the_start_and_stops_nothing_later() {
    let database = TestDatabase::empty(Backend::Sqlite, "relay::processes::rejected").await;
    create_calls(&database.db).await;
    let start = async |unavailable| {
        let attempts = Arc::new(AtomicU32::new(0));
        let source = Rejecting { attempts: attempts.clone(), unavailable };
        let options = with_handlers(["own.record", "received.record"]).consume(source, ["received.*"]);
        (options.start(&database.db).await, attempts)
    };
    let error = start(0).await.0.unwrap_err();
    assert!(
        matches!(error, StartError::Consumer(_)) && error.to_string().contains("no such stream"),
        "{error}"
    );
    assert_eq!(database.count("outbox_control WHERE kind = 'relay'").await, 0);

    let (handle, attempts) = start(1).await;
    let handle = handle.unwrap();
    until("it was rejected twice", async || attempts.load(SeqCst) > 3).await;
    assert_matches!(handle.health().status(), HealthStatus::Failing { error, .. } if error.contains("no such"));
    append(&database.db, &[placed(1)]).await;
    until("the relay still works", async || database.count("calls").await == 1).await;
    handle.shutdown().await.unwrap();
    database.drop().await;
}

/// A broker whose check of the subscription never ends, although it has messages.
struct Checking(Arc<AtomicU32>);

impl Source for Checking {
    fn name(&self) -> &'static str {
        "checking"
    }

    async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
        pending().await
    }

    async fn receive(&mut self, _: usize) -> Result<Vec<Received>, SourceError> {
        self.0.fetch_add(1, SeqCst);
        pending().await
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        Ok(1)
    }
}

#[outbox_tests::test]
async fn a_slow_check_of_a_broker_delays_only_its_own_consumer() {
    let database = TestDatabase::empty(Backend::Sqlite, "relay::processes::checking").await;
    create_calls(&database.db).await;
    let (broker, receives) = (MemoryBroker::default(), Arc::new(AtomicU32::new(0)));
    publish(&broker, "eu", [1]).await;
    let options = with_handlers(["own.record", "received.record"])
        .consume(Checking(receives.clone()), ["received.*"])
        .consume(broker.subscribe("eu", "eu"), ["received.*"]);
    let handle = options.start(&database.db).await.unwrap();
    append(&database.db, &[placed(2)]).await;
    until("the relay and the other consumer work", async || database.count("calls").await == 2).await;
    handle.shutdown().await.unwrap();
    assert_eq!(receives.load(SeqCst), 0);
    database.drop().await;
}

#[outbox_tests::test]
async fn the_tables_of_consumers_follow_those_of_the_outbox() {
    let db = connect("sqlite::memory:", 1).await;
    let options = |prefix| {
        let options = with_handlers(["received.record"]).tables(TableNames::new().prefix(prefix));
        options.consume(MemoryBroker::default().subscribe("eu", "eu"), ["received.*"])
    };
    options("app_").test_consumer(&db).await.unwrap();
    db.execute_unprepared("SELECT 1 FROM in_app_outbox").await.unwrap();
    for options in [options("a_prefix_of_twenty_eight_abc"), options("in_").received_tables(INBOUND)] {
        assert!(options.start(&db).await.unwrap_err().to_string().contains("received_tables"));
    }
}

async fn a_test_relay_has_the_handlers_states_and_settings_of_production(database: &TestDatabase) {
    let db = &database.db;
    create_calls(db).await;
    let dead = Arc::new(AtomicU32::new(0));
    let options = || {
        let dead = dead.clone();
        let mut config = RelayConfig::default();
        config.retry.max_attempts = 2;
        let fail = async |_: OrderPlaced, State(text): State<&'static str>| {
            Err::<(), _>(HandlerError::transient(text))
        };
        with_handlers(["received.record"])
            .config(config)
            .state("not now")
            .router(|router| router.on("own.fail", fail))
            .consume(MemoryBroker::default().subscribe("eu", "eu"), ["received.*"])
            .on_dead_letter(move |_| _ = dead.fetch_add(1, SeqCst))
    };
    let mut relay = options().without_relay().test_relay(db).await.unwrap();
    append(db, &[placed(1)]).await;
    relay.drain().await.assert_dead(1);
    assert_eq!(
        (Stored::of(relay.store()).await.one::<OrderPlaced>().row.attempts, dead.load(SeqCst)),
        (2, 1)
    );

    let mut consumer = options().test_consumer(db).await.unwrap();
    consumer.receive(OrderPlaced { order_id: 2, total_cents: 1 }).await;
    consumer.drain().await.assert_all_dispatched();
    assert_eq!((database.count("calls").await, database.count("calls WHERE order_id = 2").await), (1, 1));
}

/// A simulated crash does that if it cancels a task that is acquiring the connection.
#[outbox_tests::test]
async fn a_test_relay_keeps_a_database_in_memory_whose_only_connection_is_closed() {
    for is_consumer in [false, true] {
        let db = connect("sqlite::memory:", 1).await;
        create_calls(&db).await;
        let options = with_handlers(["own.record", "received.record"])
            .consume(MemoryBroker::default().subscribe("eu", "eu"), ["received.*"]);
        let relay =
            if is_consumer { options.test_consumer(&db).await } else { options.test_relay(&db).await };
        db.get_sqlite_connection_pool().acquire().await.unwrap().close().await.unwrap();
        relay.unwrap().drain().await.assert_all_dispatched();
        db.execute_unprepared("SELECT * FROM calls").await.unwrap();
    }
}

async fn consumers_and_wakeups_stay_within_the_budget(database: &TestDatabase) {
    create_calls(&database.db).await;
    let broker = MemoryBroker::default();
    publish(&broker, "eu", 1..=100).await;
    publish(&broker, "us", 1..=100).await;
    outbox_seaorm::migrate(&database.db).await.unwrap();
    append(&database.db, &placed_many(100)).await;
    let db = connect(&format!("{}?application_name=worker", database.url), 10).await;
    let options = with_handlers(["own.record", "received.record"])
        .consume(broker.subscribe("eu", "eu"), ["received.*"])
        .consume(broker.subscribe("us", "us"), ["received.*"]);
    let handle = options.wake_across_processes().start(&db).await.unwrap();
    let added = async || {
        let sessions = "pg_stat_activity WHERE datname = current_database() AND application_name = 'worker'";
        database.count(sessions).await - i64::from(db.get_postgres_connection_pool().size())
    };
    until("all events are handled", async || {
        let added = added().await;
        assert!(added <= 10, "{added} connections");
        database.count("calls").await == 300
    })
    .await;
    let announced =
        "outbox_control WHERE kind = 'relay' AND json_array_length(value::json #> '{connections,added}') = 3";
    assert_eq!(database.count(announced).await, 1, "the connection for wake-ups counts");
    handle.shutdown().await.unwrap();
    until("the connections are closed", async || added().await == 0).await;
    db.close().await.unwrap();
}

async fn a_web_process_sends_wakeups_and_a_worker_receives_them(database: &TestDatabase) {
    create_calls(&database.db).await;
    let mut listener = sea_orm::sqlx::postgres::PgListener::connect(&database.url).await.unwrap();
    listener.listen("outbox").await.unwrap();
    let web = with_handlers([]).without_relay().wake_across_processes().start(&database.db).await.unwrap();
    append(&database.db, &[placed(1)]).await;
    listener.recv().await.unwrap();
    web.shutdown().await.unwrap();

    let hour = Duration::from_hours(1);
    let config = RelayConfig { poll_min: hour, poll_max: hour, ..RelayConfig::default() };
    let worker = with_handlers(["own.record"]).config(config).wake_across_processes();
    let worker = worker.start(&database.db).await.unwrap();
    until("the backlog is handled", async || database.count("calls").await == 1).await;
    outbox_tests::subject::append_elsewhere(&database.db, &[placed(2)]).await;
    until("the worker is woken", async || {
        database.db.execute_unprepared("NOTIFY outbox").await.unwrap();
        database.count("calls").await == 2
    })
    .await;
    worker.shutdown().await.unwrap();
}
