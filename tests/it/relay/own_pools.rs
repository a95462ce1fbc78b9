use outbox_core::{
    OutboxStore, RelayConfig, RelayError,
    operate::{Purge, PurgeTarget},
    spi::Renewal,
};
use outbox_seaorm::{SeaOrmStore, StartError, StartOptions, State, TableNames, prelude::*, start_with};
use outbox_tests::{
    conformance::{LEASE, claim},
    database::{Backend, TestDatabase, connect, count},
    events::{OrderPlaced, placed, placed_many},
    for_each_database, for_each_server,
    running::fast,
    subject::{Sql, append},
    wait::until,
};
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, Statement, TransactionTrait,
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::watch;

for_each_server! {
    handlers_take_no_connection_of_the_application,
    a_shared_pool_opens_no_further_connection,
    a_chosen_number_of_connections_leaves_two_free_of_transactions,
    all_outboxes_on_one_pool_add_nine_connections_together,
    leases_are_renewed_while_other_statements_occupy_the_pool,
    a_shutdown_closes_the_connections_of_a_pool_that_the_application_has_kept,
}

for_each_database! {
    the_pools_have_the_hooks_of_the_application_and_follow_its_options on [postgres],
    a_transaction_on_the_only_connection_never_meets_the_relay on [sqlite],
    closing_the_pool_of_the_application_ends_all_access,
    an_invalid_config_is_refused,
    near_the_connection_limit_everything_shares_the_pool on [postgres],
    no_state_gets_a_pool_that_does_not_reach_the_tables on [postgres],
}

const POOL: u32 = 4;

#[derive(Clone)]
struct AppState(DatabaseConnection);

/// Counts the calls that hold a connection, and keeps them waiting until it is opened.
#[derive(Clone)]
struct Barrier {
    holders: Arc<AtomicUsize>,
    is_open: watch::Sender<bool>,
}

impl Barrier {
    async fn hold<T>(&self, _connection: T) -> Result<(), HandlerError> {
        self.holders.fetch_add(1, SeqCst);
        drop(self.is_open.subscribe().wait_for(|is_open| *is_open).await);
        Ok(())
    }
}

/// Takes its connection in one of the three ways.
async fn hold_a_connection(
    event: OrderPlaced,
    tx: Tx,
    State(db): State<DatabaseConnection>,
    State(app): State<AppState>,
    State(barrier): State<Barrier>,
) -> Result<(), HandlerError> {
    match event.order_id % 3 {
        0 => barrier.hold(tx.begin().await?).await,
        1 => barrier.hold(db.begin().await?).await,
        _ => barrier.hold(app.0.begin().await?).await,
    }
}

async fn handlers_take_no_connection_of_the_application(database: &TestDatabase) {
    let db = connect(&database.url, POOL).await;
    let barrier = Barrier { holders: Arc::default(), is_open: watch::Sender::new(false) };
    append(&database.db, &placed_many(30)).await;
    let options = StartOptions::new()
        .state_with(AppState)
        .router(|router| router.state(db.clone()).state(barrier.clone()).on("pools.hold", hold_a_connection));
    let relay = options.start(&db).await.unwrap();
    until("the handlers have filled their pool", async || barrier.holders.load(SeqCst) == 3).await;
    let mut requests = Vec::new();
    for _ in 0..POOL {
        requests.push(db.begin().await.unwrap());
    }
    barrier.is_open.send_replace(true);
    until("all are delivered", async || database.count("outbox WHERE status = 'dispatched'").await == 30)
        .await;
    let sessions = database.other_sessions().await;
    assert!(sessions <= i64::from(POOL + 3 + 2 + 1), "{sessions} sessions, of which one may be a probe");
    drop(requests);
    relay.shutdown().await.unwrap();
    db.close().await.unwrap();
    until("all connections are closed", async || database.other_sessions().await == 0).await;
}

async fn a_shared_pool_opens_no_further_connection(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    append(&database.db, &placed_many(5)).await;
    let begin = async |_: OrderPlaced, tx: Tx| tx.begin().await.map(drop).map_err(HandlerError::from);
    let options = StartOptions::new().shared_pool().router(|router| router.on("pools.begin", begin));
    let relay = options.start(&db).await.unwrap();
    until("all are delivered", async || database.count("outbox WHERE status = 'dispatched'").await == 5)
        .await;
    assert_eq!(database.other_sessions().await, 1);
    relay.shutdown().await.unwrap();
    db.close().await.unwrap();
}

