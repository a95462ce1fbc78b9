use outbox_core::{
    Envelope, ErrorClass, HandlerError, MessageContext, OutboxStore, RelayConfig, RetryPolicy, Router,
    Scheduled, Status,
    testing::{DrainReport, FaultPoint, Inspect, MemoryStore, PassResult, Raised, Stored, TestRelay},
};
use outbox_seaorm::{
    HandlerPool, OutboxTransaction, SeaOrmStore, Tx,
    testing::{raised, raised_without_model},
};
use outbox_tests::{
    database::TestDatabase,
    entities::{Order, orders},
    events::{NoteTaken, OrderNumbered, OrderPlaced, OrderShipped, placed, placed_many},
    for_each_database,
    subject::{Memory, Sql, Subject},
};
use sea_orm::ConnectionTrait;
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    a_drain_skips_backoffs,
    a_drain_reports_unfinished_rows,
    a_simulated_crash_leaves_the_state_of_a_real_one,
    a_drain_keeps_the_order_despite_retries_and_crashes,
    a_transactional_effect_happens_once_despite_crashes,
}

type Fine = Result<(), HandlerError>;

/// Each event is due a moment after the clock of the test, so it can become due while a pass runs.
#[outbox_tests::test]
async fn a_drain_handles_events_that_become_due_meanwhile() {
    let router =
        Router::builder().on("tests.accept", |_: OrderPlaced| async { Fine::Ok(()) }).build().unwrap();
    let mut relay = TestRelay::new(MemoryStore::default(), router);
    for order_id in 0..50 {
        let event = OrderPlaced { order_id, total_cents: 1 };
        relay.store().append(Scheduled::after(Duration::from_hours(24), event));
        relay.drain().await.assert_all_dispatched();
    }
}

/// Runs the same tests on the in-memory store.
mod memory {
    #[outbox_tests::test]
    async fn a_drain_skips_backoffs() {
        super::passes_the_backoff(&super::Memory::default()).await;
    }

    #[outbox_tests::test]
    async fn a_drain_reports_unfinished_rows() {
        super::says_what_is_left(&super::Memory::default()).await;
    }

    #[outbox_tests::test]
    async fn a_simulated_crash_leaves_the_state_of_a_real_one() {
        super::leaves_what_a_dead_process_would(&super::Memory::default()).await;
    }

    #[outbox_tests::test]
    async fn a_drain_keeps_the_order_despite_retries_and_crashes() {
        super::keeps_the_order(&super::Memory::default()).await;
    }
}

async fn a_drain_skips_backoffs(database: &TestDatabase) {
    passes_the_backoff(&Sql::new(database)).await;
}

async fn a_drain_reports_unfinished_rows(database: &TestDatabase) {
    says_what_is_left(&Sql::new(database)).await;
}

async fn a_simulated_crash_leaves_the_state_of_a_real_one(database: &TestDatabase) {
    leaves_what_a_dead_process_would(&Sql::new(database)).await;
}

async fn a_drain_keeps_the_order_despite_retries_and_crashes(database: &TestDatabase) {
    keeps_the_order(&Sql::new(database)).await;
}

async fn passes_the_backoff<S: Subject<Store: Inspect>>(subject: &S) {
    subject.append(&placed_many(3)).await;
    let handle = |_: OrderPlaced, cx: MessageContext| async move {
        if cx.attempt() < 5 {
            Err(HandlerError::transient("no").retry_after(Duration::from_hours(5)))
        } else {
            Ok(())
        }
    };
    let router = Router::builder().on("tests.handle", handle).build().unwrap();
    let mut relay = TestRelay::new(subject.store().clone(), router);
    let before = relay.now();
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    assert_eq!((drained.report.retried, drained.report.dispatched, drained.crashes), (12, 3, 0));
    assert!(relay.now() - before >= chrono::TimeDelta::hours(20));
    Stored::of(relay.store()).await.assert_all(Status::Dispatched);
    // Rows that are stored later are due despite the advanced clock.
    subject.append(&[placed(4)]).await;
    assert_eq!(relay.drain().await.report.dispatched, 1);
}

