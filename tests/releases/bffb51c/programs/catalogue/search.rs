//! Keeps a search index equal to the tables, including rows that are older than the outbox.
//!
//! Only the handler of `ProductOutdated` writes a document, and it reads the current rows. The calls for one product run one
//! after the other, so the last call has seen the last change. A scan raises the same event for existing rows.

use crate::{
    index::{Document, Index},
    products::{brand, product},
};
use outbox_seaorm::{MessageId, Outbox, OutboxTransaction, State, append, prelude::*};
use sea_orm::{Condition, QueryOrder, QuerySelect, Set, SqlErr, prelude::*, sea_query::ExprTrait};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "search.product-outdated", version = 1, ordering = key(product_id))]
pub struct ProductOutdated {
    pub product_id: i32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "search.brand-renamed", version = 1)]
pub struct BrandRenamed {
    brand_id: i32,
}

pub fn product_changed(change: Change<'_, product::Model>, events: &mut EventBuffer<product::Model>) {
    let (Change::Inserted(row) | Change::Updated { after: row, .. } | Change::Deleted(row)) = change;
    events.raise(ProductOutdated { product_id: row.id });
}

pub fn brand_changed(change: Change<'_, brand::Model>, events: &mut EventBuffer<brand::Model>) {
    if let Change::Updated { before, after } = change
        && before.name != after.name
    {
        events.raise(BrandRenamed { brand_id: after.id });
    }
}

#[derive(EventSet)]
enum SearchEvent {
    Product(ProductOutdated),
    Brand(BrandRenamed),
    Scan(ScanRequested),
}

#[handler(id = "search.update-index", independent)]
async fn update_index(
    event: SearchEvent,
    State(db): State<DatabaseConnection>,
    State(index): State<Index>,
    cx: &MessageContext,
) -> Result<(), HandlerError> {
    match event {
        SearchEvent::Product(ProductOutdated { product_id }) => {
            let found =
                product::Entity::find_by_id(product_id).find_also_related(brand::Entity).one(&db).await?;
            let document = found.map(|(product, brand)| Document {
                name: product.name,
                brand: brand.map(|brand| brand.name).unwrap_or_default(),
            });
            index.write(product_id, document).await.unavailable()
        }
        SearchEvent::Brand(BrandRenamed { brand_id }) => {
            Ok(scan(&db, ScanRequested::first(Scope::Brand(brand_id)), cx).await?)
        }
        SearchEvent::Scan(request) => Ok(scan(&db, request, cx).await?),
    }
}

/// The most products that one call of a scan marks as outdated. A live change waits behind about as many.
pub const PAGE_SIZE: u64 = 100;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "search.scan-requested", version = 1, ordering = key(product_id))]
pub struct ScanRequested {
    /// The last product of the previous page. As the ordering key, it keeps this page behind that product's document.
    product_id: i32,
    scope: Scope,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
enum Scope {
    Rebuild(i32),
    Brand(i32),
}

impl ScanRequested {
    fn first(scope: Scope) -> Self {
        Self { product_id: i32::MIN, scope }
    }
}

/// Marks one page of products as outdated, and then requests the next page.
async fn scan(db: &DatabaseConnection, request: ScanRequested, cx: &MessageContext) -> Result<(), SaveError> {
    use product::{Column, Entity};
    let ScanRequested { product_id: after, scope } = request;
    let brand = match scope {
        Scope::Brand(id) => Some(Column::BrandId.eq(id)),
        // A later rebuild has replaced this one.
        Scope::Rebuild(id) if last_rebuild(db).await?.is_some_and(|last| last.id > id) => return Ok(()),
        Scope::Rebuild(_) => None,
    };
    let page = Entity::find().filter(Condition::all().add(Column::Id.gt(after)).add_option(brand));
    let page = page.select_only().column(Column::Id).order_by_asc(Column::Id).limit(PAGE_SIZE);
    let ids: Vec<i32> = page.into_tuple().all(db).await?;
    // A transaction for each product, because one that locks several keys can deadlock with a request.
    for &product_id in &ids {
        let tx = OutboxTransaction::begin(db).await?;
        append(&tx, ProductOutdated { product_id }).await?;
        tx.commit().await?;
    }
    let tx = OutboxTransaction::begin(db).await?;
    if let Some(&product_id) = ids.last() {
        // A repeat of this call derives the same id, so a crash doesn't double the rest of the scan.
        let id = MessageId::from_name(&format!("scan after {}", cx.message_id()));
        Outbox::new().append_once(&tx, id, ScanRequested { product_id, scope }).await?;
    }
    if let Scope::Rebuild(id) = scope {
        record_progress(&tx, id, after, ids.is_empty()).await?;
    }
    Ok(tx.commit().await?)
}

pub mod rebuild {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "search_rebuilds")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        /// The last product of the last finished page.
        pub position: i32,
        pub is_finished: bool,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// Indexes the existing products at the first start. Any number of replicas can call it at each start.
pub async fn build_once(db: &DatabaseConnection) -> Result<(), SaveError> {
    if last_rebuild(db).await?.is_none() { start_rebuild(db, 1).await } else { Ok(()) }
}

/// Indexes all products again. It replaces a running rebuild, which may have passed a row before that row changed.
pub async fn rebuild(db: &DatabaseConnection) -> Result<(), SaveError> {
    start_rebuild(db, last_rebuild(db).await?.map_or(1, |last| last.id + 1)).await
}

async fn start_rebuild(db: &DatabaseConnection, id: i32) -> Result<(), SaveError> {
    let tx = OutboxTransaction::begin(db).await?;
    let row = rebuild::ActiveModel { id: Set(id), position: Set(i32::MIN), is_finished: Set(false) };
    match row.insert(&tx).await {
        // Another replica has started it.
        Err(error) if matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(_))) => return Ok(()),
        inserted => inserted?,
    };
    append(&tx, ScanRequested::first(Scope::Rebuild(id))).await?;
    Ok(tx.commit().await?)
}

async fn last_rebuild(db: &DatabaseConnection) -> Result<Option<rebuild::Model>, DbErr> {
    rebuild::Entity::find().order_by_desc(rebuild::Column::Id).one(db).await
}

async fn record_progress(
    tx: &OutboxTransaction,
    id: i32,
    position: i32,
    is_finished: bool,
) -> Result<(), DbErr> {
    use rebuild::{ActiveModel, Column, Entity};
    let progress =
        ActiveModel { position: Set(position), is_finished: Set(is_finished), ..Default::default() };
    // A repeated call of an earlier page doesn't set the progress back.
    let update =
        Entity::update_many().set(progress).filter(Column::Id.eq(id).and(Column::Position.lte(position)));
    update.exec(tx).await.map(drop)
}

/// How far the last rebuild has come.
#[derive(Serialize)]
pub struct Progress {
    indexed: u64,
    total: u64,
    is_finished: bool,
}

pub async fn progress(db: &DatabaseConnection) -> Result<Option<Progress>, DbErr> {
    let Some(rebuild::Model { position, is_finished, .. }) = last_rebuild(db).await? else { return Ok(None) };
    let indexed = product::Entity::find().filter(product::Column::Id.lte(position)).count(db).await?;
    Ok(Some(Progress { indexed, total: product::Entity::find().count(db).await?, is_finished }))
}
