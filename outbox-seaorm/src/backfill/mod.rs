//! Stores events for the rows that already exist, so that a new handler or consumer gets them. See [`Backfill`].
//!
//! The work is divided into pages, each of which is one transaction. It locks its rows as a save does, but skips the busy ones,
//! and stores their events under the rows' ordering keys. So each event has the row's current state, and is in order with the
//! row's live events.

// `source` hides the entity's types. `table` has the queries of the application's table, with a `key_column` for each
// part of a `key`. `page` turns rows into events.
// `run` takes one step of a stored run, and `runner` schedules those steps. `direct` stores a page for the application instead.
// `audience` checks who gets the events of a page, and `pace` how the earlier pages have fared.

mod audience;
mod direct;
mod key;
mod key_column;
mod locks;
mod obstacle;
mod pace;
mod page;
mod run;
pub(crate) mod runner;
mod source;
mod table;

pub use direct::{BackfillCursor, BackfillPage};
pub use outbox_core::operate::{BackfillRun, BackfillState, BackfillWait, LeftOutRow};

use crate::{
    save::{Aggregate, OutboxEntity, Raising},
    sql::names::TableNames,
    store::{SeaOrmStore, control::backfills},
};
use outbox_core::EventBuffer;
use outbox_core::{
    StoreError,
    spi::{Assembled, BackfillDefinition, ReceiverIds},
};
use sea_orm::{DatabaseConnection, DbBackend, DbErr, EntityTrait, ModelTrait, sea_query::IntoCondition};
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
/// })
/// .deliver_to(["search.update-index"]);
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
/// * Only the [receivers](BackfillWithoutReceivers::deliver_to) get the events.
/// * A handler that gets the live events and those of the backfill under the same key ends on the row's newest state.
/// * A run changes no row, calls no hook, and never waits for a lock while it holds another.
/// * A run waits while more than about 500 of its events wait for their handlers, or most of a page is dead letters.
/// * A row whose events can't be built is left out, counted and logged.
///
/// The primary key must consist of integers, texts, enums, UUIDs or bytes, or, except on SQLite, of dates or timestamps. The login needs
/// the privileges to read and to lock the rows.
#[derive(Clone)]
#[must_use]
pub struct Backfill {
    source: Arc<Source>,
    definition: BackfillDefinition,
    rows_per_second: Option<NonZeroU32>,
}

/// The result of [`Backfill::new`]. It becomes a [`Backfill`] when you choose who gets its events.
#[must_use = "choose the receivers with `deliver_to`"]
pub struct BackfillWithoutReceivers(Source);

impl BackfillWithoutReceivers {
    /// Gives the events only to the handlers and publications with these ids, so the function can raise your live events. No other
    /// handler gets them, not even through a replay or a catch-up. A publication reaches all consumers of its destination.
    pub fn deliver_to(self, ids: impl IntoIterator<Item = impl Into<String>>) -> Backfill {
        self.with_receivers(Some(ids.into_iter().collect()))
    }

    /// Gives the events to each of their handlers and publications, **including those that send a mail or charge a card,** and those
    /// that are added later.
    pub fn deliver_to_all(self) -> Backfill {
        self.with_receivers(None)
    }

    fn with_receivers(self, receivers: Option<ReceiverIds>) -> Backfill {
        let definition = BackfillDefinition { revision: 0, table: self.0.table.to_string(), receivers };
        Backfill { source: Arc::new(self.0), definition, rows_per_second: None }
    }
}

impl fmt::Debug for BackfillWithoutReceivers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackfillWithoutReceivers").field(&self.0.name).finish()
    }
}

