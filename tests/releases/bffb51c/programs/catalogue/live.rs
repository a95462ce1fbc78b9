//! A cache in each replica, and a stream of changes for its browsers.
//!
//! Only one replica gets each event. So a handler writes the changes into a table, which every replica polls. Their numbers
//! have no gaps and follow the order of their commits, so a replica only has to remember the last number that it has seen.

use crate::products::{brand, product};
use futures_util::{Stream, stream};
use outbox_seaorm::{Batch, prelude::*};
use sea_orm::{IntoActiveModel, QueryOrder, prelude::*, sea_query::ExprTrait};
use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::{OnceCell, watch};

/// The number of changes that the table keeps for replicas, and each replica for its browsers.
pub const KEPT_CHANGES: u16 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of entries at which the cache is emptied.
const MAX_ENTRIES: usize = 100_000;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "live.cache-outdated", version = 1, ordering = none)]
pub struct CacheOutdated {
    /// `None` stands for all products.
    pub product_id: Option<i32>,
}

pub fn product_changed(change: Change<'_, product::Model>, events: &mut EventBuffer<product::Model>) {
    let (Change::Inserted(row) | Change::Updated { after: row, .. } | Change::Deleted(row)) = change;
    events.raise(CacheOutdated { product_id: Some(row.id) });
}

pub fn brand_changed(_: Change<'_, brand::Model>, events: &mut EventBuffer<brand::Model>) {
    events.raise(CacheOutdated { product_id: None });
}

pub mod counter {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "change_counter")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub last: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

pub mod change {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "changes")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub number: i64,
        pub product_id: Option<i32>,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

/// Writes the first row of both tables. Call it in the migration that creates them.
pub async fn initialise(tx: &impl ConnectionTrait) -> Result<(), DbErr> {
    counter::Model { id: 1, last: 0 }.into_active_model().insert(tx).await?;
    change::Model { number: 0, product_id: None }.into_active_model().insert(tx).await.map(drop)
}

#[handler(id = "live.number-changes", batch = 100)]
async fn number_changes(events: Batch<CacheOutdated>, tx: &Tx) -> Result<(), HandlerError> {
    let products = events.into_iter().map(|(event, _)| event.product_id).collect();
    Ok(record(tx.begin().await?, products).await?)
}

/// Adds changes to the table, and deletes the oldest ones.
pub async fn record(tx: &impl ConnectionTrait, products: Vec<Option<i32>>) -> Result<(), DbErr> {
    // This locks the counter until the commit, so no higher number can be committed first.
    let count = products.iter().map(|_| 1).sum::<i64>();
    let add = Expr::col(counter::Column::Last).add(count);
    counter::Entity::update_many().col_expr(counter::Column::Last, add).exec(tx).await?;
    let last = last_number(tx).await?;
    let rows =
        (last - count + 1..).zip(products).map(|(number, product_id)| change::Model { number, product_id });
    change::Entity::insert_many(rows.map(IntoActiveModel::into_active_model)).exec(tx).await?;
    let is_old = change::Column::Number.lt(last - i64::from(KEPT_CHANGES));
    change::Entity::delete_many().filter(is_old).exec(tx).await.map(drop)
}

async fn last_number(db: &impl ConnectionTrait) -> Result<i64, DbErr> {
    let counter = counter::Entity::find().one(db).await?;
    Ok(counter.ok_or(DbErr::RecordNotFound("the row of change_counter".to_owned()))?.last)
}

/// A product as the page shows it.
#[derive(Clone, Debug, Serialize)]
pub struct Card {
    #[serde(flatten)]
    pub product: product::Model,
    pub brand: String,
}

type Entry = Arc<OnceCell<Option<Card>>>;

/// The products in the memory of one replica.
#[derive(Clone)]
pub struct Cache {
    db: DatabaseConnection,
    entries: Arc<Mutex<HashMap<i32, Entry>>>,
    /// The last changes that this replica has applied, oldest first. There is always at least one.
    recent: watch::Sender<VecDeque<change::Model>>,
}

