//! Compares publishing to a broker with an empty handler, and with the broker's client alone.
//!
//! The argument is the URL of the broker. It begins with `nats://`, `amqp://` for RabbitMQ, `artemis://` or `kafka://`. The
//! broker's destination `bench` is emptied.

mod brokers;

use crate::{Size, medians};
use brokers::{Artemis, Broker, Kafka, Nats, RabbitMq};
use outbox_benches::{Backlog, connect, drain, drain_to, fill, raw::rate};
use outbox_core::{
    Router, SetupRisk,
    publish::{Outgoing, Publication, PublishError, Publisher},
};
use std::{collections::VecDeque, time::Instant};

/// Counts confirmed messages.
struct Counted<P> {
    publisher: P,
    count: Box<dyn Fn() + Send + Sync>,
}

impl<P: Publisher> Publisher for Counted<P> {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        self.publisher.publish(message).await?;
        (self.count)();
        Ok(())
    }

    fn keeps_order(&self) -> bool {
        self.publisher.keeps_order()
    }

    async fn publish_in_order(&self, messages: Vec<Outgoing>) -> usize {
        let confirmed = self.publisher.publish_in_order(messages).await;
        (0..confirmed).for_each(|_| (self.count)());
        confirmed
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        self.publisher.check(destinations).await
    }
}

/// Sends payloads of the same size, without the attributes of an event. At most 400 lack a confirmation: as many as a relay
/// claims at once.
async fn client_alone(broker: &impl Broker, rows: usize) -> f64 {
    let payload = "x".repeat(100);
    let started = Instant::now();
    let mut open = VecDeque::new();
    for _ in 0..rows {
        if open.len() == 400 {
            open.pop_front().expect("a message").await;
        }
        open.push_back(Box::pin(broker.send(&payload).await));
    }
    for left in open {
        left.await;
    }
    rate(rows, started.elapsed())
}

/// Publishes all events and counts them.
fn router(publisher: impl Publisher, count: Box<dyn Fn() + Send + Sync>, is_independent: bool) -> Router {
    let publisher = Counted { publisher, count };
    let publication = Publication::new("bench.publish", publisher).events("bench.*").to("bench");
    let router = Router::builder().publish(publication);
    if is_independent { router.independent("*") } else { router }.build().expect("a router")
}

async fn compare<B: Broker>(database: &str, url: &str, size: Size) {
    let (db, broker) = (connect(database).await, B::connect(url).await);
    println!(
        "| events | empty handler | client alone | published | relative to the handler | independent | relative to the handler |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: |");
    for backlog in [Backlog::Unordered, Backlog::Keys(1_000), Backlog::Keys(1)] {
        let rows = size.of(if backlog == Backlog::Keys(1) { 2_000 } else { 20_000 });
        let mut rounds = Vec::new();
        for _ in 0..size.rounds {
            broker.reset().await;
            let alone = client_alone(&broker, rows).await;
            fill(&db, backlog, rows).await;
            let empty = drain(&db, 1, rows).await;
            let publish = async |is_independent| {
                fill(&db, backlog, rows).await;
                drain_to(&db, 1, rows, |count| router(broker.publisher(), count, is_independent)).await
            };
            let (ordinary, independent) = (publish(false).await, publish(true).await);
            rounds.push([empty, alone, ordinary, ordinary / empty, independent, independent / empty]);
        }
        let [empty, alone, ordinary, ordinary_ratio, independent, independent_ratio] = medians(&rounds);
        println!(
            "| {} | {empty:.0} | {alone:.0} | {ordinary:.0} | {ordinary_ratio:.2} | {independent:.0} | {independent_ratio:.2} |",
            backlog.name()
        );
    }
}

pub(crate) async fn run(database: &str, url: &str, size: Size) {
    match url.split_once("://") {
        Some(("nats", _)) => compare::<Nats>(database, url, size).await,
        Some(("amqp", _)) => compare::<RabbitMq>(database, url, size).await,
        Some(("artemis", rest)) => compare::<Artemis>(database, &format!("amqp://{rest}"), size).await,
        Some(("kafka", brokers)) => compare::<Kafka>(database, brokers, size).await,
        _ => panic!("the URL of the broker must begin with nats://, amqp://, artemis:// or kafka://"),
    }
}
