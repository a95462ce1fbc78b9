//! Starts everything that delivers events, in one call.

use crate::{
    backfill::{self, Backfill},
    connection::is_same_pool,
    handler_pool::HandlerPool,
    sql::names::TableNames,
    store::{SeaOrmStore, control::backfills::BackfillFeed},
};
#[cfg(feature = "testing")]
use crate::{connection::MemoryDatabaseGuard, testing::TestRelay};
use outbox_core::{
    Relay, RelayError, RelayHandle, RouterBuilder, RouterErrors, SetupRisk, SetupRisks, StoreError,
    StoreErrorKind,
    consume::ConsumerError,
    spi::{Assembled, Preparation, Startup, Stores},
};
use sea_orm::{DatabaseConnection, DbErr};
use std::fmt;

/// Creates or updates the outbox tables, and starts a relay with all functions that have [`#[handler]`](crate::handler).
///
/// The relay runs in a task of its own, also if you drop its handle. Any number of processes can call this concurrently, and your
/// own `Migrator` needs no change.
///
/// Rust doesn't link a crate that no code names, so write `use my_handlers as _;` for a crate that has only handlers. With
/// `start_with(&db, |router| router.expect(["mail.send"]))`, a missing handler is an error.
///
/// A backlog takes no connections from `db`. The relay and the handlers that take a [`Tx`](crate::Tx) or a
/// `State<DatabaseConnection>` get [pools of their own](SeaOrmStore::with_default_pools).
/// They use `db` while the server's limits leave no capacity for that.
///
/// ```no_run
/// use outbox_seaorm::stop_signal;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let db = sea_orm::Database::connect("postgres://localhost/shop").await?;
///     let relay = outbox_seaorm::start(&db).await?;
///     // Spawn your web server here. On SIGTERM, the running handlers can finish.
///     Ok(relay.shutdown_on(stop_signal()).await?)
/// }
/// ```
///
/// # Errors
///
/// If the handlers are invalid, the tables can't be migrated, the set-up has a [risk](crate::errors::SetupRisk), or the relay's
/// checks fail. Then no relay runs.
// It isn't generic over pools, because `start(&pool.clone().into())` would then not compile.
#[rustfmt::skip] // The compiler shows the next line to a caller who passes another type.
pub async fn start(db: &DatabaseConnection) -> Result<RelayHandle, StartError> { // for sqlx: `&pool.clone().into()`
    start_with(db, |router| router).await
}

/// As [`start`], with additions to the router: `start_with(&db, |router| router.state(mailer))`.
///
/// [`StartOptions`] has all other settings.
///
/// # Errors
///
/// See [`start`].
pub fn start_with<F: FnOnce(RouterBuilder) -> RouterBuilder>(
    db: &DatabaseConnection,
    configure: F,
) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<F> {
    start_for(db, TableNames::new(), configure)
}

/// As [`start_with`], for other table names. It is short for [`StartOptions::tables`], which is the usual way.
///
/// # Errors
///
/// See [`start`].
pub fn start_for<F: FnOnce(RouterBuilder) -> RouterBuilder>(
    db: &DatabaseConnection,
    tables: TableNames,
    configure: F,
) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<F> {
    StartOptions::new().tables(tables).router(configure).start(db)
}

/// Describes what a process runs: its handlers and their states, its consumers, and its settings.
///
/// Write one function that returns the options of your service. Each process adjusts and [starts](Self::start) them, and tests
/// call `test_relay` on them.
///
/// ```no_run
/// use outbox_seaorm::{RelayConfig, StartOptions, stop_signal};
/// use sea_orm::DatabaseConnection;
///
/// #[derive(Clone)]
/// struct AppState {
///     db: DatabaseConnection,
/// }
///
/// fn options() -> StartOptions {
///     StartOptions::new()
///         .config(RelayConfig { concurrency: 8, ..RelayConfig::default() })
///         .state_with(|db| AppState { db })
///         .wake_across_processes()
///         .on_dead_letter(|letter| eprintln!("{letter}"))
/// }
///
/// # async fn run(db: DatabaseConnection, is_worker: bool) -> Result<(), outbox_seaorm::StartError> {
/// let options = if is_worker { options() } else { options().without_relay() };
/// options.start(&db).await?.shutdown_on(stop_signal()).await?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct StartOptions {
    startup: Startup<SeaOrmStore, DatabaseConnection>,
    tables: TableNames,
    received_tables: Option<TableNames>,
    wakes_across_processes: bool,
    backfills: Vec<Backfill>,
}

