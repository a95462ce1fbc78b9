//! Orders: each one gets exactly one invoice, and is confirmed with it.

use outbox_seaorm::prelude::*;
use sea_orm::{IntoActiveModel, Set, prelude::*};

pub mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub item: String,
        pub is_confirmed: bool,
    }
}

pub mod invoice {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "invoices")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub order_id: i32,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.order-placed", version = 1)]
pub struct OrderPlaced {
    pub order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.order-confirmed", version = 1)]
pub struct OrderConfirmed {
    pub order_id: i32,
    pub item: String,
}

#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    match change {
        Change::Inserted(order) => events.raise(OrderPlaced { order_id: order.id }),
        Change::Updated { before, after } if after.is_confirmed && !before.is_confirmed => {
            events.raise(OrderConfirmed { order_id: after.id, item: after.item.clone() });
        }
        _ => {}
    }
}

pub async fn place(db: &DbConn, item: String) -> Result<order::Model, DbErr> {
    order::ActiveModel { item: Set(item), is_confirmed: Set(false), ..Default::default() }.insert(db).await
}

/// The invoice, the confirmation and its event are committed together with the record that this handler has run.
#[handler(id = "billing.invoice-order")]
async fn invoice_order(event: OrderPlaced, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    let order = order::Entity::find_by_id(event.order_id).one(tx).await?;
    let order = order.ok_or("the order doesn't exist").terminal()?;
    invoice::ActiveModel { order_id: Set(order.id), ..Default::default() }.insert(tx).await?;
    order::ActiveModel { is_confirmed: Set(true), ..order.into_active_model() }.update(tx).await?;
    Ok(())
}
