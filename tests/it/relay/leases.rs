use outbox_core::{
    Envelope, ErrorClass, HandlerError, MessageContext, OutboxOperator, OutboxStore, Relay, RelayConfig,
    Retention, Router, RouterBuilder, Status, StoreErrorKind,
    operate::{Pause, Purge, PurgeTarget},
    spi::{AttemptOutcome, Transition},
    testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{When, at, claim, mark},
    database::TestDatabase,
    events::{NoteTaken, OrderPlaced, placed, placed_many},
    for_each_database,
    interposed::{Asked, Interposed},
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

for_each_database! {
    a_handler_that_loses_its_lease_is_cancelled_and_its_mark_ignored,
    a_running_relay_applies_pauses_and_producers_are_not_affected,
    an_event_that_is_ignored_is_dispatched_without_a_handler,
    with_a_retention_of_zero_rows_are_deleted_when_they_are_dispatched,
    a_running_relay_purges,
    the_history_of_a_row_stays_until_it_is_dispatched_or_resolved,
    resolved_dead_letters_have_their_own_purge,
    one_purge_runs_at_a_time on [postgres, mysql], // There is only one writer.
    live_relays_announce_their_handlers,
    a_lost_row_is_not_recovered_while_its_event_is_paused,
}

fn relay(database: &TestDatabase, router: Router) -> Relay<SeaOrmStore> {
    Relay::new(SeaOrmStore::new(database.db.clone()), router)
}

/// A handler that counts its calls and waits for a permit in each.
#[derive(Clone)]
struct Gate {
    calls: Arc<AtomicUsize>,
    open: Arc<Semaphore>,
}

impl Gate {
    fn new(permits: usize) -> Self {
        Self { calls: Arc::default(), open: Arc::new(Semaphore::new(permits)) }
    }

    fn builder(&self) -> RouterBuilder {
        let gate = self.clone();
        Router::builder().on("tests.wait", move |_: OrderPlaced| {
            let gate = gate.clone();
            async move {
                gate.calls.fetch_add(1, SeqCst);
                gate.open.acquire().await.map(tokio::sync::SemaphorePermit::forget)
            }
        })
    }

    fn router(&self) -> Router {
        self.builder().build().unwrap()
    }
}

/// Starts two relays whose leases last for a second.
fn two_relays(store: &MemoryStore, router: impl Fn() -> Router) -> [Running; 2] {
    ["first", "second"].map(|name| {
        let config = RelayConfig {
            name: name.into(),
            lease: Duration::from_secs(1),
            handler_timeout: Duration::from_mins(1),
            batch_size: 10,
            concurrency: 1,
            ..fast()
        };
        Running::start(Relay::new(store.clone(), router()).with_config(config))
    })
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_that_runs_for_five_leases_runs_once() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let gate = Gate::new(0);
    let relays = two_relays(&store, || gate.router());
    tokio::time::sleep(Duration::from_secs(5)).await;
    gate.open.add_permits(9);
    until("it is dispatched", async || store.rows()[0].status == Status::Dispatched).await;
    for relay in relays {
        relay.stop().await;
    }
    let row = &store.rows()[0];
    assert_eq!((row.attempts, row.claims, gate.calls.load(SeqCst)), (1, 1, 1));
}

#[outbox_tests::test(start_paused = true)]
async fn a_lease_is_renewed_while_its_mark_is_queued_but_not_after_the_mark_has_failed() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let gate = Gate::new(9);
    let config = RelayConfig { lease: Duration::from_secs(1), ..fast() };
    let overloaded = Interposed::without_answers(store.clone(), |asked| matches!(asked, Asked::Mark(_)));
    let overloaded = Relay::new(overloaded, gate.router()).with_config(config);
    let overloaded = tokio::spawn(overloaded.run(std::future::pending()));
    until("the handler has run", async || gate.calls.load(SeqCst) == 1).await;
    let config = RelayConfig { name: "other".into(), ..fast() };
    let other = Running::start(Relay::new(store.clone(), gate.router()).with_config(config));

    // A write of marks times out after a minute.
    tokio::time::sleep(Duration::from_secs(50)).await;
    assert_eq!((store.rows()[0].claims, gate.calls.load(SeqCst)), (1, 1));
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!((store.rows()[0].claims, gate.calls.load(SeqCst)), (2, 2));
    overloaded.abort();
    other.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn many_rows_of_a_crashed_relay_wait_only_for_free_slots() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(100)).unwrap();
    let gate = Gate::new(0);
    let config = RelayConfig { concurrency: 100, lease: Duration::from_secs(10), ..fast() };
    let crashed = Relay::new(store.clone(), gate.router()).with_config(config.clone());
    let crashed = tokio::spawn(crashed.run(std::future::pending()));
    until("all run", async || gate.calls.load(SeqCst) == 100).await;
    crashed.abort();
    let slow = |_: OrderPlaced| async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().on("tests.wait", slow).build().unwrap();
    let config = RelayConfig { concurrency: 10, ..config };
    let other = Running::start(Relay::new(store.clone(), router).with_config(config));
    tokio::time::sleep(Duration::from_secs(14)).await;
    let finished = store.rows().iter().filter(|row| row.status == Status::Dispatched).count();
    assert_eq!(finished, 100, "ten at a time need a second");
    other.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_batch_that_takes_longer_than_its_lease_is_handled_once_by_two_relays() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(10)).unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let slow = || {
        let calls = calls.clone();
        let slow = move |_: OrderPlaced| {
            calls.fetch_add(1, SeqCst);
            async {
                tokio::time::sleep(Duration::from_millis(200)).await;
                Ok::<(), HandlerError>(())
            }
        };
        Router::builder().on("tests.slow", slow).build().unwrap()
    };
    let relays = two_relays(&store, slow);
    until("all are dispatched", async || store.rows().iter().all(|row| row.status == Status::Dispatched))
        .await;
    for relay in relays {
        relay.stop().await;
    }
    assert_eq!(calls.load(SeqCst), 10);
    assert!(store.rows().iter().all(|row| row.attempts == 1));
}

