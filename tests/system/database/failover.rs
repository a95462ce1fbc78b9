use super::{booked, booking, execute, mixed, texts, until_unfinished};
use chrono::{TimeDelta, Utc};
use outbox_core::{HandlerError, HealthStatus, MessageContext, Relay, Router, StoreErrorKind};
use outbox_seaorm::{
    SaveError, SeaOrmStore,
    doctor::{DoctorOptions, examine},
    migrate,
};
use outbox_tests::{
    conformance::When,
    database::{connect, count},
    entities::{Order, create_tables},
    events::{OrderPlaced, placed},
    own_server::OwnServer,
    running::Running,
    subject::append,
    wait::until,
    wire::Wire,
};
use sea_orm::{DatabaseConnection, TransactionTrait};
use std::cell::RefCell;
use tokio::sync::mpsc;

async fn with_tables(url: &str) -> DatabaseConnection {
    let db = connect(url, 5).await;
    migrate(&db).await.unwrap();
    create_tables(&db).await.unwrap();
    db
}

/// A service whose address still leads to the old primary, which can't write any more.
struct Service {
    wire: Wire,
    /// The pools of the relay, of its handlers and of requests.
    pools: [DatabaseConnection; 3],
}

impl Service {
    async fn connect(url: &str) -> Self {
        let wire = Wire::before(url).await;
        let pools = [connect(&wire.url, 8).await, connect(&wire.url, 8).await, connect(&wire.url, 2).await];
        Self { wire, pools }
    }

    async fn assert_follows(
        self,
        relay: Relay<SeaOrmStore>,
        demote: impl AsyncFnOnce() -> (String, DatabaseConnection),
    ) {
        let (health, running) = (relay.health(), Running::start(relay));
        until("it works", async || health.is_healthy()).await;
        let (url, new) = demote().await;
        for (pool, connections) in self.pools.iter().zip([4, 8, 2]) {
            let mut open = Vec::new();
            for _ in 0..connections {
                open.push(pool.begin().await.unwrap());
            }
        }
        let last = RefCell::new(HealthStatus::Working);
        until("it can't write", async || {
            let status = health.status();
            if last.replace(status.clone()) != status {
                eprintln!("{status:?}");
            }
            matches!(status, HealthStatus::Failing { error, .. } if error.contains("read-only"))
        })
        .await;
        append(&new, &mixed(0..20)).await;
        self.wire.move_to(&url);
        until_unfinished(&new, 0).await;
        assert_eq!(booked(&new).await.len(), 20);
        // Each save that fails closes its connection.
        let (mut order, mut failures) = (Order::place("a"), 0);
        while let Err(error) = order.save(&self.pools[2]).await {
            failures += 1;
            assert!(error.is_transient() && failures <= 2, "{error}");
        }
        assert_eq!(count(&new, "orders").await.unwrap(), 1);
        running.stop().await;
    }
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn a_service_follows_its_address_to_a_promoted_standby_of_postgres() {
    let mut old = OwnServer::start("postgres");
    with_tables(&old.url).await.close().await.unwrap();
    let standby = OwnServer::start_with("postgres", vec![("OWN_PRIMARY", old.url.clone())]);
    let url = format!("{}@{}", old.url.rsplit_once('@').unwrap().0, standby.url.rsplit_once('@').unwrap().1);
    let service = Service::connect(&old.url).await;
    let relay = booking(&service.pools[0], &service.pools[1]);
    let demote = async || {
        let (primary, new) = (connect(&old.url, 1).await, connect(&url, 5).await);
        let directory = texts(&primary, "current_setting('data_directory')", "").await.remove(0);
        execute(&primary, &format!("COPY (SELECT '') TO '{directory}/standby.signal'")).await;
        old.stop();
        assert_eq!(texts(&new, "pg_promote()", "").await, ["true"]);
        old.restart();
        (url.clone(), new)
    };
    service.assert_follows(relay, demote).await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB or MySQL"]
async fn a_service_follows_its_address_to_the_new_primary_of_mysql() {
    let servers = [OwnServer::start("mysql"), OwnServer::start("mysql")];
    let mut urls = Vec::new();
    for server in &servers {
        // An administrator could write on a read-only server.
        let login = "CREATE DATABASE shop; CREATE USER shop IDENTIFIED BY 'x'; GRANT ALL ON shop.* TO shop";
        execute(&connect(&server.url, 1).await, login).await;
        let place = server.url.rsplit_once('@').unwrap().1.split_once('/').unwrap().0;
        let url = format!("mysql://shop:x@{place}/shop");
        with_tables(&url).await.close().await.unwrap();
        urls.push(url);
    }
    let service = Service::connect(&urls[0]).await;
    let relay = booking(&service.pools[0], &service.pools[1]);
    let demote = async || {
        execute(&connect(&servers[0].url, 1).await, "SET GLOBAL read_only = 1").await;
        (urls[1].clone(), connect(&urls[1], 5).await)
    };
    service.assert_follows(relay, demote).await;
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn fencing_tokens_grow_through_a_crash_of_postgres() {
    let mut server = OwnServer::start("postgres");
    let setup = connect(&server.url, 1).await;
    // Commits wait for the log, and nothing else writes it soon.
    for sql in [
        "ALTER ROLE postgres SET synchronous_commit = on",
        "ALTER SYSTEM SET wal_writer_delay = '10s'",
        "CHECKPOINT",
    ] {
        execute(&setup, sql).await;
    }
    server.stop();
    server.restart();
    let db = with_tables(&server.url).await;
    append(&db, &[placed(1)]).await;
    let (tokens, mut seen) = mpsc::unbounded_channel();
    let hang = move |_: OrderPlaced, cx: MessageContext| {
        tokens.send(cx.fencing_token()).unwrap();
        std::future::pending::<Result<(), HandlerError>>()
    };
    let relay = Relay::new(SeaOrmStore::new(db), Router::builder().on("tests.hang", hang).build().unwrap());
    for (hours, expected) in [(1, 1), (2, 2)] {
        tokio::select! {
            ended = relay.pass().when(Utc::now() + TimeDelta::hours(hours)) => panic!("{ended:?}"),
            token = seen.recv() => assert_eq!(token, Some(expected)),
        }
        server.stop();
        server.restart();
    }
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_server_that_stops_behind_a_pooler_is_unavailable() {
    let mut server = OwnServer::start("postgres");
    with_tables(&server.url).await.close().await.unwrap();
    let pooler = OwnServer::start_with("pgbouncer", vec![("OWN_SERVER", server.url.clone())]);
    let pools = [connect(&pooler.url, 1).await, connect(&pooler.url, 1).await, connect(&pooler.url, 1).await];
    let tx = pools[0].begin().await.unwrap();
    server.stop();
    let errors: [SaveError; 2] = [
        Order::place("a").save(&tx).await.unwrap_err(),
        Order::place("b").save(&pools[1]).await.unwrap_err(),
    ];
    assert!(errors.iter().all(SaveError::is_transient), "{errors:?}");
    let error = examine(&SeaOrmStore::new(pools[2].clone()), &DoctorOptions::default()).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{error}");
}
