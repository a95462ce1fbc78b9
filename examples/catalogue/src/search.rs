//! Keeps a search index equal to the tables, including rows that are older than the outbox.
//!
//! Only the handler of `ProductOutdated` writes a document, and it reads the current rows. The calls for one product run one
//! after the other, so the last call has seen the last change. A backfill raises the same event for existing rows.

use crate::{
    index::{Document, Index},
    products::{brand, product},
};
use outbox_seaorm::{
    Backfill, Batch, MessageId, Outbox, OutboxTransaction, State, backfill::BackfillCursor, prelude::*,
};
use sea_orm::prelude::*;

/// A request to write a document. With `proceed`, a rejected document doesn't block its own correction.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "search.product-outdated", version = 1, on_dead = proceed)]
pub struct ProductOutdated {
    pub product_id: i32,
}

/// A request to mark the products of a brand as outdated. It writes no document, so it needs no order.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "search.brand-renamed", version = 1, ordering = none)]
pub struct BrandRenamed {
    brand_id: i32,
    /// Where to continue among the brand's products.
    cursor: Option<BackfillCursor>,
}

pub fn product_changed(change: Change<'_, product::Model>, events: &mut EventBuffer<product::Model>) {
    let (Change::Inserted(row) | Change::Updated { after: row, .. } | Change::Deleted(row)) = change;
    events.raise(ProductOutdated { product_id: row.id });
}

pub fn brand_changed(change: Change<'_, brand::Model>, events: &mut EventBuffer<brand::Model>) {
    if let Change::Updated { before, after } = change
        && before.name != after.name
    {
        events.raise(BrandRenamed { brand_id: after.id, cursor: None });
    }
}

/// Marks existing products as outdated.
pub fn backfill() -> Backfill {
    Backfill::new("search.products", |row: &product::Model, events| {
        events.raise(ProductOutdated { product_id: row.id });
    })
    .deliver_to(["search.update-index"])
}

#[derive(EventSet)]
enum SearchEvent {
    Product(ProductOutdated),
    Brand(BrandRenamed),
}

#[handler(id = "search.update-index", batch = 100)]
async fn update_index(
    events: Batch<SearchEvent>,
    State(db): State<DatabaseConnection>,
    State(index): State<Index>,
) -> Result<(), HandlerError> {
    let (mut ids, mut brands) = (Vec::new(), Vec::new());
    for (event, message) in events {
        match event {
            SearchEvent::Product(event) => ids.push(event.product_id),
            SearchEvent::Brand(event) => brands.push((event, message.message_id())),
        }
    }
    let products = product::Entity::find().filter(product::Column::Id.is_in(ids.clone()));
    let mut documents = Vec::new();
    for (product, brand) in products.find_also_related(brand::Entity).all(&db).await? {
        ids.retain(|id| *id != product.id);
        let brand = brand.map_or_default(|brand| brand.name);
        documents.push(Document { id: product.id, name: product.name, brand });
    }
    // The remaining ids belong to deleted products.
    index.write(documents, ids).await?;
    for (event, message_id) in brands {
        mark_products(&db, event, message_id).await?;
    }
    Ok(())
}

/// Marks one page of a brand's products as outdated, and appends the event for the next page.
async fn mark_products(db: &DatabaseConnection, event: BrandRenamed, id: MessageId) -> Result<(), SaveError> {
    let BrandRenamed { brand_id, cursor } = event;
    let page = backfill().store_page(db, product::Column::BrandId.eq(brand_id), cursor).await?;
    if page.next.is_some() {
        // A repeat of this call derives the same id, so it doesn't double the remaining pages.
        let next_id = MessageId::from_name(&format!("page after {id}"));
        let tx = OutboxTransaction::begin(db).await?;
        Outbox::new().append_once(&tx, next_id, BrandRenamed { brand_id, cursor: page.next }).await?;
        tx.commit().await?;
    }
    Ok(())
}
