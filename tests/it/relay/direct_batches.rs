//! Direct calls of a batch handler with a transaction.

use super::builds::{Behaviour, Log, Step, relay, run, steps};
use outbox_core::{
    Batch, BatchArgument, Call, ErrorClass, FromMessage, HandlerError, OutboxOperator, OutboxStore,
    RelayConfig, Requirement, Retention, Router, RouterBuilder, State, Status,
    observe::{AttemptResult, Observed},
    operate::Pause,
    spi::{ClaimRequest, Dispatch, Finish, HandledRow, HandlerFuture, Mark, Transition},
    testing::MemoryStore,
};
use outbox_tests::{
    conformance::{BESIDE, request},
    events::{OrderPlaced, placed},
    running::Running,
    wait::until,
};
use std::{
    future::pending,
    ops::Range,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    sync::mpsc::unbounded_channel,
    time::{Instant, sleep, timeout},
};

const BOOK: &str = "ledger.book";
const INDEX: &str = "search.index";

/// What becomes of a call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Succeeds,
    Takes(Duration),
    Fails,
    Panics,
    Hangs,
    IsUncertain,
    /// Its COMMIT is stored, and has no answer.
    LosesAnswer,
    /// Its COMMIT arrives so much later, whatever the relay does meanwhile.
    CommitsAfter(Duration),
}

/// Chooses by the numbers of a call, and by whether it is direct.
type Fates = dyn Fn(&[u32], bool) -> Fate + Send + Sync;

/// A batch handler whose transaction is committed to the store in memory.
#[derive(Clone)]
struct Ledger {
    store: MemoryStore,
    fates: Arc<Fates>,
    /// The numbers of each direct call.
    direct: Arc<Mutex<Vec<Vec<u32>>>>,
    /// The events of all calls.
    events: Arc<AtomicU64>,
    booked: Arc<Mutex<Vec<u32>>>,
}

#[derive(Default)]
struct Transaction(OnceLock<(Ledger, Vec<u32>, Fate)>);

struct Tx(Arc<Transaction>);

impl FromMessage for Tx {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        call.finish_with(Transaction::default).map(Self)
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<Ledger>().for_transaction()]
    }
}

impl BatchArgument for Tx {}

impl Finish for Transaction {
    fn finish(self: Arc<Self>, handled: HandledRow) -> HandlerFuture {
        let (ledger, numbers, fate) = self.0.get().unwrap().clone();
        Box::pin(async move {
            if let Fate::CommitsAfter(time) = fate {
                tokio::spawn(async move {
                    sleep(time).await;
                    drop(ledger.commit(&handled, numbers));
                });
                return Err(HandlerError::transient("no answer"));
            }
            ledger.commit(&handled, numbers)?;
            if fate == Fate::LosesAnswer {
                return Err(HandlerError::transient("no answer"));
            }
            handled.dispatch.iter().for_each(Dispatch::set_stored);
            Ok(())
        })
    }
}

async fn book(batch: Batch<Step>, State(ledger): State<Ledger>, tx: Tx) -> Result<(), HandlerError> {
    let numbers: Vec<_> = batch.events().map(|step| step.number).collect();
    let message = batch[0].1.message_id();
    let is_direct = ledger.store.deliveries().iter().all(|row| row.envelope.message_id != message);
    ledger.direct.lock().unwrap().extend(is_direct.then(|| numbers.clone()));
    ledger.events.fetch_add(numbers.len() as u64, SeqCst);
    let fate = (ledger.fates)(&numbers, is_direct);
    match fate {
        Fate::Takes(time) => sleep(time).await,
        Fate::Fails => return Err(HandlerError::transient("it has a bug")),
        Fate::Panics => panic!("it has a bug"),
        Fate::Hangs => pending().await,
        Fate::IsUncertain => return Err(HandlerError::uncertain("no answer of the bank")),
        _ => {}
    }
    tx.0.0.get_or_init(|| (ledger, numbers, fate));
    Ok(())
}

impl Ledger {
    fn new(fates: impl Fn(&[u32], bool) -> Fate + Send + Sync + 'static) -> Self {
        let (store, fates) = (MemoryStore::default(), Arc::new(fates));
        Self { store, fates, direct: Arc::default(), events: Arc::default(), booked: Arc::default() }
    }

    /// Only direct calls have this fate.
    fn whose_direct_call(fate: Fate) -> Self {
        Self::new(move |_, is_direct| if is_direct { fate } else { Fate::Succeeds })
    }

    fn commit(&self, handled: &HandledRow, numbers: Vec<u32>) -> Result<(), HandlerError> {
        if self.store.commit_progress(handled)? {
            self.booked.lock().unwrap().extend(numbers);
        }
        Ok(())
    }

