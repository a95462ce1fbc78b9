//! Several messages of a key under way.

use super::brokers::kafka::KafkaBroker;
use outbox_core::{
    Envelope, HandlerError, OutboxEvent, Relay, Router, RouterBuilder, SetupRisk, Status,
    publish::{Outgoing, Publication, PublishError, Publisher},
    testing::MemoryStore,
};
use outbox_kafka::Kafka;
use outbox_tests::{broker::Broker, database::unique_name, events::OrderNumbered, proxy::Proxy};
use std::{
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
    time::Duration,
};

/// Confirms so many messages of a run, and notes the numbers of each call.
#[derive(Clone, Default)]
struct Scripted {
    confirms: usize,
    calls: Arc<Mutex<Vec<Vec<u32>>>>,
}

fn number(payload: &[u8]) -> u32 {
    serde_json::from_slice::<OrderNumbered>(payload).unwrap().number
}

impl Publisher for Scripted {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.calls.lock().unwrap().push(vec![number(&message.payload)]);
        Ok(())
    }

    fn keeps_order(&self) -> bool {
        true
    }

    async fn publish_in_order(&self, messages: Vec<Outgoing>) -> usize {
        self.calls.lock().unwrap().push(messages.iter().map(|message| number(&message.payload)).collect());
        self.confirms
    }

    async fn check(&self, _: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        Ok(Vec::new())
    }
}

fn of_one_key(events: u32) -> Vec<Envelope> {
    (0..events)
        .map(|number| Envelope::new(&OrderNumbered { number }).unwrap().with_ordering_key("k"))
        .collect()
}

fn publication<P: Publisher>(publisher: P) -> Publication<P> {
    Publication::new("tests.broker", publisher).event::<OrderNumbered>()
}

async fn pass(events: &[Envelope], router: RouterBuilder) -> MemoryStore {
    let store = MemoryStore::default();
    store.append_envelopes(events).unwrap();
    Relay::new(store.clone(), router.build().unwrap()).pass().await.unwrap();
    store
}

/// The calls of a publisher for ten events of a key.
async fn calls(
    confirms: usize,
    router: impl FnOnce(Publication<Scripted>) -> RouterBuilder,
) -> Vec<Vec<u32>> {
    let publisher = Scripted { confirms, ..Scripted::default() };
    let store = pass(&of_one_key(10), router(publication(publisher.clone()))).await;
    assert!(store.rows().iter().all(|row| row.status == Status::Dispatched));
    publisher.calls.lock().unwrap().clone()
}

fn singly(numbers: std::ops::Range<u32>) -> Vec<Vec<u32>> {
    numbers.map(|number| vec![number]).collect()
}

#[tokio::test]
async fn messages_of_a_run_that_are_not_confirmed_are_published_one_by_one() {
    let all = vec![(0..10).collect::<Vec<_>>()];
    for confirms in [0, 4, 10] {
        let expected = [all.clone(), singly(confirms..10)].concat();
        assert_eq!(
            calls(confirms as usize, |publication| Router::builder().publish(publication)).await,
            expected
        );
    }
}

/// A broker keeps no order between partitions.
#[tokio::test]
async fn a_run_ends_at_another_key_or_destination() {
    let expected = [vec![(0..3).collect::<Vec<_>>()], singly(3..10)].concat();
    let name = |cx: &outbox_core::MessageContext| (number(cx.payload().as_bytes()) == 3).to_string();
    assert_eq!(calls(10, |all| Router::builder().publish(all.to_each(name))).await, expected);
    assert_eq!(calls(10, |all| Router::builder().publish(all.key(move |cx| Some(name(cx))))).await, expected);
    assert_eq!(calls(10, |all| Router::builder().publish(all.key(|_| None))).await, singly(0..10));
}

#[tokio::test]
async fn events_with_a_handler_or_a_rate_are_published_one_by_one() {
    let handler = async |_: OrderNumbered| Ok::<(), HandlerError>(());
    assert_eq!(
        calls(10, |all| Router::builder().publish(all).on("tests.handle", handler)).await,
        singly(0..10)
    );
    let rated = |all| Router::builder().publish(all).rate("tests.broker", 100_000, Duration::from_secs(1));
    assert_eq!(calls(10, rated).await, singly(0..10));
}

async fn topic(test: &str) -> (KafkaBroker, String) {
    let (broker, topic) = (KafkaBroker::connect(&KafkaBroker::url()).await, unique_name(test));
    broker.delete(&topic).await;
    broker.create_with(&topic, 3, &[("max.message.bytes", "5000")]).await;
    (broker, topic)
}

async fn stored(broker: &KafkaBroker, topic: &str) -> Vec<u32> {
    broker.receive(topic).await.iter().map(|message| number(message.payload.as_bytes())).collect()
}

fn messages(topic: &str, numbers: std::ops::Range<u32>) -> Vec<Outgoing> {
    let message = |number| {
        let mut message = Outgoing::new(topic, OrderNumbered::NAME, format!("{{\"number\":{number}}}"));
        message.key = Some("k".to_owned());
        message.attributes.insert("partitionkey", "k".to_owned());
        message
    };
    numbers.map(message).collect()
}

/// Each message has its own batch, so that the broker refuses just one.
fn unbatched(url: &str) -> Kafka {
    Kafka::with_settings(url, &[("batch.num.messages", "1")]).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_passes_one_that_kafka_refuses() {
    for refused in [0, 1, 20] {
        let (broker, topic) = topic(&format!("publish::runs::refused{refused}")).await;
        let mut events = of_one_key(50);
        events[refused as usize].payload += &" ".repeat(6_000);
        let publication = publication(unbatched(&KafkaBroker::url())).to(&topic);
        let store = pass(&events, Router::builder().publish(publication)).await;
        assert_eq!(stored(&broker, &topic).await, (0..refused).collect::<Vec<_>>());
        assert_eq!(store.rows()[refused as usize].status, Status::Dead);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_run_is_not_sent_when_kafka_is_back() {
    let (broker, topic) = topic("publish::runs::dropped").await;
    let proxy = Proxy::before(&KafkaBroker::url()).await;
    let kafka = unbatched(&proxy.url);
    assert_eq!(kafka.publish_in_order(messages(&topic, 0..30)).await, 30);
    proxy.cut();
    let sending = kafka.publish_in_order(messages(&topic, 30..60));
    assert!(tokio::time::timeout(Duration::from_millis(100), sending).await.is_err());
    assert!(!kafka.keeps_order(), "its producer is discarded");
    proxy.fix();
    kafka.publish(messages(&topic, 99..100).remove(0)).await.unwrap();
    assert_eq!(stored(&broker, &topic).await, (0..30).chain([99]).collect::<Vec<_>>());
}

/// The client's own threads go on while the task of the run doesn't.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_passes_a_refused_one_while_the_relay_is_slow() {
    let (broker, topic) = topic("publish::runs::slow").await;
    let (kafka, mut run) = (unbatched(&KafkaBroker::url()), messages(&topic, 1..30));
    assert_eq!(kafka.publish_in_order(messages(&topic, 0..1)).await, 1);
    run[9].payload.resize(6_000, b' ');
    let mut sending = std::pin::pin!(kafka.publish_in_order(run));
    let confirmed = loop {
        match sending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(confirmed) => break confirmed,
            Poll::Pending => tokio::time::sleep(Duration::from_secs(2)).await,
        }
    };
    assert_eq!((confirmed, stored(&broker, &topic).await), (9, (0..10).collect::<Vec<_>>()));
}
