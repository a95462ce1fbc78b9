//! An event is stored in a transaction, and published to Apache Kafka.
//!
//! ```text
//! ./scripts/servers.sh run -- cargo run -p outbox-seaorm-kafka --example publish_to_kafka
//! ```
//!
//! The script finds or starts a cluster. With your own on port 9092, `cargo run …` is enough.

#![allow(clippy::print_stdout)]

use outbox_kafka::Kafka;
use outbox_seaorm::{OutboxEvent, Publication, append, migrate, start_with};
use rdkafka::{
    ClientConfig, Message,
    consumer::{Consumer, StreamConsumer},
    message::Headers,
};
use schemars::JsonSchema;
use sea_orm::{Database, TransactionTrait};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = key(order_id))]
struct OrderPlaced {
    order_id: i32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    migrate(&db).await?;
    let tx = db.begin().await?;
    append(&tx, OrderPlaced { order_id: 42 }).await?; // next to the changes of your service
    tx.commit().await?;

    let brokers = std::env::var("OUTBOX_TEST_KAFKA_URL").unwrap_or("127.0.0.1:9092".into());
    let kafka = Kafka::new(&brokers)?.declare(); // creates the topic `orders` if it is missing
    let orders = Publication::new("broker.orders", kafka).events("orders.*").to("orders");
    let relay = start_with(&db, |router| router.publish(orders)).await?;

    // What a consumer in another service receives.
    let received = async {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &brokers)
            .set("group.id", "mail")
            .set("auto.offset.reset", "earliest");
        config.set("topic.metadata.refresh.interval.ms", "500"); // the topic may not exist yet
        let consumer: StreamConsumer = config.create().expect("valid settings");
        consumer.subscribe(&["orders"]).expect("a valid name");
        let message = loop {
            match consumer.recv().await {
                Ok(message) => break message,
                Err(error) => println!("waiting: {error}"),
            }
        };
        for header in message.headers().into_iter().flat_map(Headers::iter) {
            println!("{}: {}", header.key, String::from_utf8_lossy(header.value.unwrap_or_default()));
        }
        println!("\n{}", String::from_utf8_lossy(message.payload().unwrap_or_default()));
    };
    Ok(relay.shutdown_on(received).await?) // a service waits for `stop_signal()`
}
