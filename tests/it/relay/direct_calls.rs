//! Direct calls of independent handlers that take single events.

use super::builds::{Behaviour, Log, Step, relay, run, steps};
use outbox_core::{
    ErrorClass, HandlerError, MessageContext, OutboxOperator, OutboxStore, RelayConfig, RouterBuilder,
    Status, StoreErrorKind,
    spi::{Mark, Transition},
    testing::MemoryStore,
};
use outbox_tests::{
    interposed::{Asked, Interposed},
    running::Running,
    wait::until,
};
use std::{
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};

const MAIL: &str = "mail.send";
const SMS: &str = "sms.send";
const INDEX: &str = "search.index";

fn append(store: &MemoryStore, numbers: Range<u32>, keys: u32) {
    store.append_envelopes(&steps(numbers, keys)).unwrap();
    outbox_core::wake_relays();
}

/// Wraps a store, and counts the deliveries that marks ask for.
fn counting(store: &MemoryStore) -> (Interposed<MemoryStore>, Arc<AtomicUsize>) {
    let count = Arc::<AtomicUsize>::default();
    let counted = count.clone();
    let store = Interposed::new(store.clone(), move |asked| {
        if let Asked::Mark(marks) = asked {
            counted.fetch_add(marks.iter().map(|mark| mark.transition.handed_over().len()).sum(), SeqCst);
        }
        None
    });
    (store, count)
}

/// The calls of `MAIL` that have begun, each with its number and its attempt.
#[derive(Clone, Default)]
struct Mails(Arc<Mutex<Vec<(u32, u32)>>>);

impl Mails {
    fn add_to<F>(
        &self,
        router: RouterBuilder,
        send: impl Fn(u32, u32) -> F + Send + Sync + 'static,
    ) -> RouterBuilder
    where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let calls = self.clone();
        let handler = move |step: Step, cx: MessageContext| {
            calls.0.lock().unwrap().push((step.number, cx.attempt()));
            send(step.number, cx.attempt())
        };
        router.on(MAIL, handler).independent(MAIL)
    }

    /// Adds a handler whose call with event 0 takes `time`.
    fn slow_once(&self, router: RouterBuilder, time: Duration) -> RouterBuilder {
        self.add_to(router, move |number, _| async move {
            sleep(if number == 0 { time } else { Duration::ZERO }).await;
            Ok(())
        })
    }

    fn calls(&self) -> Vec<(u32, u32)> {
        self.0.lock().unwrap().clone()
    }
}

async fn until_finished(store: &MemoryStore) {
    let is_finished =
        async || store.rows().iter().chain(&store.deliveries()).all(|row| row.finished_at.is_some());
    until("all rows are finished", is_finished).await;
}

#[outbox_tests::test(start_paused = true)]
async fn healthy_handlers_get_no_deliveries() {
    for (keys, ids) in [(1, &[MAIL][..]), (7, &[MAIL, SMS]), (300, &[MAIL, SMS, INDEX])] {
        let (memory, log) = (MemoryStore::default(), Log::default());
        let (store, deliveries) = counting(&memory);
        append(&memory, 0..300, keys);
        let router = ids.iter().take(2).fold(log.router(ids), |router, id| router.independent(id));
        let relay = run(&store, "shop", router).await;
        until_finished(&memory).await;
        relay.stop().await;
        for id in ids {
            log.assert_in_order(id, 0..300, keys);
        }
        assert_eq!(deliveries.load(SeqCst), 0, "{keys} keys");
    }
}

