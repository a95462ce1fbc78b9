//! Changes that no request makes itself: in a spawned task, in a handler and in a batch. Each keeps its user for the audit log.

use crate::products::product::{ActiveModel, Entity, Model};
use outbox_seaorm::{Batch, EventMetadata, prelude::*};
use sea_orm::{IntoActiveModel, QuerySelect, Set, prelude::*};
use tokio::task::JoinSet;

/// The price below which a product is a bargain.
pub const BARGAIN_PRICE: i32 = 500;

/// Sets the stock of several products concurrently.
pub async fn restock(db: &DatabaseConnection, ids: &[i32], stock: i32) -> Result<(), DbErr> {
    let mut tasks = JoinSet::new();
    for &id in ids {
        let (db, product) =
            (db.clone(), ActiveModel { id: Set(id), stock: Set(stock), ..Default::default() });
        tasks.spawn(EventMetadata::current().scope(async move { product.update(&db).await }));
    }
    tasks.join_all().await.into_iter().try_for_each(|saved| saved.map(drop))
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "catalogue.stock-changed", version = 1)]
pub struct StockChanged {
    product_id: i32,
    stock: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "catalogue.price-changed", version = 1)]
pub struct PriceChanged {
    product_id: i32,
    price: i32,
}

/// Raises each event only for a column that its handler doesn't write, so the handler's own save doesn't call it again.
pub fn product_changed(change: Change<'_, Model>, events: &mut EventBuffer<Model>) {
    let (before, after) = match change {
        Change::Inserted(new) => (None, new),
        Change::Updated { before, after } => (Some(before), after),
        Change::Deleted(_) => return,
    };
    if before.is_none_or(|before| before.stock != after.stock) {
        events.raise(StockChanged { product_id: after.id, stock: after.stock });
    }
    if before.is_none_or(|before| before.price != after.price) {
        events.raise(PriceChanged { product_id: after.id, price: after.price });
    }
}

#[handler(id = "stock.mark-sold-out")]
async fn mark_sold_out(event: StockChanged, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    if let Some(product) = Entity::find_by_id(event.product_id).lock_exclusive().one(tx).await? {
        ActiveModel { is_sold_out: Set(event.stock == 0), ..product.into_active_model() }.update(tx).await?;
    }
    Ok(())
}

#[handler(id = "prices.mark-bargains", batch = 20)]
async fn mark_bargains(events: Batch<PriceChanged>, tx: &Tx) -> Result<(), HandlerError> {
    let tx = tx.begin().await?;
    let mut events: Vec<_> = events.into_iter().collect();
    // Two batches that lock their rows in the same order don't deadlock.
    events.sort_by_key(|(event, _)| event.product_id);
    for (event, message) in events {
        if let Some(product) = Entity::find_by_id(event.product_id).lock_exclusive().one(tx).await? {
            let product =
                ActiveModel { is_bargain: Set(event.price < BARGAIN_PRICE), ..product.into_active_model() };
            // The events of a batch have different users.
            message.scope(product.update(tx)).await?;
        }
    }
    Ok(())
}
