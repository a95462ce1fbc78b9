use super::builds::{Step, relay, run, steps};
use outbox_core::{
    Batch, Envelope, EventMetadata, HandlerError, OutboxOperator, RelayConfig, RetryPolicy, Router,
    RouterBuilder, State,
    testing::{FaultPoint, MemoryStore, TestRelay},
};
use outbox_seaorm::{HandlerPool, SeaOrmStore, Tx};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    running::Running,
    subject::{Sql, Subject, append},
    wait::until,
};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

for_each_database! {
    a_batch_has_one_transaction_and_commits_once_through_a_crash,
    a_bad_event_fails_alone_and_the_others_commit_once,
    a_batch_is_rolled_back_if_one_of_its_rows_has_lost_its_lease,
}

/// The numbers of each call.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<Vec<u32>>>>);

impl Calls {
    fn add(&self, batch: &Batch<Step>) -> Vec<u32> {
        let numbers: Vec<_> = batch.events().map(|step| step.number).collect();
        self.0.lock().unwrap().push(numbers.clone());
        numbers
    }

    fn all(&self) -> Vec<Vec<u32>> {
        self.0.lock().unwrap().clone()
    }

    fn router<F>(&self, size: usize, handle: impl Fn(Vec<u32>) -> F + Send + Sync + 'static) -> RouterBuilder
    where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let calls = self.clone();
        Router::builder().on_batch("search.index", size, move |batch: Batch<Step>| handle(calls.add(&batch)))
    }
}

/// Books all numbers, and then rejects 1,007.
async fn book(batch: Batch<Step>, State(calls): State<Calls>, tx: Tx) -> Result<(), HandlerError> {
    let numbers = calls.add(&batch);
    let values: Vec<_> = numbers.iter().map(|number| format!("({number})")).collect();
    tx.begin().await?.execute_unprepared(&format!("INSERT INTO booked VALUES {}", values.join(", "))).await?;
    if numbers.contains(&1_007) { Err(HandlerError::terminal("no such account")) } else { Ok(()) }
}

async fn ledger(db: &DatabaseConnection, calls: &Calls) -> RouterBuilder {
    db.execute_unprepared("CREATE TABLE booked (number INT)").await.unwrap();
    Router::builder().state(HandlerPool::new(db.clone())).state(calls.clone())
}

async fn a_batch_has_one_transaction_and_commits_once_through_a_crash(database: &TestDatabase) {
    let ((subject, statements), calls) = (Sql::heard(database).await, Calls::default());
    append(&database.db, &steps(0..100, 10)).await;
    let router = ledger(subject.store().connection(), &calls).await.on_batch("ledger.book", 100, book);
    let mut relay = TestRelay::new(subject.store().clone(), router.build().unwrap());
    relay.crash_at(FaultPoint::AfterHandler);
    assert_eq!(relay.drain().await.crashes, 1);
    assert_eq!(calls.all(), [(0..100).collect::<Vec<_>>()]);
    assert_eq!(
        (
            database.count("booked").await,
            database.count("outbox_deliveries WHERE status <> 'dispatched'").await
        ),
        (100, 0)
    );
    // On a server it isn't prepared, and so isn't heard.
    let progress = statements.take().iter().filter(|sql| sql.contains("SET handler_progress")).count();
    assert_eq!(progress, usize::from(database.backend == Backend::Sqlite));
}

async fn a_bad_event_fails_alone_and_the_others_commit_once(database: &TestDatabase) {
    let (subject, calls) = (Sql::new(database), Calls::default());
    // 1,017 is behind the bad one, and the payload of 1,003 can't be read.
    let mut events = steps(1_000..1_020, 10);
    events[3].payload = r#"{"key":3}"#.into();
    subject.append(&events).await;
    let router = ledger(&database.db, &calls).await.on_batch("ledger.book", 10, book);
    TestRelay::new(subject.store().clone(), router.build().unwrap()).drain().await;
    assert_eq!(database.count("booked").await, 16);
    assert_eq!(
        database.count("(SELECT DISTINCT number FROM booked WHERE number % 10 NOT IN (3, 7)) AS b").await,
        16
    );
    assert_eq!(database.count("outbox_deliveries WHERE status = 'dead' AND attempts = 1").await, 2);
    assert_eq!(database.count("outbox_deliveries WHERE status = 'pending' AND attempts = 0").await, 2);
}

