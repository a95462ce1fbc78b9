use outbox_core::{
    Relay, Router, SetupRisk,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::{MemoryBroker, MemoryStore},
    wake_relays,
};
use outbox_tests::{
    events::{OrderPlaced, placed},
    log::Log,
    running::Running,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};
use tracing::Level;

const DESTINATIONS: i32 = 5;
const OPENED: &str = "the handler fails";

/// A broker that counts its calls, and whose destinations `full-…` accept nothing.
#[derive(Clone, Default)]
struct Broker {
    memory: MemoryBroker,
    calls: Arc<AtomicUsize>,
}

impl Publisher for Broker {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.calls.fetch_add(1, SeqCst);
        if message.destination.starts_with("full-") {
            return Err(PublishError::unavailable("full"));
        }
        self.memory.publish(message).await
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

/// A service that publishes each order to one of several destinations. Those of negative orders are full.
struct Service {
    store: MemoryStore,
    broker: Broker,
    relay: Running,
    saved: i32,
}

impl Service {
    fn start() -> Self {
        let (store, broker) = (MemoryStore::default(), Broker::default());
        let publication =
            Publication::new("broker.orders", broker.clone()).event::<OrderPlaced>().to_each(|message| {
                let order = serde_json::from_str::<OrderPlaced>(message.payload()).unwrap().order_id;
                if order < 0 { format!("full{order}") } else { (order % DESTINATIONS).to_string() }
            });
        let relay = Relay::new(store.clone(), Router::builder().publish(publication).build().unwrap());
        Self { store, broker, relay: Running::start(relay), saved: 0 }
    }

    /// Saves 20 orders a second, each with an ordering key of its own.
    async fn save_for(&mut self, seconds: i32) {
        for _ in 0..seconds * 20 {
            self.saved += 1;
            self.store
                .append_envelopes(&[placed(self.saved).with_ordering_key(&self.saved.to_string())])
                .unwrap();
            wake_relays();
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn unpublished(&self) -> usize {
        usize::try_from(self.saved).unwrap() - self.broker.memory.messages().len()
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_broker_with_several_destinations_has_one_outage_that_ends_within_seconds() {
    for outage in [20, 100] {
        let (log, _guard) = Log::start(Level::INFO);
        let mut service = Service::start();
        // A relay retries waiting rows after its first success, and at most twice a minute if that is costly.
        service.save_for(30).await;
        service.broker.memory.set_down(true);
        service.save_for(10).await;
        let calls = service.broker.calls.load(SeqCst);
        service.save_for(outage - 10).await;
        let probes = service.broker.calls.load(SeqCst) - calls;
        assert!(probes <= usize::try_from(DESTINATIONS * outage).unwrap(), "{probes} probes in {outage} s");
        service.broker.memory.set_down(false);
        let returned = Instant::now();
        while service.unpublished() > 0 {
            service.save_for(1).await;
            assert!(
                returned.elapsed() <= Duration::from_secs(5),
                "{} events still wait",
                service.unpublished()
            );
        }
        service.relay.stop().await;
        let text = log.text();
        assert_eq!(
            [OPENED, "the handler works again"].map(|line| text.matches(line).count()),
            [1, 1],
            "{text}"
        );
    }
}

/// Without new events, the first destination whose backoff ends finds the broker back.
#[outbox_tests::test(start_paused = true)]
async fn all_destinations_resume_with_the_first() {
    let mut service = Service::start();
    service.broker.memory.set_down(true);
    service.save_for(100).await;
    service.broker.memory.set_down(false);
    while service.broker.memory.messages().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(service.unpublished(), 0);
    service.relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn full_destinations_are_each_logged_once_and_stay_down_while_others_work() {
    let (log, _guard) = Log::start(Level::INFO);
    let mut service = Service::start();
    service.store.append_envelopes(&[placed(-1), placed(-2)]).unwrap();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(log.text().matches(OPENED).count(), 1, "{}", log.text());
    for _ in 0..10 {
        service.save_for(1).await;
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(service.unpublished(), 0);
    service.relay.stop().await;
    let text = log.text();
    assert_eq!([OPENED, "the handler works again"].map(|line| text.matches(line).count()), [2, 0], "{text}");
}
