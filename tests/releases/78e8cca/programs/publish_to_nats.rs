//! An order and its event are saved together, and the event is published to NATS JetStream.
//!
//! ```text
//! ./scripts/servers.sh run -- cargo run -p outbox-nats --example publish_to_nats
//! ```
//!
//! The script finds or starts a server. With your own on port 4222, `cargo run …` is enough.

#![allow(clippy::print_stdout, missing_docs)]

use outbox_nats::Nats;
use outbox_seaorm::{Aggregate, EventBuffer, OutboxEvent, Publication, migrate, start_with};
use schemars::JsonSchema;
use sea_orm::{Database, Set, entity::prelude::*};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[sea_orm::model]
#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "orders")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i32,
    pub item: String,
}
impl ActiveModelBehavior for ActiveModel {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {
    order_id: i32,
    item: String,
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "order")]
struct Order {
    #[aggregate(root)]
    root: ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<Model>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    db.get_schema_builder().register(Entity).apply(&db).await?;
    migrate(&db).await?;

    let mut order = Order::new(ActiveModel { item: Set("book".into()), ..Default::default() });
    order.raise_with(|saved| OrderPlaced { order_id: saved.id, item: saved.item.clone() });
    order.save(&db).await?; // one transaction: INSERT INTO orders, INSERT INTO outbox

    let url = std::env::var("OUTBOX_TEST_NATS_URL").unwrap_or("nats://127.0.0.1:4222".into());
    let nats = Nats::new(&url)?.declare(); // creates the stream `orders` if it is missing
    let orders = Publication::new("broker.orders", nats).events("orders.*");
    let relay = start_with(&db, |router| router.publish(orders)).await?;
    relay.shutdown_on(tokio::time::sleep(Duration::from_secs(1))).await?; // a service waits for `stop_signal()`

    // What a consumer in another service receives.
    let jetstream = async_nats::jetstream::new(async_nats::connect(&url).await?);
    let stream = jetstream.get_stream("orders").await?;
    let message = stream.get_last_raw_message_by_subject("orders.order-placed").await?;
    for (name, values) in message.headers.iter() {
        println!("{name}: {}", values[0]);
    }
    println!("\n{}", String::from_utf8_lossy(&message.payload));
    Ok(())
}
