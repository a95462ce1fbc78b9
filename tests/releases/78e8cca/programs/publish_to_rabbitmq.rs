//! An event is stored in a transaction, and published to RabbitMQ.
//!
//! ```text
//! ./scripts/servers.sh run -- cargo run -p outbox-rabbitmq --example publish_to_rabbitmq
//! ```
//!
//! The script finds or starts a server. With your own on port 5672, `cargo run …` is enough.

#![allow(clippy::print_stdout)]

use lapin::{
    Connection, ConnectionProperties, ExchangeKind,
    options::{BasicGetOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions},
    types::FieldTable,
};
use outbox_rabbitmq::RabbitMq;
use outbox_seaorm::{OutboxEvent, Publication, append, migrate, start_with};
use schemars::JsonSchema;
use sea_orm::{Database, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::time::Duration;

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

    // An exchange, and the queue of another service. Without a queue, events wait in the outbox.
    let url = std::env::var("OUTBOX_TEST_RABBITMQ_URL").unwrap_or("amqp://guest:guest@127.0.0.1:5672".into());
    let channel = Connection::connect(&url, ConnectionProperties::default()).await?.create_channel().await?;
    let (exchange, queue) = ("orders", "mailer-orders");
    let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
    channel.exchange_declare(exchange.into(), ExchangeKind::Topic, durable, FieldTable::default()).await?;
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    channel.queue_declare(queue.into(), durable, FieldTable::default()).await?;
    let (pattern, options) = ("orders.#".into(), QueueBindOptions::default());
    channel.queue_bind(queue.into(), exchange.into(), pattern, options, FieldTable::default()).await?;

    let orders = Publication::new("broker.orders", RabbitMq::new(&url)?).events("orders.*").to(exchange);
    let relay = start_with(&db, |router| router.publish(orders)).await?;
    relay.shutdown_on(tokio::time::sleep(Duration::from_secs(1))).await?; // a service waits for `stop_signal()`

    // What the other service receives.
    let message =
        channel.basic_get(queue.into(), BasicGetOptions { no_ack: true }).await?.ok_or("no message")?;
    println!("routing key: {}", message.routing_key);
    for (name, value) in message.properties.headers().iter().flat_map(FieldTable::inner) {
        if let Some(value) = value.as_long_string() {
            println!("{name}: {value}");
        }
    }
    println!("\n{}", String::from_utf8_lossy(&message.data));
    Ok(())
}