#[outbox_tests::test(start_paused = true)]
async fn a_stopping_relay_renews_the_leases_of_running_rows() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let gate = Gate::new(0);
    let relays = two_relays(&store, || gate.router());
    until("the handler runs", async || gate.calls.load(SeqCst) == 1).await;
    let stopping = relays.map(|relay| tokio::spawn(relay.stop()));
    let other = Running::start(Relay::new(store.clone(), gate.router()).with_config(fast()));
    tokio::time::sleep(Duration::from_secs(4)).await;
    gate.open.add_permits(9);
    for relay in stopping {
        relay.await.unwrap();
    }
    other.stop().await;
    let row = &store.rows()[0];
    assert_eq!((row.status, row.attempts, gate.calls.load(SeqCst)), (Status::Dispatched, 1, 1));
}

async fn a_handler_that_loses_its_lease_is_cancelled_and_its_mark_ignored(database: &TestDatabase) {
    let subject = Sql::new(database);
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let gate = Gate::new(0);
    // So only the lost lease can end the call.
    let handler_timeout = Duration::from_hours(2);
    let config = RelayConfig { lease: Duration::from_secs(6), handler_timeout, ..fast() };
    let relay = relay(database, gate.router()).with_config(config);
    let pass = tokio::spawn(async move { relay.pass().await.unwrap() });
    until("the handler runs", || async { gate.calls.load(SeqCst) == 1 }).await;
    // As if another relay had recovered it.
    let (token, owner) = match database.backend {
        outbox_tests::database::Backend::Postgres => ("gen_random_uuid()", "'other'"),
        _ => ("x'00112233445566778899aabbccddeeff'", "'other'"),
    };
    let sql = format!("UPDATE outbox SET lease_token = {token}, claimed_by = {owner}");
    database.db.execute_unprepared(&sql).await.unwrap();
    let theirs = subject.row(&envelope).await;
    until("the handler is cancelled", async || pass.is_finished()).await;
    let report = pass.await.unwrap();
    assert_eq!((report.lost, report.dispatched), (1, 0), "{report:?}");
    assert_eq!(
        subject.row(&envelope).await.lease.map(|lease| lease.token),
        theirs.lease.map(|lease| lease.token)
    );
}

