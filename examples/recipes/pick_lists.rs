//! Gives a warehouse each change of an order and its items in sequence. `examples/catalogue` has its tests.

use outbox_seaorm::{OutboxTransaction, prelude::*};
use sea_orm::{IntoActiveModel, QuerySelect, prelude::*, sea_query::OnConflict};
use std::collections::BTreeSet;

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
        pub quantity: i32,
        #[sea_orm(belongs_to, from = "order_id", to = "id")]
        pub order: BelongsTo<super::order::Entity>,
    }
}

pub mod list {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "pick_lists")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i32,
        pub address: String,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod line {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "pick_lines")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i32,
        #[sea_orm(primary_key, auto_increment = false)]
        pub item_id: i32,
        pub quantity: i32,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "picking.order-saved", version = 1, ordering = key(order_id))]
pub struct OrderSaved {
    order_id: i32,
    /// `None` if the order was deleted.
    address: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "picking.item-saved", version = 1, ordering = key(order_id))]
pub struct ItemSaved {
    order_id: i32,
    item_id: i32,
    /// `None` if the item has left this order.
    quantity: Option<i32>,
}

#[on_save(entity = order, name = "order")]
fn order_events(change: Change<'_, order::Model>, events: &mut EventBuffer<order::Model>) {
    events.raise(match change {
        Change::Inserted(new) | Change::Updated { after: new, .. } => {
            OrderSaved { order_id: new.id, address: Some(new.address.clone()) }
        }
        Change::Deleted(old) => OrderSaved { order_id: old.id, address: None },
    });
}

#[on_save(entity = item, name = "order-item")]
fn item_events(change: Change<'_, item::Model>, events: &mut EventBuffer<item::Model>) {
    let (left, saved) = match change {
        Change::Inserted(new) => (None, Some(new)),
        // An item that moves raises one event for each order.
        Change::Updated { before, after } => {
            ((before.order_id != after.order_id).then_some(before), Some(after))
        }
        Change::Deleted(old) => (Some(old), None),
    };
    if let Some(item) = left {
        events.raise(ItemSaved { order_id: item.order_id, item_id: item.id, quantity: None });
    }
    if let Some(item) = saved {
        events.raise(ItemSaved { order_id: item.order_id, item_id: item.id, quantity: Some(item.quantity) });
    }
}

/// Begins a transaction that may save these orders and their items.
pub async fn lock_orders(db: &DatabaseConnection, ids: BTreeSet<i32>) -> Result<OutboxTransaction, DbErr> {
    let tx = OutboxTransaction::begin(db).await?;
    // In the order of their ids, so that two transactions don't wait for each other.
    for id in ids {
        order::Entity::find_by_id(id).lock_exclusive().one(&tx).await?.ok_or(DbErr::RecordNotUpdated)?;
    }
    Ok(tx)
}

/// Changes an item, or moves it to the order that `change` sets.
pub async fn update_item(
    db: &DatabaseConnection,
    id: i32,
    change: item::ActiveModel,
) -> Result<(), SaveError> {
    let mut retries = 0..5;
    loop {
        match try_update_item(db, id, change.clone()).await.map_err(SaveError::from) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) if error.is_transient() && retries.next().is_some() => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns `false` if another request has moved the item before its order was locked.
async fn try_update_item(db: &DatabaseConnection, id: i32, change: item::ActiveModel) -> Result<bool, DbErr> {
    let seen = item::Entity::find_by_id(id).one(db).await?.ok_or(DbErr::RecordNotUpdated)?;
    let target = change.order_id.try_as_ref().copied().unwrap_or(seen.order_id);
    let tx = lock_orders(db, [seen.order_id, target].into()).await?;
    let locked = item::Entity::find_by_id(id).lock_exclusive().one(&tx).await?;
    if locked.is_none_or(|item| item.order_id != seen.order_id) {
        return Ok(false);
    }
    item::ActiveModel { id: sea_orm::Set(id), ..change }.update(&tx).await?;
    tx.commit().await.map(|()| true)
}

#[derive(EventSet)]
enum PickingEvent {
    Order(OrderSaved),
    Item(ItemSaved),
}

/// The lines are stored by order and item, because the two events of a move can arrive in either order.
#[handler(id = "picking.update-list", independent)]
async fn update_list(event: PickingEvent, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    match event {
        PickingEvent::Order(OrderSaved { order_id, address: Some(address) }) => {
            let update =
                OnConflict::column(list::Column::OrderId).update_column(list::Column::Address).to_owned();
            let list = list::Model { order_id, address }.into_active_model();
            list::Entity::insert(list).on_conflict(update).exec_without_returning(tx).await?;
        }
        PickingEvent::Order(OrderSaved { order_id, address: None }) => {
            list::Entity::delete_by_id(order_id).exec(tx).await?;
        }
        PickingEvent::Item(ItemSaved { order_id, item_id, quantity }) => {
            // The order's event came first.
            list::Entity::find_by_id(order_id).one(tx).await?.ok_or("the order has no list").terminal()?;
            line::Entity::delete_by_id((order_id, item_id)).exec(tx).await?;
            if let Some(quantity) = quantity {
                line::Model { order_id, item_id, quantity }.into_active_model().insert(tx).await?;
            }
        }
    }
    Ok(())
}
