//! Compares a consumer, which stores and handles messages, with the subscription alone, which only receives and
//! acknowledges them.
//!
//! The argument is the URL of the broker. It begins with `nats://`, `amqp://` or `kafka://`.

use crate::{Size, medians};
use outbox_benches::{Backlog, OrderPlaced, connect, fill, raw::rate};
use outbox_core::{
    HandlerError, OutboxEvent, Router,
    consume::{Consumer, Positions, Source},
    observe::Observed,
    publish::{Outgoing, Publisher},
};
use outbox_seaorm::SeaOrmStore;
use sea_orm::DatabaseConnection;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio::{sync::Notify, task::JoinSet};

async fn publish<P: Publisher + Clone>(publisher: &P, destination: &str, messages: usize) {
    let problems = publisher.check(&[destination.to_owned()]).await.expect("an answer");
    assert!(problems.is_empty(), "{problems:?}");
    let mut running = JoinSet::new();
    for number in 0..messages {
        if running.len() == 400 {
            running.join_next().await;
        }
        let payload = serde_json::to_string(&OrderPlaced::numbered(number as u64)).expect("JSON");
        let mut message = Outgoing::new(destination, OrderPlaced::NAME, payload);
        let attributes = [("id", message.message_id.to_string()), ("type", OrderPlaced::NAME.to_string())];
        message.attributes.extend(attributes);
        let publisher = publisher.clone();
        running.spawn(async move { publisher.publish(message).await.expect("a confirmation") });
    }
    running.join_all().await;
}

/// Creates what the subscription needs in the broker, so that it gets the next messages.
async fn connected<S: Source>(mut source: S) -> S {
    source.connect(&Positions::new()).await.expect("a subscription");
    source.disconnect().await;
    source
}

async fn receive_alone(mut source: impl Source, messages: usize) -> f64 {
    let (started, mut received) = (Instant::now(), 0);
    source.connect(&Positions::new()).await.expect("a subscription");
    while received < messages {
        received += source.receive(500).await.expect("messages").len();
        source.acknowledge().await.expect("an acknowledgement");
    }
    rate(messages, started.elapsed())
}

/// The rates at which messages were stored and handled.
async fn consume(source: impl Source, db: &DatabaseConnection, messages: usize) -> (f64, f64) {
    let (handled, done) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
    let count = { (handled.clone(), done.clone()) };
    let handle = move |_: OrderPlaced| {
        if count.0.fetch_add(1, Relaxed) + 1 == messages {
            count.1.notify_one();
        }
        async { Ok::<(), HandlerError>(()) }
    };
    let router = Router::builder().on("bench.nothing", handle).build().expect("a router");
    let (started, stored) = (Instant::now(), Arc::new(Mutex::new((0, 0.0))));
    let storing = stored.clone();
    let observe = move |observed: &Observed<'_>| {
        if let Observed::Received { stored, .. } = observed {
            let mut state = storing.lock().expect("no panic");
            state.0 += stored;
            state.1 = rate(messages, started.elapsed());
        }
    };
    let consumer = Consumer::new(source, SeaOrmStore::new(db.clone()), router);
    consumer
        .relay(|relay| relay.observe(observe))
        .run(async { done.notified().await })
        .await
        .expect("no error");
    let (count, stored) = *stored.lock().expect("no panic");
    assert_eq!(count, messages as u64);
    (stored, rate(messages, started.elapsed()))
}

async fn compare<P: Publisher + Clone, S: Source>(
    database: &str,
    publisher: P,
    subscribe: impl Fn(&str) -> S,
    size: Size,
) {
    let (db, messages, mut rounds) = (connect(database).await, size.of(20_000), Vec::new());
    for round in 0..size.rounds {
        let name = format!("bench-{}-{round}", std::process::id());
        let alone = format!("{name}-alone");
        let (source_alone, source) = (connected(subscribe(&alone)).await, connected(subscribe(&name)).await);
        publish(&publisher, &alone, messages).await;
        publish(&publisher, &name, messages).await;
        fill(&db, Backlog::Unordered, 0).await;
        let received = receive_alone(source_alone, messages).await;
        let (stored, handled) = consume(source, &db, messages).await;
        rounds.push([received, stored, handled]);
    }
    let [received, stored, handled] = medians(&rounds);
    println!("| received alone | stored | handled |\n| ---: | ---: | ---: |");
    println!("| {received:.0} | {stored:.0} | {handled:.0} |");
}

pub(crate) async fn run(database: &str, url: &str, size: Size) {
    match url.split_once("://") {
        Some(("nats", _)) => {
            let nats = outbox_nats::Nats::new(url).expect("an address").declare();
            Box::pin(compare(database, nats.clone(), |name| nats.subscribe("bench", name), size)).await;
        }
        Some(("amqp", _)) => {
            let rabbitmq = outbox_rabbitmq::RabbitMq::new(url).expect("an address").declare();
            compare(database, rabbitmq.clone(), |name| rabbitmq.subscribe(name).declare(name), size).await;
        }
        Some(("kafka", brokers)) => {
            let kafka = outbox_kafka::Kafka::new(brokers).expect("an address").declare();
            compare(database, kafka.clone(), |name| kafka.subscribe(name, [name]), size).await;
        }
        _ => panic!("the URL of the broker must begin with nats://, amqp:// or kafka://"),
    }
}
