//! The store of the relay and the operators. `outbox-core` decides what happens to a row; this module reads and writes it.

mod catch_up;
mod claim;
mod clients;
mod control;
mod control_cache;
mod deliveries;
mod effects;
mod history;
mod holds;
mod inbound;
mod leases;
mod mark;
mod operate;
mod purge;
mod registry;
mod retry;
mod schedules;
mod turns;
mod wake;

use crate::{
    db::{Db, Name, Result, Time},
    rows::{Fields, Stored, binary, by_ids, live_queues, queued_event, read},
    save::{self, SaveError, Transaction},
    setup::{self, index},
};
use async_trait::async_trait;
use mongodb::{Database, bson::doc, options::ClientOptions};
use outbox_core::{
    Archive, EventName, MessageId, OutboxRow, OutboxStore, RowId, StoreError, StoreErrorKind,
    operate::{Effect, Purge, PurgeReport},
    spi::{
        Announcement, Canceller, ClaimRequest, Claimed, Control, EffectChange, Mark, MarkReport, Origin,
        OutboxName, PermitRequest, Permits, PurgeCursor, Recovery, RegistryUpdate, Renewal, RenewalReport,
        RetryFailing, RetryReport, ScheduleAdvance, ScheduleCursors, States, UnfinishedRow, catch_up::Step,
        delivery::Table, store_rules::age, test_time,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

/// The outbox in a database of MongoDB: for saves, for a [`Relay`](outbox_core::Relay), and for an operator's tool. Clones share the
/// client.
#[derive(Clone)]
pub struct MongoStore {
    db: Db,
    /// The database with the application's read and write concerns.
    database: Database,
    client_options: Option<Arc<ClientOptions>>,
    /// The collection prefix of the outbox to which this store's transactions append events. For a consumer's
    /// store, it differs from the store's own prefix.
    outbox_prefix: Arc<str>,
    archive: Option<Archive>,
    shared: Arc<Shared>,
    watcher: wake::Watcher,
}

/// The in-memory state that all clones of a store share.
#[derive(Default)]
struct Shared {
    /// The in-memory state that claims share, for each of the two tables: events and deliveries.
    claims: [claim::ClaimState; 2],
    deletions: purge::Deletions,
    /// Whether the store records the ids of received events in the inbox, for deduplication.
    keeps_records: AtomicBool,
    control: control_cache::ControlCache,
    placement: setup::Placement,
}

impl MongoStore {
    /// Returns the outbox in the collections `outbox` and `outbox_…` of this database. A relay on this store
    /// uses the connections of its client; see [`connect`](Self::connect).
    pub fn new(database: Database) -> Self {
        Self::with_prefix(database, "")
    }

    /// Returns an outbox whose collections have a prefix. The command line needs the same `--prefix`.
    pub fn with_prefix(database: Database, prefix: &str) -> Self {
        Self {
            db: Db::new(&database, prefix),
            outbox_prefix: prefix.into(),
            archive: None,
            shared: Arc::default(),
            database,
            client_options: None,
            watcher: wake::Watcher::default(),
        }
    }

    /// Returns the outbox with this prefix on the same client: `MongoStore::connect(url, "shop").await?.prefixed("events_")`.
    #[must_use]
    pub fn prefixed(&self, prefix: &str) -> Self {
        Self {
            db: self.db.with_prefix(prefix),
            client_options: self.client_options.clone(),
            ..Self::with_prefix(self.database.clone(), prefix)
        }
    }

    /// Returns the store of a [consumer](crate::consume): further collections, with the prefix `in_`. Events
    /// that its handlers add to their [`Tx`](crate::Tx) go to this outbox. Call [`migrate`](Self::migrate) on
    /// it too.
    #[must_use]
    pub fn received(&self) -> Self {
        Self {
            outbox_prefix: self.outbox_prefix.clone(),
            ..self.prefixed(&format!("in_{}", self.db.prefix()))
        }
    }

    /// Creates the collections and their indexes, if they are missing, and repairs an id counter that a restore has left behind.
    /// Several processes can call it concurrently.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] for a standalone server, a server before 7.0, collections of an unknown
    /// format, and a collection of yours that has one of the outbox's names; the database's error.
    pub async fn migrate(&self) -> Result<(), StoreError> {
        setup::migrate(&self.db).await
    }

    /// Whether [`migrate`](Self::migrate) has nothing to do.
    ///
    /// # Errors
    ///
    /// See [`migrate`](Self::migrate).
    pub async fn is_migrated(&self) -> Result<bool, StoreError> {
        setup::is_migrated(&self.db).await
    }

    /// Runs a function in a transaction. If it returns `Ok`, its changes and its events are committed together.
    ///
    /// **The function runs again** after a conflict with another transaction, and after a failover, for up to 30 seconds. So it should
    /// change nothing outside the transaction. Write it as `async |tx|`, without `move`, and return values instead of changing
    /// captured ones: otherwise it doesn't compile.
    ///
    /// # Errors
    ///
    /// The error of the function, or a [`SaveError`]. Nothing is stored then, unless [`SaveError::is_unknown`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transaction is aborted. If its commit was already sent, it may still be
    /// committed.
    pub async fn save<T, F>(&self, work: impl FnMut(Transaction) -> F) -> Result<T, SaveError>
    where
        F: Future<Output = Result<T, SaveError>>,
    {
        self.transaction(work).await
    }

    /// As [`save`](Self::save), for a function with an error type of your own. If `?` follows the call, the compiler can't infer that
    /// type, so end the function with `Ok::<_, YourError>(…)`.
    ///
    /// # Errors
    ///
    /// See [`save`](Self::save).
    pub async fn transaction<T, E, F>(&self, work: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<SaveError>,
    {
        save::run(&self.outbox(), work).await
    }

    /// Writes only if the record is missing, because the login may be allowed only to read it.
    pub(crate) async fn require_archive(&self) -> Result<()> {
        if purge::needs_archive(&self.db).await? { Ok(()) } else { purge::require_archive(&self.db).await }
    }

    pub(crate) fn db(&self) -> &Db {
        &self.db
    }

    pub(crate) fn outbox(&self) -> Db {
        self.db.with_prefix(&self.outbox_prefix)
    }
}

#[async_trait]
impl OutboxStore for MongoStore {
    async fn check(&self) -> Result<()> {
        setup::check(&self.db).await?;
        self.shared.placement.check(&self.db).await
    }

    async fn check_setup(&self) -> Result<()> {
        self.shared.placement.check(&self.db).await?;
        setup::check_counters(&self.db).await
    }

    async fn check_states(&self, states: &States) -> Result<()> {
        let control = |store: &Self| {
            format!("{}.{}", store.db.database().name(), store.db.name(Name::Rows(Table::Outbox)))
        };
        if let Some(other) = states.required::<Self>().filter(|other| control(other) != control(self)) {
            let own = control(self);
            let other = control(&other);
            let text = format!(
                "the relay reads {own}, and its router has the store of {other} for `Tx`; give both the same store"
            );
            return Err(StoreError::new(StoreErrorKind::Setup, text));
        }
        if self.archive.is_some() {
            purge::require_archive(&self.db).await?;
        }
        Ok(())
    }

    async fn claim(&self, request: &ClaimRequest<'_>) -> Result<Claimed> {
        let claim = claim::Claim::new(&self.db, &self.shared, request).await?;
        claim
            .run(Box::pin(claim::unordered(&claim)))
            .await
            .inspect(|claimed| self.watcher.pause_if_backlog(claimed))
    }

    fn origin(&self) -> Origin {
        Origin::of_tables(None, self.db.prefix())
    }

    fn outbox_name(&self) -> Option<OutboxName> {
        Some(self.db.outbox_name())
    }

    fn canceller(&self) -> Canceller {
        drop
    }

    fn claims_at_once(&self) -> bool {
        true
    }

    async fn claim_ordered(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed> {
        let claim = claim::Claim::new(&self.db, &self.shared, request).await?;
        let claimed = claim.run(Box::pin(claim::ordered(&claim, recovery))).await;
        claimed.inspect(|claimed| self.watcher.pause_if_backlog(claimed))
    }

    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed> {
        let claim = claim::Claim::new(&self.db, &self.shared, request).await?;
        claim.run(Box::pin(claim::recover(&claim, recovery))).await
    }

    async fn mark(&self, marks: &[Mark]) -> Result<MarkReport> {
        let now = self.db.clock().await?;
        let marks = self.shared.deletions.before_marks(&self.db, self.archive.is_some(), marks, now).await?;
        mark::mark(&self.db, &marks, now).await
    }

    async fn renew(&self, renewal: &Renewal<'_>) -> Result<RenewalReport> {
        leases::renew(&self.db, renewal).await
    }

    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Result<RetryReport> {
        retry::retry_failing(&self.db, request).await
    }

    async fn purge(&self, purge: &Purge) -> Result<PurgeReport> {
        self.purge_from(purge, &mut PurgeCursor::default()).await
    }

    async fn purge_from(&self, purge: &Purge, cursor: &mut PurgeCursor) -> Result<PurgeReport> {
        purge::purge(&self.db, self.archive.as_ref(), purge, cursor).await
    }

    fn has_archive(&self) -> bool {
        self.archive.is_some()
    }

    async fn catch_up_step(&self, step: &mut Step) -> Result<()> {
        catch_up::step(&self.db, step).await
    }

    async fn announce(&self, announcement: &Announcement<'_>) -> Result<()> {
        control::announce(&self.db, announcement).await?;
        // Nothing waits for wake-ups on the clock of a test.
        if test_time().is_none() {
            self.watcher.renew(&self.db, announcement);
        }
        Ok(())
    }

    async fn withdraw(&self, relay: &str) -> Result<()> {
        self.watcher.stop(relay);
        control::remove(&self.db, control::RELAY, relay).await.map(drop)
    }

    async fn control(&self) -> Result<Control> {
        Ok(self.shared.control.read(&self.db, self.db.clock().await?).await?.completed())
    }

    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Result<u64> {
        let now = self.db.clock().await?;
        self.db.transaction(|tx| async move { registry::update(&tx, update, now).await }).await
    }

    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        deliveries::open_keys(&self.db, keys, doc! {}).await
    }

    async fn next_handled(&self, handler: &str, rows: &[(String, RowId)]) -> Result<BTreeMap<RowId, RowId>> {
        claim::next_handled(&self.db, handler, rows).await
    }

    async fn take_permits(&self, request: &PermitRequest<'_>) -> Result<Permits> {
        control::take_permits(&self.db, request).await
    }

    async fn clock(&self) -> Result<Time> {
        self.db.clock().await
    }

    async fn change_effect(&self, change: &EffectChange<'_>) -> Result<Option<Effect>> {
        effects::change(&self.db, change).await
    }

    async fn schedule_cursors(&self) -> Result<ScheduleCursors> {
        schedules::cursors(&self.db).await
    }

    async fn unfinished_rows(&self, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>> {
        schedules::unfinished_rows(&self.db, messages).await
    }

    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Result<bool> {
        self.db.transaction(|tx| schedules::advance(tx, advance)).await
    }

    async fn unfinished_events(&self) -> Result<BTreeSet<EventName>> {
        let mut events = BTreeSet::new();
        for table in Table::ALL {
            events.extend(live_queues(&self.db, table).await?.iter().filter_map(|queue| queued_event(queue)));
        }
        Ok(events)
    }

    async fn correct_due_times(&self) -> Result<u64> {
        retry::correct_due_times(&self.db, self.db.clock().await?).await
    }

    async fn age_of(&self, id: RowId) -> Result<Option<Duration>> {
        let now = self.db.clock().await?;
        let table = Table::of(id);
        let stored = by_ids(&self.db, table, vec![table.id(id)], doc! {}, Fields::WithoutPayload).await?;
        Ok(stored.first().map(|stored| age(&stored.row, id.is_delivery(), now)))
    }

    async fn find(&self, id: MessageId) -> Result<Option<OutboxRow>> {
        let query = self.db.query(Name::Rows(Table::Outbox), doc! { "message_id": binary(id.as_uuid()) });
        let mut newest =
            read(query.index(index::MESSAGE).sort(doc! { "replay": -1 }).limit(1), Fields::All).await?;
        leases::add_renewals(&self.db, Table::Outbox, &mut newest, None).await?;
        newest.pop().map(Stored::into_row).transpose()
    }

    /// Logs nothing: [`check_setup`](Self::check_setup) has all checks of MongoDB.
    async fn risks(&self, _: outbox_core::spi::RiskScope) -> Result<Vec<outbox_core::SetupRisk>> {
        Ok(Vec::new())
    }

    async fn may_have_due_rows(&self, routes: &[EventName]) -> Result<bool> {
        claim::may_have_due_rows(&self.db, &self.shared, routes).await
    }
}

#[cfg(feature = "testing")]
#[async_trait]
impl outbox_core::testing::Inspect for MongoStore {
    async fn all_rows(&self) -> Result<Vec<OutboxRow>> {
        all_rows(&self.db, Table::Outbox).await
    }

    async fn all_deliveries(&self) -> Result<Vec<OutboxRow>> {
        all_rows(&self.db, Table::Deliveries).await
    }

    async fn waiting_rows(&self, table: Table, after: Time, limit: u32) -> Result<Vec<OutboxRow>> {
        let query = self
            .db
            .query(Name::Rows(table), doc! { "queue": { "$exists": true } })
            .then(doc! { "$set": { "waits_until": { "$ifNull": ["$lease.until", "$available_at"] } } })
            .then(doc! { "$match": { "waits_until": { "$gt": crate::rows::date(chrono::SubsecRound::trunc_subsecs(after, 3)) } } })
            .sort(doc! { "waits_until": 1 })
            .limit(limit);
        read(query, Fields::All).await?.into_iter().map(Stored::into_row).collect()
    }
}

#[cfg(feature = "testing")]
async fn all_rows(db: &Db, table: Table) -> Result<Vec<OutboxRow>> {
    let mut rows = read(db.query(Name::Rows(table), doc! {}).sort(doc! { "_id": 1 }), Fields::All).await?;
    leases::add_renewals(db, table, &mut rows, None).await?;
    for stored in &mut rows {
        stored.row.id = table.id(stored.id());
    }
    rows.into_iter().map(Stored::into_row).collect()
}

impl fmt::Debug for MongoStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = self.db.database().name();
        let prefix = self.db.prefix();
        f.debug_struct("MongoStore")
            .field("database", &database)
            .field("prefix", &prefix)
            .finish_non_exhaustive()
    }
}
