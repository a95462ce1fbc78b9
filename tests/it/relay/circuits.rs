use outbox_core::{
    Envelope, ErrorClass, HandlerError, OutboxOperator, Relay, RelayConfig, Router, Status,
    operate::Pause,
    testing::{MemoryStore, TestRelay},
};
use outbox_tests::{
    conformance::When,
    events::{CodeRequested, OrderPlaced, placed, placed_many},
    interposed::{Asked, Interposed},
    running::Running,
    wait::until,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

#[outbox_tests::test(start_paused = true)]
async fn an_unavailable_handler_uses_no_attempts_and_only_probes_are_claimed() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(50)).unwrap();
    let (down, calls) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicUsize::new(0)));
    let handler = {
        let (down, calls) = (down.clone(), calls.clone());
        move |_: OrderPlaced| {
            calls.fetch_add(1, SeqCst);
            let down = down.load(SeqCst);
            async move { if down { Err(HandlerError::unavailable("the broker is away")) } else { Ok(()) } }
        }
    };
    let router = Router::builder().on("tests.publish", handler).build().unwrap();
    let running = Running::start(
        Relay::new(store.clone(), router)
            .with_config(RelayConfig { concurrency: 4, ..RelayConfig::default() }),
    );
    tokio::time::sleep(Duration::from_mins(30)).await;
    let called = calls.load(SeqCst);
    assert!((20..=60).contains(&called), "expected about one probe a minute, but there were {called} calls");
    let rows = store.rows();
    assert!(rows.iter().all(|row| row.status == Status::Pending && row.attempts == 0), "{rows:?}");
    assert!(
        rows.iter()
            .any(|row| row.last_error.as_ref().is_some_and(|(class, _)| *class == ErrorClass::Unavailable))
    );
    let recorded: u32 = store.history().iter().map(|entry| entry.times).sum();
    assert_eq!(recorded as usize, called, "calls are recorded, and waits without a call aren't");
    down.store(false, SeqCst);
    until("all are dispatched", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) })
        .await;
    assert!(store.rows().iter().all(|row| row.attempts == 1));
    running.stop().await;
}

/// They open the circuit, and are due again before the others.
#[outbox_tests::test(start_paused = true)]
async fn events_that_always_fail_hold_up_no_others_of_their_handler() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(80)).unwrap();
    let handler = |event: OrderPlaced| async move {
        if event.order_id <= 20 { Err(HandlerError::transient("no such address")) } else { Ok(()) }
    };
    let router = Router::builder().on("tests.mail", handler).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    let started = tokio::time::Instant::now();
    let dispatched = || store.rows().iter().filter(|row| row.status == Status::Dispatched).count();
    until("the others are delivered", || async { dispatched() == 60 }).await;
    assert!(started.elapsed() < Duration::from_mins(1), "{:?}", started.elapsed());
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn one_unavailable_event_right_after_a_success_opens_no_circuit() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(20)).unwrap();
    let handler = |event: OrderPlaced| async move {
        if event.order_id == 5 { Err(HandlerError::unavailable("503")) } else { Ok(()) }
    };
    let router = Router::builder().on("tests.mail", handler).build().unwrap();
    let config = RelayConfig { concurrency: 1, ..RelayConfig::default() };
    let report = Relay::new(store, router).with_config(config).pass().await.unwrap();
    assert_eq!((report.dispatched, report.waiting), (19, 1));
}