async fn a_running_relay_applies_pauses_and_producers_are_not_affected(database: &TestDatabase) {
    let subject = Sql::new(database);
    let gate = Gate::new(1_000);
    let looks = Arc::new(AtomicUsize::new(0));
    let count = looks.clone();
    let store = Interposed::new(subject.store().clone(), move |asked| {
        count.fetch_add(usize::from(matches!(asked, Asked::Control)), SeqCst);
        None
    });
    let running = Running::start(Relay::new(store, gate.router()).with_config(fast()));
    let pauses =
        [Pause::All, Pause::Event("orders.order-placed".into()), Pause::Handler("tests.wait".into())];
    let mut dispatched = 0;
    for pause in pauses {
        subject.store().pause(&pause, "ann", None).await.unwrap();
        // The first look may have begun before the pause, and its claims may still run during the second.
        let before = looks.load(SeqCst);
        until("the relay applies the pause", async || looks.load(SeqCst) >= before + 3).await;
        subject.append(&placed_many(5)).await;
        let before = looks.load(SeqCst);
        until("the relay had time for claims", async || looks.load(SeqCst) > before).await;
        assert_eq!(database.count("outbox WHERE claims = 0").await, 5, "{pause}");
        assert!(subject.store().resume(&pause).await.unwrap());
        until("all are finished", || async { database.count("outbox WHERE finished_at IS NULL").await == 0 })
            .await;
        let now = database.count("outbox WHERE attempts = 1").await;
        assert!(now > dispatched && now == database.count("outbox").await);
        dispatched = now;
    }
    running.stop().await;
}

async fn an_event_that_is_ignored_is_dispatched_without_a_handler(database: &TestDatabase) {
    let subject = Sql::new(database);
    let note = Envelope::new(&NoteTaken { text: "x".into() }).unwrap();
    let gone = Envelope::stored(outbox_core::MessageId::new(), "gone.was-removed".into(), 3, "{}".into());
    let newer = Envelope::stored(outbox_core::MessageId::new(), "gone.was-removed".into(), 4, "{}".into());
    subject.append(&[note.clone(), gone.clone(), newer.clone()]).await;
    let router =
        Router::builder().ignore::<NoteTaken>().ignore_versions("gone.was-removed", 1..=3).build().unwrap();
    assert_eq!(relay(database, router).pass().await.unwrap().dispatched, 2);
    assert_eq!(subject.row(&note).await.status, Status::Dispatched);
    assert_eq!(subject.row(&gone).await.status, Status::Dispatched);
    assert_eq!((subject.row(&newer).await.status, subject.row(&newer).await.attempts), (Status::Pending, 0));
}

async fn with_a_retention_of_zero_rows_are_deleted_when_they_are_dispatched(database: &TestDatabase) {
    let subject = Sql::new(database);
    let kept = Envelope::new(&OrderPlaced { order_id: 1, total_cents: -1 }).unwrap();
    subject.append(&placed_many(9)).await;
    subject.append(std::slice::from_ref(&kept)).await;
    let picky = |event: OrderPlaced| async move {
        if event.total_cents < 0 { Err(HandlerError::terminal("negative")) } else { Ok(()) }
    };
    let router = Router::builder().on("tests.pick", picky).build().unwrap();
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let relay = relay(database, router).with_config(RelayConfig { retention, ..RelayConfig::default() });
    let report = relay.pass().await.unwrap();
    assert_eq!((report.dispatched, report.dead), (9, 1));
    assert_eq!(database.count("outbox").await, 1);
    assert_eq!(subject.row(&kept).await.status, Status::Dead);
}

async fn a_running_relay_purges(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(3)).await;
    let (token, rows) = claim(&subject, 2, at(0)).await;
    mark(&subject, token, &rows, &Transition::Dispatched, at(0)).await;
    // Makes them older than the retention.
    let sql = "UPDATE outbox SET finished_at = created_at WHERE status = 'dispatched'";
    database.db.execute_unprepared(sql).await.unwrap();
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let gate = Gate::new(0);
    let config = RelayConfig { retention, shutdown_timeout: Duration::ZERO, ..fast() };
    let running = Running::start(relay(database, gate.router()).with_config(config));
    until("the dispatched rows are gone", || async { database.count("outbox").await == 1 }).await;
    running.stop().await;
}