impl StartOptions {
    /// Creates options with the defaults that [`start`] uses.
    pub fn new() -> Self {
        Self {
            startup: Startup::default(),
            tables: TableNames::new(),
            received_tables: None,
            wakes_across_processes: false,
            backfills: Vec::new(),
        }
    }

    outbox_core::__start_options_methods!(SeaOrmStore, DatabaseConnection);

    /// Uses other table names.
    pub fn tables(self, tables: TableNames) -> Self {
        Self { tables, ..self }
    }

    /// Uses other names for the tables of consumers. Default: `in_`, followed by the names of the outbox's tables.
    pub fn received_tables(self, tables: TableNames) -> Self {
        Self { received_tables: Some(tables), ..self }
    }

    /// Sets the maximum size of the handlers' pool; at least one. Transactions leave two of them free. The pool is then used
    /// regardless of the server's limits, which may not apply behind a pooler. Default: 70 % of the application's pool.
    pub fn handler_connections(mut self, connections: u32) -> Self {
        self.startup.handler_connections = Some(connections);
        self
    }

    /// Lets a commit wake the relays of other processes, which otherwise find its events when they poll. Call it in the processes that
    /// save and in those that run handlers.
    ///
    /// It has an effect only on PostgreSQL. A process that runs handlers opens one more connection for it, unless the server has too
    /// few. If that goes through a pooler, it only logs a warning.
    pub fn wake_across_processes(self) -> Self {
        Self { wakes_across_processes: true, ..self }
    }

    /// Adds a [`Backfill`], so that this process continues its runs if it has a relay. That starts no run: use
    /// [`Backfill::start_once`], or `outbox backfill start NAME`.
    pub fn backfill(mut self, backfill: Backfill) -> Self {
        self.backfills.push(backfill);
        self
    }

    /// Creates or updates the tables, and starts the relay, the consumers and the monitors. The handle stops all of them.
    ///
    /// # Errors
    ///
    /// Those of [`start`], or a broker rejects a subscription.
    pub fn start(
        self,
        db: &DatabaseConnection,
    ) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<> {
        let db = db.clone();
        // Boxed, because it would make the future of each `main` large.
        Box::pin(self.startup.origin().scope(async move {
            let assembled = self.prepare(&db, Preparation::Run).await?;
            Ok(assembled.require_archive(SeaOrmStore::require_archive).await.spawn().await?)
        }))
    }

    /// Returns the warnings about the set-up that [`start`](Self::start) would log. It starts nothing, and changes no data.
    /// Test each of your processes with `assert_eq!(options.warnings(&db).await?, [])`.
    ///
    /// # Errors
    ///
    /// If the handlers or the settings are invalid, or the set-up has a [risk](crate::errors::SetupRisk).
    pub fn warnings(
        self,
        db: &DatabaseConnection,
    ) -> impl Future<Output = Result<Vec<SetupRisk>, StartError>> + Send + use<> {
        let db = db.clone();
        Box::pin(async move {
            Ok(self.shared_pool().without_migration().prepare(&db, Preparation::Inspect).await?.warnings())
        })
    }

    /// Returns the outbox of these options on the application's pool, for the console and for your own requests.
    pub fn store(&self, db: &DatabaseConnection) -> SeaOrmStore {
        let mut store = self.tables.store(db.clone());
        store.archive.clone_from(&self.startup.archive);
        store.received_tables = self.received_tables;
        store
    }

