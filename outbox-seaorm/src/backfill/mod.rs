//! Stores events for the rows that already exist, so that a new handler or consumer gets them. See [`Backfill`].
//!
//! The work is divided into pages, each of which is one transaction. It locks its rows as a save does, but skips the busy ones,
//! and stores their events under the rows' ordering keys. So each event has the row's current state, and is in order with the
//! row's live events.

// `source` hides the entity's types. `table` has the queries of the application's table, and `page` turns rows into events.
// `run` takes one step of a stored run, and `runner` schedules those steps. `direct` stores a page for the application instead.

mod direct;
mod key;
mod locks;
mod obstacle;
mod page;
mod run;
pub(crate) mod runner;
mod source;
mod table;

pub use direct::{BackfillCursor, BackfillPage};
pub use outbox_core::operate::{BackfillRun, BackfillState, BackfillWait, LeftOutRow};
pub use source::BackfillEvents;

use crate::{
    save::{Aggregate, OutboxEntity, Raising},
    sql::names::TableNames,
    store::{SeaOrmStore, control::backfills},
};
use sea_orm::{DatabaseConnection, DbErr, EntityTrait, ModelTrait, sea_query::IntoCondition};
use source::{RowOf, Source};
use std::{collections::BTreeSet, fmt, num::NonZeroU32, sync::Arc};

/// The operator that is stored for a run which the application has started.
const APPLICATION: &str = "the application";

/// Gives handlers and consumers the rows that already exist in a table, as events.
///
/// ```no_run
/// # mod product {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "products")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub name: String }
/// # }
/// # #[outbox_seaorm::on_save(entity = product, name = "product")]
/// # fn events(_: outbox_seaorm::Change<'_, product::Model>, _: &mut outbox_seaorm::EventBuffer<product::Model>) {}
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-backfill.product-found", version = 1)]
/// # struct ProductFound { id: i32, name: String }
/// use outbox_seaorm::{Backfill, StartOptions};
///
/// # async fn run(db: sea_orm::DatabaseConnection) -> Result<(), Box<dyn std::error::Error>> {
/// let products = Backfill::new("search.products", |row: &product::Model, events| {
///     events.raise(ProductFound { id: row.id, name: row.name.clone() });
/// });
/// let relay = StartOptions::new().backfill(products.clone()).start(&db).await?;
/// products.start_once(&db).await?; // or: outbox backfill start search.products
/// # Ok(())
/// # }
/// # fn main() {}
/// ```
///
/// # Guarantees
///
/// * Each row that exists during the whole run gets its events, through crashes, deploys and with several replicas.
/// * A handler that gets the live events and those of the backfill under the same key ends on the row's newest state.
/// * A run changes no row, calls no hook, and never waits for a lock while it holds another.
/// * A run waits while more than about 500 of its events wait for their handlers.
/// * A row whose events can't be built is left out, counted and logged.
///
/// The primary key must consist of integers, texts, UUIDs or bytes. The login needs the privileges to read and to lock the rows.
#[derive(Clone)]
#[must_use]
pub struct Backfill {
    source: Arc<Source>,
    rows_per_second: Option<NonZeroU32>,
}

impl Backfill {
    /// Creates a backfill for an entity with [`#[on_save]`](crate::on_save) or [`OutboxEntity`].
    ///
    /// The name identifies its runs, so keep it in later builds. It consists of letters, digits, `.`, `-` and `_`. The function raises
    /// any number of events for a row. It runs while the row is locked, and can be called again for the same row.
    pub fn new<M, E>(
        name: impl Into<String>,
        raise: impl Fn(&M, &mut BackfillEvents<M>) + Send + Sync + 'static,
    ) -> Self
    where
        M: ModelTrait<Entity = E>,
        E: OutboxEntity + EntityTrait<Model = M>,
    {
        Self::of_aggregate::<Raising<E>>(name, raise)
    }