#[outbox_tests::test(start_paused = true)]
async fn an_unavailable_or_paused_handler_does_not_delay_the_others_of_its_event() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(5)).unwrap();
    let done = Arc::new(AtomicUsize::new(0));
    let works = {
        let done = done.clone();
        move |_: OrderPlaced| {
            done.fetch_add(1, SeqCst);
            async { Ok::<(), HandlerError>(()) }
        }
    };
    let router = Router::builder()
        .on("tests.publish", |_: OrderPlaced| async { Err::<(), _>(HandlerError::unavailable("away")) })
        .on("tests.store", works)
        .on("tests.paused", |_: OrderPlaced| async { Err::<(), _>(HandlerError::terminal("never called")) })
        .build()
        .unwrap();
    store.pause(&Pause::Handler("tests.paused".into()), "ann", None).await.unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    tokio::time::sleep(Duration::from_mins(5)).await;
    running.stop().await;
    assert_eq!(done.load(SeqCst), 5, "once for each row");
    for row in store.rows() {
        assert_eq!((row.status, row.attempts), (Status::Pending, 0));
        assert_eq!(row.progress.keys().collect::<Vec<_>>(), ["tests.store"]);
    }
}

async fn accept(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

#[outbox_tests::test(start_paused = true)]
async fn events_that_waited_for_a_paused_handler_are_delivered_when_it_is_resumed() {
    let store = MemoryStore::default();
    store.append_envelopes(&placed_many(5)).unwrap();
    let pause = Pause::Handler("tests.paused".into());
    store.pause(&pause, "ann", None).await.unwrap();
    let router = Router::builder().on("tests.store", accept).on("tests.paused", accept).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    until("all wait", || async { store.rows().iter().all(|row| row.last_error.is_some()) }).await;
    store.resume(&pause).await.unwrap();
    let resumed = tokio::time::Instant::now();
    until("all are dispatched", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) })
        .await;
    assert!(resumed.elapsed() < Duration::from_secs(5), "{:?}", resumed.elapsed());
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn an_early_retry_of_many_events_delays_no_pause() {
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    // The first success begins an early retry, which takes half a minute here.
    let slow = Interposed::without_answers(store.clone(), |asked| matches!(asked, Asked::RetryFailing));
    let router = Router::builder().on("tests.accept", accept).build().unwrap();
    let running = Running::start(Relay::new(slow, router));
    tokio::time::sleep(Duration::from_secs(5)).await;
    store.pause(&Pause::All, "ann", None).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    store.append_envelopes(&[placed(2)]).unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    running.stop().await;
    assert_eq!(store.rows().iter().map(|row| row.claims).collect::<Vec<_>>(), [1, 0]);
}

#[outbox_tests::test]
async fn an_effect_that_may_have_happened_is_not_repeated() {
    let store = MemoryStore::default();
    let id = store.append_envelopes(&[placed(1)]).unwrap()[0];
    let handler = |_: OrderPlaced| async { Err::<(), _>(HandlerError::uncertain("no answer")) };
    let router = Router::builder().on("tests.charge", handler).build().unwrap();
    assert_eq!(Relay::new(store.clone(), router).pass().at(0).await.unwrap().dead, 1);
    let row = &store.rows()[0];
    assert_eq!((row.id, row.last_error.clone()), (id, Some((ErrorClass::Uncertain, "no answer".into()))));
}

#[outbox_tests::test(start_paused = true)]
async fn a_long_outage_needs_no_operator() {
    let store = MemoryStore::default();
    let (down, calls) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let handler = {
        let (down, calls) = (down.clone(), calls.clone());
        move |_: OrderPlaced| {
            calls.fetch_add(1, SeqCst);
            let down = down.load(SeqCst);
            // An ordinary error, as from `?`.
            async move { if down { Err(HandlerError::transient("no route to host")) } else { Ok(()) } }
        }
    };
    let router = Router::builder().on("tests.mail", handler).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    store.append_envelopes(&[placed(1)]).unwrap();
    until("the handler works", || async { store.rows()[0].status == Status::Dispatched }).await;
    down.store(true, SeqCst);
    store.append_envelopes(&placed_many(500)).unwrap();
    tokio::time::sleep(Duration::from_hours(3)).await;
    let called = calls.load(SeqCst);
    assert!((150..=400).contains(&called), "expected about one call a minute, but there were {called}");
    assert!(store.rows()[1..].iter().all(|row| row.status == Status::Pending));
    let failing = store.signals().await.unwrap().total(|event| event.failing);
    assert!(failing > 0, "operators are told");
    down.store(false, SeqCst);
    let back = tokio::time::Instant::now();
    until("all are dispatched", || async { store.rows().iter().all(|row| row.status == Status::Dispatched) })
        .await;
    assert!(back.elapsed() < Duration::from_mins(2), "the waiting events came after {:?}", back.elapsed());
    running.stop().await;
}

