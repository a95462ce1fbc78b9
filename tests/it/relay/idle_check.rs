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

const SECOND: Duration = Duration::from_secs(1);
/// The order whose first call fails, and asks for a retry after 200 ms.
const RETRIED: i32 = -1;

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
            let fails = order.order_id == RETRIED && cx.attempt() == 1;
            of_handler.lock().unwrap().handled.extend((!fails).then_some((order.order_id, Instant::now())));
            let failure = HandlerError::transient("not yet").retry_after(SECOND / 5);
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
        let crashed = request(1, None);
        assert_eq!(idle.store.claim(&crashed).await.unwrap().rows.len(), 1);
        sleep(crashed.lease).await;
        assert!(idle.latency(2).await < SECOND.mul_f64(1.02), "round {round}");
    }
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn what_follows_an_announced_event_is_found_by_the_short_polls_after_it() {
    let idle = Idle::start().await;
    let short = SECOND / 2;
    for _ in 0..20 {
        idle.save(RETRIED);
        wake_relays();
        assert!(idle.latency(RETRIED).await < short, "a short retry");

        let mut soon = placed(2);
        soon.due = Some(DueTime::After(SECOND / 5));
        idle.store.append_envelopes(&[soon, placed(1)]).unwrap();
        wake_relays();
        assert!(idle.latency(2).await < short, "an event that is due soon");

        idle.save(1);
        wake_relays();
        sleep(SECOND / 5).await;
        idle.save(3);
        assert!(idle.latency(3).await < short / 2, "a late commit, or that of another process");
    }
    idle.running.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_wake_up_and_steady_traffic_send_no_check() {
    let idle = Idle::start().await;
    for is_announced in [true, false] {
        for order in 0..600 {
            idle.save(order);
            if is_announced || order == 0 {
                wake_relays();
            }
            sleep(SECOND / 100).await;
        }
        // A relay that is idle between two events checks once a second, instead of two recoveries.
        let calls = idle.take_calls();
        let count = |call| calls.get(call).map_or(0, Vec::len);
        assert!(
            count("due") <= 6 + count("claim") / 20,
            "{is_announced}: {} for {}",
            count("due"),
            count("claim")
        );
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