/// An application replaces the options of its pool to rotate a password.
async fn the_pools_have_the_hooks_of_the_application_and_follow_its_options(database: &TestDatabase) {
    database.db.execute_unprepared("CREATE SCHEMA shop").await.unwrap();
    let mut options = ConnectOptions::new(&database.url);
    options.set_schema_search_path("shop").set_application_name("old");
    let db = Database::connect(options).await.unwrap();
    let seen = Arc::new(Mutex::new(None::<String>));
    let note = async |_: OrderPlaced,
                      State(db): State<DatabaseConnection>,
                      State(seen): State<Arc<Mutex<Option<String>>>>| {
        let sql = "SELECT current_schema() || ' ' || current_setting('application_name')";
        let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await?;
        *seen.lock().unwrap() = row.unwrap().try_get_by_index(0)?;
        Ok::<(), HandlerError>(())
    };
    let relay = start_with(&db, |router| router.state(seen.clone()).on("pools.note", note)).await.unwrap();
    let pool = db.get_postgres_connection_pool();
    pool.set_connect_options((*pool.connect_options()).clone().application_name("new"));
    append(&db, &[placed(1)]).await;
    until("it is delivered", async || database.count("shop.outbox WHERE status = 'dispatched'").await == 1)
        .await;
    assert_eq!(seen.lock().unwrap().as_deref(), Some("shop new"));
    let sessions = "pg_stat_activity WHERE datname = current_database() AND application_name";
    database
        .db
        .execute_unprepared(&format!("SELECT pg_terminate_backend(pid) FROM {sessions} <> ''"))
        .await
        .unwrap();
    until("the relay has reconnected", async || database.count(&format!("{sessions} = 'new'")).await > 0)
        .await;
    relay.shutdown().await.unwrap();
}

/// SQLite would refuse the write of a deferred transaction if another connection had written since its read.
async fn a_transaction_on_the_only_connection_never_meets_the_relay(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    let options = StartOptions::new().config(RelayConfig { batch_size: 1, ..fast() });
    let relay = options.router(|router| router.ignore::<OrderPlaced>()).start(&db).await.unwrap();
    append(&db, &placed_many(100)).await;
    loop {
        let tx = db.begin().await.unwrap();
        let waiting = count(&tx, "outbox WHERE finished_at IS NULL").await.unwrap();
        tx.execute_unprepared("INSERT OR REPLACE INTO notes VALUES ('a', '')").await.unwrap();
        tx.commit().await.unwrap();
        if waiting == 0 {
            break;
        }
    }
    relay.shutdown().await.unwrap();
}

#[outbox_tests::test]
async fn a_database_in_memory_works_whether_or_not_connections_share_it() {
    for url in ["sqlite::memory:", "sqlite::memory:?cache=private"] {
        let db = Database::connect(url).await.unwrap();
        db.execute_unprepared("CREATE TABLE copies (n INT)").await.unwrap();
        let copy = async |_: OrderPlaced, tx: Tx| {
            tx.begin().await?.execute_unprepared("INSERT INTO copies VALUES (1)").await?;
            Ok::<(), HandlerError>(())
        };
        let relay = start_with(&db, |router| router.on("pools.copy", copy)).await.unwrap();
        append(&db, &placed_many(20)).await;
        until("all are handled", async || count(&db, "copies").await.unwrap() == 20).await;
        relay.shutdown().await.unwrap();
        assert_eq!(count(&db, "outbox WHERE status = 'dispatched'").await.unwrap(), 20, "{url}");
    }
}

async fn closing_the_pool_of_the_application_ends_all_access(database: &TestDatabase) {
    let db = database.connect().await;
    let store = SeaOrmStore::new(db.clone()).with_own_pools(POOL);
    store.check().await.unwrap();
    db.close().await.unwrap();
    assert!(store.control().await.is_err());
    if database.backend != Backend::Sqlite {
        until("all connections are closed", async || {
            store.control().await.is_err() && database.other_sessions().await == 0
        })
        .await;
    }
}