    fn append(&self, numbers: Range<u32>, keys: u32) {
        self.store.append_envelopes(&steps(numbers, keys)).unwrap();
        outbox_core::wake_relays();
    }

    fn add_to(&self, router: RouterBuilder) -> RouterBuilder {
        router.state(self.clone()).on_batch(BOOK, 10, book)
    }

    async fn run(&self, router: RouterBuilder) -> Running {
        run(&self.store, "shop", self.add_to(router)).await
    }

    fn direct(&self) -> Vec<Vec<u32>> {
        self.direct.lock().unwrap().clone()
    }

    async fn until_dispatched(&self) {
        let is_done = async || self.store.rows().iter().all(|row| row.status == Status::Dispatched);
        until("all events are dispatched", is_done).await;
    }

    /// Asserts that each of these steps is booked once, in the order of its key, and that no further one follows.
    async fn assert_booked(&self, numbers: Range<u32>, keys: u32) {
        self.until_dispatched().await;
        let is_done = async || self.store.deliveries().iter().all(|row| row.resolved_at.is_some());
        until("no delivery is open", is_done).await;
        sleep(Duration::from_mins(1)).await;
        let (mut booked, mut expected) = (self.booked.lock().unwrap().clone(), numbers.collect::<Vec<_>>());
        for numbers in [&mut booked, &mut expected] {
            numbers.sort_by_key(|number| number % keys);
        }
        assert_eq!(booked, expected);
    }
}

/// Counts the rows that are reported as dispatched, and those whose leases are reported as lost.
fn run_observed(ledger: &Ledger, router: RouterBuilder) -> (Running, Arc<[AtomicU64; 2]>) {
    let counts = Arc::<[AtomicU64; 2]>::default();
    let counted = counts.clone();
    let relay = relay(&ledger.store, "shop", ledger.add_to(router)).observe(move |seen| {
        match seen {
            Observed::Ended(AttemptResult::Dispatched { .. }) => counted[0].fetch_add(1, SeqCst),
            Observed::LeasesLost { rows } => counted[1].fetch_add(*rows, SeqCst),
            _ => 0,
        };
    });
    (Running::start(relay), counts)
}

