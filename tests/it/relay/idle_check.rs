//! The check that replaces the polls of an idle relay. All settings are the defaults.

use outbox_core::{
    DueTime, HandlerError, HealthStatus, MessageContext, OutboxStore, Relay, RelayConfig, RelayHealth,
    Router, StoreErrorKind, testing::MemoryStore, wake_relays,
};
use outbox_tests::{
    conformance::request,
    events::{OrderPlaced, placed},
    interposed::{Asked, Interposed},
    running::Running,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{Instant, sleep};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Seen {
    /// The times of the calls of the store, by their names.
    calls: BTreeMap<&'static str, Vec<Instant>>,
    /// The times of the handler's successes, by their orders.
    handled: BTreeMap<i32, Instant>,
    refused: &'static [&'static str],
}

/// A relay with an independent handler, whose polls have slowed down.
struct Idle {
    store: MemoryStore,
    seen: Arc<Mutex<Seen>>,
    health: RelayHealth,
    running: Running,
}

impl Idle {
    async fn start() -> Self {
        Self::start_with(|store| store).await
    }

    async fn start_with(change: fn(Interposed<MemoryStore>) -> Interposed<MemoryStore>) -> Self {
        let (store, seen) = (MemoryStore::default(), Arc::<Mutex<Seen>>::default());
        let (of_store, of_handler) = (seen.clone(), seen.clone());
        let interposed = Interposed::new(store.clone(), move |asked: Asked<'_>| {
            let mut seen = of_store.lock().unwrap();
            seen.calls.entry(asked.name()).or_default().push(Instant::now());
            seen.refused.contains(&asked.name()).then_some(StoreErrorKind::Other)
        });
        let handle = move |order: OrderPlaced, cx: MessageContext| {
            // The order -200 fails once, and asks for a retry after 200 ms.
            let fails = order.order_id < 0 && cx.attempt() == 1;
            of_handler.lock().unwrap().handled.extend((!fails).then_some((order.order_id, Instant::now())));
            let failure =
                HandlerError::transient("not yet").retry_after(MILLISECOND * order.order_id.unsigned_abs());
            std::future::ready(if fails { Err(failure) } else { Ok(()) })
        };
        let router = Router::builder().on("idle.note", handle).independent("*").build().unwrap();
        let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
        let relay = Relay::new(change(interposed), router).with_config(config);
        let idle = Self { store, seen, health: relay.health(), running: Running::start(relay) };
        sleep(5 * SECOND).await;
        idle.take_calls();
        idle
    }

    fn take_calls(&self) -> BTreeMap<&'static str, Vec<Instant>> {
        std::mem::take(&mut self.seen.lock().unwrap().calls)
    }

    fn refuse(&self, calls: &'static [&'static str]) {
        self.seen.lock().unwrap().refused = calls;
    }

    fn save(&self, order: i32) {
        self.store.append_envelopes(&[placed(order).with_ordering_key("one")]).unwrap();
    }

    /// Returns how long it takes from now until the order is handled.
    async fn latency(&self, order: i32) -> Duration {
        let start = Instant::now();
        sleep(3 * SECOND).await;
        self.seen.lock().unwrap().handled.remove(&order).expect("it is handled") - start
    }
}

