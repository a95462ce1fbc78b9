//! An event, an aggregate and a handler in a crate that depends on `outbox-seaorm` and not on `outbox-core`.

// Hides the real `outbox_core`, which is a dependency of these tests.
#[allow(unused_extern_crates)]
extern crate core as outbox_core;

use chrono::{DateTime, Utc};
use outbox_seaorm::{
    Aggregate, EventBuffer, HandlerError, MessageContext, OutboxEvent, Router, SaveError, State, handler,
};
use schemars::JsonSchema;
use sea_orm::{DatabaseConnection, Set};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

mod orders {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: Uuid,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = key(order_id))]
struct OrderPlaced {
    order_id: Uuid,
    placed_at: DateTime<Utc>,
}

#[derive(Aggregate)]
#[aggregate(name = "order")]
struct Order {
    #[aggregate(root)]
    root: orders::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<orders::Model>,
}

#[handler(id = "mail.confirm-order")]
async fn confirm(
    event: OrderPlaced,
    State(sender): State<String>,
    cx: &MessageContext,
) -> Result<(), HandlerError> {
    drop((event.placed_at, sender, cx.message_id()));
    Ok(())
}

async fn place(db: &DatabaseConnection) -> Result<(), SaveError> {
    let mut order = Order::new(orders::ActiveModel { id: Set(Uuid::nil()) });
    order.raise(OrderPlaced { order_id: Uuid::nil(), placed_at: Utc::now() });
    order.insert(db).await?;
    Ok(())
}

#[test]
fn main() {
    drop(place(&DatabaseConnection::default()));
    let router = Router::builder().state("shop@example.com".to_owned()).discover().build().unwrap();
    assert_eq!(router.handlers().collect::<Vec<_>>(), [("orders.order-placed", "mail.confirm-order")]);
}
