use super::builds::{Step, steps};
use outbox_core::{HandlerError, Relay, RelayConfig, Router, testing::MemoryStore, wake_relays};
use outbox_tests::{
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

/// A relay on paused time whose claims take a millisecond each.
struct Service {
    store: MemoryStore,
    relay: Running,
    /// When each event was handled. Unordered events have the number `u32::MAX`.
    handled: Arc<Mutex<BTreeMap<u32, Instant>>>,
    claims: Arc<Mutex<u32>>,
}

impl Service {
    async fn start(config: RelayConfig) -> Self {
        let store = MemoryStore::default();
        let (handled, claims) = (Arc::<Mutex<BTreeMap<_, _>>>::default(), Arc::<Mutex<u32>>::default());
        let record = |handled: Arc<Mutex<BTreeMap<_, _>>>, number| {
            handled.lock().unwrap().insert(number, Instant::now());
            async { Ok::<_, HandlerError>(()) }
        };
        let [ordered, unordered] = [handled.clone(), handled.clone()];
        let router = Router::builder()
            .on("load.step", move |step: Step| record(ordered.clone(), step.number))
            .on("load.order", move |_: OrderPlaced| record(unordered.clone(), u32::MAX));
        let counted = claims.clone();
        let slow = Interposed::new(
            Interposed::with_slow_claims(store.clone(), MILLISECOND),
            move |asked: Asked<'_>| {
                *counted.lock().unwrap() += u32::from(asked.name().starts_with("claim"));
                None
            },
        );
        let relay = Running::start(Relay::new(slow, router.build().unwrap()).with_config(config));
        sleep(Duration::from_millis(4_500)).await;
        *claims.lock().unwrap() = 0;
        Self { store, relay, handled, claims }
    }

    /// Saves `size` events with keys of their own after each pause, and returns the longest wait of an event.
    async fn save(&self, size: u32, pauses: impl IntoIterator<Item = Duration>) -> Duration {
        let mut saved = Vec::new();
        for (number, pause) in (0..).step_by(size as usize).zip(pauses) {
            sleep(pause).await;
            self.store.append_envelopes(&steps(number..number + size, u32::MAX)).unwrap();
            wake_relays();
            saved.extend((0..size).map(|_| Instant::now()));
        }
        sleep(100 * MILLISECOND).await;
        let handled = self.handled.lock().unwrap();
        (0..).zip(saved).map(|(number, at)| handled[&number] - at).max().unwrap()
    }
}

#[outbox_tests::test(start_paused = true)]
async fn under_a_steady_load_rows_share_claims_and_wait_at_most_poll_min() {
    for (poll_min, most_claims) in [(50, 300), (10, 450)] {
        let poll_min = poll_min * MILLISECOND;
        let service = Service::start(RelayConfig { poll_min, ..RelayConfig::default() }).await;
        let longest = service.save(2, vec![MILLISECOND; 1_000]).await;
        let claims = *service.claims.lock().unwrap();
        assert!(
            claims <= most_claims && longest <= poll_min + 5 * MILLISECOND,
            "{claims} claims, {longest:?}"
        );
        service.relay.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_light_load_waits_for_no_pause_even_if_each_save_has_many_events() {
    let service = Service::start(RelayConfig::default()).await;
    // Each request saves three times.
    let longest = service.save(30, [100, 5, 5].repeat(20).into_iter().map(|pause| pause * MILLISECOND)).await;
    assert!(longest <= 4 * MILLISECOND, "{longest:?}");
    service.relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn claims_for_freed_keys_keep_no_unordered_event_of_another_process_waiting() {
    let service = Service::start(RelayConfig { batch_size: 1, ..RelayConfig::default() }).await;
    service.store.append_envelopes(&steps(0..2_000, 1)).unwrap();
    wake_relays();
    sleep(20 * MILLISECOND).await;
    service.store.append_envelopes(&[placed(1)]).unwrap();
    sleep(60 * MILLISECOND).await;
    let handled = service.handled.lock().unwrap().clone();
    assert!(handled.contains_key(&u32::MAX) && handled.len() < 2_000, "{}", handled.len());
    service.relay.stop().await;
}
