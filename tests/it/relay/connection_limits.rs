use outbox_core::RelayHandle;
use outbox_seaorm::{
    SeaOrmStore, StartOptions, State,
    doctor::{DoctorOptions, Finding, examine},
    prelude::*,
};
use outbox_tests::{
    database::{TestDatabase, connect, count},
    events::{OrderPlaced, placed, placed_many},
    for_each_database, for_each_server,
    logins::LimitedLogin,
    own_server::OwnServer,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_server! {
    no_request_fails_with_a_login_of_twenty_connections,
    no_request_fails_with_a_login_of_ten_connections,
    running_relays_give_up_their_pools_for_a_new_replica_and_take_them_back,
    sharing_gains_nothing_if_the_pool_alone_exceeds_the_limit,
    a_chosen_size_wins_and_the_doctor_reports_it,
}

for_each_database! {
    the_limit_of_the_database_counts on [postgres], // MySQL has no such limit.
    the_connection_for_wakeups_is_given_up_and_taken_back on [postgres], // MySQL has no wake-ups.
}

/// A process with the README's set-up.
struct Replica {
    db: DatabaseConnection,
    relay: RelayHandle,
    /// Whether the handler's last call has queried the application's pool. Only that pool reports its statements.
    has_shared: Arc<AtomicBool>,
}

impl Replica {
    async fn start(url: &str) -> Self {
        Self::start_with(url, 10, StartOptions::new()).await
    }

    async fn start_with(url: &str, pool: u32, options: StartOptions) -> Self {
        let mut db = connect(url, pool).await;
        let has_shared = Arc::new(AtomicBool::new(false));
        let noted = has_shared.clone();
        db.set_metric_callback(move |info| _ = noted.fetch_or(info.statement.sql == "SELECT 42", SeqCst));
        let book = async |event: OrderPlaced, tx: Tx, State(db): State<DatabaseConnection>| {
            if event.order_id == 0 {
                db.execute_raw(sea_orm::Statement::from_string(db.get_database_backend(), "SELECT 42"))
                    .await?;
            }
            tx.begin().await?;
            tokio::time::sleep(Duration::from_millis(20)).await;
            Ok::<(), HandlerError>(())
        };
        let relay = options.router(|router| router.on("limits.book", book)).start(&db).await.unwrap();
        Self { db, relay, has_shared }
    }

    /// Saves events until this replica has handled one, and returns whether that call used the application's pool.
    async fn is_sharing(&self) -> bool {
        self.has_shared.store(false, SeqCst);
        append(&self.db, &[placed(0)]).await;
        until_handled(&self.db).await;
        self.has_shared.load(SeqCst)
    }

    async fn stop(self) {
        self.relay.shutdown().await.unwrap();
        self.db.close().await.unwrap();
    }
}

async fn until_handled(db: &DatabaseConnection) {
    until("all are handled", async || count(db, "outbox WHERE status <> 'dispatched'").await.unwrap() == 0)
        .await;
}

/// Sends a burst, and then holds ten connections of each replica together.
async fn serve_requests_after_a_burst(replicas: &[Replica]) {
    append(&replicas[0].db, &placed_many(150 * i32::try_from(replicas.len()).unwrap())).await;
    until_handled(&replicas[0].db).await;
    let mut requests = Vec::new();
    for replica in replicas {
        for _ in 0..10 {
            requests.push(replica.db.begin().await.expect("each request gets a connection"));
        }
    }
    for request in requests {
        request.commit().await.unwrap();
    }
}

async fn shortages(db: &DatabaseConnection) -> Vec<Finding> {
    let diagnosis = examine(&SeaOrmStore::new(db.clone()), &DoctorOptions::default()).await.unwrap();
    assert!(diagnosis.checked.contains(&"connection limits"), "{diagnosis:?}");
    diagnosis.findings.into_iter().filter(|finding| finding.code == "connection-limit").collect()
}

async fn no_request_fails_with_a_login_of_twenty_connections(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 20).await;
    let replica = Replica::start(&login.url).await;
    serve_requests_after_a_burst(std::slice::from_ref(&replica)).await;
    assert!(!replica.is_sharing().await);
    assert_eq!(shortages(&database.db).await, []);
    replica.stop().await;
    login.drop().await;
}

async fn no_request_fails_with_a_login_of_ten_connections(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 10).await;
    let replica = Replica::start(&login.url).await;
    serve_requests_after_a_burst(std::slice::from_ref(&replica)).await;
    assert!(replica.is_sharing().await);
    let found = shortages(&database.db).await;
    let numbers =
        "allows 10 connections, but up to 19 can be open: 10 in the application's pool, 9 for relays";
    assert!(
        found.len() == 1 && found[0].what.contains(numbers) && found[0].why.contains("share"),
        "{found:?}"
    );
    replica.stop().await;
    login.drop().await;
}