async fn says_what_is_left<S: Subject<Store: Inspect>>(subject: &S) {
    let note = Envelope::new(&NoteTaken { text: "for another build".into() }).unwrap();
    let shipped = Envelope::new(&OrderShipped { carrier: "a carrier".into() }).unwrap();
    // The handler that stays down doesn't keep the clock from reaching this one.
    let reminder = Scheduled::after(Duration::from_hours(1), OrderPlaced { order_id: 2, total_cents: 1 });
    subject.append(&[placed(1), note, shipped, Envelope::new(&reminder).unwrap()]).await;
    let refuse = |_: OrderPlaced| async { Fine::Err(HandlerError::terminal("it is refused")) };
    let down = |_: OrderShipped| async { Fine::Err(HandlerError::unavailable("the carrier is down")) };
    let router = Router::builder().on("tests.refuse", refuse).on("tests.down", down).build().unwrap();
    let mut relay = TestRelay::new(subject.store().clone(), router);
    let drained = relay.drain().await;
    let DrainReport { left, report, .. } = &drained;
    assert_eq!(
        (report.dead, left.count(Status::Dead), left.count(Status::Pending)),
        (2, 2, 2),
        "{drained:?}"
    );
    let text = message(|| drained.assert_all_dispatched());
    for part in ["it is refused", "terminal", "notes.note-taken.v1", "the carrier is down", "\"order_id\":1"]
    {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
    assert!(message(|| drained.assert_dead(2)).contains("expected 2 dead letters"));
}

async fn leaves_what_a_dead_process_would<S: Subject<Store: Inspect>>(subject: &S) {
    let ran = Arc::new(AtomicU32::new(0));
    let count = ran.clone();
    let handle = move |_: OrderPlaced| {
        count.fetch_add(1, SeqCst);
        async { Fine::Ok(()) }
    };
    let router = Router::builder().on("tests.handle", handle).build().unwrap();
    let mut relay = TestRelay::new(subject.store().clone(), router);
    for (point, status, runs) in [
        (FaultPoint::AfterClaim, Status::Claimed, [0, 1]),
        (FaultPoint::AfterHandler, Status::Claimed, [1, 2]),
        (FaultPoint::BeforeMark, Status::Claimed, [1, 2]),
        (FaultPoint::AfterMark, Status::Dispatched, [1, 1]),
    ] {
        let order = placed(1);
        subject.append(std::slice::from_ref(&order)).await;
        ran.store(0, SeqCst);
        relay.crash_at(point);
        assert_eq!(relay.pass().await, PassResult::Crashed, "{point:?}");
        let row = subject.row(&order).await;
        assert_eq!((row.status, row.attempts, ran.load(SeqCst)), (status, 1, runs[0]), "{point:?}");
        // The lease is still valid, so the row isn't recovered.
        assert!(matches!(relay.pass().await, PassResult::Done(report) if report.claimed == 0), "{point:?}");
        relay.drain().await.assert_all_dispatched();
        assert_eq!(ran.load(SeqCst), runs[1], "{point:?}");
    }
    // A drain continues after a crash.
    subject.append(&placed_many(20)).await;
    relay.crash_at(FaultPoint::BeforeMark);
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    assert_eq!((drained.crashes, drained.report.recovered), (1, 20));
    let lost = subject.history().await;
    assert!(lost.iter().all(|entry| entry.failed.class == ErrorClass::LeaseExpired));
}

async fn keeps_the_order<S: Subject<Store: Inspect>>(subject: &S) {
    let numbered = |number| Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", "7");
    subject.append(&(1..=6).map(numbered).collect::<Vec<_>>()).await;
    let seen = Arc::new(std::sync::Mutex::new(Vec::new()));
    let note = seen.clone();
    let handle = move |event: OrderNumbered, cx: MessageContext| {
        let note = note.clone();
        async move {
            if event.number == 3 && cx.attempt() < 3 {
                return Err(HandlerError::transient("later"));
            }
            note.lock().unwrap().push(event.number);
            Ok(())
        }
    };
    let router = Router::builder().on("tests.handle", handle).build().unwrap();
    let mut relay = TestRelay::new(subject.store().clone(), router);
    relay.crash_at(FaultPoint::AfterClaim);
    relay.drain().await.assert_all_dispatched();
    assert_eq!(*seen.lock().unwrap(), [1, 2, 3, 4, 5, 6]);
}

/// Combines the test kit with handler transactions on a real database, as a user would.
async fn a_transactional_effect_happens_once_despite_crashes(database: &TestDatabase) {
    database.db.execute_unprepared("CREATE TABLE effects (order_id INT NOT NULL)").await.unwrap();
    let handle = |event: OrderPlaced, tx: Tx| async move {
        let sql = format!("INSERT INTO effects (order_id) VALUES ({})", event.order_id);
        tx.begin().await?.execute_unprepared(&sql).await?;
        Fine::Ok(())
    };
    let transactions = HandlerPool::new(database.connect().await);
    let router = Router::builder().state(transactions).on("tests.handle", handle).build().unwrap();
    let retry = RetryPolicy { max_attempts: 100, ..RetryPolicy::default() };
    let config = RelayConfig { retry, ..RelayConfig::default() };
    let mut relay = TestRelay::new(SeaOrmStore::new(database.db.clone()), router).with_config(config);
    let points =
        [FaultPoint::AfterClaim, FaultPoint::AfterHandler, FaultPoint::BeforeMark, FaultPoint::AfterMark];
    for (n, point) in (1..).zip(points) {
        let tx = OutboxTransaction::begin(&database.db).await.unwrap();
        outbox_seaorm::append(&tx, OrderPlaced { order_id: n, total_cents: 1 }).await.unwrap();
        tx.commit().await.unwrap();
        relay.crash_at(point);
        let drained = relay.drain().await;
        drained.assert_all_dispatched();
        assert_eq!((drained.crashes, database.count("effects").await), (1, i64::from(n)), "{point:?}");
    }
}

/// The message of a failing assertion.
fn message(assertion: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(assertion)).unwrap_err();
    panic
        .downcast_ref::<String>()
        .cloned()
        .unwrap_or_else(|| panic.downcast_ref::<&str>().unwrap().to_string())
}

