//! Tests that every publisher must pass, with a real broker.

use crate::{
    broker::{Broker, Received},
    events::OrderNumbered,
    proxy::Proxy,
    receiving::in_any_order,
    running::{Running, fast},
    wait::until,
};
use outbox_core::{
    Envelope, OutboxEvent, Relay, Router, Status,
    publish::{Outgoing, PUBLISH_TIMEOUT, Publication, PublishError, Publisher},
    testing::{MemoryStore, TestRelay},
};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

fn numbered(number: u32, order: u32) -> Envelope {
    Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &order.to_string())
}

fn message(destination: &str, payload: impl Into<Vec<u8>>) -> Outgoing {
    let mut message = Outgoing::new(destination, OrderNumbered::NAME, payload);
    message.attributes.insert("id", message.message_id.to_string());
    message
}

fn router<P: Publisher>(publisher: P, destination: &str) -> Router {
    let publication = Publication::new("tests.publish", publisher).events("orders.*").to(destination);
    in_any_order().publish(publication).build().unwrap()
}

/// Publishes messages at the same time.
async fn publish_all<P: Publisher + Clone>(
    publisher: &P,
    messages: Vec<Outgoing>,
) -> Vec<Result<(), PublishError>> {
    let publish = |message| {
        let publisher = publisher.clone();
        // The relay cuts off a publisher that doesn't answer by then. The publisher is polled before the limit, so a delay of
        // this task can't make it late.
        tokio::spawn(async move { timeout(PUBLISH_TIMEOUT, publisher.publish(message)).await })
    };
    let running: Vec<_> = messages.into_iter().map(publish).collect();
    let mut results = Vec::new();
    for publishing in running {
        results.push(publishing.await.unwrap().expect("the publisher answers in time"));
    }
    results
}

/// Consumers receive the stored payload and everything that describes the event.
pub async fn a_consumer_receives_a_cloud_event<B: Broker>(broker: &B, destination: &str) {
    let event = numbered(7, 42).with_header("tenant", "acme").with_correlation_id("conversation");
    let store = MemoryStore::default();
    store.append_envelopes(std::slice::from_ref(&event)).unwrap();
    let router = router(B::publisher(&B::url()), destination);
    TestRelay::new(store, router).drain().await.assert_all_dispatched();
    let [received] = broker.receive(destination).await.try_into().unwrap();
    let Received { attributes, headers, content_type, payload, .. } = received;
    let expected = [
        ("id", &*event.message_id.to_string()),
        ("type", "orders.order-numbered.v1"),
        ("subject", "order/42"),
        ("partitionkey", "order/42"),
        ("correlationid", "conversation"),
        ("specversion", "1.0"),
    ];
    for (name, value) in expected {
        assert_eq!(attributes.get(name).map(String::as_str), Some(value), "{name}");
    }
    assert_eq!(headers.get("tenant").map(String::as_str), Some("acme"));
    assert_eq!((&*content_type, &payload), ("application/json", &event.payload));
}

/// One message that the broker refuses doesn't change the answers of the others.
pub async fn only_a_message_that_is_too_large_is_rejected<B: Broker>(broker: &B, destination: &str) {
    let publisher = B::publisher(&B::url());
    let mut messages: Vec<_> = (0..50).map(|number| message(destination, number.to_string())).collect();
    messages[20].payload = vec![b'1'; B::TOO_LARGE];
    for (number, result) in publish_all(&publisher, messages).await.into_iter().enumerate() {
        match result {
            Err(PublishError::Rejected(error)) if number == 20 => {
                let error = error.to_string();
                assert!(error.contains(&B::TOO_LARGE.to_string()) && error.contains("accepts"), "{error}");
            }
            result => assert!(result.is_ok() && number != 20, "{number}: {result:?}"),
        }
    }
    let payloads: BTreeSet<u32> =
        broker.receive(destination).await.iter().map(|received| received.payload.parse().unwrap()).collect();
    assert!(payloads.into_iter().eq((0..50).filter(|number| *number != 20)));
}