async fn the_history_of_a_row_stays_until_it_is_dispatched_or_resolved(database: &TestDatabase) {
    let subject = Sql::new(database);
    let failed = || {
        let class = ErrorClass::Terminal;
        let failed = outbox_core::spi::FailedAttempt { handler: None, class, error: "no".into() };
        AttemptOutcome::new(outbox_core::operate::Progress::new(), vec![failed])
    };
    let retry = || Transition::Retry { delay: Duration::ZERO, outcome: failed() };
    // In backoff, dead, dispatched after a failure, resolved.
    let lives: [&[Transition]; 4] = [
        &[retry()],
        &[Transition::Dead(failed())],
        &[retry(), Transition::Dispatched],
        &[Transition::Dead(failed())],
    ];
    let mut rows = Vec::new();
    for life in lives {
        let envelope = placed(1);
        let id = subject.append(std::slice::from_ref(&envelope)).await[0];
        for transition in life {
            let (token, claimed) = claim(&subject, 1, at(0)).await;
            let [row] = &claimed[..] else { panic!("{claimed:?}") };
            assert_eq!(row.id, id);
            mark(&subject, token, &claimed, transition, at(0)).await;
        }
        if rows.is_empty() {
            // Delays the row, so that the next claims don't find it.
            database.db.execute_unprepared("UPDATE outbox SET claimed_by = NULL").await.unwrap();
            let (token, claimed) = claim(&subject, 1, at(0)).await;
            let later =
                Transition::Retry { delay: Duration::from_hours(1), outcome: AttemptOutcome::default() };
            mark(&subject, token, &claimed, &later, at(0)).await;
        }
        rows.push(id);
    }
    subject.store().skip(rows[3], "ann", None).at(1).await.unwrap();
    let purge = Purge { target: PurgeTarget::History, older_than: Duration::from_secs(100), limit: 99 };
    assert_eq!(subject.store().purge(&purge).at(100).await.unwrap().rows, 0);
    assert_eq!(subject.store().purge(&purge).at(101).await.unwrap().rows, 2);
    let left: Vec<_> = subject.history().await.iter().map(|entry| entry.id).collect();
    assert_eq!(left, rows[..2]);
}

async fn resolved_dead_letters_have_their_own_purge(database: &TestDatabase) {
    let subject = Sql::new(database);
    let ids = subject.append(&placed_many(2)).await;
    let (token, rows) = claim(&subject, 2, at(0)).await;
    let failed =
        outbox_core::spi::FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
    let dead = Transition::Dead(AttemptOutcome::new(outbox_core::operate::Progress::new(), vec![failed]));
    mark(&subject, token, &rows, &dead, at(0)).await;
    subject.store().skip(ids[0], "ann", None).at(50).await.unwrap();
    let purge = |target| Purge { target, older_than: Duration::from_secs(10), limit: 99 };
    assert_eq!(subject.store().purge(&purge(PurgeTarget::Dispatched)).at(1_000).await.unwrap().rows, 0);
    assert_eq!(subject.store().purge(&purge(PurgeTarget::Resolved)).at(60).await.unwrap().rows, 0);
    assert_eq!(subject.store().purge(&purge(PurgeTarget::Resolved)).at(61).await.unwrap().rows, 1);
    assert_eq!(database.count(&format!("outbox WHERE id = {}", ids[1])).await, 1);
}

async fn one_purge_runs_at_a_time(database: &TestDatabase) {
    let subject = Sql::new(database);
    subject.append(&placed_many(1)).await;
    let (token, rows) = claim(&subject, 1, at(0)).await;
    mark(&subject, token, &rows, &Transition::Dispatched, at(0)).await;
    let other = sea_orm::TransactionTrait::begin(&database.db).await.unwrap();
    other
        .execute_unprepared("UPDATE outbox_control SET reason = 'a purge' WHERE kind = 'lock'")
        .await
        .unwrap();
    let purge = Purge { target: PurgeTarget::Dispatched, older_than: Duration::ZERO, limit: 9 };
    let purged = subject.store().purge(&purge).at(1_000).await.unwrap();
    assert_eq!((purged.rows, purged.busy), (0, true));
    other.rollback().await.unwrap();
    assert_eq!(subject.store().purge(&purge).at(1_000).await.unwrap().rows, 1);
}