impl Cache {
    /// Creates an empty cache. Spawn [`follow`](Self::follow) to keep it current.
    pub async fn new(db: DatabaseConnection) -> Result<Self, DbErr> {
        let everything = change::Model { number: last_number(&db).await?, product_id: None };
        Ok(Self { db, entries: Arc::default(), recent: watch::Sender::new([everything].into()) })
    }

    /// Returns a product. A load fills the entry that it began with, so an eviction during the load isn't lost.
    pub async fn get(&self, id: i32) -> Result<Option<Card>, DbErr> {
        let entry = self.entry(id);
        let load = async || {
            let found =
                product::Entity::find_by_id(id).find_also_related(brand::Entity).one(&self.db).await?;
            Ok(found.map(|(product, brand)| Card {
                product,
                brand: brand.map(|own| own.name).unwrap_or_default(),
            }))
        };
        entry.get_or_try_init(load).await.cloned()
    }

    fn entry(&self, id: i32) -> Entry {
        let mut entries = self.entries();
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        entries.entry(id).or_default().clone()
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<i32, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of the last change that this replica has applied.
    pub fn position(&self) -> i64 {
        self.recent.borrow().back().map_or(0, |change| change.number)
    }

    /// Polls the table for as long as the process runs.
    pub async fn follow(self) {
        loop {
            if let Err(error) = self.poll().await {
                tracing::warn!(%error, "the cache is stale until the changes can be read again");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Evicts the products that have changed since the last poll.
    pub async fn poll(&self) -> Result<(), DbErr> {
        let position = self.position();
        let since = change::Entity::find().filter(change::Column::Number.gte(position));
        let changes = since.order_by_asc(change::Column::Number).all(&self.db).await?;
        match changes.split_first() {
            Some((seen, new)) if seen.number == position => {
                new.iter().cloned().for_each(|change| self.apply(change));
            }
            // The last change that this replica has seen was deleted, so later ones may be missing too.
            _ => self.apply(change::Model { number: last_number(&self.db).await?, product_id: None }),
        }
        Ok(())
    }

    fn apply(&self, change: change::Model) {
        match change.product_id {
            Some(id) => drop(self.entries().remove(&id)),
            None => self.entries().clear(),
        }
        self.recent.send_modify(|recent| {
            if change.product_id.is_none() {
                recent.clear();
            } else if recent.len() > KEPT_CHANGES.into() {
                recent.pop_front();
            }
            recent.push_back(change);
        });
    }

    /// Streams the changes after a [`position`](Self::position) of any replica. It ends with [`Update::Reload`].
    pub fn updates(self, after: i64) -> impl Stream<Item = Update> {
        stream::unfold(Some(after), move |after| {
            let cache = self.clone();
            async move {
                let update = cache.next_update(after?).await.unwrap_or(Update::Reload);
                let position = if let Update::Product { number, .. } = update { Some(number) } else { None };
                Some((update, position))
            }
        })
    }

    async fn next_update(&self, after: i64) -> Option<Update> {
        let mut recent = self.recent.subscribe();
        let is_next = |change: &&change::Model| change.number > after;
        let next = recent
            .wait_for(|recent| recent.iter().any(|change| is_next(&change)))
            .await
            .ok()?
            .iter()
            .find(is_next)
            .cloned();
        let change::Model { number, product_id } = next.filter(|change| change.number == after + 1)?;
        Some(Update::Product { number, id: product_id?, card: self.get(product_id?).await.ok()? })
    }
}

/// What a browser has to do to stay current.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Update {
    /// Show this product, or remove it. It is sent along, because the next request could reach a replica that is behind.
    Product { number: i64, id: i32, card: Option<Card> },
    /// Load the list again, because everything has changed, or the browser has missed changes.
    Reload,
}