    /// As [`store`](Self::store), for the tables of received events. `None` if the options have no valid ones, or no consumer.
    pub fn received_store(&self, db: &DatabaseConnection) -> Option<SeaOrmStore> {
        let tables = self.tables_of_consumers().ok().filter(|_| self.startup.has_consumers())?;
        Some(tables.store(db.clone()))
    }

    /// Prepares the process on the application's pool, and returns its relay instead of starting it. For integrations.
    ///
    /// # Errors
    ///
    /// If the handlers or the settings are invalid, the tables can't be migrated, or the set-up has a
    /// [risk](crate::errors::SetupRisk).
    #[doc(hidden)]
    pub async fn into_relay(self, db: &DatabaseConnection) -> Result<Relay<SeaOrmStore>, StartError> {
        Ok(Box::pin(self.shared_pool().prepare(db, Preparation::Save)).await?.into_relay())
    }

    /// Creates the tables, and returns a relay that a test controls, with the same handlers, states, settings and observers as
    /// [`start`](Self::start). It uses only `db`, and no consumer connects. Needs the feature `testing`.
    ///
    /// A SQLite database in memory gets one more connection, which keeps it alive through simulated crashes.
    ///
    /// # Errors
    ///
    /// If the handlers or the settings are invalid, the tables can't be migrated, or the set-up has a
    /// [risk](crate::errors::SetupRisk).
    #[cfg(feature = "testing")]
    pub fn test_relay(
        self,
        db: &DatabaseConnection,
    ) -> impl Future<Output = Result<TestRelay<SeaOrmStore>, StartError>> + Send + use<> {
        let db = db.clone();
        let backfills = backfill::runner::for_tests(&self.store(&db), &self.backfills);
        Box::pin(async move { Ok(self.prepare_test(&db).await?.into_test_relay().with_side_work(backfills)) })
    }

    /// As [`test_relay`](Self::test_relay), for the handlers of consumers. The test passes them events with [`TestRelay::receive`].
    ///
    /// # Errors
    ///
    /// See [`test_relay`](Self::test_relay).
    #[cfg(feature = "testing")]
    pub fn test_consumer(
        self,
        db: &DatabaseConnection,
    ) -> impl Future<Output = Result<TestRelay<SeaOrmStore>, StartError>> + Send + use<> {
        let db = db.clone();
        Box::pin(async move { Ok(self.prepare_test(&db).await?.into_test_consumer()) })
    }

    /// Opens no pools: a copy of a pool from `#[sqlx::test]` draws on the connections that all tests share.
    #[cfg(feature = "testing")]
    async fn prepare_test(mut self, db: &DatabaseConnection) -> Result<Assembled<SeaOrmStore>, StartError> {
        self.startup.runs_handlers = true;
        self.startup.migrates = true;
        // A simulated crash can close the pool's only connection. As a state, the guard lives as long as the test's relay.
        let options = self.shared_pool().state(MemoryDatabaseGuard::open(db).await);
        Self { wakes_across_processes: false, ..options }.prepare(db, Preparation::Run).await
    }