async fn an_invalid_config_is_refused(database: &TestDatabase) {
    let options = StartOptions::new().config(RelayConfig { concurrency: 0, ..RelayConfig::default() });
    let error = options.start(&database.db).await.unwrap_err();
    assert!(matches!(error, StartError::Relay(RelayError::Config(_))), "{error}");
}

async fn near_the_connection_limit_everything_shares_the_pool(database: &TestDatabase) {
    let role = outbox_tests::database::unique_name("limited");
    let create = format!(
        "CREATE ROLE {role} LOGIN PASSWORD 'a' CONNECTION LIMIT 3; CREATE SCHEMA shop AUTHORIZATION {role}"
    );
    database.db.execute_unprepared(&create).await.unwrap();
    let mut options =
        ConnectOptions::new(format!("postgres://{role}:a@{}", database.url.rsplit_once('@').unwrap().1));
    options.set_schema_search_path("shop").min_connections(2).max_connections(2);
    let db = Database::connect(options).await.unwrap();
    let query = async |_: OrderPlaced, tx: Tx, State(db): State<DatabaseConnection>| {
        db.ping().await?;
        tx.begin().await.map(drop).map_err(HandlerError::from)
    };
    let relay = start_with(&db, |router| router.on("pools.query", query)).await.unwrap();
    append(&db, &placed_many(3)).await;
    until("all are delivered", async || database.count("shop.outbox WHERE status = 'dispatched'").await == 3)
        .await;
    relay.shutdown().await.unwrap();
    db.close().await.unwrap();
    database.db.execute_unprepared(&format!("DROP SCHEMA shop CASCADE; DROP ROLE {role}")).await.unwrap();
}

async fn hold_a_transaction(
    _: OrderPlaced,
    tx: Tx,
    State(barrier): State<Barrier>,
) -> Result<(), HandlerError> {
    barrier.hold(tx.begin().await?).await
}

async fn a_chosen_number_of_connections_leaves_two_free_of_transactions(database: &TestDatabase) {
    let barrier = Barrier { holders: Arc::default(), is_open: watch::Sender::new(false) };
    append(&database.db, &placed_many(20)).await;
    let options = StartOptions::new().handler_connections(12);
    let options = options.router(|router| router.state(barrier.clone()).on("pools.hold", hold_a_transaction));
    let relay = options.start(&connect(&database.url, 1).await).await.unwrap();
    until("ten calls have a transaction", async || barrier.holders.load(SeqCst) >= 10).await;
    assert_eq!(
        (database.count("outbox WHERE status = 'claimed'").await, barrier.holders.load(SeqCst)),
        (20, 10)
    );
    barrier.is_open.send_replace(true);
    relay.shutdown().await.unwrap();
}

async fn all_outboxes_on_one_pool_add_nine_connections_together(database: &TestDatabase) {
    let db = connect(&database.url, 10).await;
    let barrier = Barrier { holders: Arc::default(), is_open: watch::Sender::new(false) };
    let mut relays = Vec::new();
    for prefix in ["", "b_", "c_"] {
        let tables = TableNames::new().prefix(prefix);
        let options = StartOptions::new().tables(tables);
        let options =
            options.router(|router| router.state(barrier.clone()).on("pools.hold", hold_a_transaction));
        relays.push((options.start(&db).await.unwrap(), tables, format!("{prefix}outbox")));
    }
    for (_, tables, outbox) in &relays {
        let tx = database.db.begin().await.unwrap();
        tables.outbox().append_envelopes(&tx, &placed_many(10)).await.unwrap();
        tx.commit().await.unwrap();
        until("they are claimed", async || {
            database.count(&format!("{outbox} WHERE status = 'claimed'")).await == 10
        })
        .await;
    }
    // One transaction is left for other handlers.
    until("the handler has its share", async || barrier.holders.load(SeqCst) >= 5).await;
    let mut requests = Vec::new();
    for _ in 0..10 {
        requests.push(db.begin().await.unwrap());
    }
    assert_eq!(barrier.holders.load(SeqCst), 5);
    assert!(database.other_sessions().await <= 10 + 9);
    barrier.is_open.send_replace(true);
    for (relay, _, outbox) in &relays {
        until("all are handled", async || {
            database.count(&format!("{outbox} WHERE finished_at IS NULL")).await == 0
        })
        .await;
        relay.shutdown().await.unwrap();
    }
    until("only the application's connections are left", async || database.other_sessions().await == 10)
        .await;
}

