use outbox_core::{
    Envelope, ErrorClass, HandlerError, MessageContext, OutboxStore, Relay, RelayConfig, RetryPolicy, Router,
    State, Status, StoreErrorKind,
    spi::{ClaimRequest, Claimed},
    testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, When, recover, request},
    database::{Backend, SESSIONS, TestDatabase, begin_immediate},
    events::{OrderPlaced, placed, placed_many, route},
    for_each_database,
    interposed::{Asked, Interposed},
    running::Running,
    subject::{Sql, Subject},
    wait::{TIMEOUT, until},
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};
use tokio::{sync::oneshot, time::timeout};

for_each_database! {
    an_unreadable_row_does_not_affect_the_others_of_its_claim,
    an_unreadable_row_does_not_stop_the_recovery,
    events_behind_an_unreadable_one_of_their_key_wait_for_it,
    #[ignore = "needs a machine that runs few other tests"]
    many_long_errors_at_once_are_written,
    an_ordered_row_is_not_recovered_as_if_it_were_unordered,
    a_row_that_was_running_in_several_crashes_runs_alone,
    a_database_that_does_not_respond_does_not_delay_the_stop,
}

fn accepting() -> Router {
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    Router::builder().on("tests.accept", accept).build().unwrap()
}

fn relay(database: &TestDatabase, router: Router) -> Relay<SeaOrmStore> {
    Relay::new(SeaOrmStore::new(database.db.clone()), router)
}

/// Writes a header that isn't text, as a newer version might.
async fn make_unreadable(database: &TestDatabase, envelope: &Envelope) {
    let id = Sql::new(database).row(envelope).await.id;
    let sql = format!("UPDATE outbox SET headers = '{{\"secret\": 1}}' WHERE id = {id}");
    database.db.execute_unprepared(&sql).await.unwrap();
}

async fn an_unreadable_row_does_not_affect_the_others_of_its_claim(database: &TestDatabase) {
    let envelopes = placed_many(10);
    Sql::new(database).append(&envelopes).await;
    make_unreadable(database, &envelopes[2]).await;
    let retry = RetryPolicy { max_attempts: 2, ..RetryPolicy::default() };
    let relay = relay(database, accepting()).with_config(RelayConfig { retry, ..RelayConfig::default() });
    let report = relay.pass().at(0).await.unwrap();
    assert_eq!((report.claimed, report.dispatched, report.retried), (10, 9, 1));
    // Until it is a dead letter, a newer version could handle it.
    assert_eq!(relay.pass().at(1000).await.unwrap().dead, 1);
    let dead = "outbox WHERE status = 'dead' AND error_class = 'unreadable' AND attempts = 2";
    assert_eq!(database.count(dead).await, 1);
    let history = Sql::new(database).history().await;
    assert_eq!((history.len(), history[0].times), (1, 2));
    let text = &history[0].failed.error;
    assert!(text.contains("column headers") && !text.contains("secret"), "{text}");
}

async fn an_unreadable_row_does_not_stop_the_recovery(database: &TestDatabase) {
    let envelopes = placed_many(3);
    let subject = Sql::new(database);
    subject.append(&envelopes).await;
    let vanished = request(3);
    assert_eq!(subject.store().claim(&vanished).at(0).await.unwrap().rows.len(), 3);
    make_unreadable(database, &envelopes[0]).await;
    let relay = relay(database, accepting());
    assert_eq!(relay.pass().at(100).await.unwrap().dispatched, 2);
    assert_eq!(database.count("outbox WHERE status = 'pending' AND error_class = 'unreadable'").await, 1);
}

async fn events_behind_an_unreadable_one_of_their_key_wait_for_it(database: &TestDatabase) {
    let subject = Sql::new(database);
    let envelopes: Vec<_> =
        placed_many(4).into_iter().map(|event| event.with_ordering_key("a key")).collect();
    subject.append(&envelopes).await;
    make_unreadable(database, &envelopes[1]).await;
    let relay = relay(database, accepting());
    let report = relay.pass().at(0).await.unwrap();
    assert_eq!((report.dispatched, report.retried, report.released), (1, 1, 2));
    // A newer version can read it.
    database.db.execute_unprepared("UPDATE outbox SET headers = '{}'").await.unwrap();
    assert_eq!(relay.pass().at(1_000).await.unwrap().dispatched, 3);
}

async fn many_long_errors_at_once_are_written(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(300)).await;
    let fail = |_: OrderPlaced| async { Err::<(), _>(HandlerError::terminal("\u{1}🚀".repeat(1000))) };
    let builder =
        Router::builder().on("tests.fail-one", fail).on("tests.fail-two", fail).on("tests.fail-three", fail);
    let config = RelayConfig { batch_size: 300, ..RelayConfig::default() };
    let relay = relay(database, builder.build().unwrap()).with_config(config);
    assert_eq!(relay.pass().at(0).await.unwrap().dead, 300);
    assert_eq!(database.count("outbox WHERE status = 'dead'").await, 300);
    assert_eq!(database.count("outbox_attempts").await, 900);
}