impl Backfill {
    /// Creates a backfill for an entity with [`#[on_save]`](crate::on_save) or [`OutboxEntity`]. Name its receivers with
    /// [`deliver_to`](BackfillWithoutReceivers::deliver_to).
    ///
    /// The name identifies its runs, so keep it in later builds. It consists of letters, digits, `.`, `-` and `_`. The function raises
    /// any number of events for a row. It runs while the row is locked, and can be called again for the same row.
    #[expect(clippy::new_ret_no_self, reason = "a backfill without receivers must not compile")]
    pub fn new<M, E>(
        name: impl Into<String>,
        raise: impl Fn(&M, &mut EventBuffer<M>) + Send + Sync + 'static,
    ) -> BackfillWithoutReceivers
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
        raise: impl Fn(&RowOf<A>, &mut EventBuffer<RowOf<A>>) + Send + Sync + 'static,
    ) -> BackfillWithoutReceivers {
        BackfillWithoutReceivers(Source::new::<A>(name.into(), raise))
    }

    /// Numbers the function; the default is 0. Raise the number when you change what the function raises.
    ///
    /// Only a build with the revision, the table and the receivers of a run works on it, so the old replicas of a rolling deploy leave
    /// a new run alone. A new revision starts no run.
    pub fn revision(mut self, revision: u32) -> Self {
        self.definition.revision = revision;
        self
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
        backfills::start_once(&self.store(db)?, self.name(), self.definition.clone(), APPLICATION).await
    }

    /// Starts a run at the first row, which replaces any earlier run. A process that has this backfill in its
    /// [`StartOptions`](crate::StartOptions::backfill) does the work.
    ///
    /// # Errors
    ///
    /// If the backfill is invalid, or the database's error.
    pub async fn start(&self, db: &DatabaseConnection) -> Result<BackfillRun, DbErr> {
        backfills::start(&self.store(db)?, self.name(), Some(self.definition.clone()), APPLICATION).await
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
    /// If relays run but none handles or ignores one of the events, a receiver is unknown, or no receiver reads an event.
    /// Also if a whole page would be left out, row-level security hides rows, or the database
    /// returns an error. Repeat the call with the same cursor, which may store some events twice.
    pub fn store_page<F: IntoCondition>(
        &self,
        db: &DatabaseConnection,
        filter: F,
        cursor: Option<BackfillCursor>,
    ) -> impl Future<Output = Result<BackfillPage, DbErr>> + Send + use<F> {
        let (store, source, filter) = (self.store(db), self.source.clone(), filter.into_condition());
        let receivers = self.definition.receivers.clone();
        // Boxed, because it would make the future of each handler large.
        Box::pin(async move {
            Ok(direct::store_page(&store?, &source, receivers.as_ref(), filter, cursor).await?)
        })
    }

    /// Returns the name and the definition, which a relay announces.
    pub(crate) fn announced(&self) -> (String, BackfillDefinition) {
        (self.name().to_owned(), self.definition.clone())
    }

    /// Describes a receiver that neither this build nor the registry has.
    pub(crate) async fn unknown_receiver(
        &self,
        assembled: &mut Assembled<SeaOrmStore>,
    ) -> Result<Option<String>, StoreError> {
        let ids: Vec<_> = self.definition.receivers.iter().flat_map(ReceiverIds::iter).collect();
        for id in ids {
            if !assembled.has_handler(id).await? {
                let nearest =
                    assembled.nearest_handler(id).map(|nearest| format!("did you mean {nearest:?}? "));
                return Ok(Some(format!(
                    "the backfill {:?} names {id:?}, but no handler or publication of the service's own events has that id; {}\
                     For a consumer, name the publication that reaches it",
                    self.name(),
                    nearest.as_deref().unwrap_or("add it. ")
                )));
            }
        }
        Ok(None)
    }

    fn check(&self, backend: DbBackend) -> Result<(), String> {
        if self.definition.receivers.as_ref().is_some_and(|ids| ids.iter().next().is_none()) {
            let name = self.name();
            return Err(format!(
                "the backfill {name:?} has no receiver; give `deliver_to` the id of a handler or publication"
            ));
        }
        self.source.check(backend)
    }

    fn store(&self, db: &DatabaseConnection) -> Result<SeaOrmStore, DbErr> {
        self.check(db.get_database_backend()).map_err(DbErr::Custom)?;
        Ok(self.source.tables.store(db.clone()))
    }
}

impl fmt::Debug for Backfill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backfill").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// Checks the backfills of a process that has these outbox tables.
pub(crate) fn check_all(
    backfills: &[Backfill],
    tables: TableNames,
    backend: DbBackend,
) -> Result<(), String> {
    let mut names = BTreeSet::new();
    for backfill in backfills {
        backfill.check(backend)?;
        let Source { name, table, tables: own, .. } = &*backfill.source;
        names.insert(name).ok_or_else(|| format!("two backfills have the name {name:?}; rename one"))?;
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