/// Without a connection of the application, the renewal would wait for seconds, until a probe had opened a spare pool.
async fn leases_are_renewed_while_other_statements_occupy_the_pool(database: &TestDatabase) {
    let mut db = connect(&database.url, 10).await;
    let of_application = outbox_tests::statements::Statements::listen(&mut db);
    let store = SeaOrmStore::new(db).with_default_pools().await;
    store.check().await.unwrap();
    append(&database.db, &placed_many(2)).await;
    let (token, rows) = claim(&Sql::new(database), 2, None).await;
    let rows: Vec<_> = rows.iter().map(|row| (row.id, token)).collect();
    let renewal = Renewal { rows: &rows, lease: LEASE };
    let has_borrowed = || of_application.take().iter().any(|sql| sql.contains("SET lease_expires_at"));
    let holder = connect(&database.url, 1).await;
    let (lock, waiting) = match database.backend {
        Backend::Postgres => (
            "BEGIN; LOCK TABLE outbox_control",
            "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'".to_owned(),
        ),
        _ => (
            "LOCK TABLES outbox_control WRITE",
            format!(
                "{} WHERE db = DATABASE() AND state LIKE '%metadata lock'",
                outbox_tests::database::SESSIONS
            ),
        ),
    };
    holder.execute_unprepared(lock).await.unwrap();
    let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 9 };
    let blocked = async { tokio::join!(store.purge(&purge), store.control()) };
    let renewed = async {
        until("both connections are blocked", async || database.count(&waiting).await == 2).await;
        let report = store.renew(&renewal).await.unwrap();
        assert!(report.lost.is_empty() && report.skipped.is_empty() && has_borrowed());
        holder.close().await.unwrap();
    };
    let ((purged, control), ()) = tokio::join!(Box::pin(blocked), Box::pin(renewed));
    purged.and(control).unwrap();
    until("renewals use the relay's pool again", async || {
        store.renew(&renewal).await.is_ok() && !has_borrowed()
    })
    .await;
}

async fn a_shutdown_closes_the_connections_of_a_pool_that_the_application_has_kept(database: &TestDatabase) {
    let db = connect(&database.url, 10).await;
    let store = SeaOrmStore::new(db.clone()).with_default_pools().await;
    let kept = store.handler_pool().connection().clone();
    let router = outbox_core::Router::builder().ignore::<OrderPlaced>().build().unwrap();
    let relay = outbox_core::Relay::new(store.clone(), router).spawn().await.unwrap();
    kept.ping().await.unwrap();
    let size = || match database.backend {
        Backend::Postgres => kept.get_postgres_connection_pool().size(),
        _ => kept.get_mysql_connection_pool().size(),
    };
    assert_eq!(size(), 1);
    relay.shutdown().await.unwrap();
    assert_eq!(size(), 0);
    kept.ping().await.expect("the pool stays usable");
}

/// Only the application's one connection has the search path.
async fn no_state_gets_a_pool_that_does_not_reach_the_tables(database: &TestDatabase) {
    let db = connect(&database.url, 1).await;
    db.execute_unprepared("CREATE SCHEMA shop; SET search_path = shop; CREATE TABLE copies (n INT)")
        .await
        .unwrap();
    let copy = async |_: OrderPlaced, State(db): State<DatabaseConnection>, State(app): State<AppState>| {
        for db in [db, app.0] {
            db.execute_unprepared("INSERT INTO copies VALUES (1)").await?;
        }
        Ok::<(), HandlerError>(())
    };
    let options = StartOptions::new().state_with(AppState).router(|router| router.on("pools.copy", copy));
    let relay = options.start(&db).await.unwrap();
    append(&db, &[placed(1)]).await;
    let is_tried = "shop.outbox WHERE status = 'dispatched' OR last_error IS NOT NULL";
    until("the handler has run", async || database.count(is_tried).await == 1).await;
    assert_eq!(database.count("shop.copies").await, 2);
    relay.shutdown().await.unwrap();
}
