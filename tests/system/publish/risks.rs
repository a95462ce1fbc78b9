//! Each way to run a relay refuses the same risks, and nothing is delivered before its checks have passed.

use outbox_core::{
    Envelope, HandlerError, HealthStatus, OutboxEvent, Relay, RelayError, RiskSeverity, Router,
    RouterBuilder, SetupRisk, SetupRisks, StoreErrorKind,
    consume::{Consumer, ConsumerError},
    publish::{Order, Outgoing, Publication, PublishError, Publisher},
    testing::{MemoryBroker, MemoryStore, TestRelay},
};
use outbox_seaorm::{SeaOrmStore, StartError, StartOptions};
use outbox_tests::{
    database::connect,
    interposed::{Asked, Interposed},
    wait::until,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    future::ready,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::sleep;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "risks.packed", version = 1)]
struct Packed {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "risks.sent", version = 1)]
struct Sent {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "risks.noted", version = 1, ordering = none)]
struct Noted {}

/// A broker that has to be queried for its order.
#[derive(Clone, Default)]
struct Streams {
    broker: MemoryBroker,
    /// `None` while the broker doesn't report it.
    order: Arc<Mutex<Option<Order>>>,
}

impl Streams {
    fn separate() -> Option<Order> {
        Order::of_each(&["packed".to_owned(), "sent".to_owned()]).into()
    }

    fn parcels(&self) -> Publication<Self> {
        Publication::new("broker.parcels", self.clone()).event::<Packed>().event::<Sent>()
    }
}

impl Publisher for Streams {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.broker.publish(message).await
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }

    async fn order_of(&self, _: &[String]) -> Result<Order, PublishError> {
        self.order.lock().unwrap().clone().ok_or_else(|| PublishError::unavailable("no leader"))
    }
}

fn ids(risks: &SetupRisks) -> Vec<String> {
    risks.risks().iter().map(|risk| format!("{}:{}", risk.code(), risk.subject())).collect()
}

/// Returns the risks for which `start` refuses a router, after asserting that all other ways agree.
async fn refused(add: impl Fn(RouterBuilder) -> RouterBuilder) -> Vec<String> {
    let db = connect("sqlite::memory:", 1).await;
    let of_start = match StartOptions::new().router(|router| add(router.discover_only([]))).start(&db).await {
        Ok(started) => started.shutdown().await.map(|()| Vec::new()).unwrap(),
        Err(StartError::Risks(risks)) => ids(&risks),
        Err(error) => panic!("{error}"),
    };
    let router = || add(Router::builder().discover_only([])).build().unwrap();
    let relay = || Relay::new(SeaOrmStore::new(db.clone()), router());
    for result in [relay().run(ready(())).await, relay().pass().await.map(drop)] {
        match result {
            Err(RelayError::Risks(risks)) => assert_eq!(ids(&risks), of_start),
            other => assert!(other.is_ok() && of_start.is_empty(), "{other:?}"),
        }
    }
    let source = MemoryBroker::default().subscribe("shop", "parcels");
    match Consumer::new(source, MemoryStore::default(), router()).run(ready(())).await {
        Err(ConsumerError::Risks(risks)) => assert_eq!(ids(&risks), of_start),
        other => assert!(other.is_ok() && of_start.is_empty(), "{other:?}"),
    }
    let mut test_relay = TestRelay::new(MemoryStore::default(), router());
    assert_eq!(tokio::spawn(async move { test_relay.pass().await }).await.is_ok(), of_start.is_empty());
    of_start
}

#[outbox_tests::test]
async fn a_relay_a_consumer_and_the_test_kit_refuse_what_a_start_refuses() {
    let streams = Streams::default();
    *streams.order.lock().unwrap() = Streams::separate();
    let add = |router: RouterBuilder| router.publish(streams.parcels());
    assert_eq!(refused(add).await, ["publication-order:broker.parcels"]);
    assert_eq!(refused(|router| add(router).accept_risk("publication-order:broker.*")).await, [""; 0]);

    let mistyped = add(Router::builder()).accept_risk("publication-order").build().unwrap();
    let error = Relay::new(MemoryStore::default(), mistyped).pass().await.unwrap_err().to_string();
    assert!(error.contains("needs the code and the subject"), "{error}");
}