async fn the_connection_for_wakeups_is_given_up_and_taken_back(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 20).await;
    let start = || Replica::start_with(&login.url, 10, StartOptions::new().wake_across_processes());
    let until_listening = async |sessions| {
        let listening = "pg_stat_activity WHERE datname = current_database() AND usename <> current_user
            AND (query LIKE 'LISTEN %' OR query = 'SELECT 1')";
        until("the sessions that listen", async || database.count(listening).await == sessions).await;
    };
    let old = start().await;
    until_listening(1).await;
    let replicas = [old, start().await];
    until_listening(0).await;
    let sessions = "pg_stat_activity WHERE datname = current_database() AND usename <> current_user";
    until("only the applications have connections", async || {
        let pools = replicas.iter().map(|replica| replica.db.get_postgres_connection_pool().size());
        database.count(sessions).await == i64::from(pools.sum::<u32>())
    })
    .await;
    serve_requests_after_a_burst(&replicas).await;
    let [old, new] = replicas;
    old.stop().await;
    until_listening(1).await;
    assert!(!new.is_sharing().await);
    new.stop().await;
    login.drop().await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn no_request_fails_with_five_or_nine_replicas_on_a_default_postgres() {
    let settings = ("OUTBOX_TEST_POSTGRES_SETTINGS", "max_connections=100".to_owned());
    let server = tokio::task::block_in_place(|| OwnServer::start_with("postgres", vec![settings]));
    let admin = connect(&server.url, 1).await;
    admin
        .execute_unprepared("CREATE ROLE shop LOGIN PASSWORD 'x'; GRANT ALL ON SCHEMA public TO shop")
        .await
        .unwrap();
    admin.close().await.unwrap();
    let url = format!("postgres://shop:x@{}", server.url.rsplit_once('@').unwrap().1);
    let mut replicas = Vec::new();
    for (count, is_short) in [(5, false), (9, true)] {
        while replicas.len() < count {
            replicas.push(Box::pin(Replica::start(&url)).await);
        }
        serve_requests_after_a_burst(&replicas).await;
        assert_eq!(shortages(&replicas[0].db).await.len(), usize::from(is_short));
    }
    for replica in replicas {
        replica.stop().await;
    }
}

async fn running_relays_give_up_their_pools_for_a_new_replica_and_take_them_back(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 25).await;
    let first = Replica::start(&login.url).await;
    serve_requests_after_a_burst(std::slice::from_ref(&first)).await;
    assert!(!first.is_sharing().await);
    let replicas = [first, Replica::start(&login.url).await];
    until("the first replica shares its pool", async || replicas[0].is_sharing().await).await;
    until("its own pools are closed", async || database.other_sessions().await <= 20).await;
    serve_requests_after_a_burst(&replicas).await;
    let [first, second] = replicas;
    second.stop().await;
    until("it has its own pools again", async || !first.is_sharing().await).await;
    first.stop().await;
    login.drop().await;
}

async fn sharing_gains_nothing_if_the_pool_alone_exceeds_the_limit(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 20).await;
    let replica = Replica::start_with(&login.url, 30, StartOptions::new()).await;
    assert!(!replica.is_sharing().await);
    assert!(shortages(&database.db).await[0].why.starts_with("requests can fail"));
    replica.stop().await;
    login.drop().await;
}

async fn a_chosen_size_wins_and_the_doctor_reports_it(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 12).await;
    let replica = Replica::start_with(&login.url, 10, StartOptions::new().handler_connections(4)).await;
    assert!(!replica.is_sharing().await);
    let found = shortages(&database.db).await;
    assert!(found[0].what.contains("up to 16") && found[0].why.starts_with("requests can fail"), "{found:?}");
    replica.stop().await;
    login.drop().await;
}

async fn the_limit_of_the_database_counts(database: &TestDatabase) {
    let login = LimitedLogin::create(database, 100).await;
    let (_, name) = database.url.rsplit_once('/').unwrap();
    let limit = async |connections: i32| {
        database
            .db
            .execute_unprepared(&format!("ALTER DATABASE {name} CONNECTION LIMIT {connections}"))
            .await
            .unwrap();
    };
    limit(18).await;
    let replica = Replica::start(&login.url).await;
    assert!(replica.is_sharing().await);
    assert!(shortages(&database.db).await[0].what.starts_with("the database allows 18"));
    limit(-1).await;
    until("the relay has noticed the new limit", async || !replica.is_sharing().await).await;
    replica.stop().await;
    login.drop().await;
}
