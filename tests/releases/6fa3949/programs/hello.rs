//! The shortest complete program: an order and its event are saved together, and a handler receives the event.
//!
//! ```text
//! cargo run --example hello -p outbox-examples
//! ```

use outbox_seaorm::{
    Aggregate, EventBuffer, HandlerError, OutboxEvent, Relay, Router, SeaOrmStore, handler, migrate,
};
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

#[handler(id = "mail.confirm-order")]
async fn confirm(event: OrderPlaced) -> Result<(), HandlerError> {
    println!("mail: thank you for order {}: {}", event.order_id, event.item);
    Ok(()) // an error here means: try again later
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    db.get_schema_builder().register(Entity).apply(&db).await?;
    migrate(&db).await?;

    let mut order = Order::new(ActiveModel { item: Set("book".into()), ..Default::default() });
    order.raise_with(|saved| OrderPlaced { order_id: saved.id, item: saved.item.clone() });
    let saved = order.save(&db).await?; // one transaction: INSERT INTO orders, INSERT INTO outbox
    println!("saved: order {} and its event", saved.id);

    let relay = Relay::new(SeaOrmStore::new(db), Router::builder().discover().build()?);
    relay.run(tokio::time::sleep(Duration::from_secs(1))).await?; // a service runs it until it stops
    Ok(())
}
