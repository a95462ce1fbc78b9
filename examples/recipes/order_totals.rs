//! Keeps the total of each order equal to its items, with default ordering keys. `examples/catalogue` has its tests.

use outbox_seaorm::prelude::*;
use sea_orm::{Set, prelude::*, sea_query::OnConflict};

pub mod order {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "orders")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub address: String,
    }
}

pub mod item {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "order_items")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub order_id: i32,
        pub cents: i64,
        #[sea_orm(belongs_to, from = "order_id", to = "id")]
        pub order: BelongsTo<super::order::Entity>,
    }
}

pub mod total {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "order_totals")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i32,
        pub cents: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "totals.order-outdated", version = 1)]
pub struct OrderOutdated {
    order_id: i32,
}

#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    if let Change::Inserted(order) | Change::Deleted(order) = change {
        events.raise(OrderOutdated { order_id: order.id });
    }
}

#[on_save(entity = item, name = "order-item")]
fn item_events(change: Change<'_, item::Model>, events: &mut EventBuffer<item::Model>) {
    let (Change::Inserted(item) | Change::Updated { after: item, .. } | Change::Deleted(item)) = change;
    events.raise(OrderOutdated { order_id: item.order_id });
    // An item that moves changes two orders.
    if let Change::Updated { before, after } = change
        && before.order_id != after.order_id
    {
        events.raise(OrderOutdated { order_id: before.order_id });
    }
}

#[handler(id = "totals.update", independent)]
async fn update_total(OrderOutdated { order_id }: OrderOutdated, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    let total = |cents| total::ActiveModel { order_id: Set(order_id), cents: Set(cents) };
    // This creates the result row or locks it. Other calls for this order wait here, before they read.
    let or_lock = OnConflict::column(total::Column::OrderId).update_column(total::Column::OrderId).to_owned();
    total::Entity::insert(total(0)).on_conflict(or_lock).exec_without_returning(tx).await?;

    if order::Entity::find_by_id(order_id).one(tx).await?.is_none() {
        total::Entity::delete_by_id(order_id).exec(tx).await?;
        return Ok(());
    }
    let items = item::Entity::find().filter(item::Column::OrderId.eq(order_id)).all(tx).await?;
    total(items.iter().map(|item| item.cents).sum()).update(tx).await?;
    Ok(())
}
