//! The shortest complete program: an order and its event are saved together, and a handler receives the event.
//!
//! ```text
//! cargo run --example hello -p outbox-examples
//! ```

use outbox_seaorm::prelude::*;
use sea_orm::{Database, Set};
use std::time::Duration;

mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub item: String,
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
struct OrderPlaced {
    order_id: i32,
    item: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-deleted", version = 1)]
struct OrderDeleted {
    order_id: i32,
}

#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    if let Change::Inserted(order) = change {
        events.raise(OrderPlaced { order_id: order.id, item: order.item.clone() });
    } else if let Change::Deleted(order) = change {
        events.raise(OrderDeleted { order_id: order.id });
    }
}

// One handler for each downstream system, so that it receives the events of an order in sequence.
#[derive(EventSet)]
enum OrderEvent {
    Placed(OrderPlaced),
    Deleted(OrderDeleted),
}

#[handler(id = "mail.inform-customer", independent)] // its outage delays no other handler
async fn send_mail(event: OrderEvent) -> Result<(), HandlerError> {
    match event {
        OrderEvent::Placed(order) => println!("mail: thank you for order {}: {}", order.order_id, order.item),
        OrderEvent::Deleted(order) => println!("mail: order {} is cancelled", order.order_id),
    }
    Ok(()) // an error here means: try again later
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    db.get_schema_builder().register(order::Entity).apply(&db).await?;
    let relay = outbox_seaorm::start(&db).await?; // creates the outbox tables, and runs the handlers

    let order = order::ActiveModel { item: Set("book".into()), ..Default::default() };
    let saved = order.insert(&db).await?; // one transaction: INSERT INTO orders, INSERT INTO outbox
    println!("saved: order {} and its event", saved.id);

    tokio::time::sleep(Duration::from_secs(1)).await; // a service answers requests here
    Ok(relay.shutdown().await?)
}