#[outbox_tests::test(start_paused = true)]
async fn a_healthy_batch_handler_needs_neither_deliveries_nor_marks() {
    for keys in [1, 7, 300] {
        let ledger = Ledger::new(|_, _| Fate::Succeeds);
        ledger.append(0..300, keys);
        let (relay, counts) = run_observed(&ledger, Router::builder());
        ledger.assert_booked(0..300, keys).await;
        relay.stop().await;
        assert_eq!(ledger.direct().iter().flatten().count(), 300, "{keys} keys");
        assert!(ledger.direct().iter().all(|numbers| numbers.len() <= 10) && ledger.direct().len() <= 60);
        assert!(ledger.store.rows().iter().all(|row| row.progress.is_empty()), "the commits were the marks");
        assert_eq!(counts.each_ref().map(|count| count.load(SeqCst)), [300, 0]);
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_batch_that_fails_or_hangs_holds_up_no_other_handler_for_a_second() {
    for fate in [Fate::Fails, Fate::Panics, Fate::Hangs] {
        let (ledger, log, began) = (Ledger::new(move |_, _| fate), Log::default(), Instant::now());
        ledger.append(0..1_000, 2);
        let relay = ledger.run(log.router(&[INDEX])).await;
        ledger.until_dispatched().await;
        assert!(began.elapsed() < Duration::from_secs(1), "{fate:?}: {:?}", began.elapsed());
        relay.stop().await;
        log.assert_in_order(INDEX, 0..1_000, 2);
        assert_eq!(ledger.store.deliveries().len(), 1_000, "{fate:?}");
        assert!(ledger.store.rows().iter().all(|row| row.attempts == 1 && row.last_error.is_none()));
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_failed_batch_is_handled_one_by_one_until_its_bad_event() {
    let ledger = Ledger::new(
        |numbers, is_direct| if is_direct && numbers.contains(&12) { Fate::Fails } else { Fate::Succeeds },
    );
    ledger.append(0..50, 1);
    let relay = ledger.run(Router::builder()).await;
    ledger.assert_booked(0..50, 1).await;
    relay.stop().await;
    assert_eq!(ledger.direct(), [0..10, 10..20, 10..11, 11..12, 12..13].map(Vec::from_iter));
    assert_eq!(ledger.store.deliveries().iter().map(|row| row.attempts).collect::<Vec<_>>(), [2]);
}

/// The relay that makes the delivery is another one, so the second relay knows of no trouble.
#[outbox_tests::test(start_paused = true)]
async fn a_direct_call_overtakes_no_delivery_of_its_key() {
    let ledger = Ledger::new(|numbers, _| if numbers.contains(&0) { Fate::Fails } else { Fate::Succeeds });
    ledger.append(0..1, 2);
    let relay = ledger.run(Router::builder()).await;
    until("it has failed", async || ledger.store.deliveries().iter().any(|row| row.last_error.is_some()))
        .await;
    relay.stop().await;
    ledger.append(1..5, 2);
    let relay = ledger.run(Router::builder()).await;
    ledger.until_dispatched().await;
    relay.stop().await;
    assert_eq!(*ledger.booked.lock().unwrap(), [1, 3]);
}

/// An event that is retried gets no direct call. Its delivery isn't stored yet when the next one has ended.
#[outbox_tests::test(start_paused = true)]
async fn a_direct_call_overtakes_no_hand_over_of_its_run() {
    for call in [Duration::ZERO, Duration::from_millis(2)] {
        let (ledger, log) = (Ledger::new(|_, _| Fate::Succeeds), Log::default());
        log.set(INDEX, Behaviour::Take(call));
        ledger.append(0..5, 1);
        let request = ClaimRequest { routes: &[steps(0..1, 1)[0].event_name()], ..request(1) };
        let claimed = ledger.store.claim_ordered(&request, BESIDE).await.unwrap();
        let retry = Transition::Retry { delay: Duration::ZERO, outcome: <_>::default() };
        let mark = Mark { id: claimed.rows[0].id, token: request.token, transition: retry, is_replay: false };
        ledger.store.mark(&[mark]).await.unwrap();
        let relay = ledger.run(log.router(&[INDEX])).await;
        ledger.assert_booked(0..5, 1).await;
        relay.stop().await;
        assert_eq!(ledger.direct().len(), 0);
    }
}

/// The second event is retried, and waits with the third for the direct call of the first.
#[outbox_tests::test(start_paused = true)]
async fn a_row_without_a_direct_call_ends_those_of_its_run() {
    let ledger = Ledger::new(|_, _| Fate::Succeeds);
    ledger.append(0..3, 1);
    let request = ClaimRequest { routes: &[steps(0..1, 1)[0].event_name()], ..request(2) };
    let claimed = ledger.store.claim_ordered(&request, BESIDE).await.unwrap();
    let retry = Transition::Retry { delay: Duration::ZERO, outcome: <_>::default() };
    for (row, transition) in claimed.rows.iter().zip([Transition::Release, retry]) {
        let mark = Mark { id: row.id, token: request.token, transition, is_replay: false };
        ledger.store.mark(&[mark]).await.unwrap();
    }
    let relay = ledger.run(Router::builder()).await;
    ledger.assert_booked(0..3, 1).await;
    relay.stop().await;
    assert_eq!(ledger.direct(), [[0]]);
}

#[outbox_tests::test(start_paused = true)]
async fn a_commit_without_an_answer_counts_once_before_and_after_the_hand_over() {
    let (soon, late) = (Duration::ZERO, Duration::from_secs(5));
    for fate in [Fate::LosesAnswer, Fate::CommitsAfter(soon), Fate::CommitsAfter(late)] {
        // With a second handler to hand over to, the commit stores only the progress.
        for others in [&[][..], &[INDEX]] {
            let (ledger, log) = (Ledger::whose_direct_call(fate), Log::default());
            let router = others.iter().fold(log.router(others), |router, id| router.independent(id));
            ledger.append(0..30, 2);
            let (relay, counts) = run_observed(&ledger, router);
            ledger.assert_booked(0..30, 2).await;
            relay.stop().await;
            assert_eq!(counts[1].load(SeqCst), 0, "no lease counts as lost: {fate:?}, {others:?}");
        }
    }
}

#[outbox_tests::test(start_paused = true)]
async fn an_uncertain_direct_call_is_not_repeated_and_blocks_only_its_handler() {
    let (ledger, log) = (Ledger::whose_direct_call(Fate::IsUncertain), Log::default());
    ledger.append(0..6, 2);
    let relay = ledger.run(log.router(&[INDEX])).await;
    sleep(Duration::from_mins(1)).await;
    let dead: Vec<_> =
        ledger.store.deliveries().into_iter().filter(|row| row.status == Status::Dead).collect();
    let classes: Vec<_> = dead.iter().map(|row| row.last_error.as_ref().unwrap().0).collect();
    assert_eq!((classes, ledger.events.load(SeqCst)), (vec![ErrorClass::Uncertain; 2], 6));
    log.assert_in_order(INDEX, 0..6, 2);
    for row in dead {
        ledger.store.replay(row.id, "ann", None).await.unwrap();
    }
    ledger.assert_booked(0..6, 2).await;
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn the_dead_letter_of_an_uncertain_direct_call_is_reported_with_its_class_and_handler() {
    let (ledger, (sender, mut letters)) = (Ledger::whose_direct_call(Fate::IsUncertain), unbounded_channel());
    ledger.append(0..1, 1);
    let relay = relay(&ledger.store, "shop", ledger.add_to(Router::builder()))
        .on_dead_letter(move |letter| sender.send((letter.class, letter.handler.clone())).unwrap());
    let relay = Running::start(relay);
    let letter = timeout(Duration::from_mins(1), letters.recv()).await.unwrap().unwrap();
    relay.stop().await;
    assert_eq!((letter.0, letter.1.as_deref()), (ErrorClass::Uncertain, Some(BOOK)));
    let (class, error) = ledger.store.deliveries()[0].last_error.clone().unwrap();
    assert!(class == ErrorClass::Uncertain && error.contains("no answer of the bank"), "{error}");
}

#[outbox_tests::test(start_paused = true)]
async fn a_batch_commits_once_while_another_handler_retries_and_is_replayed() {
    let (ledger, log) = (Ledger::new(|_, _| Fate::Succeeds), Log::default());
    log.set(INDEX, Behaviour::Fail);
    ledger.append(0..6, 2);
    let relay = ledger.run(log.router(&[INDEX])).await;
    until("both are retried", async || {
        ledger.store.rows().iter().filter(|row| row.attempts > 1).count() == 2
    })
    .await;
    assert_eq!(*ledger.booked.lock().unwrap(), [0, 1], "later events wait, as for each independent handler");
    log.set(INDEX, Behaviour::Reject(2));
    until("one is dead", async || ledger.store.rows()[2].status == Status::Dead).await;
    log.set(INDEX, Behaviour::Succeed);
    ledger.store.replay(ledger.store.rows()[2].id, "ann", None).await.unwrap();
    until("all are indexed", async || log.count(INDEX) == 6).await;
    sleep(Duration::from_mins(1)).await;
    relay.stop().await;
    let mut booked = ledger.booked.lock().unwrap().clone();
    booked.sort_by_key(|number| number % 2);
    assert_eq!(booked, [0, 2, 4, 1, 3, 5]);
}

#[outbox_tests::test(start_paused = true)]
async fn a_slow_handler_gets_deliveries_until_it_is_fast_again() {
    let slow = Fate::Takes(Duration::from_secs(2));
    let ledger = Ledger::new(move |numbers, _| if numbers[0] < 3 { slow } else { Fate::Succeeds });
    let relay = ledger.run(Router::builder()).await;
    for number in 0..5 {
        ledger.append(number..number + 1, 1);
        ledger.assert_booked(0..number + 1, 1).await;
    }
    relay.stop().await;
    assert_eq!(ledger.direct(), [[0], [4]]);
}

/// The calls outlast the lease. One of the other handlers is down, and the other one ends the rows of a batch at different times.
#[outbox_tests::test(start_paused = true)]
async fn a_slow_batch_commits_to_its_deliveries_and_is_not_repeated() {
    for millis in [500, 801, 803, 806, 29_000] {
        let ledger = Ledger::whose_direct_call(Fate::Takes(Duration::from_millis(millis)));
        let log = Log::default();
        log.set(INDEX, Behaviour::Take(Duration::from_millis(1)));
        ledger.append(0..40, 2);
        let config = RelayConfig { lease: Duration::from_secs(9), ..RelayConfig::default() };
        let quick = async |_: Batch<Step>, _: Tx| Err::<(), _>(HandlerError::unavailable("it is down"));
        let router = ledger.add_to(log.router(&[INDEX])).on_batch("audit.record", 10, quick);
        let relay = Running::start(relay(&ledger.store, "shop", router).with_config(config));
        until("all are booked", async || ledger.booked.lock().unwrap().len() == 40).await;
        relay.stop().await;
        log.assert_in_order(INDEX, 0..40, 2);
        assert_eq!(ledger.events.load(SeqCst), 40, "{millis} ms");
        assert!(ledger.store.rows().iter().all(|row| row.claims == 1));
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_transaction_with_a_snapshot_gets_deliveries() {
    struct Snapshot;
    impl FromMessage for Snapshot {
        fn from_message(_: &Call) -> Result<Self, HandlerError> {
            Ok(Self)
        }

        fn requires() -> Vec<Requirement> {
            vec![Requirement::state::<Ledger>().with_snapshot()]
        }
    }
    impl BatchArgument for Snapshot {}

    let ledger = Ledger::new(|_, _| Fate::Succeeds);
    ledger.append(0..4, 2);
    let router = Router::builder().state(ledger.clone());
    let relay = run(
        &ledger.store,
        "shop",
        router.on_batch(BOOK, 10, |batch, ledger, tx, _: Snapshot| book(batch, ledger, tx)),
    )
    .await;
    ledger.assert_booked(0..4, 2).await;
    relay.stop().await;
    assert_eq!(ledger.direct().len(), 0);
}

#[outbox_tests::test(start_paused = true)]
async fn observers_see_a_failed_batch() {
    for (fate, class) in [(Fate::Fails, ErrorClass::Transient), (Fate::Hangs, ErrorClass::Timeout)] {
        let ledger = Ledger::new(move |numbers, _| if numbers.len() > 1 { fate } else { Fate::Succeeds });
        let (sender, results) = std::sync::mpsc::channel();
        ledger.append(0..2, 1);
        let relay = Running::start(relay(&ledger.store, "shop", ledger.add_to(Router::builder())).observe(
            move |seen| {
                if let Observed::Handled { result, .. } = seen {
                    sender.send(*result).unwrap();
                }
            },
        ));
        ledger.assert_booked(0..2, 1).await;
        relay.stop().await;
        assert_eq!(results.try_iter().collect::<Vec<_>>(), [Err(class), Err(class), Ok(()), Ok(())]);
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_stop_that_interrupts_a_direct_call_keeps_the_results_of_the_others() {
    let ledger = Ledger::new(|numbers, _| if numbers[0] == 0 { Fate::Hangs } else { Fate::IsUncertain });
    ledger.append(0..20, 2);
    let relay = ledger.run(Router::builder()).await;
    until("both batches have begun", async || ledger.direct().len() == 2).await;
    relay.stop().await;
    let errors = ledger.store.deliveries().into_iter().filter_map(|row| row.last_error);
    let mut classes: Vec<_> = errors.map(|(class, _)| class).collect();
    classes.sort_by_key(|class| class.as_str());
    assert_eq!(classes, [ErrorClass::Interrupted, ErrorClass::Uncertain]);
}

#[outbox_tests::test(start_paused = true)]
async fn a_paused_handler_gets_no_direct_call() {
    let ledger = Ledger::new(|_, _| Fate::Succeeds);
    ledger.run(Router::builder()).await.stop().await;
    ledger.store.pause(&Pause::Handler(BOOK.to_owned()), "ann", None).await.unwrap();
    ledger.append(0..4, 2);
    let relay = ledger.run(Router::builder()).await;
    ledger.until_dispatched().await;
    relay.stop().await;
    assert_eq!((ledger.events.load(SeqCst), ledger.store.deliveries().len()), (0, 4));
}

/// Only the store may delete an event, because it knows whether that has to be archived first.
#[outbox_tests::test(start_paused = true)]
async fn a_direct_call_leaves_the_deletion_of_its_events_to_the_marks() {
    let ledger = Ledger::new(|_, _| Fate::Succeeds);
    ledger.append(0..30, 3);
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let relay = relay(&ledger.store, "shop", ledger.add_to(Router::builder()));
    let config = RelayConfig { retention, program: "shop".to_owned(), ..RelayConfig::default() };
    let relay = Running::start(relay.with_config(config));
    until("all are booked", async || ledger.booked.lock().unwrap().len() == 30).await;
    relay.stop().await;
    assert_eq!((ledger.store.rows().len(), ledger.direct().len()), (0, 3));
}

/// The first event is one for another handler, so the relay writes its mark.
#[outbox_tests::test(start_paused = true)]
async fn a_commit_marks_no_row_before_the_earlier_ones_of_its_key() {
    let ledger = Ledger::new(|_, _| Fate::Succeeds);
    let mut other = placed(1);
    other.ordering_key = steps(0..1, 1).remove(0).ordering_key;
    ledger.store.append_envelopes(&[other]).unwrap();
    ledger.append(0..3, 1);
    let accept = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    let relay = ledger.run(Router::builder().on("tests.accept", accept)).await;
    ledger.assert_booked(0..3, 1).await;
    relay.stop().await;
    assert!(ledger.store.rows()[1..].iter().all(|row| row.progress.contains_key(BOOK)));
    assert_eq!(ledger.direct(), [[0, 1, 2]]);
}