/// The call outlasts several leases, and a second relay is running.
#[outbox_tests::test(start_paused = true)]
async fn a_slow_call_lets_its_row_go_within_a_second_and_continues() {
    let (store, log, mails) = (MemoryStore::default(), Log::default(), Mails::default());
    let config = RelayConfig { lease: Duration::from_secs(3), ..RelayConfig::default() };
    let start = || {
        let router = mails.slow_once(log.router(&[INDEX]), Duration::from_secs(20));
        Running::start(relay(&store, "shop", router).with_config(config.clone()))
    };
    let relays = [start(), start()];
    append(&store, 0..2, 1);
    until("the call has begun", async || !mails.calls().is_empty()).await;
    let began = Instant::now();
    append(&store, 2..3, 1);
    until("the other handler has all events", async || log.count(INDEX) == 3).await;
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());

    sleep(Duration::from_secs(15)).await;
    let states: Vec<_> = store.deliveries().iter().map(|row| row.status).collect();
    assert_eq!(
        (states, mails.calls()),
        (vec![Status::Claimed, Status::Pending, Status::Pending], vec![(0, 1)])
    );
    until_finished(&store).await;
    assert_eq!((mails.calls(), store.deliveries()), (vec![(0, 1), (1, 1), (2, 1)], vec![]));
    for relay in relays {
        relay.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_failed_call_is_the_first_attempt_of_its_delivery() {
    let (store, log, mails) = (MemoryStore::default(), Log::default(), Mails::default());
    let router = mails.add_to(log.router(&[INDEX]), async |number, attempt| match (number, attempt) {
        (0, 1) => Err(HandlerError::transient("too many mails").retry_after(Duration::from_secs(40))),
        (1, _) => Err(HandlerError::terminal("no such address")),
        _ => Ok(()),
    });
    append(&store, 0..4, 2);
    let relay = run(&store, "shop", router).await;
    sleep(Duration::from_secs(39)).await;
    let summary = |row: &outbox_core::OutboxRow| (row.status, row.attempts, row.last_error.clone());
    assert_eq!(
        store.deliveries().iter().take(2).map(summary).collect::<Vec<_>>(),
        [
            (Status::Pending, 1, Some((ErrorClass::Delayed, "too many mails".to_owned()))),
            (Status::Dead, 1, Some((ErrorClass::Terminal, "no such address".to_owned()))),
        ]
    );
    assert!(store.rows().iter().all(|row| summary(row) == (Status::Dispatched, 1, None)));
    until("the retry has succeeded", async || mails.calls().len() == 4).await;
    relay.stop().await;
    assert_eq!(mails.calls(), [(0, 1), (1, 1), (0, 2), (2, 1)]);
    log.assert_in_order(INDEX, 0..4, 2);
}

#[outbox_tests::test(start_paused = true)]
async fn a_call_waits_until_the_ordinary_handlers_have_had_the_earlier_events() {
    let (store, log) = (MemoryStore::default(), Log::default());
    log.set(INDEX, Behaviour::Reject(1));
    append(&store, 0..4, 1);
    let relay = run(&store, "shop", log.router(&[INDEX, MAIL]).independent(MAIL)).await;
    until("the event is dead", async || store.rows()[1].status == Status::Dead).await;
    assert_eq!(log.calls(MAIL), [0, 1]);
    log.set(INDEX, Behaviour::Succeed);
    store.replay(store.rows()[1].id, "ann", None).await.unwrap();
    until_finished(&store).await;
    relay.stop().await;
    log.assert_in_order(MAIL, 0..4, 1);
}

/// The second row gets no slot for its ordinary handler before the relay stops.
#[outbox_tests::test(start_paused = true)]
async fn a_row_that_is_not_started_keeps_the_success_of_its_direct_call() {
    let (store, log) = (MemoryStore::default(), Log::default());
    let start = || {
        let config = RelayConfig { concurrency: 1, ..RelayConfig::default() };
        Running::start(
            relay(&store, "shop", log.router(&[INDEX, MAIL]).independent(MAIL)).with_config(config),
        )
    };
    log.set(INDEX, Behaviour::Take(Duration::from_secs(2)));
    append(&store, 0..2, 2);
    let first = start();
    until("both mails are sent", async || log.count(MAIL) == 2).await;
    first.stop().await;
    assert_eq!(log.count(INDEX), 1);
    let second = start();
    until_finished(&store).await;
    second.stop().await;
    log.assert_in_order(MAIL, 0..2, 2);
}

#[outbox_tests::test(start_paused = true)]
async fn a_stop_waits_for_a_call_that_was_let_go_and_marks_it() {
    for (seconds, errors) in [(3, vec![]), (29, vec![Some(ErrorClass::Interrupted)])] {
        let (store, mails) = (MemoryStore::default(), Mails::default());
        append(&store, 0..1, 1);
        let relay = run(
            &store,
            "shop",
            mails.slow_once(outbox_core::Router::builder(), Duration::from_secs(seconds)),
        )
        .await;
        until("the row has gone", async || store.rows()[0].status == Status::Dispatched).await;
        relay.stop().await;
        let left = store.deliveries().into_iter().map(|row| row.last_error.map(|(class, _)| class));
        assert_eq!(left.collect::<Vec<_>>(), errors);
    }
}

/// The first attempt of the hand-over is written without an answer, or isn't written.
#[outbox_tests::test(start_paused = true)]
async fn a_call_continues_if_its_hand_over_has_to_be_repeated() {
    for is_written in [true, false] {
        let (memory, mails, marks) = (MemoryStore::default(), Mails::default(), AtomicUsize::new(0));
        let is_first = move |_: &[Mark]| marks.fetch_add(1, SeqCst) == 0;
        let store = Interposed::new(memory.clone(), move |asked| match (asked, is_written) {
            (Asked::Marked(marks), true) | (Asked::Mark(marks), false) if is_first(marks) => {
                Some(StoreErrorKind::Unavailable)
            }
            _ => None,
        });
        append(&memory, 0..1, 1);
        let router = mails
            .slow_once(outbox_core::Router::builder(), Duration::from_secs(100))
            .timeout(MAIL, Duration::from_hours(1));
        let relay = run(&store, "shop", router).await;
        sleep(Duration::from_secs(102)).await;
        relay.stop().await;
        assert_eq!((mails.calls(), memory.deliveries()), (vec![(0, 1)], vec![]), "written: {is_written}");
    }
}

/// The row is released during the call, so its hand-over is lost.
#[outbox_tests::test(start_paused = true)]
async fn a_call_whose_row_has_lost_its_lease_is_cancelled() {
    let (store, ended) = (MemoryStore::default(), Arc::<AtomicUsize>::default());
    let counted = ended.clone();
    let router = Mails::default().add_to(outbox_core::Router::builder(), move |_, _| {
        let ended = counted.clone();
        async move {
            sleep(Duration::from_secs(5)).await;
            ended.fetch_add(1, SeqCst);
            Ok(())
        }
    });
    append(&store, 0..1, 1);
    let relay = run(&store, "shop", router).await;
    until("the row is claimed", async || store.rows()[0].status == Status::Claimed).await;
    let (id, token) = store.rows().first().map(|row| (row.id, row.lease.as_ref().unwrap().token)).unwrap();
    store.mark(&[Mark { id, token, transition: Transition::Release, is_replay: false }]).await.unwrap();
    until_finished(&store).await;
    relay.stop().await;
    assert_eq!(ended.load(SeqCst), 1);
}

/// Returns how many deliveries a backlog of 3,000 events causes, and how long `INDEX` needs for it.
async fn backlog(log: &Log, router: RouterBuilder) -> (usize, Duration) {
    let memory = MemoryStore::default();
    let (store, deliveries) = counting(&memory);
    append(&memory, 0..3_000, 300);
    let (began, relay) = (Instant::now(), run(&store, "shop", router).await);
    until("the backlog is indexed", async || log.count(INDEX) == 3_000).await;
    let took = began.elapsed();
    until("the backlog is sent", async || log.count(MAIL) == 3_000).await;
    until_finished(&memory).await;

    let of_backlog = deliveries.load(SeqCst);
    append(&memory, 3_000..3_010, 300);
    until_finished(&memory).await;
    relay.stop().await;
    assert_eq!(deliveries.load(SeqCst), of_backlog, "it has caught up");
    log.assert_in_order(MAIL, 0..3_010, 300);
    (of_backlog, took)
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_that_would_hold_back_a_backlog_gets_deliveries_until_it_has_caught_up() {
    let log = Log::default();
    log.set(MAIL, Behaviour::Take(Duration::from_millis(30)));
    let (deliveries, took) = backlog(&log, log.router(&[INDEX, MAIL]).independent(MAIL)).await;
    assert!(deliveries > 2_500 && took < Duration::from_secs(1), "{deliveries} in {took:?}");
}

#[outbox_tests::test(start_paused = true)]
async fn handlers_that_are_equally_slow_hold_back_nobody() {
    let log = Log::default();
    log.set(MAIL, Behaviour::Take(Duration::from_millis(20)));
    log.set(INDEX, Behaviour::Take(Duration::from_millis(15)));
    assert_eq!(backlog(&log, log.router(&[INDEX, MAIL]).independent("*")).await.0, 0);
}

#[outbox_tests::test(start_paused = true)]
async fn a_call_that_was_let_go_stops_the_direct_calls_of_other_keys() {
    let (memory, mails) = (MemoryStore::default(), Mails::default());
    let (store, deliveries) = counting(&memory);
    append(&memory, 0..1, 2);
    let relay =
        run(&store, "shop", mails.slow_once(outbox_core::Router::builder(), Duration::from_secs(5))).await;
    sleep(Duration::from_secs(2)).await;
    append(&memory, 1..2, 2);
    until_finished(&memory).await;
    relay.stop().await;
    assert_eq!((deliveries.load(SeqCst), mails.calls()), (2, vec![(0, 1), (1, 1)]));
}

/// The claim of unordered rows follows the claim that has found these rows.
#[outbox_tests::test(start_paused = true)]
async fn calls_continue_during_a_slow_claim() {
    let (memory, log, mails) = (MemoryStore::default(), Log::default(), Mails::default());
    let store = Interposed::with_slow_claims(memory.clone(), Duration::from_secs(2));
    append(&memory, 0..3, 1);
    let relay = run(&store, "shop", mails.slow_once(log.router(&[INDEX]), Duration::from_millis(100))).await;
    until("the other handler has all events", async || log.count(INDEX) == 3).await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(mails.calls(), [(0, 1), (1, 1), (2, 1)]);
    relay.stop().await;
}

/// Two hundred calls are running at any time, which is more than a batch.
#[outbox_tests::test(start_paused = true)]
async fn calls_without_slots_delay_no_claim_for_the_other_handlers() {
    let (memory, log, mails) = (MemoryStore::default(), Log::default(), Mails::default());
    let (store, deliveries) = counting(&memory);
    let router = mails.add_to(log.router(&[INDEX]), async |_, _| {
        sleep(Duration::from_millis(500)).await;
        Ok(())
    });
    let relay = run(&store, "shop", router.without_slot(MAIL)).await;
    for first in (0..400).step_by(10) {
        append(&memory, first..first + 10, 400);
        sleep(Duration::from_millis(25)).await;
        assert_eq!(log.count(INDEX), first as usize + 10);
    }
    until_finished(&memory).await;
    relay.stop().await;
    assert_eq!((mails.calls().len(), deliveries.load(SeqCst)), (400, 0));
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_makes_a_limited_number_of_calls_without_slots() {
    let (store, log, mails) = (MemoryStore::default(), Log::default(), Mails::default());
    append(&store, 0..400, 400);
    let router = mails.add_to(log.router(&[INDEX]), async |_, _| std::future::pending().await);
    let config = RelayConfig { batch_size: 10, ..RelayConfig::default() };
    let _relay = Running::start(relay(&store, "shop", router.without_slot(MAIL)).with_config(config));
    sleep(Duration::from_millis(700)).await;
    assert_eq!(mails.calls().len(), 110);
}