async fn an_ordered_row_is_not_recovered_as_if_it_were_unordered(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&[placed(1)]).await;
    let vanished = request(1);
    assert_eq!(subject.store().claim(&vanished).at(0).await.unwrap().rows.len(), 1);
    database.db.execute_unprepared("UPDATE outbox SET ordering_key = '=a', ordered = 1").await.unwrap();
    assert_eq!(recover(&subject, BESIDE, 100).await.1, Claimed::default());
}

/// Counts running handlers, and violations by handlers that run beside a row that must run alone.
#[derive(Clone, Default)]
struct Beside {
    running: Arc<AtomicUsize>,
    alone: Arc<AtomicUsize>,
    violations: Arc<AtomicUsize>,
    recovered: Arc<AtomicUsize>,
}

async fn look_beside(
    _: OrderPlaced,
    State(beside): State<Beside>,
    cx: MessageContext,
) -> Result<(), HandlerError> {
    let is_alone = usize::from(cx.fencing_token() > 1);
    beside.alone.fetch_add(is_alone, SeqCst);
    beside.running.fetch_add(1, SeqCst);
    // Long enough for others to start.
    for _ in 0..20 {
        if beside.alone.load(SeqCst) > 0 && beside.running.load(SeqCst) > 1 {
            beside.violations.fetch_add(1, SeqCst);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    beside.recovered.fetch_add(is_alone, SeqCst);
    beside.running.fetch_sub(1, SeqCst);
    beside.alone.fetch_sub(is_alone, SeqCst);
    Ok(())
}

async fn a_row_that_was_running_in_several_crashes_runs_alone(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(5)).await;
    let lease = Duration::from_millis(100);
    let routes = [route::<OrderPlaced>()];
    let vanished = ClaimRequest { lease, routes: &routes, ..request(5) };
    assert_eq!(subject.store().claim(&vanished).await.unwrap().rows.len(), 5);
    database.db.execute_unprepared("UPDATE outbox SET crashes = 2").await.unwrap();
    let beside = Beside::default();
    let looking = Router::builder().state(beside.clone()).on("tests.look", look_beside).build().unwrap();
    let poll = Duration::from_millis(5);
    let config = RelayConfig { batch_size: 4, poll_min: poll, poll_max: poll, ..RelayConfig::default() };
    let relay = relay(database, looking).with_config(config);
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(relay.run(async { drop(stopped.await) }));
    // New rows arrive all the time, so that there are always some that could run beside it.
    until("the lost rows are dispatched", || async {
        subject.append(&placed_many(6)).await;
        beside.recovered.load(SeqCst) == 5
    })
    .await;
    drop(stop);
    running.await.unwrap().unwrap();
    assert_eq!(beside.violations.load(SeqCst), 0);
}

#[outbox_tests::test(start_paused = true)]
async fn a_row_that_must_run_alone_does_not_wait_for_a_call_of_an_hour() {
    let (store, hour) = (MemoryStore::default(), Duration::from_hours(1));
    store.append_envelopes(&[placed(1)]).unwrap();
    let events = [route::<OrderPlaced>()];
    let vanished = ClaimRequest { lease: Duration::from_secs(5), routes: &events, ..request(1) };
    assert_eq!(store.claim(&vanished).await.unwrap().rows.len(), 1);
    store.append_envelopes(&[placed(2)]).unwrap();
    let export = move |order: OrderPlaced| async move {
        if order.order_id == 2 {
            tokio::time::sleep(hour).await;
        }
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.export", export).timeout("tests.export", 2 * hour);
    let config = RelayConfig { max_crashes: 2, ..RelayConfig::default() };
    let relay = Running::start(Relay::new(store.clone(), router.build().unwrap()).with_config(config));
    let states = || store.rows().iter().map(|row| row.status).collect::<Vec<_>>();
    tokio::time::sleep(Duration::from_mins(2)).await;
    assert_eq!(states(), [Status::Claimed; 2], "at first it waits for an idle relay");
    tokio::time::sleep(Duration::from_mins(2)).await;
    store.append_envelopes(&[placed(3)]).unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(states(), [Status::Dispatched, Status::Claimed, Status::Dispatched]);
    relay.stop().await;
}

async fn a_database_that_does_not_respond_does_not_delay_the_stop(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(1)).await;
    let poll = Duration::from_millis(5);
    let shutdown_timeout = Duration::from_millis(100);
    let config = RelayConfig { shutdown_timeout, poll_min: poll, poll_max: poll, ..RelayConfig::default() };
    let relay = relay(database, accepting()).with_config(config);
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(relay.run(async { drop(stopped.await) }));
    until("it works", || async { database.count("outbox WHERE status = 'dispatched'").await == 1 }).await;
    // This lock blocks the relay.
    let holder = database.connect().await;
    let lock = begin_immediate(&holder).await;
    let waits = match database.backend {
        Backend::Postgres => {
            lock.execute_unprepared("LOCK TABLE outbox IN ACCESS EXCLUSIVE MODE").await.unwrap();
            Some("pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'".into())
        }
        Backend::MySql => {
            lock.execute_unprepared("LOCK TABLES outbox WRITE").await.unwrap();
            Some(format!("{SESSIONS} WHERE db = DATABASE() AND state LIKE 'Waiting for table%'"))
        }
        // SQLite doesn't report waiting connections.
        Backend::Sqlite => None,
    };
    if let Some(waits) = waits {
        until("the relay waits", || async { database.count(&waits).await > 0 }).await;
    }
    drop(stop);
    timeout(TIMEOUT / 2, running)
        .await
        .expect("the relay didn't stop while it was blocked")
        .unwrap()
        .unwrap();
    drop(lock);
    holder.close().await.unwrap();
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_blocks_its_thread_does_not_delay_the_stop() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let (release, blocked) = mpsc::channel::<()>();
    let (started, has_started) = oneshot::channel();
    let (blocked, started) = (Arc::new(Mutex::new(blocked)), Arc::new(Mutex::new(Some(started))));
    let block = move |_: OrderPlaced| {
        let (blocked, started) = (blocked.clone(), started.clone());
        async move {
            if let Some(started) = started.lock().unwrap().take() {
                started.send(()).unwrap();
            }
            // Ends when the test drops its half.
            assert!(blocked.lock().unwrap().recv().is_err());
            Ok::<(), HandlerError>(())
        }
    };
    let router = Router::builder().on("tests.block", block).build().unwrap();
    let config = RelayConfig { shutdown_timeout: Duration::from_millis(50), ..RelayConfig::default() };
    let relay = Relay::new(store.clone(), router).with_config(config);
    timeout(TIMEOUT, relay.run(async { drop(has_started.await) }))
        .await
        .expect("the relay didn't stop")
        .unwrap();
    let row = &store.rows()[0];
    assert_eq!((row.status, row.attempts), (Status::Pending, 1));
    assert_eq!(row.last_error.as_ref().map(|(class, _)| *class), Some(ErrorClass::Interrupted));
    drop(release);
}

#[outbox_tests::test]
async fn a_rejected_mark_does_not_prevent_the_others() {
    let store = MemoryStore::default();
    let refused = store.append_envelopes(&placed_many(5)).unwrap()[1];
    let is_refused = move |asked: Asked<'_>| {
        let Asked::Mark(marks) = asked else { return None };
        marks.iter().any(|mark| mark.id == refused).then_some(StoreErrorKind::Other)
    };
    let relay = Relay::new(Interposed::new(store.clone(), is_refused), accepting());
    assert!(relay.pass().at(0).await.is_err(), "a pass reports the error");
    let statuses: Vec<_> = store.rows().iter().map(|row| row.status).collect();
    let done = Status::Dispatched;
    assert_eq!(statuses, [done, Status::Claimed, done, done, done]);
}

