//! Replicas whose pools don't all fit their server.

use outbox_core::{Envelope, RelayConfig, RelayHandle};
use outbox_seaorm::{
    StartOptions, State, TableNames,
    doctor::{DoctorOptions, Finding, examine},
    prelude::*,
};
use outbox_tests::{
    database::{TestDatabase, connect},
    events::{NoteTaken, OrderPlaced, placed_many},
    for_each_server,
    log::Log,
    logins::LimitedLogin,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, TransactionTrait};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::Semaphore;

for_each_server! {
    leases_are_renewed_while_handlers_hold_the_whole_shared_pool,
    a_fleet_drains_a_backlog_without_a_repeat_or_a_failed_request,
    a_state_that_keeps_its_pool_through_a_deploy_is_reported,
    sessions_of_another_application_count_and_those_of_busy_replicas_do_not,
    a_few_idle_sessions_cost_no_replica_its_pools,
    two_outboxes_share_the_permits_of_one_handler_id,
}

struct Replica {
    db: DatabaseConnection,
    relay: RelayHandle,
}

fn options() -> StartOptions {
    StartOptions::new().router(|router| router.discover_only([]))
}

async fn start(url: &str, options: StartOptions) -> Replica {
    let db = connect(url, 10).await;
    Replica { relay: options.start(&db).await.unwrap(), db }
}

async fn stop(replicas: impl IntoIterator<Item = Replica>) {
    for Replica { db, relay } in replicas {
        relay.shutdown().await.unwrap();
        db.close().await.unwrap();
    }
}

async fn finding(database: &TestDatabase, code: &str) -> Option<Finding> {
    let found =
        Box::pin(examine(&options().store(&database.db), &DoctorOptions::default())).await.unwrap().findings;
    found.into_iter().find(|finding| finding.code == code)
}

async fn hold(db: &DatabaseConnection, connections: usize) -> Vec<DatabaseTransaction> {
    futures_util::future::try_join_all((0..connections).map(|_| db.begin())).await.unwrap()
}

async fn until_drained(database: &TestDatabase, table: &str) {
    until(table, async || database.count(&format!("{table} WHERE status <> 'dispatched'")).await == 0).await;
}

/// Counts calls, and blocks them until it is opened.
#[derive(Clone)]
struct Gate(Arc<(AtomicI32, Semaphore)>);

impl Gate {
    fn new() -> Self {
        Self(Arc::new((AtomicI32::new(0), Semaphore::new(0))))
    }

    async fn pass(&self) {
        self.0.0.fetch_add(1, SeqCst);
        drop(self.0.1.acquire().await);
    }

    fn calls(&self) -> i32 {
        self.0.0.load(SeqCst)
    }

    fn open(&self) {
        self.0.1.close();
    }
}

async fn leases_are_renewed_while_handlers_hold_the_whole_shared_pool(database: &TestDatabase) {
    let (login, gate) = (LimitedLogin::create(database, 12).await, Gate::new());
    let query = async |_: OrderPlaced, State(db): State<DatabaseConnection>, State(gate): State<Gate>| {
        let connection = db.begin().await?;
        gate.pass().await;
        Ok::<_, HandlerError>(connection.commit().await?)
    };
    append(&database.db, &placed_many(32)).await;
    let config = RelayConfig { lease: Duration::from_secs(9), ..RelayConfig::default() };
    let options =
        options().config(config).state(gate.clone()).router(|router| router.on("pools.query", query));
    let replica = start(&login.url, options).await;
    until("handlers have all connections", async || gate.calls() == 10).await;
    database
        .db
        .execute_unprepared("CREATE TABLE leases AS SELECT id, lease_expires_at AS ends FROM outbox")
        .await
        .unwrap();
    let renewed = "outbox JOIN leases USING (id) WHERE lease_expires_at > ends";
    until("the leases are renewed", async || database.count(renewed).await >= 10).await;
    assert_eq!(gate.calls(), 10);
    gate.open();
    until_drained(database, "outbox").await;
    assert_eq!((gate.calls(), database.count("outbox WHERE claims > 1").await), (32, 0));
    stop([replica]).await;
    login.drop().await;
}

/// `OUTBOX_TEST_FULL_SIZE=1` makes it six, eight and nine replicas under a limit of 97, with queries of 2 s for about 100 s.
async fn a_fleet_drains_a_backlog_without_a_repeat_or_a_failed_request(database: &TestDatabase) {
    let is_full = std::env::var_os("OUTBOX_TEST_FULL_SIZE").is_some();
    let (limit, fleets, seconds, events) =
        if is_full { (97, &[6, 8, 9][..], 2.0, 450) } else { (32, &[2, 3][..], 0.1, 40) };
    let login = LimitedLogin::create(database, limit).await;
    let query = move |_: OrderPlaced, State(db): State<DatabaseConnection>, State(gate): State<Gate>| async move {
        gate.pass().await;
        let sleep = if db.get_database_backend() == DbBackend::MySql { "SLEEP" } else { "pg_sleep" };
        db.execute_unprepared(&format!("SELECT {sleep}({seconds})")).await?;
        Ok::<_, HandlerError>(())
    };
    for size in fleets {
        let (gate, mut replicas, shares_all) = (Gate::new(), Vec::new(), Some(size) == fleets.last());
        gate.open();
        let config = RelayConfig { concurrency: if shares_all { 7 } else { 32 }, ..RelayConfig::default() };
        for _ in 0..*size {
            let options = options()
                .config(config.clone())
                .state(gate.clone())
                .router(|router| router.on("pools.query", query));
            replicas.push(start(&login.url, options).await);
        }
        let warning = finding(database, "connection-limit").await.unwrap();
        assert_eq!(warning.why.contains("effects can repeat"), shares_all, "{warning:?}");
        assert!(warning.fix.contains("`concurrency` to 7"), "{warning:?}");
        append(&database.db, &placed_many(events * size)).await;
        until("the backlog is drained", async || {
            futures_util::future::try_join_all(replicas.iter().map(|replica| replica.db.ping()))
                .await
                .unwrap_or_else(|error| panic!("a request of {size} replicas has failed: {error}"));
            database.count("outbox WHERE status <> 'dispatched'").await == 0
        })
        .await;
        assert_eq!(
            (gate.calls(), database.count("outbox WHERE attempts > 1").await),
            (events * size, 0),
            "{size} replicas"
        );
        stop(replicas).await;
    }
    login.drop().await;
}