fn codes(count: i32) -> Vec<Envelope> {
    (1..=count).map(|account_id| Envelope::new(&CodeRequested { account_id }).unwrap()).collect()
}

#[outbox_tests::test]
async fn an_event_that_fails_is_given_up_in_time_and_needs_no_operator() {
    let store = MemoryStore::default();
    store.append_envelopes(&codes(1)).unwrap();
    let fails = |_: CodeRequested| async { Err::<(), _>(HandlerError::transient("no such address")) };
    let router = Router::builder().on("tests.mail", fails).build().unwrap();
    let report = TestRelay::new(store.clone(), router).drain().await;
    assert!(report.left.rows().is_empty(), "{}", report.left);
    assert_eq!((report.report.too_late, report.report.dead), (1, 0));
    let row = &store.rows()[0];
    assert_eq!((row.finished_at.unwrap() - row.created_at).num_minutes(), 15);
    assert_eq!(row.last_error.as_ref().unwrap().0, ErrorClass::TooLate);
}

#[outbox_tests::test(start_paused = true)]
async fn events_that_are_too_late_do_not_prolong_an_outage() {
    let (store, down) = (MemoryStore::default(), Arc::new(AtomicBool::new(true)));
    store.append_envelopes(&codes(500)).unwrap();
    let handler = {
        let down = down.clone();
        move |_: CodeRequested| {
            let down = down.load(SeqCst);
            async move { if down { Err(HandlerError::unavailable("no route to host")) } else { Ok(()) } }
        }
    };
    let router = Router::builder().on("tests.mail", handler).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    tokio::time::sleep(Duration::from_hours(1)).await;
    down.store(false, SeqCst);
    store.append_envelopes(&codes(1)).unwrap();
    tokio::time::sleep(Duration::from_mins(2)).await;
    running.stop().await;
    let rows = store.rows();
    let (new, late) = rows.split_last().unwrap();
    assert_eq!(new.status, Status::Dispatched);
    let is_given_up = |row: &outbox_core::OutboxRow| row.resolved_at.is_some() && row.attempts == 0;
    assert!(late.iter().all(is_given_up), "{late:?}");
}

#[outbox_tests::test(start_paused = true)]
async fn events_that_always_fail_do_not_slow_down_others_and_are_retried_more_and_more_rarely() {
    let store = MemoryStore::default();
    let fails = placed_many(5);
    store.append_envelopes(&fails).unwrap();
    let handler = |order: OrderPlaced| async move {
        if order.order_id <= 5 { Err(HandlerError::transient("broken")) } else { Ok(()) }
    };
    let router = Router::builder().on("tests.mail", handler).build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router));
    for n in 0..16 {
        store.append_envelopes(&[placed(100 + n)]).unwrap();
        let stored = tokio::time::Instant::now();
        until("the event is dispatched", || async {
            store.rows().last().is_some_and(|row| row.status == Status::Dispatched)
        })
        .await;
        assert!(stored.elapsed() < Duration::from_secs(5), "{:?}", stored.elapsed());
        tokio::time::sleep(Duration::from_mins(15)).await;
    }
    for row in &store.rows()[..5] {
        assert_eq!(row.status, Status::Pending, "{row:?}");
        assert!((12..=17).contains(&row.claims), "the last ones once an hour: {row:?}");
    }
    running.stop().await;
}
