//! The types that the code in the guides uses. The program of the tutorial is in `main.rs`.

mod guides;

pub use guides::{
    CreateOrders, CustomerOutdated, Mailer, Migrator, OrderCancelled, OrderShipped, Parcel, PaymentOverdue,
    PaymentPending, checkouts, find_payment, from_your_vault, is_paid, parcels, pay, post, products, settle,
    upload,
};

use outbox_seaorm::prelude::*;
use sea_orm::Set;

pub mod orders {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub item: String,
        pub status: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1)]
pub struct OrderPlaced {
    pub order_id: i32,
    pub item: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-paid", version = 1)]
pub struct OrderPaid {
    pub order_id: i32,
    pub item: String,
}

#[derive(Debug, Aggregate)]
#[aggregate(name = "order")]
pub struct Order {
    #[aggregate(root)]
    root: orders::ActiveModel,
    #[aggregate(events)]
    events: EventBuffer<orders::Model>,
}

impl Order {
    pub fn place(item: &str) -> Self {
        let (item, status) = (Set(item.into()), Set("placed".into()));
        let mut order = Self::new(orders::ActiveModel { item, status, ..Default::default() });
        order.raise_with(|saved| OrderPlaced { order_id: saved.id, item: saved.item.clone() });
        order
    }

    pub fn pay(&mut self) {
        self.status = Set("paid".into());
        self.raise_with(|saved| OrderPaid { order_id: saved.id, item: saved.item.clone() });
    }
}