async fn a_batch_is_rolled_back_if_one_of_its_rows_has_lost_its_lease(database: &TestDatabase) {
    async fn lose(
        batch: Batch<Step>,
        State(db): State<DatabaseConnection>,
        calls: State<Calls>,
        tx: Tx,
    ) -> Result<(), HandlerError> {
        if batch.len() > 1 {
            let id = db.query_one_raw(sea_orm::Statement::from_string(
                db.get_database_backend(),
                "SELECT MAX(id) AS id FROM outbox_deliveries",
            ));
            let id: i64 = id.await?.unwrap().try_get("", "id")?;
            db.execute_unprepared(&format!(
                "UPDATE outbox_deliveries SET lease_token = message_id WHERE id = {id}"
            ))
            .await?;
        }
        book(batch, calls, tx).await
    }
    let calls = Calls::default();
    append(&database.db, &steps(0..3, 3)).await;
    let router =
        ledger(&database.db, &calls).await.state(database.db.clone()).on_batch("ledger.book", 10, lose);
    let report = relay(&SeaOrmStore::new(database.db.clone()), "shop", router).pass().await.unwrap();
    assert_eq!(
        (report.lost, database.count("booked").await, database.count("booked WHERE number = 2").await),
        (1, 2, 0)
    );
}

#[outbox_tests::test(start_paused = true)]
async fn batches_of_one_key_follow_each_other() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    store.append_envelopes(&steps(0..25, 1)).unwrap();
    // The first one is the slowest.
    let slow = async |numbers: Vec<u32>| {
        sleep(Duration::from_secs((3 - numbers[0] / 10).into())).await;
        Ok(())
    };
    let relay = run(&store, "shop", calls.router(10, slow)).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(calls.all().len(), 1);
    until("all are handled", async || calls.all().len() == 3).await;
    relay.stop().await;
    assert_eq!(calls.all(), [0..10, 10..20, 20..25].map(Vec::from_iter));
}

