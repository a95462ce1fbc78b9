//! A cache in each replica, and a stream of changes for its browsers.
//!
//! Only one replica gets each event. So a handler writes the changes into a table, which every replica polls. Their numbers
//! have no gaps and follow the order of their commits, so a replica only has to remember the last number that it has seen.

use crate::products::{brand, product};
use futures_util::{
    FutureExt, Stream,
    future::{BoxFuture, Shared},
    stream,
};
use outbox_seaorm::{Batch, prelude::*};
use sea_orm::{IntoActiveModel, QueryOrder, prelude::*, sea_query::ExprTrait};
use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinError,
    time::{sleep, timeout},
};

/// The number of changes that the table keeps for replicas, and each replica for its browsers.
pub const KEPT_CHANGES: u16 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long an entry is served after its load or the last successful poll, whichever began later.
pub const MAX_AGE: Duration = Duration::from_secs(3);
/// How long a poll, a load or a read is awaited. After a failover, a connection can stay silent forever.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The most concurrent loads: half of a default pool. If the poll had to queue behind all loads, entries would keep expiring.
const MAX_LOADS: usize = 5;
/// How long a stream waits before it repeats a read that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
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

async fn changes_after(db: DatabaseConnection, position: i64) -> Result<Vec<change::Model>, DbErr> {
    let since = change::Entity::find().filter(change::Column::Number.gte(position));
    match since.order_by_asc(change::Column::Number).all(&db).await?.split_first() {
        Some((seen, new)) if seen.number == position => Ok(new.to_vec()),
        // The last change that this replica has seen was deleted, so later ones may be missing too.
        _ => Ok(vec![change::Model { number: last_number(&db).await?, product_id: None }]),
    }
}

/// Runs a query in a task, which neither the timeout nor the caller cancels. A cancelled query can break a connection to MySQL.
fn spawn_query<T: Send + 'static>(
    query: impl Future<Output = Result<T, DbErr>> + Send + 'static,
) -> impl Future<Output = Result<T, DbErr>> {
    timeout(QUERY_TIMEOUT, tokio::spawn(query).map(joined))
        .map(|ended| ended.unwrap_or_else(|_| Err(timed_out())))
}

fn joined<T>(task: Result<Result<T, DbErr>, JoinError>) -> Result<T, DbErr> {
    task.map_err(|panic| DbErr::Custom(panic.to_string()))?
}

fn timed_out() -> DbErr {
    DbErr::Custom(format!("the database hasn't answered within {QUERY_TIMEOUT:?}"))
}

fn is_temporary(error: &DbErr) -> bool {
    *error == timed_out() || SaveError::from(error.clone()).is_transient()
}

/// A product as the page shows it.
#[derive(Clone, Debug, Serialize)]
pub struct Card {
    #[serde(flatten)]
    pub product: product::Model,
    pub brand: String,
}

async fn load_card(db: DatabaseConnection, id: i32) -> Result<Option<Card>, DbErr> {
    let found = product::Entity::find_by_id(id).find_also_related(brand::Entity).one(&db).await?;
    Ok(found.map(|(product, brand)| Card { product, brand: brand.map_or_default(|own| own.name) }))
}

/// A load that all requests for a product share, and afterwards its result.
type Load = Shared<BoxFuture<'static, Result<Option<Card>, DbErr>>>;

struct Entry {
    load: Load,
    loaded_at: SystemTime,
}

struct Entries {
    by_id: HashMap<i32, Entry>,
    /// The start of the last successful poll.
    polled_at: SystemTime,
}

impl Entries {
    /// Returns the load of a product, unless it has failed or expired.
    fn current(&self, id: i32) -> Option<Load> {
        // Unlike an `Instant`, the system's time also advances while the machine is suspended.
        let is_recent = |time: SystemTime| time.elapsed().is_ok_and(|age| age < MAX_AGE);
        let Entry { load, loaded_at } = self.by_id.get(&id)?;
        let has_failed = matches!(load.clone().now_or_never(), Some(Err(_)));
        (!has_failed && (is_recent(self.polled_at) || is_recent(*loaded_at))).then(|| load.clone())
    }
}

/// The products in the memory of one replica.
#[derive(Clone)]
pub struct Cache {
    db: DatabaseConnection,
    entries: Arc<Mutex<Entries>>,
    load_permits: Arc<Semaphore>,
    /// The last changes that this replica has applied, oldest first. There is always at least one.
    recent: watch::Sender<VecDeque<change::Model>>,
}

impl Cache {
    /// Creates an empty cache. Spawn [`follow`](Self::follow) to keep it current.
    pub async fn new(db: DatabaseConnection) -> Result<Self, DbErr> {
        let entries = Arc::new(Mutex::new(Entries { by_id: HashMap::new(), polled_at: SystemTime::now() }));
        let everything = change::Model { number: last_number(&db).await?, product_id: None };
        let load_permits = Arc::new(Semaphore::new(MAX_LOADS));
        Ok(Self { db, entries, load_permits, recent: watch::Sender::new([everything].into()) })
    }

    /// Returns a product. The timeout ends only this request, and not a load that has begun.
    pub async fn get(&self, id: i32) -> Result<Option<Card>, DbErr> {
        let read = async { self.shared_load(id).await.await };
        timeout(QUERY_TIMEOUT, read).await.unwrap_or_else(|_| Err(timed_out()))
    }

    /// Finds or begins the load of a product. The entry exists before its load ends, so an eviction during the load isn't lost.
    async fn shared_load(&self, id: i32) -> Load {
        if let Some(load) = self.entries().current(id) {
            return load;
        }
        // The request waits here, and not its load, so requests that time out leave no backlog of loads.
        let permit = self.load_permits.clone().acquire_owned().await;
        let mut entries = self.entries();
        if let Some(load) = entries.current(id) {
            return load;
        }
        if entries.by_id.len() >= MAX_ENTRIES {
            entries.by_id.clear();
        }
        let loaded_at = SystemTime::now();
        let query = spawn_query(load_card(self.db.clone(), id));
        // This task returns the permit even if no request waits for the load any more.
        let load = tokio::spawn(query.inspect(|_| drop(permit))).map(joined).boxed().shared();
        entries.by_id.insert(id, Entry { load: load.clone(), loaded_at });
        load
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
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
                tracing::warn!(%error, "can't read the changes; cached products expire until a poll succeeds");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Evicts the products that have changed since the last poll.
    pub async fn poll(&self) -> Result<(), DbErr> {
        let started_at = SystemTime::now();
        for change in spawn_query(changes_after(self.db.clone(), self.position())).await? {
            self.apply(change);
        }
        self.entries().polled_at = started_at;
        Ok(())
    }

    fn apply(&self, change: change::Model) {
        match change.product_id {
            Some(id) => drop(self.entries().by_id.remove(&id)),
            None => self.entries().by_id.clear(),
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
        let id = product_id?;
        loop {
            match self.get(id).await {
                Ok(card) => return Some(Update::Product { number, id, card }),
                // A reload would make every browser query its list, while the database is slow already.
                Err(error) if is_temporary(&error) => sleep(RETRY_DELAY).await,
                Err(_) => return None,
            }
        }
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