/// A missing destination is reported at the start. Later, its messages wait, and others are published.
pub async fn a_missing_destination_delays_only_its_own_messages<B: Broker>(broker: &B, destination: &str) {
    let missing = format!("{destination}_missing");
    broker.delete(&missing).await;
    let publisher = B::publisher(&B::url());
    let problems = publisher.check(&[destination.to_owned(), missing.clone()]).await.unwrap();
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!((problem.code(), problem.subject()), ("destination-missing", &*missing));
    assert_eq!(problem.severity(), outbox_core::RiskSeverity::Fatal);
    assert!(problem.fix().contains(B::REMEDY), "{problem}");

    let messages = (0..20)
        .map(|number| message(if number % 2 == 0 { destination } else { &missing }, number.to_string()));
    let messages: Vec<_> = messages.collect();
    for (number, result) in publish_all(&publisher, messages.clone()).await.into_iter().enumerate() {
        match result {
            Err(PublishError::NoDestination(_)) if number % 2 == 1 => {}
            result => assert!(result.is_ok() && number % 2 == 0, "{number}: {result:?}"),
        }
    }
    broker.create(&missing).await;
    until("the new destination accepts messages", || async {
        publisher.publish(messages[1].clone()).await.is_ok()
    })
    .await;
    broker.delete(&missing).await;
}

/// Two relays publish events of several keys, while connections break again and again.
pub async fn events_of_a_key_stay_in_order_through_outages<B: Broker>(broker: &B, destination: &str) {
    let proxy = Proxy::before(&B::url()).await;
    let outage = async |is_over: bool| if is_over { proxy.fix() } else { proxy.cut() };
    let events = publish_through_outages::<B>(&proxy.url, destination, 2, outage).await;
    assert_in_order(&events, broker.receive(destination).await);
}

/// Publishes events of several keys with two relays and a backlog, through some outages. `outage` begins one, or ends it if
/// its argument is true. Returns the events. `OUTBOX_TEST_BACKLOG` sets their number for each outage.
pub async fn publish_through_outages<B: Broker>(
    url: &str,
    destination: &str,
    outages: u32,
    mut outage: impl AsyncFnMut(bool),
) -> Vec<Envelope> {
    let store = MemoryStore::default();
    let backlog: u32 = std::env::var("OUTBOX_TEST_BACKLOG").map_or(200, |events| events.parse().unwrap());
    let size = backlog as usize;
    let events: Vec<_> = (0..outages * backlog).map(|number| numbered(number, number % 4)).collect();
    let relays = [1, 2].map(|_| {
        let router = router(B::publisher(url), destination);
        Running::start(Relay::new(store.clone(), router).with_config(fast()))
    });
    let dispatched = || store.rows().iter().filter(|row| row.status == Status::Dispatched).count();
    for (round, events) in events.chunks(size).enumerate() {
        store.append_envelopes(&events[..size / 2]).unwrap();
        until("some are published", || async { dispatched() >= round * size + size / 10 }).await;
        outage(false).await;
        store.append_envelopes(&events[size / 2..]).unwrap();
        until("the relays have noticed it", || async {
            store.rows().iter().any(|row| row.status == Status::Pending && row.last_error.is_some())
        })
        .await;
        outage(true).await;
    }
    until("all are published", || async { dispatched() == events.len() }).await;
    for relay in relays {
        relay.stop().await;
    }
    assert!(store.rows().iter().all(|row| row.attempts == 1), "an outage uses no attempts");
    events
}

/// Each event arrived, the first copies of a key are in order, and copies have the same id.
pub fn assert_in_order(events: &[Envelope], received: Vec<Received>) {
    let (mut seen, mut keys) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
    for message in received {
        if seen.insert(message.id().to_owned()) {
            let key = message.attributes["partitionkey"].clone();
            keys.entry(key).or_default().push((message.id().to_owned(), message.partition, message.payload));
        }
    }
    assert_eq!(seen.len(), events.len());
    for (key, messages) in keys {
        let expected = events.iter().filter(|event| event.ordering_key.as_deref() == Some(&*key));
        let expected =
            expected.map(|event| (event.message_id.to_string(), messages[0].1, event.payload.clone()));
        assert_eq!(messages, expected.collect::<Vec<_>>(), "{key}");
    }
}

/// The server receives messages, but its answers are lost.
pub async fn without_confirmations_a_publisher_gives_up_in_time<B: Broker>(broker: &B, destination: &str) {
    let proxy = Proxy::before(&B::url()).await;
    let publisher = B::publisher(&proxy.url);
    publisher.publish(message(destination, "0")).await.unwrap();
    proxy.lose_answers();
    let messages: Vec<_> = (1..=20).map(|number| message(destination, number.to_string())).collect();
    for result in publish_all(&publisher, messages.clone()).await {
        assert!(matches!(result, Err(PublishError::Unavailable(_))), "{result:?}");
    }
    proxy.fix();
    for message in &messages {
        until("the message is published again", || async {
            publisher.publish(message.clone()).await.is_ok()
        })
        .await;
    }
    let received = broker.receive(destination).await;
    let ids: BTreeSet<_> = received.iter().map(Received::id).collect();
    assert_eq!(ids.len(), 21, "copies have the same id");
}
