//! What the guides need besides an order.

use crate::Order;
use outbox_seaorm::{Aggregate, EventBuffer, MessageId, OutboxEvent};
use schemars::JsonSchema;
use sea_orm::Set;
use sea_orm_migration::{MigrationTrait, MigratorTrait};
use serde::{Deserialize, Serialize};
use std::io;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-shipped", version = 1, ordering = none)]
pub struct OrderShipped {
    pub carrier: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "payments.payment-pending", version = 1, ordering = none)]
pub struct PaymentPending {
    pub order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "statistics.customer-outdated", version = 1, ordering = none)]
pub struct CustomerOutdated {
    pub customer_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "checkouts.payment-overdue", version = 1, ordering = none)]
pub struct PaymentOverdue {
    pub order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "checkouts.order-cancelled", version = 1)]
pub struct OrderCancelled {
    pub order_id: i32,
}

impl Order {
    pub fn ship(&mut self, carrier: &str) {
        self.status = Set("shipped".into());
        self.raise(OrderShipped { carrier: carrier.into() });
    }
}

pub mod parcels {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "parcels")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub weight: i32,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "parcel")]
pub struct Parcel {
    #[aggregate(root)]
    root: parcels::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<parcels::Model>,
}

pub mod checkouts {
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

/// Stands for a migration of the application.
#[derive(Debug, sea_orm::DeriveMigrationName)]
pub struct CreateOrders;

#[allow(elided_lifetimes_in_paths, reason = "as the trait declares it")]
#[sea_orm_migration::async_trait::async_trait]
impl MigrationTrait for CreateOrders {
    async fn up(&self, manager: &sea_orm_migration::SchemaManager) -> Result<(), sea_orm::DbErr> {
        let schema = sea_orm::Schema::new(manager.get_database_backend());
        manager.create_table(schema.create_table_from_entity(crate::orders::Entity)).await
    }
}

#[derive(Debug)]
pub struct Migrator;

impl MigratorTrait for Migrator {
    fn migrations() -> Vec<Box<dyn MigrationTrait>> {
        outbox_seaorm::migrations()
    }
}

/// Stands for the client of a mail service.
#[derive(Clone, Debug)]
pub struct Mailer;

impl Mailer {
    /// Sends a mail. The service ignores a key that it has seen before.
    ///
    /// # Errors
    ///
    /// Those of the service.
    pub async fn send(&self, _idempotency_key: MessageId, _order_id: i32) -> io::Result<()> {
        Ok(())
    }
}

/// Stands for a call of an HTTP client. Returns the status of the response.
///
/// # Errors
///
/// Those of the client.
pub async fn post(_url: &str, _idempotency_key: MessageId, _body: &str) -> io::Result<u16> {
    Ok(204)
}

/// Stands for a payment. Returns its id.
///
/// # Errors
///
/// Those of the client.
pub async fn pay(reference: MessageId, _order: &crate::OrderPlaced) -> io::Result<String> {
    Ok(format!("payment-{reference}"))
}

/// Stands for the change that marks an order as paid.
///
/// # Errors
///
/// Those of the database.
pub async fn settle(
    _db: &impl sea_orm::ConnectionTrait,
    _order_id: i32,
    _payment: &str,
) -> Result<(), sea_orm::DbErr> {
    Ok(())
}

/// Stands for the search for a payment.
///
/// # Errors
///
/// Those of the client.
pub async fn find_payment(_reference: MessageId) -> io::Result<Option<String>> {
    Ok(None)
}

/// Stands for the client of an archive.
///
/// # Errors
///
/// Those of the client.
pub async fn upload(_rows: Vec<outbox_seaorm::operate::ListedRow>) -> io::Result<()> {
    Ok(())
}

/// Stands for a question to a payment service.
///
/// # Errors
///
/// Those of the client.
pub async fn is_paid(_order_id: i32) -> io::Result<bool> {
    Ok(true)
}

/// Stands for a client of your key store.
pub fn from_your_vault(_key: &str) -> [u8; 32] {
    [7; 32]
}

pub mod products {
    use outbox_seaorm::{Change, EventBuffer, on_save};
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "products")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        #[sea_orm(unique)]
        pub sku: String,
        pub price: i32,
        pub indexed_at: Option<DateTimeUtc>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    #[on_save(entity = Entity, name = "product")]
    fn product_events(_: Change<'_, Model>, _: &mut EventBuffer<Model>) {}
}
