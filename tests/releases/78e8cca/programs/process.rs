//! A process with several steps, also called a saga: an order is paid and shipped, or it is cancelled and its goods are
//! released. The process is an aggregate with a status, and each step changes it exactly once.
//!
//! ```text
//! cargo run --example process -p outbox-examples
//! ```

use checkouts::Status;
use outbox_seaorm::{
    Aggregate, EventBuffer, HandlerError, OutboxEvent, OutboxTransaction, ResultExt, Scheduled, StartOptions,
    Tx, append, handler, testing::Stored,
};
use schemars::JsonSchema;
use sea_orm::{Database, EntityTrait, Set, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::{error::Error, time::Duration};

mod checkouts {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Copy, Debug, PartialEq, EnumIter, DeriveActiveEnum)]
    #[sea_orm(rs_type = "String", db_type = "String(StringLen::N(20))", rename_all = "snake_case")]
    pub enum Status {
        Unpaid,
        Paid,
        Cancelled,
    }

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "checkouts")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i32,
        pub status: Status,
        pub version: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// The process of one order. Because of the version, two steps at the same time can't overwrite each other.
#[derive(Debug, Aggregate)]
#[aggregate(name = "checkout", version = version)]
struct Checkout {
    #[aggregate(root)]
    root: checkouts::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<checkouts::Model>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = none)]
struct OrderPlaced {
    order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "payments.payment-received", version = 1, ordering = none)]
struct PaymentReceived {
    order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "checkouts.payment-overdue", version = 1, ordering = none)]
struct PaymentOverdue {
    order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "checkouts.order-paid", version = 1)]
struct OrderPaid {
    order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "checkouts.order-cancelled", version = 1)]
struct OrderCancelled {
    order_id: i32,
}

/// Calls other systems before `begin`, because they don't roll back. A call can be repeated, so a real handler passes
/// `cx.message_id()` as the idempotency key.
#[handler(id = "checkout.start")]
async fn start(OrderPlaced { order_id }: OrderPlaced, tx: &Tx) -> Result<(), HandlerError> {
    println!("   order {order_id}: reserve the goods, request the payment");
    let tx = tx.begin().await?;
    if checkouts::Entity::find_by_id(order_id).one(tx).await?.is_none() {
        let status = Set(Status::Unpaid);
        let root = checkouts::ActiveModel { order_id: Set(order_id), status, ..Default::default() };
        let mut checkout = Checkout::new(root);
        checkout.raise(Scheduled::after(Duration::from_hours(24), PaymentOverdue { order_id }));
        checkout.save(tx).await?;
    }
    Ok(())
}

#[handler(id = "checkout.pay")]
async fn pay(PaymentReceived { order_id }: PaymentReceived, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    let (status, mut checkout) = load(tx, order_id).await?;
    match status {
        Status::Unpaid => {
            checkout.status = Set(Status::Paid);
            checkout.raise(OrderPaid { order_id });
            checkout.save(tx).await?;
        }
        Status::Paid => {} // reported twice
        Status::Cancelled => Err("paid after the cancellation: return the money").terminal()?,
    }
    Ok(())
}

#[handler(id = "checkout.cancel")]
async fn cancel(PaymentOverdue { order_id }: PaymentOverdue, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    let (status, mut checkout) = load(tx, order_id).await?;
    if status == Status::Unpaid {
        checkout.status = Set(Status::Cancelled);
        checkout.raise(OrderCancelled { order_id });
        checkout.save(tx).await?;
    }
    Ok(())
}

/// A payment can arrive before the checkout is stored. Because of the error, it is tried again.
async fn load(tx: &OutboxTransaction, order_id: i32) -> Result<(Status, Checkout), HandlerError> {
    let checkout = checkouts::Entity::find_by_id(order_id).one(tx).await?;
    let checkout = checkout.ok_or("checkout not found").transient()?;
    Ok((checkout.status, checkout.into()))
}

#[handler(id = "warehouse.ship")]
async fn ship(event: OrderPaid) -> Result<(), HandlerError> {
    println!("   order {}: ship the goods", event.order_id);
    Ok(())
}

/// Compensates for the reservation.
#[handler(id = "warehouse.release")]
async fn release(event: OrderCancelled) -> Result<(), HandlerError> {
    println!("   order {}: release the goods", event.order_id);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    db.get_schema_builder().register(checkouts::Entity).apply(&db).await?;
    // A relay whose clock moves to the next event, so a day takes no time. A service calls `start` instead.
    let mut relay = StartOptions::new().test_relay(&db).await?;

    println!("1. Two orders are placed.");
    let tx = db.begin().await?;
    append(&tx, OrderPlaced { order_id: 1 }).await?;
    append(&tx, OrderPlaced { order_id: 2 }).await?;
    tx.commit().await?;
    relay.pass().await;

    println!("2. The first one is paid, and the payment service reports that twice. A day passes.");
    let tx = db.begin().await?;
    append(&tx, PaymentReceived { order_id: 1 }).await?;
    append(&tx, PaymentReceived { order_id: 1 }).await?;
    tx.commit().await?;
    relay.drain().await.assert_all_dispatched();

    let stored = Stored::of(relay.store()).await;
    assert_eq!(stored.one::<OrderPaid>().event.order_id, 1);
    assert_eq!(stored.one::<OrderCancelled>().event.order_id, 2);
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs() {
        super::main().unwrap();
    }
}