#[outbox_tests::test(start_paused = true)]
async fn one_check_a_second_serves_both_tables_and_each_poll_is_sent_every_ten_seconds() {
    let idle = Idle::start().await;
    sleep(1_000 * SECOND).await;
    let calls = idle.take_calls();
    assert!((1_000..1_350).contains(&calls["due"].len()), "{}", calls["due"].len());
    for call in ["claim", "claim-ordered", "recover"] {
        // The two tables take turns.
        assert!((200..230).contains(&calls[call].len()), "{call}: {}", calls[call].len());
        assert!(calls[call].windows(3).all(|three| three[2] - three[0] <= 11 * SECOND), "{call}");
        assert!(calls[call].windows(2).all(|pair| pair[1] - pair[0] <= 10 * SECOND), "{call}");
    }
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn unannounced_events_and_rows_of_crashed_relays_wait_at_most_one_poll() {
    let idle = Idle::start().await;
    for round in 0..40 {
        sleep(SECOND * round / 7).await;
        idle.save(1);
        assert!(idle.latency(1).await < SECOND.mul_f64(1.02), "round {round}");

        idle.store.append_envelopes(&[placed(2)]).unwrap();
        let crashed = request(1);
        assert_eq!(idle.store.claim(&crashed).await.unwrap().rows.len(), 1);
        sleep(crashed.lease).await;
        assert!(idle.latency(2).await < SECOND.mul_f64(1.02), "round {round}");
    }
    idle.running.stop().await;
}

/// Returns the latencies of a short retry, of an event that is due soon, and of a late commit. Each follows an announced event.
async fn latencies_after_announced_events(idle: Idle) -> [Vec<Duration>; 3] {
    let [mut retried, mut due_soon, mut late] = [vec![], vec![], vec![]];
    for round in 1..=600_i32 {
        let delay = MILLISECOND * round.unsigned_abs();
        idle.save(-round);
        wake_relays();
        retried.push(idle.latency(-round).await.saturating_sub(delay));

        let mut soon = placed(2);
        soon.due = Some(DueTime::After(delay));
        idle.store.append_envelopes(&[soon, placed(1)]).unwrap();
        wake_relays();
        due_soon.push(idle.latency(2).await.saturating_sub(delay));

        idle.save(1);
        wake_relays();
        sleep(delay).await;
        idle.save(3);
        late.push(idle.latency(3).await);
    }
    idle.running.stop().await;
    [retried, due_soon, late]
}

#[outbox_tests::test(start_paused = true)]
async fn what_follows_an_announced_event_waits_no_longer_than_without_the_check() {
    fastrand::seed(7);
    let checking = latencies_after_announced_events(Idle::start().await).await;
    let polling = latencies_after_announced_events(Idle::start_with(Interposed::with_wrong_yes).await).await;
    for (case, (checking, polling)) in checking.iter().zip(&polling).enumerate() {
        let figures = |all: &[Duration]| [all.iter().sum::<Duration>() / 600, *all.iter().max().unwrap()];
        let (checking, polling) = (figures(checking), figures(polling));
        // Polls keep the range of their jitter, but the first of two timers triggers the check.
        let is_as_fast =
            checking.iter().zip(polling).all(|(checking, polling)| *checking <= polling.mul_f64(1.15));
        assert!(is_as_fast, "case {case}: mean and maximum are {checking:?} instead of {polling:?}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn under_steady_traffic_hardly_any_check_precedes_a_claim() {
    let idle = Idle::start().await;
    for is_announced in [true, false] {
        for order in 0..600 {
            idle.save(order);
            if is_announced || order == 0 {
                wake_relays();
            }
            sleep(SECOND / 100).await;
        }
        // The other checks have replaced a poll.
        let calls = idle.take_calls();
        let times = |call| calls.get(call).map_or(&[][..], Vec::as_slice);
        let wasted = times("due").iter().filter(|at| times("claim-ordered").contains(at)).count();
        let claims = times("claim-ordered").len();
        assert!(wasted <= claims / 20, "{is_announced}: {wasted} for {claims}");
    }
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_check_that_wrongly_reports_rows_is_suspended() {
    let idle = Idle::start_with(Interposed::with_wrong_yes).await;
    sleep(100 * SECOND).await;
    assert!((9..=11).contains(&idle.take_calls()["due"].len()));
    // Announced events don't prove it right.
    for order in 0..100 {
        idle.save(order);
        wake_relays();
        sleep(SECOND).await;
    }
    assert!(idle.take_calls()["due"].len() < 25);
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_slow_check_is_suspended() {
    let idle = Idle::start_with(Interposed::with_slow_checks).await;
    sleep(100 * SECOND).await;
    assert!((8..=11).contains(&idle.take_calls()["due"].len()));
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_check_that_passes_hides_and_clears_no_failure_of_claims() {
    for refused in [&["claim", "claim-ordered"][..], &["recover"], &["due", "claim"]] {
        let idle = Idle::start().await;
        idle.refuse(refused);
        sleep(10 * SECOND).await;
        for _ in 0..600 {
            assert!(matches!(idle.health.status(), HealthStatus::Failing { .. }), "{refused:?}");
            sleep(SECOND / 10).await;
        }
        idle.refuse(&[]);
        sleep(6 * SECOND).await;
        assert_eq!(idle.health.status(), HealthStatus::Working);
        idle.running.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_failed_check_is_followed_by_its_poll() {
    let idle = Idle::start().await;
    idle.refuse(&["due"]);
    idle.save(1);
    assert!(idle.latency(1).await < SECOND.mul_f64(1.02));
    assert_eq!(idle.health.status(), HealthStatus::Working);
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_check_that_gets_no_answer_is_reported() {
    let store = MemoryStore::default();
    let unanswered = Interposed::without_answers(store.clone(), |asked| matches!(asked, Asked::Due));
    let router = Router::builder().on("idle.note", async |_: OrderPlaced| Ok::<_, HandlerError>(()));
    let relay = Relay::new(unanswered, router.build().unwrap());
    let (health, running) = (relay.health(), Running::start(relay));
    let mut errors = Vec::new();
    for _ in 0..350 {
        sleep(SECOND / 10).await;
        if let HealthStatus::Failing { error, .. } = health.status() {
            errors.push(error);
        }
    }
    assert!(errors.first().is_some_and(|error| error.contains("did not respond within 30s")), "{errors:?}");
    // The next claim has succeeded.
    assert_eq!(health.status(), HealthStatus::Working);
    running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn an_idle_relay_with_many_queues_polls_only_one_and_finds_the_rows_of_all() {
    let (store, handled) = (MemoryStore::default(), Arc::<Mutex<usize>>::default());
    let mut router = Router::builder();
    for number in 0..40 {
        let handled = handled.clone();
        router = router.on(&format!("idle.note-{number}"), move |_: OrderPlaced| {
            *handled.lock().unwrap() += 1;
            std::future::ready(Ok::<_, HandlerError>(()))
        });
    }
    let interposed = Interposed::new(store.clone(), |_| None);
    let running = Running::start(Relay::new(interposed.clone(), router.independent("*").build().unwrap()));
    sleep(15 * SECOND).await;
    interposed.take_max_routes();
    sleep(60 * SECOND).await;
    assert_eq!(interposed.take_max_routes(), 1);
    store.append_envelopes(&[placed(1)]).unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(*handled.lock().unwrap(), 40);
    running.stop().await;
}