#[outbox_tests::test]
async fn two_publications_of_one_key_to_one_destination_are_refused_if_one_can_overtake() {
    let packed = || Publication::new("a.packed", MemoryBroker::default()).event::<Packed>().to("parcels");
    let sent = || Publication::new("b.sent", MemoryBroker::default()).event::<Sent>().to("parcels");
    let both = |router: RouterBuilder| router.publish(packed()).publish(sent());
    let overtaking = |router| both(router).independent("b.sent");
    assert_eq!(refused(overtaking).await, ["publication-order:a.packed", "publication-order:b.sent"]);
    assert_eq!(refused(|router| overtaking(router).accept_risk("publication-order:b.sent")).await, [""; 0]);
    assert_eq!(refused(both).await, [""; 0]);
    assert_eq!(
        refused(|router| router.publish(packed()).publish(sent().to("other")).independent("*")).await,
        [""; 0]
    );

    let on_other_broker = Publication::new("b.sent", Streams::default()).event::<Sent>().to("parcels");
    let options = StartOptions::new().router(|router| {
        router.discover_only([]).publish(packed()).publish(on_other_broker).independent("*")
    });
    let warnings = options.warnings(&connect("sqlite::memory:", 1).await).await.unwrap();
    assert_eq!(warnings.iter().map(SetupRisk::severity).collect::<Vec<_>>(), [RiskSeverity::Warning; 2]);
}

/// Returns a router whose handler counts its calls.
fn counting(calls: &Arc<AtomicUsize>) -> RouterBuilder {
    let calls = calls.clone();
    Router::builder().discover_only([]).on("notes.count", move |_: Noted| {
        calls.fetch_add(1, SeqCst);
        ready(Ok::<_, HandlerError>(()))
    })
}

fn with_a_note() -> MemoryStore {
    let store = MemoryStore::default();
    store.append_envelopes(&[Envelope::new(&Noted {}).unwrap()]).unwrap();
    store
}

#[outbox_tests::test(start_paused = true)]
async fn a_broker_that_has_not_reported_its_order_delays_only_its_publication() {
    let (streams, calls, store) = (Streams::default(), Arc::default(), with_a_note());
    let keyed = |envelope: Envelope| envelope.with_ordering_key("1");
    store
        .append_envelopes(
            &[Envelope::new(&Packed {}), Envelope::new(&Sent {})].map(|each| keyed(each.unwrap())),
        )
        .unwrap();
    let router = counting(&calls).publish(streams.parcels()).build().unwrap();
    let relay = Relay::new(store.clone(), router).spawn().await.unwrap();
    for (order, reason) in [(None, "no leader"), (Streams::separate(), "publication-order:broker.parcels")] {
        *streams.order.lock().unwrap() = order;
        sleep(Duration::from_mins(3)).await;
        let errors: Vec<_> = store.rows().into_iter().filter_map(|row| row.last_error).collect();
        assert!(errors.iter().any(|(_, text)| text.contains(reason)), "{errors:?}");
        assert_eq!((streams.broker.messages().len(), calls.load(SeqCst)), (0, 1));
    }
    *streams.order.lock().unwrap() = Some(Order::KEPT);
    sleep(Duration::from_mins(3)).await;
    assert_eq!(streams.broker.messages().len(), 2);
    relay.shutdown().await.unwrap();
}

#[outbox_tests::test(start_paused = true)]
async fn a_check_that_never_ends_delays_the_first_claim_by_a_minute() {
    let calls = Arc::default();
    let store = Interposed::without_answers(with_a_note(), |asked| matches!(asked, Asked::Risks));
    let relay = Relay::new(store, counting(&calls).build().unwrap()).spawn().await.unwrap();
    sleep(Duration::from_secs(45)).await;
    assert_eq!(calls.load(SeqCst), 0);
    assert!(
        matches!(relay.health().status(), HealthStatus::Failing { error, .. } if error.contains("weren't checked"))
    );
    sleep(Duration::from_secs(15)).await;
    assert_eq!(calls.load(SeqCst), 1);
    relay.shutdown().await.unwrap();
}

#[outbox_tests::test(start_paused = true)]
async fn a_risk_that_is_found_after_the_start_prevents_the_first_claim_until_it_is_gone() {
    let (calls, is_down, risks) =
        (Arc::default(), Arc::new(AtomicBool::new(true)), Arc::new(Mutex::new(Vec::new())));
    let risk = SetupRisk::new("table-unsafe", "outbox", "it is unlogged", "log it");
    let fails = is_down.clone();
    let store = Interposed::new(with_a_note(), move |asked| {
        (matches!(asked, Asked::Risks) && fails.load(SeqCst)).then_some(StoreErrorKind::Unavailable)
    });
    let relay =
        Relay::new(store.with_risks(risks.clone()), counting(&calls).build().unwrap()).spawn().await.unwrap();
    let is_reported = || matches!(relay.health().status(), HealthStatus::Failing { error, .. } if error.contains("table-unsafe:outbox"));
    risks.lock().unwrap().push(risk.clone());
    is_down.store(false, SeqCst);
    sleep(Duration::from_mins(5)).await;
    assert!(is_reported() && calls.load(SeqCst) == 0);
    risks.lock().unwrap().clear();
    sleep(Duration::from_secs(11)).await;
    until("the event is handled", async || calls.load(SeqCst) == 1).await;
    assert!(relay.health().is_healthy());
    risks.lock().unwrap().push(risk);
    sleep(Duration::from_mins(2)).await;
    assert!(is_reported());
    relay.shutdown().await.unwrap();
}