async fn live_relays_announce_their_handlers(database: &TestDatabase) {
    let subject = Sql::new(database);
    let gate = Gate::new(9);
    let first = Running::start(
        relay(database, gate.router()).with_config(RelayConfig { name: "a".into(), ..fast() }),
    );
    let router = gate.builder().on("tests.other", |_: OrderPlaced| async { Ok::<(), HandlerError>(()) });
    let second =
        relay(database, router.build().unwrap()).with_config(RelayConfig { name: "b".into(), ..fast() });
    let second = Running::start(second);
    let relays = async || subject.store().control().await.unwrap().relays;
    until("both are there", || async { relays().await.len() == 2 }).await;
    let relays_found = relays().await;
    let ids = |n: usize| {
        relays_found[n].handlers[&outbox_core::EventName::new("orders.order-placed", 1)]
            .iter()
            .cloned()
            .collect::<Vec<_>>()
    };
    assert_eq!(
        (ids(0), ids(1)),
        (vec!["tests.wait".to_owned()], vec!["tests.other".into(), "tests.wait".into()])
    );
    first.stop().await;
    second.stop().await;
    assert_eq!(relays().await, []);
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_is_cancelled_if_its_lease_cannot_be_renewed() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let judge = |asked: Asked<'_>| matches!(asked, Asked::Renew).then_some(StoreErrorKind::Other);
    let deadline = Arc::new(Mutex::new(None));
    let handler = {
        let deadline = deadline.clone();
        move |_: OrderPlaced, cx: MessageContext| {
            *deadline.lock().unwrap() = Some((cx.lease_ends(), cx.deadline()));
            std::future::pending::<Result<(), HandlerError>>()
        }
    };
    let router = Router::builder().on("tests.never-end", handler).build().unwrap();
    let timeout = Duration::from_hours(2);
    let config = RelayConfig { handler_timeout: timeout, ..RelayConfig::default() };
    let relay = Relay::new(Interposed::new(store.clone(), judge), router).with_config(config);
    let report = relay.pass().at(0).await.unwrap();
    assert_eq!(report.retried, 1);
    assert_eq!(store.history()[0].failed.class, ErrorClass::LeaseExpired);
    let (lease_ends, deadline) = deadline.lock().unwrap().unwrap();
    assert!(deadline > lease_ends && deadline <= Instant::now() + timeout);
}

async fn a_lost_row_is_not_recovered_while_its_event_is_paused(database: &TestDatabase) {
    let subject = Sql::new(database);
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    claim(&subject, 1, at(-1_000)).await;
    let accept = |_: OrderPlaced| async { Ok::<(), HandlerError>(()) };
    let relay = relay(database, Router::builder().on("tests.accept", accept).build().unwrap());
    for pause in
        [Pause::Event("orders.order-placed".into()), Pause::Handler("tests.accept".into()), Pause::All]
    {
        subject.store().pause(&pause, "ann", None).await.unwrap();
        assert_eq!(relay.pass().at(0).await.unwrap().claimed, 0, "{pause} is paused");
        subject.store().resume(&pause).await.unwrap();
    }
    let report = relay.pass().at(0).await.unwrap();
    assert_eq!((report.recovered, report.dispatched), (1, 1));
}

/// For the relay, a lease begins before the claim is sent, so that it ends no later than in the database.
#[outbox_tests::test(start_paused = true)]
async fn a_lease_counts_from_before_the_claim_was_sent() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(2)).unwrap();
    let config = RelayConfig::default();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let handle = move |_: OrderPlaced| {
        counted.fetch_add(1, SeqCst);
        async { Ok::<(), HandlerError>(()) }
    };
    let router = Router::builder().on("tests.handle", handle).build().unwrap();
    let slow = Interposed::with_slow_claims(store.clone(), config.lease);
    let report = Relay::new(slow, router.clone()).with_config(config.clone()).pass().await.unwrap();
    assert_eq!(
        (report.claimed, report.released, calls.load(SeqCst)),
        (2, 2, 0),
        "too little of the lease is left"
    );
    let report =
        Relay::new(Interposed::with_slow_claims(store, config.lease / 4), router).pass().await.unwrap();
    assert_eq!((report.dispatched, calls.load(SeqCst)), (2, 2));
}
