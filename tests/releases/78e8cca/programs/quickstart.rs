//! The README's program with the main features: an atomic save, a rollback, delivery, a retry and a clean stop.
//!
//! ```text
//! cargo run --example quickstart -p outbox-examples
//! ```

use outbox_seaorm::{RelayConfig, StartOptions, State, entity, prelude::*};
use sea_orm::{Database, DatabaseConnection, DbErr, EntityTrait, PaginatorTrait, Set, TransactionTrait};
use std::{error::Error, time::Duration};
use tokio::sync::mpsc;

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

#[handler(id = "mail.inform-customer", independent)]
async fn send_mail(
    event: OrderEvent,
    State(mails): State<mpsc::Sender<String>>,
    cx: &MessageContext,
) -> Result<(), HandlerError> {
    let mail = match event {
        OrderEvent::Placed(order) if order.item == "lamp" && cx.attempt() == 1 => {
            println!("   attempt 1 failed: the mail server is down");
            return Err(HandlerError::transient("the mail server is down"));
        }
        OrderEvent::Placed(order) => format!("Thank you for order {}: one {}.", order.order_id, order.item),
        OrderEvent::Deleted(order) => format!("Order {} is cancelled.", order.order_id),
    };
    println!("   attempt {} sent a mail: {mail}", cx.attempt());
    Ok(mails.send(mail).await?)
}

fn order_of(item: &str) -> order::ActiveModel {
    order::ActiveModel { item: Set(item.into()), ..Default::default() }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?; // PostgreSQL and MySQL work the same way
    db.get_schema_builder().register(order::Entity).apply(&db).await?;
    outbox_seaorm::migrate(&db).await?; // `start` does that too

    println!("1. Save an order. The order and its event are stored in one transaction.");
    order_of("book").insert(&db).await?;
    assert_eq!(print_counts(&db).await?, (1, 1));

    println!("2. Save another order and roll back. Neither the order nor its event is stored.");
    let tx = db.begin().await?;
    order_of("piano").insert(&tx).await?;
    tx.rollback().await?;
    assert_eq!(print_counts(&db).await?, (1, 1));

    println!("3. Start a relay. It delivers the event to its handler.");
    let (mails, mut sent) = mpsc::channel::<String>(8);
    let mut config = RelayConfig::default();
    config.retry.base = Duration::from_millis(200);
    let relay = StartOptions::new().config(config).state(mails).start(&db).await?;
    assert_eq!(sent.recv().await.as_deref(), Some("Thank you for order 1: one book."));

    println!("4. Save an order while the mail server is down. The relay retries.");
    order_of("lamp").insert(&db).await?;
    assert_eq!(sent.recv().await.as_deref(), Some("Thank you for order 2: one lamp."));

    println!("5. Stop the relay. It lets running handlers finish and records the results.");
    relay.shutdown().await?;
    assert!(sent.try_recv().is_err(), "one mail for each stored order");
    assert_eq!(print_counts(&db).await?, (2, 2));
    Ok(())
}

/// Prints and returns the numbers of stored orders and events.
async fn print_counts(db: &DatabaseConnection) -> Result<(u64, u64), DbErr> {
    let orders = order::Entity::find().count(db).await?;
    let events = entity::Entity::find().count(db).await?;
    println!("   stored: {orders} orders, {events} events");
    Ok((orders, events))
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs() {
        super::main().unwrap();
    }
}
