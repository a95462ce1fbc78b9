use outbox_core::{
    HandlerError, HealthStatus, OutboxOperator, Relay, RelayConfig, Router, Status, StoreErrorKind,
    operate::Pause, testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::{TestDatabase, connect},
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    interposed::{Asked, Interposed},
    proxy::Proxy,
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::Semaphore;

for_each_database! {
    a_relay_recovers_when_its_database_comes_back on [postgres, mysql], // It has no network connection.
    a_relay_on_a_standby_is_unhealthy_until_the_standby_is_promoted on [postgres], // On MySQL, read-only is a setting of the whole server, which other tests use.
}

fn accepting() -> Router {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    Router::builder().on("tests.accept", accept).build().unwrap()
}

async fn a_relay_recovers_when_its_database_comes_back(database: &TestDatabase) {
    let proxy = Proxy::before(&database.url).await;
    let subject = Sql::new(database);
    subject.append(&placed_many(20)).await;
    let gate = Arc::new(Semaphore::new(0));
    let calls = Arc::new(AtomicUsize::new(0));
    let handler = {
        let (gate, calls) = (gate.clone(), calls.clone());
        move |_: OrderPlaced| {
            calls.fetch_add(1, SeqCst);
            let gate = gate.clone();
            async move { gate.acquire().await.map(tokio::sync::SemaphorePermit::forget) }
        }
    };
    let router = Router::builder().on("tests.wait", handler).build().unwrap();
    let store = SeaOrmStore::new(connect(&proxy.url, 4).await);
    let relay =
        Relay::new(store, router).with_config(RelayConfig { lease: Duration::from_mins(1), ..fast() });
    let health = relay.health();
    let running = Running::start(relay);
    // If the result of a claim were lost, its rows would wait until the lease expires.
    until("the handlers run", || async { calls.load(SeqCst) == 20 }).await;
    // The handlers still run, and their marks aren't written yet.
    proxy.cut();
    gate.add_permits(1_000);
    until("it is unhealthy", || async { matches!(health.status(), HealthStatus::Failing { .. }) }).await;
    subject.append(&placed_many(5)).await;
    proxy.fix();
    until("all are dispatched", || async {
        database.count("outbox WHERE status = 'dispatched'").await == 25
    })
    .await;
    until("it is healthy", || async { health.is_healthy() }).await;
    running.stop().await;
    assert_eq!(
        database.count("outbox WHERE attempts = 1 AND claims = 1").await,
        25,
        "the marks were only delayed"
    );
}

async fn a_relay_on_a_standby_is_unhealthy_until_the_standby_is_promoted(database: &TestDatabase) {
    let name = database.url.rsplit_once('/').unwrap().1.to_owned();
    let server = connect(&database.url, 1).await;
    let db = connect(&database.url, 4).await;
    let relay = Relay::new(SeaOrmStore::new(db.clone()), accepting())
        .with_config(RelayConfig { lease: Duration::from_mins(1), ..fast() });
    let health = relay.health();
    let running = Running::start(relay);
    until("it works", || async { health.is_healthy() }).await;
    let read_only = async |on: &str| {
        let sql = format!("ALTER DATABASE {name} SET default_transaction_read_only = {on}");
        server.execute_unprepared("SET default_transaction_read_only = off").await.unwrap();
        server.execute_unprepared(&sql).await.unwrap();
        // Existing sessions keep the old setting.
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                    WHERE datname = current_database() AND pid <> pg_backend_pid()";
        server.execute_unprepared(end).await.unwrap();
    };
    read_only("on").await;
    until("it is unhealthy", || async { matches!(health.status(), HealthStatus::Failing { .. }) }).await;
    read_only("off").await;
    let envelope = placed(1);
    let subject = Sql::new(database);
    until("the pool of the test has a session again", || async { database.db.ping().await.is_ok() }).await;
    subject.append(std::slice::from_ref(&envelope)).await;
    until("all are dispatched", || async { subject.row(&envelope).await.status == Status::Dispatched }).await;
    until("it is healthy", || async { health.is_healthy() }).await;
    running.stop().await;
    server.close().await.unwrap();
}

#[outbox_tests::test(start_paused = true)]
async fn during_an_outage_a_relay_is_unhealthy_and_tries_at_most_once_a_second() {
    let store = MemoryStore::default();
    let (away, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let judge = {
        let (away, asked) = (away.clone(), asked.clone());
        move |call: Asked<'_>| {
            // The checks for risks keep their own interval of a minute.
            if !matches!(call, Asked::Risks) {
                asked.lock().unwrap().push(tokio::time::Instant::now());
            }
            away.load(SeqCst).then_some(StoreErrorKind::Unavailable)
        }
    };
    let relay = Relay::new(Interposed::new(store.clone(), judge), accepting())
        .with_config(RelayConfig { lease: Duration::from_mins(1), ..fast() });
    let health = relay.health();
    assert_eq!(health.status(), HealthStatus::Stopped);
    let running = Running::start(relay);
    until("it works", || async { health.is_healthy() }).await;
    away.store(true, SeqCst);
    tokio::time::sleep(Duration::from_secs(5)).await;
    asked.lock().unwrap().clear();
    store.append_envelopes(&placed_many(3)).unwrap();
    tokio::time::sleep(Duration::from_mins(10)).await;
    let tries = asked.lock().unwrap().clone();
    assert!((90..=600).contains(&tries.len()), "{}", tries.len());
    let gaps = tries.windows(2).map(|pair| pair[1] - pair[0]);
    assert!(gaps.min().unwrap() >= Duration::from_secs(1));
    assert!(matches!(health.status(), HealthStatus::Failing { .. }), "{:?}", health.status());
    away.store(false, SeqCst);
    until("all are dispatched", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) })
        .await;
    until("it is healthy", || async { health.is_healthy() }).await;
    running.stop().await;
    assert_eq!(health.status(), HealthStatus::Stopped);
}