#[test]
fn raised_events_can_be_inspected() {
    let mut order = Order::place("A-1");
    let saved = orders::Model { id: 7, code: "A-1".into(), status: "placed".into() };
    let all: Raised = raised(&order, &saved);
    assert_eq!(all.only::<OrderPlaced>().order_id, 7);
    order.raise(OrderShipped { carrier: "by sea".into() });
    let all = raised(&order, &saved);
    assert_eq!((all.one::<OrderShipped>().carrier.as_str(), all.all::<OrderPlaced>().len()), ("by sea", 1));
    assert_eq!(all.envelopes().len(), order.pending_events(), "the aggregate keeps them");
    let text = message(|| drop(vec![all.only::<OrderPlaced>()]));
    assert!(text.contains("orders.order-shipped.v1") && text.contains("by sea"), "{text}");
    assert!(message(|| all.assert_none()).contains("expected no raised events"));
    assert!(
        message(|| drop(all.one::<NoteTaken>()))
            .contains("expected one event notes.note-taken.v1, but 0 were raised")
    );
    assert!(message(|| drop(raised_without_model(&order))).contains("Raised::of"));
    order.discard_events();
    raised_without_model(&order).assert_none();
}

#[outbox_tests::test]
async fn stored_events_can_be_inspected() {
    let store = MemoryStore::default();
    Stored::of(&store).await.assert_none();
    store.append_envelopes(&[placed(1), placed(2)]).unwrap();
    let note = Envelope::new(&NoteTaken { text: "hello".into() }).unwrap();
    store.append_envelopes(std::slice::from_ref(&note)).unwrap();
    let stored = Stored::of(&store).await;
    assert_eq!(
        (stored.rows().len(), stored.count(Status::Pending), stored.all::<OrderPlaced>().len()),
        (3, 3, 2)
    );
    let one = stored.one::<NoteTaken>();
    assert_eq!(
        (one.event.text.as_str(), Some(one.row)),
        ("hello", store.find(note.message_id).await.unwrap())
    );
    let text = message(|| drop(stored.one::<OrderPlaced>()));
    assert!(
        text.contains("expected one stored event orders.order-placed.v1, but found 2")
            && text.contains("hello"),
        "{text}"
    );
    assert!(message(|| stored.assert_none()).contains("3 rows"));
    assert!(
        message(|| stored.assert_all(Status::Dispatched)).contains("expected every row to be dispatched")
    );
}

#[test]
fn an_event_can_be_stored_without_an_envelope() {
    let store = MemoryStore::default();
    let ids = [1, 2].map(|number| store.append(OrderNumbered { number }));
    store.append(OrderShipped { carrier: "by sea".into() });
    let envelopes: Vec<_> = store.rows().into_iter().map(|row| row.envelope).collect();
    assert_eq!([envelopes[0].message_id, envelopes[1].message_id], ids);
    // Events of an aggregate stay in order.
    let keys: Vec<_> = envelopes.iter().map(|envelope| envelope.ordering_key.as_deref()).collect();
    assert!(keys[0].is_some() && keys[0] == keys[1] && keys[2].is_none(), "{keys:?}");
    let too_large = || {
        store.append(NoteTaken { text: "x".repeat(2_000_000) });
    };
    assert!(message(too_large).starts_with("the event can't be stored: "));
}