    /// Checks the options, chooses the pools, migrates the tables, and checks for risks.
    async fn prepare(
        self,
        db: &DatabaseConnection,
        preparation: Preparation,
    ) -> Result<Assembled<SeaOrmStore>, StartError> {
        self.startup.validate().map_err(RelayError::from)?;
        let received_tables = self.tables_of_consumers().map_err(RelayError::from)?;
        backfill::check_all(&self.backfills, self.tables, db.get_database_backend())
            .map_err(StartError::Backfill)?;
        let mut own = self.store(db);
        let Self { startup, tables, wakes_across_processes, backfills, .. } = self;
        own.backfills = BackfillFeed::of(backfills.iter().map(Backfill::announced));
        let (migrates, runs_handlers) = (startup.migrates, startup.runs_handlers);
        let has_consumers = startup.has_consumers();
        if runs_handlers && !startup.shares_pool {
            own = own.with_pools(startup.handler_connections, wakes_across_processes).await;
        }
        let pool = own.handler_pool();
        let received = own.sibling(received_tables);
        let woken = runs_handlers.then(|| own.clone());
        let stores = Stores {
            for_handlers: own.on_pool_of(&pool),
            own,
            received,
            for_states: pool.connection().clone(),
        };
        if let Some(pools) = stores.own.db.own_pools().filter(|_| startup.keeps_pool) {
            pools.record_state(&stores.for_states);
        }
        let runner = backfill::runner::run(stores.for_handlers.clone(), pool.clone(), backfills.clone());
        let mut assembled = startup.assemble(&stores, |router| {
            router
                .consumer_state(pool.sibling(received_tables))
                .map_state(|given: Option<HandlerPool>| given.unwrap_or_else(|| pool.clone()))
                .provide_state(|given| is_same_pool(&given, db), move || pool.connection().clone())
        })?;
        if assembled.runs_relay && stores.own.backfills.is_some() {
            assembled.add_task(runner);
        }
        if wakes_across_processes {
            add_wakeups(&mut assembled, db, tables, woken);
        }
        if migrates {
            tables.migrate(db).await.map_err(StartError::Migration)?;
        }
        if migrates && has_consumers {
            let result = received_tables.migrate(db).await;
            assembled.check_received_migration(result).map_err(StartError::Migration)?;
        }
        for backfill in &backfills {
            let unknown = backfill.unknown_receiver(&mut assembled).await.map_err(RelayError::from)?;
            unknown.map_or(Ok(()), |text| Err(StartError::Backfill(text)))?;
        }
        Ok(assembled.check_risks(preparation).await?)
    }

    /// The tables of received events. Without consumers, they are never used.
    fn tables_of_consumers(&self) -> Result<TableNames, StoreError> {
        if !self.startup.has_consumers() {
            return Ok(self.tables);
        }
        let tables = self.received_tables.or_else(|| self.tables.for_received_events());
        tables.filter(|tables| *tables != self.tables).ok_or_else(|| {
            let text = "consumers need tables of their own, with a prefix of at most 30 bytes; name them with \
                        `StartOptions::received_tables`";
            StoreError::new(StoreErrorKind::Setup, text)
        })
    }
}

/// Adds the tasks that send and receive wake-ups. They log their errors, after which relays still poll.
#[cfg_attr(not(feature = "postgres"), allow(unused_variables, clippy::needless_pass_by_value))]
fn add_wakeups(
    assembled: &mut Assembled<SeaOrmStore>,
    db: &DatabaseConnection,
    tables: TableNames,
    woken: Option<SeaOrmStore>,
) {
    #[cfg(feature = "postgres")]
    if crate::notify::is_supported(db) {
        let forward = crate::notify::forward_wakeups_for(db.clone(), tables);
        assembled.add_task(async { drop(forward.await) });
        if let Some(store) = woken {
            assembled.add_task(crate::notify::receive_within_budget(store));
        }
    }
}

impl Default for StartOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for StartOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartOptions")
            .field("tables", &self.tables)
            .field("config", &self.startup.config)
            .finish_non_exhaustive()
    }
}

/// Why [`start`] failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A handler lacks its state, or the router has another mistake. The database wasn't changed.
    #[error(transparent)]
    Router(#[from] RouterErrors),
    /// The tables couldn't be created or updated.
    #[error("the outbox tables can't be migrated: {0}")]
    Migration(#[source] DbErr),
    /// The set-up can lose, repeat or reorder events.
    #[error(transparent)]
    Risks(#[from] SetupRisks),
    /// The relay has refused to start.
    #[error(transparent)]
    Relay(#[from] RelayError),
    /// A broker has rejected the subscription of a consumer.
    #[error(transparent)]
    Consumer(ConsumerError),
    /// A [`Backfill`] has an invalid name, an unsupported primary key, other tables or an unknown receiver.
    #[error("{0}")]
    Backfill(String),
}

impl From<ConsumerError> for StartError {
    fn from(error: ConsumerError) -> Self {
        match error {
            ConsumerError::Relay(error) => Self::Relay(error),
            ConsumerError::Risks(risks) => Self::Risks(risks),
            error => Self::Consumer(error),
        }
    }
}

/// Formats the error like `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