    /// As [`new`](Self::new), for the root table of an aggregate: `Backfill::of_aggregate::<Order>(name, |row, events| …)`. The function
    /// gets the root's plain `Model`, without children.
    pub fn of_aggregate<A: Aggregate>(
        name: impl Into<String>,
        raise: impl Fn(&RowOf<A>, &mut BackfillEvents<RowOf<A>>) + Send + Sync + 'static,
    ) -> Self {
        Self { source: Arc::new(Source::new::<A>(name.into(), raise)), rows_per_second: None }
    }

    /// Limits a run to this many rows a second, in all processes together. A broker accepts events faster than its consumers handle them,
    /// so this keeps their backlog short. Zero means no limit, which is the default.
    pub fn rows_per_second(self, rows: u32) -> Self {
        Self { rows_per_second: NonZeroU32::new(rows), ..self }
    }

    /// The name of the backfill.
    pub fn name(&self) -> &str {
        &self.source.name
    }

    /// Starts a run unless this backfill has ever had one, and returns whether it did. Each replica can call it at each start.
    ///
    /// Add the call one deploy after the live events, because the run can miss a change that an old process saves without an event.
    ///
    /// # Errors
    ///
    /// If the backfill is invalid, or the database's error.
    pub async fn start_once(&self, db: &DatabaseConnection) -> Result<bool, DbErr> {
        backfills::start_once(&self.store(db)?, self.name(), APPLICATION).await
    }

    /// Starts a run at the first row, which replaces any earlier run. A process that has this backfill in its
    /// [`StartOptions`](crate::StartOptions::backfill) does the work.
    ///
    /// # Errors
    ///
    /// If the backfill is invalid, or the database's error.
    pub async fn start(&self, db: &DatabaseConnection) -> Result<BackfillRun, DbErr> {
        backfills::start(&self.store(db)?, self.name(), APPLICATION).await
    }

    /// Returns the latest run with its progress, or `None` if none was ever started.
    ///
    /// # Errors
    ///
    /// If the backfill is invalid, or the database's error.
    pub async fn latest_run(&self, db: &DatabaseConnection) -> Result<Option<BackfillRun>, DbErr> {
        Ok(backfills::read(&self.store(db)?, self.name()).await?.map(|stored| stored.run))
    }

    /// Stores the events of up to about 500 rows that match a filter, and returns where to continue. Begin with `None`, and keep the
    /// filter the same. The call needs no run, and never waits for handlers.
    ///
    /// It commits its own transactions, so a handler with a [`Tx`](crate::Tx) calls it before `begin`. Rows that stay locked for
    /// about two seconds are left to the next call.
    ///
    /// # Errors
    ///
    /// If relays run but none handles or ignores one of the events, a whole page would be left out, row-level security hides rows, or
    /// the database returns an error. Repeat the call with the same cursor, which may store some events twice.
    pub fn store_page<F: IntoCondition>(
        &self,
        db: &DatabaseConnection,
        filter: F,
        cursor: Option<BackfillCursor>,
    ) -> impl Future<Output = Result<BackfillPage, DbErr>> + Send + use<F> {
        let (store, source, filter) = (self.store(db), self.source.clone(), filter.into_condition());
        // Boxed, because it would make the future of each handler large.
        Box::pin(async move { Ok(direct::store_page(&store?, &source, filter, cursor).await?) })
    }

    fn store(&self, db: &DatabaseConnection) -> Result<SeaOrmStore, DbErr> {
        self.source.check().map_err(DbErr::Custom)?;
        Ok(self.source.tables.store(db.clone()))
    }
}

impl fmt::Debug for Backfill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backfill").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// Checks the backfills of a process that has these outbox tables.
pub(crate) fn check_all(backfills: &[Backfill], tables: TableNames) -> Result<(), String> {
    let mut names = BTreeSet::new();
    for Backfill { source, .. } in backfills {
        source.check()?;
        let Source { name, table, tables: own, .. } = &**source;
        if !names.insert(name) {
            return Err(format!("two backfills have the name {name:?}; rename one"));
        }
        if !own.outbox_name().may_be(&tables.outbox_name()) {
            return Err(format!(
                "the backfill {name:?} reads {table}, whose events are stored in {}, but these options have {}; add it to the options with its tables",
                own.outbox_table(),
                tables.outbox_table()
            ));
        }
    }
    Ok(())
}
