//! One failing destination of a publication doesn't delay the others.

use super::{
    brokers::{
        amqp::AmqpBroker, aws::SqsBroker, kafka::KafkaBroker, nats::NatsBroker, rabbitmq::RabbitMqBroker,
    },
    conformance::with_destination,
};
use async_nats::jetstream::stream::{Config, DiscardPolicy};
use lapin::types::AMQPValue;
use outbox_core::{
    Envelope, OutboxEvent, Relay, Router, SetupRisk, Status,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::MemoryStore,
};
use outbox_tests::{
    broker::Broker,
    events::{CustomerMoved, OrderNumbered},
    running::{Running, fast},
    wait::until,
};
use serde_json::json;
use std::{
    future::pending,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Appends events for a destination, each with its own key.
fn append(store: &MemoryStore, to: &str, numbers: Range<u32>) {
    let event = |number| {
        Envelope::new(&OrderNumbered { number })
            .unwrap()
            .with_ordering_key(&format!("{to}/{number}"))
            .with_header("to", to)
    };
    store.append_envelopes(&numbers.map(event).collect::<Vec<_>>()).unwrap();
}

fn relay(store: &MemoryStore, publisher: impl Publisher) -> Relay<MemoryStore> {
    let publication = Publication::new("tests.publish", publisher).event::<OrderNumbered>();
    let publication = publication.to_each(|message| message.header("to").unwrap().to_owned());
    Relay::new(store.clone(), Router::builder().publish(publication).build().unwrap())
}

/// Returns how often each published event of a destination was claimed.
fn published(store: &MemoryStore, to: &str) -> Vec<i64> {
    let rows = store.rows().into_iter().filter(|row| row.status == Status::Dispatched);
    rows.filter(|row| row.envelope.headers["to"] == to).map(|row| row.claims).collect()
}

/// `obstruct` creates a destination that takes few messages or none. A healthy event is deep in its backlog.
async fn assert_isolated<B: Broker>(error: &str, obstruct: impl AsyncFnOnce(&B, &str)) {
    with_destination(&format!("{}::{}", module_path!(), B::NAME), async |broker: &B, healthy| {
        let failing = format!("{healthy}_failing");
        broker.delete(&failing).await;
        obstruct(broker, &failing).await;
        let store = MemoryStore::default();
        let running = tokio::spawn(relay(&store, B::publisher(&B::url())).with_config(fast()).run(pending()));
        append(&store, &failing, 0..20);
        let errors = || store.rows().into_iter().filter_map(|row| Some(row.last_error?.1));
        until("the destination fails", async || errors().count() >= 15).await;
        assert!(errors().any(|text| text.contains(error)), "{:?}", errors().next());
        append(&store, &failing, 20..43);
        append(&store, healthy, 0..1);
        append(&store, &failing, 43..200);
        until("the healthy event has a result", async || {
            let row = &store.rows()[43];
            row.status == Status::Dispatched || row.last_error.is_some()
        })
        .await;
        running.abort();
        assert_eq!(published(&store, healthy), [1], "{:?}", store.rows()[43].last_error);
        assert_eq!(broker.receive(healthy).await.len(), 1);
        broker.delete(&failing).await;
    })
    .await;
}

#[tokio::test]
async fn a_full_queue_of_artemis_delays_no_other() {
    assert_isolated("full", async |broker: &AmqpBroker, name| {
        let settings =
            json!({ "maxSizeBytes": 10_000, "pageSizeBytes": 1_000, "addressFullMessagePolicy": "BLOCK" });
        broker.manage("broker", "addAddressSettings", json!([name, settings.to_string()])).await.unwrap();
        broker.create(name).await;
        let filler = Outgoing::new(name, OrderNumbered::NAME, "1".repeat(20_000));
        AmqpBroker::publisher(&AmqpBroker::url()).publish(filler).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_full_queue_of_rabbitmq_delays_no_other() {
    assert_isolated("full", async |broker: &RabbitMqBroker, name| {
        let text = |text: &str| AMQPValue::LongString(text.into());
        let arguments = [
            ("x-queue-type", text("classic")),
            ("x-max-length", AMQPValue::LongInt(1)),
            ("x-overflow", text("reject-publish")),
        ];
        broker.create_with(name, &arguments).await;
    })
    .await;
}

#[tokio::test]
async fn a_full_stream_of_nats_delays_no_other() {
    assert_isolated("maximum messages", async |_: &NatsBroker, name| {
        let context = async_nats::jetstream::new(async_nats::connect(NatsBroker::url()).await.unwrap());
        let config = Config {
            name: name.to_owned(),
            subjects: vec![name.to_owned()],
            max_messages: 1,
            discard: DiscardPolicy::New,
            ..Config::default()
        };
        context.create_stream(config).await.unwrap();
    })
    .await;
}

/// A topic can't be full, and on a single broker it can't lose its leader alone.
#[tokio::test]
async fn a_missing_topic_of_kafka_delays_no_other() {
    assert_isolated("topic", async |_: &KafkaBroker, _| {}).await;
}

#[tokio::test]
async fn a_missing_queue_of_sqs_delays_no_other() {
    assert_isolated("exist", async |_: &SqsBroker, _| {}).await;
}

/// A broker that fails after `delay` for the messages that `fails` selects.
struct Failing {
    fails: Mutex<fn(&Outgoing) -> bool>,
    delay: Duration,
}

fn failing(delay: Duration, fails: fn(&Outgoing) -> bool) -> Arc<Failing> {
    Arc::new(Failing { fails: Mutex::new(fails), delay })
}

impl Publisher for Failing {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        if !self.fails.lock().unwrap()(&message) {
            return Ok(());
        }
        sleep(self.delay).await;
        Err(PublishError::unavailable("it is full"))
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

#[tokio::test(start_paused = true)]
async fn several_destinations_that_hang_delay_another_for_seconds() {
    let store = MemoryStore::default();
    for to in ["a", "b", "c", "d", "e"] {
        append(&store, to, 0..100);
    }
    append(&store, "healthy", 0..1);
    let running =
        Running::start(relay(&store, failing(SECOND * 19, |message| message.destination != "healthy")));
    sleep(SECOND * 15).await;
    assert_eq!(published(&store, "healthy"), [1]);
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn destinations_that_are_named_after_events_have_their_own_circuits() {
    let store = MemoryStore::default();
    let broker = failing(SECOND * 12, |message| message.destination == OrderNumbered::EVENT_TYPE);
    let publication =
        Publication::new("tests.publish", broker).event::<OrderNumbered>().event::<CustomerMoved>();
    let running =
        Running::start(Relay::new(store.clone(), Router::builder().publish(publication).build().unwrap()));
    for round in 0..5 {
        append(&store, "full", round * 200..round * 200 + 105);
        let healthy = Envelope::new(&CustomerMoved { customer_id: round.into() }).unwrap();
        store.append_envelopes(&[healthy.with_header("to", "healthy")]).unwrap();
        append(&store, "full", round * 200 + 105..round * 200 + 200);
        sleep(SECOND * 15).await;
    }
    assert_eq!(published(&store, "healthy"), [1; 5]);
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_failing_key_does_not_delay_the_other_keys_of_its_destination() {
    for interval in [SECOND / 2, SECOND * 20] {
        let store = MemoryStore::default();
        let broker = failing(Duration::ZERO, |message| message.text() == r#"{"number":1}"#);
        let running = Running::start(relay(&store, broker));
        for number in 0..30 {
            append(&store, "a", number..number + 1);
            sleep(interval).await;
        }
        running.stop().await;
        let claims = published(&store, "a");
        assert_ne!(store.rows()[1].status, Status::Dispatched);
        // After a quiet time, an event that closely follows the failing one waits for the next probe.
        let allowed = if interval < SECOND { 0 } else { 6 };
        assert!(
            claims.iter().filter(|claims| **claims == 1).count() + allowed >= 29,
            "{interval:?}: {claims:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_all_destinations_shows_in_the_health_and_uses_no_attempts() {
    let store = MemoryStore::default();
    let broker = failing(Duration::ZERO, |message| message.destination != "first");
    let relay = relay(&store, broker.clone());
    let health = relay.health();
    let running = Running::start(relay);
    append(&store, "first", 0..1);
    sleep(SECOND).await;
    for to in 0..20 {
        append(&store, &to.to_string(), 0..20);
    }
    sleep(SECOND * 20).await;
    assert!(!health.is_healthy());
    sleep(SECOND * 300).await;
    *broker.fails.lock().unwrap() = |_| false;
    sleep(SECOND * 100).await;
    assert!(store.rows().iter().all(|row| row.status == Status::Dispatched && row.attempts == 1));
    assert!(health.is_healthy());
    running.stop().await;
}