async fn a_state_that_keeps_its_pool_through_a_deploy_is_reported(database: &TestDatabase) {
    let (login, log) = (LimitedLogin::create(database, 32).await, Log::of_all_threads());
    let old = start(&login.url, options().state_with(Some)).await;
    assert_eq!(finding(database, "state-shares-pool").await, None);
    let new = start(&login.url, options().state_with(Some)).await;
    until("the old process reports its pool", async || {
        log.text().contains("keeps using the handlers' own pool")
    })
    .await;
    stop([old]).await;
    until("there is capacity", async || log.text().contains("enough connections again")).await;
    let text = log.text();
    let line = text.lines().find(|line| line.contains("enough connections again")).unwrap();
    assert!(line.contains("until a restart") && line.contains("handler_connections"), "{line}");
    assert!(finding(database, "state-shares-pool").await.unwrap().fix.contains("handler_connections"));
    stop([new]).await;
    login.drop().await;
}

async fn sessions_of_another_application_count_and_those_of_busy_replicas_do_not(database: &TestDatabase) {
    let (login, log) = (LimitedLogin::create(database, 40).await, Log::of_all_threads());
    let busy = start(&login.url, options()).await;
    let sessions = hold(&busy.db, 10).await;
    let second = start(&login.url, options()).await;
    assert!(!log.text().contains("allows 40"), "{}", log.text());
    assert_eq!(finding(database, "connection-limit").await, None);
    // Without its relay, the first process is another application.
    stop([second]).await;
    busy.relay.shutdown().await.unwrap();
    let replicas = [start(&login.url, options()).await, start(&login.url, options()).await];
    assert!(log.text().contains("of other clients. For now, handlers share"), "{}", log.text());
    assert!(finding(database, "connection-limit").await.unwrap().what.contains("of other clients"));
    until("the running replica shares too", async || log.text().matches("handlers share").count() == 2).await;
    drop(sessions);
    stop(replicas.into_iter().chain([busy])).await;
    login.drop().await;
}

async fn a_few_idle_sessions_cost_no_replica_its_pools(database: &TestDatabase) {
    let log = Log::of_all_threads();
    for (limit, count, idle) in [(40, 2, 4), (97, 5, 6)] {
        let login = LimitedLogin::create(database, limit).await;
        let monitoring = connect(&login.url, 10).await;
        let sessions = hold(&monitoring, idle).await;
        let mut replicas = Vec::new();
        for _ in 0..count {
            replicas.push(start(&login.url, options()).await);
        }
        assert!(!log.text().contains("share"), "{}", log.text());
        assert_eq!(finding(database, "connection-limit").await, None);
        drop(sessions);
        monitoring.close().await.unwrap();
        stop(replicas).await;
        login.drop().await;
    }
}

async fn two_outboxes_share_the_permits_of_one_handler_id(database: &TestDatabase) {
    const SECOND: TableNames = TableNames::new().prefix("second_");
    let book = async |order: OrderPlaced, tx: Tx, State(gate): State<Gate>| {
        tx.begin().await?;
        if order.order_id > 10 {
            gate.pass().await;
        }
        Ok::<_, HandlerError>(())
    };
    let note = async |_: NoteTaken, tx: Tx| Ok::<_, HandlerError>(tx.begin().await.map(drop)?);
    let gate = Gate::new();
    let options = || {
        options().state(gate.clone()).router(|router| router.on("pools.book", book).on("pools.note", note))
    };
    let first = start(&database.url, options()).await;
    let second = options().tables(SECOND).start(&first.db).await.unwrap();
    let append_to_second = async |events: &[Envelope]| {
        let tx = database.db.begin().await.unwrap();
        SECOND.outbox().append_envelopes(&tx, events).await.unwrap();
        tx.commit().await.unwrap();
    };
    let events = placed_many(20);
    let (quick, hanging) = events.split_at(10);
    append(&database.db, hanging).await;
    until("the first outbox has its permits", async || gate.calls() >= 4).await;
    append_to_second(quick).await;
    until_drained(database, "second_outbox").await;
    assert_eq!(gate.calls(), 4);
    append_to_second(hanging).await;
    until("the handler has its permits", async || gate.calls() >= 5).await;
    append(&database.db, &[Envelope::new(&NoteTaken { text: String::new() }).unwrap()]).await;
    until("another handler has run", async || {
        database.count("outbox WHERE status = 'dispatched'").await == 1
    })
    .await;
    assert_eq!(gate.calls(), 5);
    gate.open();
    second.shutdown().await.unwrap();
    stop([first]).await;
}
