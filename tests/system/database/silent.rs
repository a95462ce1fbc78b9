use super::{booked, booking, execute, findings, keyed, mixed, short_lease, until_unfinished};
use outbox_core::{HandlerError, Relay, RelayConfig, Router};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx, notify};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    events::OrderPlaced,
    for_each_server,
    running::Running,
    subject::append,
    wait::until,
    wire::Wire,
};
use sea_orm::{ConnectOptions, Database, DatabaseConnection, TransactionTrait};
use std::{cell::RefCell, sync::Arc, time::Duration};

for_each_server! {
    a_relay_replaces_connections_that_fall_silent,
    a_statement_that_waits_for_a_lock_keeps_its_connection,
    the_session_of_a_vanished_handler_holds_up_only_its_key,
    the_server_ends_the_transactions_of_vanished_relays,
}

/// A pool that never gives up a connection by itself, with all of them open.
async fn patient_pool(url: &str, connections: u32) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.max_connections(connections).acquire_timeout(Duration::from_hours(1)).sqlx_logging(false);
    let db = Database::connect(options).await.unwrap();
    let mut open = Vec::new();
    for _ in 0..connections {
        open.push(db.begin().await.unwrap());
    }
    db
}

async fn a_relay_replaces_connections_that_fall_silent(database: &TestDatabase) {
    let wire = Wire::before(&database.url).await;
    // The relay's connections are idle. The only one of the handlers never comes back.
    let (db, handlers) = (patient_pool(&wire.url, 30).await, patient_pool(&wire.url, 1).await);
    let relay = booking(&db, &handlers).with_config(short_lease());
    let (health, running) = (relay.health(), Running::start(relay));
    append(&database.db, &mixed(0..2)).await;
    until_unfinished(&database.db, 0).await;
    let returned = handlers.begin().await.unwrap();
    wire.silence();
    drop(returned);
    append(&database.db, &mixed(2..22)).await;
    until_unfinished(&database.db, 0).await;
    assert_eq!(booked(&database.db).await.len(), 22);
    until("it is healthy", async || health.is_healthy()).await;
    // The application's requests get new connections too.
    execute(&db, "SELECT 1").await;
    running.stop().await;
}

async fn a_statement_that_waits_for_a_lock_keeps_its_connection(database: &TestDatabase) {
    let wire = Wire::before(&database.url).await;
    let holder = Arc::new(database.db.begin().await.unwrap());
    // The relay's statement for the progress waits.
    let locking = Arc::downgrade(&holder);
    let handler = move |_: OrderPlaced, tx: Tx| {
        let locking = locking.clone();
        async move {
            tx.begin().await?;
            execute(&*locking.upgrade().unwrap(), "SELECT id FROM outbox FOR UPDATE").await;
            Ok::<(), HandlerError>(())
        }
    };
    let router =
        Router::builder().state(HandlerPool::new(connect(&wire.url, 1).await)).on("tests.lock", handler);
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap());
    append(&database.db, &[keyed(1, "a")]).await;
    let pass = tokio::spawn(async move { relay.pass().await });
    until("the server was asked three times", async || wire.connections() >= 4 || pass.is_finished()).await;
    Arc::into_inner(holder).unwrap().rollback().await.unwrap();
    assert_eq!(pass.await.unwrap().unwrap().dispatched, 1);
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn wake_ups_are_received_on_a_new_connection_after_theirs_fell_silent() {
    let database = TestDatabase::ready(Backend::Postgres, "silent_listener").await;
    let wire = Wire::before(&database.url).await;
    let receiving = tokio::spawn(notify::receive_wakeups(connect(&wire.url, 1).await));
    let listening =
        "pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN%' AND state = 'idle'";
    until("it listens", async || database.count(listening).await == 1).await;
    wire.silence();
    until("it listens again", async || database.count(listening).await == 2).await;
    receiving.abort();
    database.drop().await;
}

/// Runs a relay until its machine vanishes, just before the COMMIT that follows this text.
async fn vanish(database: &TestDatabase, text: &'static str, handler_timeout: Duration) {
    let wire = Wire::before(&database.url).await;
    wire.vanish_after(text);
    let db = connect(&wire.url, 5).await;
    let relay = booking(&db, &db).with_config(RelayConfig { handler_timeout, ..short_lease() });
    let running = tokio::spawn(relay.run(std::future::pending()));
    until("the machine has vanished", async || wire.has_vanished()).await;
    running.abort();
}

const HANDLER: &str = "RELEASE SAVEPOINT outbox_handler";

async fn the_session_of_a_vanished_handler_holds_up_only_its_key(database: &TestDatabase) {
    let db = &database.db;
    append(db, &[keyed(100, "held"), keyed(101, "held")]).await;
    vanish(database, HANDLER, Duration::from_hours(1)).await;
    let now = if database.backend == Backend::MySql { "UTC_TIMESTAMP(6)" } else { "now()" };
    // The second row has no lease if the first one took so long that it was released.
    let leased = format!("outbox WHERE lease_expires_at >= {now}");
    until("the leases have expired", async || database.count(&leased).await == 0).await;
    let running = Running::start(booking(db, db));
    append(db, &mixed(0..20)).await;
    until_unfinished(db, 2).await;
    assert_eq!(booked(db).await.len(), 20);
    let fixes = RefCell::new(Vec::new());
    until("the doctor's fix has freed the key", async || {
        let first = findings(db, "rows-locked").await.into_iter().next();
        // The claims of the other relay lock the next row for a moment.
        let fix = first.filter(|finding| finding.subject.rows.len() == 1).map(|finding| finding.fix);
        if let Some(fix) = fix.filter(|fix| !fixes.borrow().contains(fix)) {
            execute(db, fix.split('`').nth(1).unwrap()).await;
            fixes.borrow_mut().push(fix);
        }
        database.count("outbox WHERE finished_at IS NULL").await == 0
    })
    .await;
    // InnoDB refreshes its list of transactions only after 100 ms without a reader, and other tests poll it. An old list can
    // name a session whose transaction has ended.
    let fixes = fixes.into_inner();
    assert!(fixes.len() == 1 || (database.backend == Backend::MySql && fixes.len() > 1), "{fixes:?}");
    assert_eq!(booked(db).await[20..], ["100", "101"]);
    running.stop().await;
}

async fn the_server_ends_the_transactions_of_vanished_relays(database: &TestDatabase) {
    let db = &database.db;
    append(db, &[keyed(1, "in a handler")]).await;
    vanish(database, HANDLER, Duration::from_secs(3)).await;
    append(db, &[keyed(2, "in a claim")]).await;
    if database.backend == Backend::Postgres {
        // Its claims need no transaction.
        execute(db, "DROP FUNCTION outbox_claim").await;
    }
    vanish(database, "WHERE lane", Duration::from_secs(3)).await;
    let running = Running::start(booking(db, db).with_config(short_lease()));
    until_unfinished(db, 0).await;
    assert_eq!(booked(db).await.len(), 2);
    running.stop().await;
}
