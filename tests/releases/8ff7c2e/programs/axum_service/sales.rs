//! A read model with the orders of each item, and a regular report from it.

use crate::{
    mail::{Mail, Mailer},
    orders::{OrderConfirmed, order_item},
};
use outbox_seaorm::{Batch, State, prelude::*};
use sea_orm::{
    QueryOrder, QuerySelect, Set,
    prelude::*,
    sea_query::{ExprTrait, OnConflict},
};
use std::collections::BTreeMap;

pub mod item_sales {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize)]
    #[sea_orm(table_name = "item_sales")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub item: String,
        pub orders: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// The schedule in `processes::options` raises it.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.day-ended", version = 1, ordering = none)]
pub struct DayEnded {}

pub async fn best_sellers(db: &DbConn) -> Result<Vec<item_sales::Model>, DbErr> {
    item_sales::Entity::find().order_by_desc(item_sales::Column::Orders).limit(10).all(db).await
}

/// With `Tx`, each order counts exactly once.
#[handler(id = "sales.count-orders", batch = 100)]
async fn count_orders(orders: Batch<OrderConfirmed>, tx: &Tx) -> Result<(), HandlerError> {
    use item_sales::{ActiveModel, Column, Entity};
    let tx = tx.begin().await?;
    let of_orders = order_item::Column::OrderId.is_in(orders.events().map(|order| order.order_id));
    // Sorted, so that concurrent batches lock the rows in the same order.
    let mut counts = BTreeMap::<String, i64>::new();
    for ordered in order_item::Entity::find().filter(of_orders).all(tx).await? {
        *counts.entry(ordered.item).or_default() += 1;
    }
    for (item, count) in counts {
        let mut add = OnConflict::column(Column::Item);
        add.value(Column::Orders, Expr::col((Entity, Column::Orders)).add(count));
        let row = ActiveModel { item: Set(item), orders: Set(count) };
        Entity::insert(row).on_conflict(add).exec_without_returning(tx).await?;
    }
    Ok(())
}

#[handler(id = "mail.report-sales", independent, timeout = "10s")]
async fn report(
    _: DayEnded,
    State(db): State<DbConn>,
    State(mailer): State<Mailer>,
    message: &MessageContext,
) -> Result<(), HandlerError> {
    let sales = best_sellers(&db).await?;
    let lines: Vec<_> = sales.iter().map(|sales| format!("{}: {}", sales.item, sales.orders)).collect();
    let text = format!("Best sellers so far:\n{}", lines.join("\n"));
    Ok(mailer.send(Mail { id: message.message_id(), to: "owner@example.com".to_owned(), text }).await?)
}
