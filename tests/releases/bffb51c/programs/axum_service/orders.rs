//! Orders: each one gets exactly one invoice, which counts its items.

use outbox_seaorm::{OutboxTransaction, prelude::*};
use sea_orm::{IntoActiveModel, Set, prelude::*, sea_query::ExprTrait};

pub mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub is_confirmed: bool,
    }
}

pub mod order_item {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "order_items")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i32,
        #[sea_orm(primary_key, auto_increment = false)]
        pub position: i32,
        pub item: String,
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
        #[sea_orm(unique)]
        pub order_id: i32,
        pub items: i32,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.order-placed", version = 1, ordering = key(order_id))]
pub struct OrderPlaced {
    pub order_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.order-confirmed", version = 1, ordering = key(order_id))]
pub struct OrderConfirmed {
    pub order_id: i32,
}

/// It has the ordering key of the order's events. By default each row has its own key, so an item could overtake its order.
/// Code that adds an item to an existing order has to lock that order first; see docs/recipes/order-items.md.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.item-added", version = 1, ordering = key(order_id))]
pub struct ItemAdded {
    pub order_id: i32,
}

#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    match change {
        Change::Inserted(order) => events.raise(OrderPlaced { order_id: order.id }),
        Change::Updated { before, after } if after.is_confirmed && !before.is_confirmed => {
            events.raise(OrderConfirmed { order_id: after.id });
        }
        _ => {}
    }
}

#[on_save(entity = order_item, name = "order-item")]
fn item_events(change: Change<'_, order_item::Model>, events: &mut EventBuffer<order_item::Model>) {
    if let Change::Inserted(item) = change {
        events.raise(ItemAdded { order_id: item.order_id });
    }
}

pub async fn place(db: &DbConn, items: Vec<String>) -> Result<order::Model, DbErr> {
    let tx = OutboxTransaction::begin(db).await?;
    let order = order::ActiveModel { is_confirmed: Set(false), ..Default::default() }.insert(&tx).await?;
    for (position, item) in (1..).zip(items) {
        order_item::Model { order_id: order.id, position, item }.into_active_model().insert(&tx).await?;
    }
    tx.commit().await?;
    Ok(order)
}

#[derive(EventSet)]
enum Billable {
    Order(OrderPlaced),
    Item(ItemAdded),
}

/// The invoice, the confirmation and its event are committed together with the record that this handler has run.
#[handler(id = "billing.invoice-order")]
async fn invoice_order(event: Billable, tx: &Tx) -> Result<(), HandlerError> {
    use invoice::{ActiveModel, Column, Entity};
    let tx = tx.begin().await?;
    match event {
        Billable::Order(OrderPlaced { order_id }) => {
            let order = order::Entity::find_by_id(order_id).one(tx).await?;
            let order = order.ok_or("the order doesn't exist").terminal()?;
            ActiveModel { order_id: Set(order_id), items: Set(0), ..Default::default() }.insert(tx).await?;
            order::ActiveModel { is_confirmed: Set(true), ..order.into_active_model() }.update(tx).await?;
        }
        // The invoice exists, because the order's event came first.
        Billable::Item(ItemAdded { order_id }) => {
            let count = Entity::update_many().col_expr(Column::Items, Expr::col(Column::Items).add(1));
            count.filter(Column::OrderId.eq(order_id)).exec(tx).await?;
        }
    }
    Ok(())
}