#[outbox_tests::test(start_paused = true)]
async fn marks_that_cannot_be_written_now_are_written_later() {
    for kind in [StoreErrorKind::Unavailable, StoreErrorKind::Denied] {
        let store = MemoryStore::default();
        store.append_envelopes(&placed_many(3)).unwrap();
        // Long enough to give up a mark that the database rejects.
        let works_at = tokio::time::Instant::now() + Duration::from_mins(2);
        let refuses = move |asked: Asked<'_>| {
            let is_refused = matches!(asked, Asked::Mark(_)) && tokio::time::Instant::now() < works_at;
            is_refused.then_some(kind)
        };
        let config = RelayConfig { lease: Duration::from_hours(1), ..RelayConfig::default() };
        let relay = Relay::new(Interposed::new(store.clone(), refuses), accepting()).with_config(config);
        let all_done = async {
            until("all are dispatched", || async {
                store.rows().iter().all(|row| row.status == Status::Dispatched)
            })
            .await;
        };
        relay.run(all_done).await.unwrap();
        assert!(store.rows().iter().all(|row| (row.attempts, row.claims) == (1, 1)), "no handler ran twice");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn marks_without_a_response_are_not_counted_as_lost_leases() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(3)).unwrap();
    let answers = AtomicUsize::new(0);
    let loses = move |asked: Asked<'_>| {
        let is_lost = matches!(asked, Asked::Marked(_)) && answers.fetch_add(1, SeqCst) == 0;
        is_lost.then_some(StoreErrorKind::Unavailable)
    };
    let relay = Relay::new(Interposed::new(store.clone(), loses), accepting());
    assert!(relay.pass().await.is_err(), "the answer was lost");
    assert!(store.rows().iter().all(|row| row.status == Status::Dispatched));
    assert_eq!(store.history(), []);
}
