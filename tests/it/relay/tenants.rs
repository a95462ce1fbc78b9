use super::builds::{Step, relay, run, steps};
use outbox_core::{
    HandlerError, HealthStatus, MessageContext, Router, RouterBuilder, SetupRisk,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::{MemoryBroker, MemoryStore},
};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed_many},
    for_each_database,
    running::Running,
    subject::{Sql, Subject},
    wait::until,
};
use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

for_each_database! {
    a_tenant_that_is_down_holds_up_no_other_and_uses_no_attempts,
}

#[derive(Clone, Copy, Debug)]
enum Trouble {
    Unavailable,
    Transient,
    Delayed,
    Panic,
    Hang,
    Slow,
}

/// The endpoints of tenants. An event belongs to the tenant of its thousands, and those below 1,000,000 can be in trouble.
#[derive(Clone, Default)]
struct Endpoints(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    trouble: Option<Trouble>,
    troubled_calls: usize,
    received: Vec<u32>,
}

const HEALTHY: u32 = 1_000_000;

fn tenant(message: &MessageContext) -> Option<String> {
    Some((serde_json::from_str::<Step>(message.payload()).ok()?.number / 1_000).to_string())
}

impl Endpoints {
    fn with(trouble: Trouble) -> Self {
        Self(Arc::new(Mutex::new(Seen { trouble: Some(trouble), ..Seen::default() })))
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, Seen> {
        self.0.lock().unwrap()
    }

    fn healthy(&self) -> usize {
        self.seen().received.iter().filter(|number| **number >= HEALTHY).count()
    }

    async fn call(self, number: u32) -> Result<(), HandlerError> {
        let trouble = self.seen().trouble.filter(|_| number < HEALTHY);
        self.seen().troubled_calls += usize::from(trouble.is_some());
        match trouble {
            Some(Trouble::Unavailable) => return Err(HandlerError::unavailable("503")),
            Some(Trouble::Transient) => return Err(HandlerError::transient("500")),
            Some(Trouble::Delayed) => return Err(HandlerError::transient("429").retry_after(SECOND * 5)),
            Some(Trouble::Panic) => std::panic::resume_unwind(Box::new("a bug")),
            Some(Trouble::Hang) => pending().await,
            Some(Trouble::Slow) => sleep(SECOND * 9 / 10).await,
            None => {}
        }
        self.seen().received.push(number);
        Ok(())
    }

    fn router(&self) -> RouterBuilder {
        let endpoints = self.clone();
        Router::builder().on("webhooks.call", move |step: Step| endpoints.clone().call(step.number))
    }

    fn by_tenant(&self) -> RouterBuilder {
        self.router().circuit_by("webhooks.call", tenant)
    }
}

/// Events that each have a key of their own.
fn events(first: u32, count: u32) -> Vec<outbox_core::Envelope> {
    steps(first..first + count, u32::MAX)
}

async fn a_tenant_that_is_down_holds_up_no_other_and_uses_no_attempts(database: &TestDatabase) {
    let (subject, endpoints) = (Sql::new(database), Endpoints::with(Trouble::Unavailable));
    subject.append(&[events(0, 100), events(HEALTHY, 20)].concat()).await;
    let relay = run(subject.store(), "shop", endpoints.by_tenant()).await;
    until("the healthy tenant has all", async || endpoints.healthy() == 20).await;
    until("the others say why they wait", async || {
        database
            .count("outbox WHERE last_error LIKE '%503%' OR last_error LIKE '%circuit breaker is open%'")
            .await
            == 100
    })
    .await;
    endpoints.seen().trouble = None;
    until("all are dispatched", async || {
        database.count("outbox WHERE status = 'dispatched' AND attempts = 1").await == 120
    })
    .await;
    relay.stop().await;
    assert_eq!(endpoints.seen().received.len(), 120);
}

#[outbox_tests::test(start_paused = true)]
async fn no_kind_of_trouble_holds_up_other_tenants_and_all_is_delivered_after_it() {
    use Trouble::{Delayed, Hang, Panic, Slow, Transient, Unavailable};
    for trouble in [Unavailable, Transient, Delayed, Panic, Hang, Slow] {
        let (store, endpoints) = (MemoryStore::default(), Endpoints::with(trouble));
        store.append_envelopes(&[events(0, 300), events(HEALTHY, 20)].concat()).unwrap();
        let relay = run(&store, "shop", endpoints.by_tenant()).await;
        sleep(SECOND * 4).await;
        assert_eq!(endpoints.healthy(), 20, "{trouble:?}");
        sleep(SECOND * 100).await;
        store.append_envelopes(&events(HEALTHY + 20, 20)).unwrap();
        sleep(SECOND * 2).await;
        assert_eq!(endpoints.healthy(), 40, "{trouble:?}");
        let calls = endpoints.seen().troubled_calls;
        assert!(calls < 100 || matches!(trouble, Slow), "{trouble:?}: {calls}");
        endpoints.seen().trouble = None;
        until("all are delivered", async || endpoints.seen().received.len() == 340).await;
        relay.stop().await;
    }
}

#[outbox_tests::test(start_paused = true)]
async fn the_probes_of_many_hanging_tenants_leave_slots_for_others() {
    let (store, endpoints) = (MemoryStore::default(), Endpoints::with(Trouble::Hang));
    store
        .append_envelopes(&(0..60).flat_map(|tenant| events(tenant * 1_000, 2)).collect::<Vec<_>>())
        .unwrap();
    let relay = run(&store, "shop", endpoints.by_tenant().timeout("webhooks.call", SECOND * 10)).await;
    sleep(SECOND * 60).await;
    for round in 1..=10 {
        store.append_envelopes(&events(HEALTHY + round * 1_000, 5)).unwrap();
        sleep(SECOND * 3 / 2).await;
        assert_eq!(endpoints.healthy(), 5 * round as usize);
    }
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_tenant_that_is_down_does_not_use_up_a_rate() {
    let (store, endpoints) = (MemoryStore::default(), Endpoints::with(Trouble::Unavailable));
    store.append_envelopes(&[events(0, 300), events(HEALTHY, 20)].concat()).unwrap();
    let relay = run(&store, "shop", endpoints.by_tenant().rate("webhooks.call", 2, SECOND)).await;
    sleep(SECOND * 15).await;
    assert_eq!(endpoints.healthy(), 20);
    store.append_envelopes(&events(HEALTHY + 20, 10)).unwrap();
    sleep(SECOND * 8).await;
    relay.stop().await;
    assert_eq!(endpoints.healthy(), 30);
    assert!(endpoints.seen().troubled_calls < 10);
}

#[outbox_tests::test(start_paused = true)]
async fn without_circuit_by_probes_find_the_events_that_can_succeed() {
    for delay in [Duration::ZERO, SECOND * 5] {
        let (store, endpoints) = (MemoryStore::default(), Endpoints::with(Trouble::Unavailable));
        store.append_envelopes(&events(0, 100)).unwrap();
        let relay = run(&store, "shop", endpoints.router()).await;
        sleep(delay).await;
        store.append_envelopes(&events(HEALTHY, 20)).unwrap();
        sleep(SECOND * 35).await;
        relay.stop().await;
        assert!(endpoints.healthy() >= 5, "{delay:?}: {}", endpoints.healthy());
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_relay_whose_only_tenant_is_down_is_blocked_until_another_gets_an_event() {
    let (store, endpoints) = (MemoryStore::default(), Endpoints::with(Trouble::Transient));
    let relay = relay(&store, "shop", endpoints.by_tenant());
    let (health, relay) = (relay.health(), Running::start(relay));
    store.append_envelopes(&events(0, 10)).unwrap();
    until("it is blocked", async || matches!(health.status(), HealthStatus::Blocked { .. })).await;
    store.append_envelopes(&events(HEALTHY, 1)).unwrap();
    until("it works", async || health.is_healthy()).await;
    relay.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn a_panic_while_finding_the_tenant_fails_only_its_event() {
    let (store, endpoints) = (MemoryStore::default(), Endpoints::default());
    store.append_envelopes(&[events(0, 1), events(HEALTHY, 1)].concat()).unwrap();
    let picky = |message: &MessageContext| {
        tenant(message).filter(|tenant| tenant != "0").or_else(|| panic!("no tenant"))
    };
    let report =
        relay(&store, "shop", endpoints.router().circuit_by("webhooks.call", picky)).pass().await.unwrap();
    assert_eq!((report.retried, report.dispatched), (1, 1));
    assert_eq!(store.rows()[0].last_error, Some((outbox_core::ErrorClass::Panic, "no tenant".to_owned())));
}

/// A broker with one destination that has no leader.
struct PartlyDown(MemoryBroker, &'static str);

impl Publisher for PartlyDown {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        if message.destination == self.1 {
            Err(PublishError::unavailable("no leader"))
        } else {
            self.0.publish(message).await
        }
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.0.check(destinations).await
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_destination_that_is_down_holds_up_no_other() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    let publication = Publication::new("broker.steps", PartlyDown(broker.clone(), "0")).event::<Step>();
    let router = Router::builder().publish(publication.to_each(|message| tenant(message).unwrap()));
    store.append_envelopes(&[events(0, 300), events(HEALTHY, 20)].concat()).unwrap();
    let relay = run(&store, "shop", router.circuit_by("broker.steps", tenant)).await;
    sleep(SECOND / 2).await;
    relay.stop().await;
    assert_eq!(broker.messages().len(), 20);
}

#[outbox_tests::test(start_paused = true)]
async fn destinations_that_are_named_after_events_have_their_own_circuits() {
    let (store, broker) = (MemoryStore::default(), MemoryBroker::default());
    let publication = Publication::new("broker.all", PartlyDown(broker.clone(), "orders.order-placed"));
    let router = Router::builder().publish(publication.event::<OrderPlaced>().event::<Step>());
    store.append_envelopes(&placed_many(300)).unwrap();
    let relay = run(&store, "shop", router).await;
    for round in 1..=20 {
        sleep(SECOND * 5).await;
        store
            .append_envelopes(&[placed_many(20), events(HEALTHY + round, 1), placed_many(20)].concat())
            .unwrap();
        outbox_core::wake_relays();
        sleep(SECOND / 2).await;
        assert_eq!(broker.messages().len(), round as usize);
    }
    relay.stop().await;
}
