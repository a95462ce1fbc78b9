//! A webhook that arrives twice and has its effect once, because it uses the inbox.
//!
//! ```text
//! cargo run --example idempotent_consumer -p outbox-examples
//! ```
//!
//! For events that a relay delivers, a handler with `Tx` is simpler: see `axum_service/src/orders.rs`.

use outbox_seaorm::{Inbox, MessageId, Once, SaveError, migrate};
use sea_orm::{ActiveModelTrait, Database, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel, Set};
use std::{error::Error, time::Duration};

mod customers {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "customers")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub points: i32,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// What the payment service sends. It repeats a message until it gets an answer.
struct Payment {
    id: MessageId,
    customer_id: i32,
    cents: i32,
}

/// The name of this consumer in the inbox. Each consumer handles a message once.
const LOYALTY: &str = "loyalty";

/// Gives the customer a point for each euro.
async fn payment_received(db: &DatabaseConnection, payment: &Payment) -> Result<Once<()>, SaveError> {
    // One transaction stores the points and the record that this consumer has handled the message.
    let given = Inbox::new().once_in(db, LOYALTY, payment.id, async |tx| {
        let customer = customers::Entity::find_by_id(payment.customer_id).one(tx).await?;
        let customer = customer.ok_or(DbErr::RecordNotFound("customer".into()))?;
        let points = Set(customer.points + payment.cents / 100);
        customers::ActiveModel { points, ..customer.into_active_model() }.update(tx).await?;
        Ok::<_, SaveError>(())
    });
    given.await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    db.get_schema_builder().register(customers::Entity).apply(&db).await?;
    migrate(&db).await?;
    customers::ActiveModel { id: Set(1), points: Set(0) }.insert(&db).await?;

    println!("1. A payment of 42.00 arrives twice. The customer gets the points once.");
    let payment = Payment { id: MessageId::new(), customer_id: 1, cents: 4_200 };
    assert_eq!(payment_received(&db, &payment).await?, Once::Done(()));
    assert_eq!(payment_received(&db, &payment).await?, Once::Duplicate);
    let customer = customers::Entity::find_by_id(1).one(&db).await?.ok_or("customer not found")?;
    assert_eq!(customer.points, 42);
    println!("   points: 42");

    println!("2. Delete old inbox records when their messages can't arrive again.");
    println!("   deleted: {}", Inbox::new().purge(&db, Duration::from_hours(30 * 24)).await?);
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs() {
        super::main().unwrap();
    }
}
