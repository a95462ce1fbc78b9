//! Copies a table from PostgreSQL into Kafka, with a backfill and with Debezium's incremental snapshot in turns.

use super::{
    debezium::{self, Debezium},
    range,
    table::{self, NAME_BYTES},
};
use crate::medians;
use outbox_core::publish::Publisher;
use outbox_kafka::Kafka;
use outbox_seaorm::{Publication, StartOptions, migrate};
use rdkafka::{
    ClientConfig,
    consumer::{BaseConsumer, Consumer},
};
use std::time::{Duration, Instant};
use tokio::{task::block_in_place, time::sleep};

const RUN_TIMEOUT: Duration = Duration::from_mins(10);

/// A topic with one partition.
struct Topic {
    name: String,
    client: BaseConsumer,
}

impl Topic {
    async fn create(brokers: &str, name: &str) -> Self {
        let kafka = Kafka::new(brokers).expect("an address").declare();
        let problems = kafka.check(&[name.to_owned()]).await.expect("a broker");
        assert!(problems.is_empty(), "{problems:?}");
        let client = ClientConfig::new().set("bootstrap.servers", brokers).create().expect("valid settings");
        Self { name: name.to_owned(), client }
    }

    fn messages(&self) -> i64 {
        let offsets = block_in_place(|| self.client.fetch_watermarks(&self.name, 0, Duration::from_secs(30)));
        offsets.expect("the offsets of the topic").1
    }

    /// Returns the rows a second from the call of `start` until the topic has a further message for each row, and the result of `start`.
    async fn rate<T>(&self, rows: i32, start: impl Future<Output = T>) -> (f64, T) {
        let expected = self.messages() + i64::from(rows);
        let began = Instant::now();
        let started = start.await;
        while self.messages() < expected {
            assert!(began.elapsed() < RUN_TIMEOUT, "{} lacks messages", self.name);
            sleep(Duration::from_millis(20)).await;
        }
        let rate = f64::from(rows) / began.elapsed().as_secs_f64();
        assert_eq!(self.messages(), expected, "{} must get one message for each row", self.name);
        (rate, started)
    }
}

pub(super) async fn compare(url: &str, brokers: &str, rows: i32, rounds: usize) {
    let own_topic = Topic::create(brokers, "bench-backfill").await;
    let debezium_topic = Topic::create(brokers, debezium::TOPIC).await;
    println!("| Debezium's settings | Debezium, rows/s | range | backfill, rows/s | range | ratio |");
    println!("| --- | ---: | ---: | ---: | ---: | ---: |");
    for (name, settings) in [("default", ""), ("tuned", debezium::TUNED)] {
        let debezium = Debezium::start(url, brokers, rows, settings).await;
        // Java compiles its hot code during the first snapshot.
        debezium_topic.rate(rows, debezium.request_snapshot()).await;
        let mut results = Vec::new();
        for _ in 0..rounds {
            let (theirs, ()) = debezium_topic.rate(rows, debezium.request_snapshot()).await;
            let own = Box::pin(publish(url, brokers, &own_topic, rows)).await;
            results.push([theirs, own, own / theirs]);
        }
        debezium.stop().await;
        let [theirs, own, ratio] = medians(&results);
        let [their_range, own_range] = [0, 1].map(|n| range(results.iter().map(|round| round[n])));
        println!("| {name} | {theirs:.0} | {their_range} | {own:.0} | {own_range} | {ratio:.2} |");
    }
}

/// Returns the rows a second of a backfill whose events a relay publishes.
async fn publish(url: &str, brokers: &str, topic: &Topic, rows: i32) -> f64 {
    let db = table::create(url, "outbox_bench", rows, NAME_BYTES).await;
    let kafka = Kafka::new(brokers).expect("an address");
    let publication = Publication::new("bench.publish", kafka).events("bench.*").to(&*topic.name);
    let options = StartOptions::new().router(|router| router.publish(publication));
    migrate(&db).await.expect("the outbox's tables");
    let (rate, relay) = topic.rate(rows, table::start_with_run(&db, options, "bench.publish")).await;
    relay.shutdown().await.expect("a shutdown");
    db.close().await.expect("a closed pool");
    rate
}
