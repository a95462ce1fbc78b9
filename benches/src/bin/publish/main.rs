//! Compares publishing to a broker with a handler that does nothing, and with the broker's client alone.
//!
//! `cargo run --release -p outbox-benches --bin publish -- DATABASE_URL BROKER_URL [ROWS] [ROUNDS]`
//!
//! With `outage` behind the URLs, the broker is away for five minutes while 100,000 events wait. This doesn't work with
//! Kafka, whose clients connect to the address that the server names.
//!
//! The URL of the broker begins with `nats://`, `amqp://` for RabbitMQ, `artemis://` or `kafka://`. The program empties the
//! outbox of the database, and the destination `bench` of the broker.

// This program prints its results.
#![allow(clippy::print_stdout)]

mod brokers;
mod outage;

use brokers::{Artemis, Broker, Kafka, Nats, RabbitMq};
use outbox_benches::{Backlog, connect, drain, drain_to, fill, raw::rate};
use outbox_core::{
    Router,
    publish::{DestinationProblem, Outgoing, Publication, PublishError, Publisher},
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

    async fn check(&self, destinations: &[String]) -> Result<Vec<DestinationProblem>, PublishError> {
        self.publisher.check(destinations).await
    }
}

/// Sends messages of the same size, with at most 400 without a confirmation: as many as a relay claims at once.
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
fn router(publisher: impl Publisher, count: Box<dyn Fn() + Send + Sync>) -> Router {
    let publisher = Counted { publisher, count };
    let publication = Publication::new("bench.publish", publisher).events("bench.*").to("bench");
    Router::builder().publish(publication).build().expect("a router")
}

async fn compare<B: Broker>(database: &str, url: &str, rows: usize, rounds: usize) {
    let (db, broker) = (connect(database).await, B::connect(url).await);
    println!(
        "| events | handler that does nothing | published | client alone |\n| --- | ---: | ---: | ---: |"
    );
    for _ in 0..rounds {
        for backlog in [Backlog::Unordered, Backlog::Keys(1_000), Backlog::Keys(1)] {
            let rows = if backlog == Backlog::Keys(1) { rows / 3 } else { rows };
            broker.reset().await;
            let alone = client_alone(&broker, rows).await;
            fill(&db, backlog, rows).await;
            let nothing = drain(&db, 1, rows).await;
            fill(&db, backlog, rows).await;
            let published = drain_to(&db, 1, rows, |count| router(broker.publisher(), count)).await;
            println!("| {} | {nothing:.0} | {published:.0} | {alone:.0} |", backlog.name());
        }
    }
}

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let number =
        |n: usize, default: usize| arguments.get(n).map_or(default, |text| text.parse().expect("a number"));
    let (database, url) = (&arguments[0], &arguments[1]);
    if arguments.get(2).is_some_and(|third| third == "outage") {
        let size = (number(3, 100_000), 5);
        return match url.split_once("://") {
            Some(("nats", _)) => outage::outage::<Nats>(database, url, size).await,
            Some(("amqp", _)) => outage::outage::<RabbitMq>(database, url, size).await,
            _ => panic!("the URL of the broker must begin with nats:// or amqp://"),
        };
    }
    let (rows, rounds) = (number(2, 50_000), number(3, 3));
    match url.split_once("://") {
        Some(("nats", _)) => compare::<Nats>(database, url, rows, rounds).await,
        Some(("amqp", _)) => compare::<RabbitMq>(database, url, rows, rounds).await,
        Some(("artemis", rest)) => {
            compare::<Artemis>(database, &format!("amqp://{rest}"), rows, rounds).await;
        }

        Some(("kafka", brokers)) => compare::<Kafka>(database, brokers, rows, rounds).await,
        _ => panic!("the URL of the broker must begin with nats://, amqp://, artemis:// or kafka://"),
    }
}
