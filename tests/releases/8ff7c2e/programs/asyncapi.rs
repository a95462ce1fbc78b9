//! Describes the messages of a service for consumers in other languages.
//!
//! ```text
//! cargo run -p outbox-examples --example asyncapi
//! ```
//!
//! It prints `examples/asyncapi.json`. The test below keeps that file up to date, and fails if a change would break a
//! consumer.

use outbox_contracts::{AsyncApi, Broker};
use outbox_seaorm::{OutboxEvent, Publication, StartOptions, publish::Publisher, testing::MemoryBroker};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::error::Error;

/// A customer has placed an order.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {
    order_id: i32,
    /// The name of the ordered item.
    item: String,
}

/// The options of the service. With another broker it publishes for real, see `publish_to_nats.rs`.
fn options(broker: impl Publisher) -> StartOptions {
    let orders = Publication::new("broker.orders", broker).event::<OrderPlaced>();
    StartOptions::new().router(|router| router.publish(orders))
}

async fn document() -> Result<AsyncApi, Box<dyn Error>> {
    let db = sea_orm::Database::connect("sqlite::memory:").await?;
    let relay = options(MemoryBroker::default()).test_relay(&db).await?;
    Ok(AsyncApi::new("Shop", Broker::Nats, "127.0.0.1:4222").publishes(relay.router()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("{:#}", document().await?.to_json());
    Ok(())
}

#[tokio::test]
async fn consumers_can_read_what_is_published() -> Result<(), Box<dyn Error>> {
    Ok(document().await?.check("asyncapi.json")?)
}