#[outbox_tests::test(start_paused = true)]
async fn an_outage_uses_no_attempt_and_an_uncertain_batch_is_not_repeated() {
    for (error, waiting, dead) in
        [(HandlerError::unavailable as fn(&'static str) -> _, 2, 0), (HandlerError::uncertain, 0, 2)]
    {
        let (store, calls) = (MemoryStore::default(), Calls::default());
        store.append_envelopes(&steps(0..6, 2)).unwrap();
        let router = calls.router(10, move |_| async move { Err(error("no answer")) });
        let report = relay(&store, "shop", router).pass().await.unwrap();
        assert_eq!((calls.all().len(), report.waiting, report.dead, report.released), (1, waiting, dead, 4));
    }
}

#[outbox_tests::test(start_paused = true)]
async fn an_interrupted_batch_uses_an_attempt_only_of_the_first_event_of_each_key() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    store.append_envelopes(&steps(0..6, 2)).unwrap();
    let retry = RetryPolicy { max_attempts: 1, ..RetryPolicy::default() };
    let relay = run(&store, "shop", calls.router(10, |_| pending()).retry::<Step>(retry)).await;
    until("it is called", async || calls.all().len() == 1).await;
    relay.stop().await;
    assert_eq!(store.signals().await.unwrap().handlers[0].backlog(), 4);
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_for_which_the_handler_is_unavailable_spoils_one_batch() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    store.append_envelopes(&steps(0..100, 100)).unwrap();
    let picky = async |numbers: Vec<u32>| {
        if numbers.contains(&50) { Err(HandlerError::unavailable("503")) } else { Ok(()) }
    };
    let relay = run(&store, "shop", calls.router(100, picky)).await;
    sleep(Duration::from_secs(10)).await;
    relay.stop().await;
    assert_eq!(calls.all().iter().filter(|numbers| !numbers.contains(&50)).flatten().count(), 99);
}

/// The events have one key, so only the first is a probe of the circuit.
#[outbox_tests::test(start_paused = true)]
async fn the_events_of_a_failed_batch_join_no_other_one() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    store.append_envelopes(&steps(0..10, 1)).unwrap();
    let picky = async |numbers: Vec<u32>| {
        if numbers.contains(&5) { Err(HandlerError::unavailable("503")) } else { Ok(()) }
    };
    let relay = run(&store, "shop", calls.router(10, picky)).await;
    until("the bad one is called alone", async || calls.all().contains(&vec![5])).await;
    relay.stop().await;
    let sizes: Vec<_> = calls.all().iter().map(Vec::len).filter(|size| *size > 1).collect();
    assert_eq!(sizes, [10]);
}

#[outbox_tests::test(start_paused = true)]
async fn a_batch_that_runs_for_five_leases_runs_once() {
    let (store, calls, lease) = (MemoryStore::default(), Calls::default(), Duration::from_secs(3));
    store.append_envelopes(&steps(0..20, 10)).unwrap();
    let slow = move |_| async move {
        sleep(lease * 5).await;
        Ok(())
    };
    let config = RelayConfig { lease, ..RelayConfig::default() };
    let relay = Running::start(relay(&store, "shop", calls.router(100, slow)).with_config(config));
    sleep(lease * 10).await;
    relay.stop().await;
    assert_eq!(calls.all(), [(0..20).collect::<Vec<_>>()]);
    assert!(store.signals().await.unwrap().handlers.iter().all(|handler| handler.backlog() == 0));
}

#[outbox_tests::test(start_paused = true)]
async fn an_event_that_makes_batches_hang_fails_alone() {
    let (store, calls) = (MemoryStore::default(), Calls::default());
    store.append_envelopes(&steps(0..20, 20)).unwrap();
    let hangs = async |numbers: Vec<u32>| if numbers.contains(&5) { pending().await } else { Ok(()) };
    let config = RelayConfig { lease: Duration::from_secs(10), ..RelayConfig::default() };
    let relay = Running::start(relay(&store, "shop", calls.router(100, hangs)).with_config(config));
    until("only it is left", async || {
        store.signals().await.unwrap().handlers.iter().any(|handler| handler.backlog() == 1)
    })
    .await;
    until("it is retried", async || calls.all().len() == 22).await;
    relay.stop().await;
    assert_eq!((calls.all()[0].len(), &calls.all()[21]), (20, &vec![5]));
}

#[outbox_tests::test(start_paused = true)]
async fn events_that_a_batch_raises_inherit_only_inside_the_scope_of_a_message() {
    let (store, tenants) = (MemoryStore::default(), Arc::new(Mutex::new(Vec::new())));
    for tenant in ["a", "b"] {
        let append = async { store.append_envelopes(&steps(0..1, 1)).unwrap() };
        EventMetadata::default().with_header("tenant", tenant).scope(append).await;
    }
    let raised = tenants.clone();
    let raise = move |batch: Batch<Step>| {
        let tenant = || steps(0..1, 1).pop().and_then(|event: Envelope| event.headers.get("tenant").cloned());
        raised
            .lock()
            .unwrap()
            .extend(batch.iter().map(|(_, message)| message.scope_sync(tenant)).chain([tenant()]));
        async { Ok::<_, HandlerError>(()) }
    };
    let router = Router::builder().inherit_headers(["tenant"]).on_batch("search.index", 10, raise);
    relay(&store, "shop", router).pass().await.unwrap();
    assert_eq!(*tenants.lock().unwrap(), [Some("a".to_owned()), Some("b".to_owned()), None]);
}

#[test]
fn sizes_and_limits_that_do_not_fit_a_batch_are_errors() {
    let router = Calls::default().router(0, async |_| Ok(())).rate("search.index", 1, Duration::from_secs(1));
    let errors = router.circuit_by("search.index", |_| None).build().unwrap_err().to_string();
    for part in
        ["1 to 1000 events, not 0", "`rate` is for single events", "`circuit_by` is for single events"]
    {
        assert!(errors.contains(part), "{errors}");
    }
}