/// What the relay sends reaches the server, but neither an answer nor an error comes back.
#[outbox_tests::test(start_paused = true)]
async fn a_relay_goes_on_after_its_database_stopped_answering() {
    for lost in ["claimed", "claimed-ordered", "recovered", "marked"] {
        let (store, is_silent) = (MemoryStore::default(), Arc::new(AtomicBool::new(false)));
        store.append_envelopes(&placed_many(10)).unwrap();
        let loses = {
            let is_silent = is_silent.clone();
            move |asked: Asked<'_>| is_silent.load(SeqCst) && asked.name() == lost
        };
        // They end one after the other, so that there are many writes.
        let slow = |order: OrderPlaced| async move {
            tokio::time::sleep(Duration::from_secs(order.order_id.unsigned_abs().into())).await;
            Ok::<(), HandlerError>(())
        };
        let router = Router::builder().on("tests.slow", slow).build().unwrap();
        let config = RelayConfig { lease: Duration::from_hours(1), ..fast() };
        let relay = Relay::new(Interposed::without_answers(store.clone(), loses), router).with_config(config);
        let health = relay.health();
        let running = Running::start(relay);
        until("all are claimed", || async { store.rows().iter().all(|row| row.claims == 1) }).await;
        is_silent.store(true, SeqCst);
        tokio::time::sleep(Duration::from_mins(2)).await;
        is_silent.store(false, SeqCst);
        store.append_envelopes(&[placed(1)]).unwrap();
        until("all are dispatched", || async {
            store.rows().iter().all(|row| row.status == Status::Dispatched)
        })
        .await;
        until("it is healthy", || async { health.is_healthy() }).await;
        running.stop().await;
        assert!(store.rows().iter().all(|row| row.claims == 1), "no handler ran twice");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_failed_renewal_counts_only_while_its_handler_runs() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let judge = |asked: Asked<'_>| matches!(asked, Asked::Renew).then_some(StoreErrorKind::Other);
    let slow = |_: OrderPlaced| async {
        tokio::time::sleep(Duration::from_secs(20)).await;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.slow", slow).build().unwrap();
    let relay = Relay::new(Interposed::new(store.clone(), judge), router);
    let health = relay.health();
    let running = Running::start(relay);
    until("it is unhealthy", || async { matches!(health.status(), HealthStatus::Failing { .. }) }).await;
    until("the event is dispatched", || async { store.rows()[0].status == Status::Dispatched }).await;
    until("it is healthy", || async { health.is_healthy() }).await;
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_purge_that_fails_is_not_hidden_by_others() {
    let purges = AtomicUsize::new(0);
    let judge = move |asked: Asked<'_>| {
        // The first of three is that of dispatched rows.
        let is_first = matches!(asked, Asked::Purge) && purges.fetch_add(1, SeqCst).is_multiple_of(3);
        is_first.then_some(StoreErrorKind::Other)
    };
    let relay = Relay::new(Interposed::new(MemoryStore::default(), judge), accepting());
    let health = relay.health();
    let running = Running::start(relay);
    tokio::time::sleep(Duration::from_mins(5)).await;
    assert!(matches!(health.status(), HealthStatus::Failing { .. }), "{:?}", health.status());
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_purge_that_met_an_outage_is_repeated_within_ten_seconds() {
    let is_first = AtomicBool::new(true);
    let judge = move |asked: Asked<'_>| {
        (matches!(asked, Asked::Purge) && is_first.swap(false, SeqCst)).then_some(StoreErrorKind::Unavailable)
    };
    let relay = Relay::new(Interposed::new(MemoryStore::default(), judge), accepting());
    let health = relay.health();
    let running = Running::start(relay);
    until("it is unhealthy", || async { matches!(health.status(), HealthStatus::Failing { .. }) }).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(health.status(), HealthStatus::Working);
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_purge_that_runs_out_of_time_is_not_repeated_early() {
    let purges = Arc::new(AtomicUsize::new(0));
    let loses = {
        let purges = purges.clone();
        move |asked: Asked<'_>| {
            let is_purge = matches!(asked, Asked::Purge);
            purges.fetch_add(is_purge.into(), SeqCst);
            is_purge
        }
    };
    let store = Interposed::without_answers(MemoryStore::default(), loses);
    let running = Running::start(Relay::new(store, accepting()));
    tokio::time::sleep(Duration::from_mins(10)).await;
    // Each takes 30 s, and the next one follows after 45 to 60 s.
    assert!((7..=8).contains(&purges.load(SeqCst)), "{purges:?}");
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_failed_request_counts_only_while_its_handler_can_be_called() {
    let second = Duration::from_secs(1);
    for (fails, is_independent) in [("take-permits", false), ("take-permits", true), ("claim", true)] {
        let (store, is_failing) = (MemoryStore::default(), Arc::new(AtomicBool::new(false)));
        let judge = {
            let is_failing = is_failing.clone();
            move |asked: Asked<'_>| {
                (is_failing.load(SeqCst) && asked.name() == fails).then_some(StoreErrorKind::Other)
            }
        };
        let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
        let router = Router::builder().on("tests.accept", accept).rate("tests.accept", 1, second);
        let router = if is_independent { router.independent("tests.accept") } else { router };
        let relay = Relay::new(Interposed::new(store.clone(), judge), router.build().unwrap());
        let health = relay.health();
        store.append_envelopes(&placed_many(100)).unwrap();
        let running = Running::start(relay);
        tokio::time::sleep(5 * second).await;
        is_failing.store(true, SeqCst);
        tokio::time::sleep(10 * second).await;
        assert!(matches!(health.status(), HealthStatus::Failing { .. }), "{fails}: {:?}", health.status());
        store.pause(&Pause::Handler("tests.accept".into()), "tests", None).await.unwrap();
        tokio::time::sleep(2 * second).await;
        is_failing.store(false, SeqCst);
        tokio::time::sleep(10 * second).await;
        assert!(!matches!(health.status(), HealthStatus::Failing { .. }), "{fails}: {:?}", health.status());
        running.stop().await;
    }
}

#[outbox_tests::test]
async fn a_relay_whose_task_was_aborted_is_not_healthy() {
    let relay = Relay::new(MemoryStore::default(), accepting());
    let health = relay.health();
    let task = tokio::spawn(relay.run(std::future::pending()));
    until("it works", || async { health.is_healthy() }).await;
    task.abort();
    until("it is stopped", || async { health.status() == HealthStatus::Stopped }).await;
}
