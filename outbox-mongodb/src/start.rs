//! Starts everything that delivers events, in one call.

use crate::store::MongoStore;
use mongodb::{
    Database,
    options::{DatabaseOptions, ReadConcern, ReadPreference},
};
#[cfg(feature = "testing")]
use outbox_core::testing::TestRelay;
use outbox_core::{
    OutboxTools, RelayError, RelayHandle, RouterBuilder, RouterErrors, SetupRisk, SetupRisks, StoreError,
    consume::ConsumerError,
    spi::{Assembled, Preparation, Startup, Stores, log},
};
use std::fmt;

/// Creates the collections of the outbox, and starts a relay with all functions that have [`#[handler]`](crate::handler).
///
/// The relay runs in a task of its own, also if you drop its handle. Any number of processes can call this concurrently.
///
/// With a store from [`MongoStore::connect`] or [`MongoStore::with_options`], a backlog takes no connections from your requests. The
/// relay gets a client with the same options and up to six connections. Handlers that take a [`Tx`](crate::Tx), a `State<MongoStore>`
/// or a `State<Database>` share another client, whose pool can grow as large as yours.
///
/// With a store from [`MongoStore::new`], they use your client, and a warning is logged unless you choose
/// [`StartOptions::shared_pool`].
///
/// # Errors
///
/// If the handlers are invalid, the collections can't be migrated, the set-up has a [risk](crate::SetupRisk), or the relay's
/// checks fail. Then no relay runs.
pub async fn start(store: &MongoStore) -> Result<RelayHandle, StartError> {
    start_with(store, |router| router).await
}

/// As [`start`], with additions to the router: `start_with(&store, |router| router.state(mailer))`.
///
/// [`StartOptions`] has all other settings.
///
/// # Errors
///
/// See [`start`].
pub fn start_with<F: FnOnce(RouterBuilder) -> RouterBuilder>(
    store: &MongoStore,
    configure: F,
) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<F> {
    StartOptions::new().router(configure).start(store)
}

/// Describes what a process runs: its handlers and their states, its consumers, and its settings.
///
/// Write one function that returns the options of your service. Each process adjusts and [starts](Self::start) them, and tests
/// call `test_relay` on them. The driver accepts the session of a `Tx` only for collections of the handlers' client, so build states
/// that have collections with [`state_with`](Self::state_with).
///
/// ```no_run
/// use outbox_mongodb::{MongoStore, RelayConfig, StartOptions};
///
/// #[derive(Clone)]
/// struct AppState {
///     store: MongoStore,
/// }
///
/// # async fn run(store: MongoStore) -> Result<(), outbox_mongodb::StartError> {
/// let relay = StartOptions::new()
///     .config(RelayConfig { concurrency: 8, ..RelayConfig::default() })
///     .state_with(|store| AppState { store })
///     .on_dead_letter(|letter| eprintln!("{letter}"))
///     .start(&store)
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct StartOptions {
    startup: Startup<MongoStore, MongoStore>,
}

impl StartOptions {
    /// Returns the default settings, which [`start`] uses.
    pub fn new() -> Self {
        Self { startup: Startup::default() }
    }

    outbox_core::__start_options_methods!(MongoStore, MongoStore);

    /// Sets the maximum size of the handlers' connection pool, at least one. The default is the maximum size
    /// of the application's pool.
    pub fn handler_connections(mut self, connections: u32) -> Self {
        self.startup.handler_connections = Some(connections.max(1));
        self
    }

    /// Has no effect, because a change stream always wakes the relays of other processes. The SQL stores need this call.
    pub fn wake_across_processes(self) -> Self {
        self
    }

    /// Creates the collections, and starts the relay, the consumers and the monitors. The handle stops all of them.
    ///
    /// # Errors
    ///
    /// Those of [`start`], or a broker rejects a subscription.
    pub fn start(
        self,
        store: &MongoStore,
    ) -> impl Future<Output = Result<RelayHandle, StartError>> + Send + use<> {
        let store = store.clone();
        // Boxed, because it would make the future of each `main` large.
        Box::pin(self.startup.origin().scope(async move {
            let assembled = self.prepare(&store).await?;
            Ok(assembled.require_archive(MongoStore::require_archive).await.spawn().await?)
        }))
    }

    /// Returns the warnings about the set-up that [`start`](Self::start) would log. It starts nothing, and changes no data.
    /// Test each of your processes with `assert_eq!(options.warnings(&store).await?, [])`.
    ///
    /// # Errors
    ///
    /// If the handlers or the settings are invalid, or the set-up has a [risk](crate::SetupRisk).
    pub fn warnings(
        self,
        store: &MongoStore,
    ) -> impl Future<Output = Result<Vec<SetupRisk>, StartError>> + Send + use<> {
        let store = store.clone();
        Box::pin(async move {
            Ok(self
                .shared_pool()
                .assemble(&store, false)?
                .check_risks(Preparation::Inspect)
                .await?
                .warnings())
        })
    }

    /// Creates the collections, and returns a relay that a test controls, with the same handlers, states, settings and observers as
    /// [`start`](Self::start). It uses only the client of `store`, and no consumer connects. Needs the feature `testing`.
    ///
    /// # Errors
    ///
    /// If the handlers or the settings are invalid, the collections can't be created, or the set-up has a [risk](crate::SetupRisk).
    #[cfg(feature = "testing")]
    pub fn test_relay(
        self,
        store: &MongoStore,
    ) -> impl Future<Output = Result<TestRelay<MongoStore>, StartError>> + Send + use<> {
        let store = store.clone();
        Box::pin(async move { Ok(self.for_test().prepare(&store).await?.into_test_relay()) })
    }

    /// As [`test_relay`](Self::test_relay), for the handlers of consumers. The test passes them events with [`TestRelay::receive`].
    ///
    /// # Errors
    ///
    /// See [`test_relay`](Self::test_relay).
    #[cfg(feature = "testing")]
    pub fn test_consumer(
        self,
        store: &MongoStore,
    ) -> impl Future<Output = Result<TestRelay<MongoStore>, StartError>> + Send + use<> {
        let store = store.clone();
        Box::pin(async move { Ok(self.for_test().prepare(&store).await?.into_test_consumer()) })
    }

    #[cfg(feature = "testing")]
    fn for_test(mut self) -> Self {
        self.startup.runs_handlers = true;
        self.startup.migrates = true;
        self.shared_pool()
    }

    /// Checks the options, opens the clients, creates the collections, and checks for risks.
    async fn prepare(self, store: &MongoStore) -> Result<Assembled<MongoStore>, StartError> {
        let (migrates, has_consumers) = (self.startup.migrates, self.startup.has_consumers());
        let is_sharded = if self.startup.runs_handlers { store.db().is_sharded().await } else { Ok(false) };
        let assembled = self.assemble(store, matches!(is_sharded, Ok(true)))?;
        is_sharded.map_err(|error| {
            if migrates { StartError::Migration(error) } else { RelayError::from(error).into() }
        })?;
        if migrates {
            store.migrate().await.map_err(StartError::Migration)?;
        }
        if migrates && has_consumers {
            let result = store.received().migrate().await;
            assembled.check_received_migration(result).map_err(StartError::Migration)?;
        }
        Ok(assembled.check_risks(Preparation::Run).await?)
    }

    fn assemble(self, store: &MongoStore, is_sharded: bool) -> Result<Assembled<MongoStore>, StartError> {
        self.startup.validate().map_err(RelayError::from)?;
        let (mut for_relay, for_handlers) = self.stores(store).map_err(RelayError::from)?;
        if let Some(archive) = self.startup.archive.clone() {
            for_relay = for_relay.archived_to(archive);
        }
        // A database with another name may be on another server, which needn't support linearizable reads.
        let safe_reads = |db: Database| {
            if is_sharded && db.name() == store.database().name() { with_linearizable_reads(&db) } else { db }
        };
        let for_handlers = for_handlers.map_database(safe_reads);
        let handlers_db = for_handlers.database().clone();
        let stores = Stores {
            received: for_relay.received(),
            own: for_relay,
            for_handlers: for_handlers.clone(),
            for_states: for_handlers.clone(),
        };
        let assembled = self.startup.assemble(&stores, |router| {
            router
                .consumer_state(for_handlers.received())
                .map_state(|given: Option<MongoStore>| {
                    given
                        .filter(|given| !given.is_clone_of(store))
                        .map_or(for_handlers, |given| given.map_database(safe_reads))
                })
                .map_state(|given: Option<Database>| given.map_or(handlers_db, safe_reads))
        })?;
        Ok(assembled)
    }

    /// Returns the stores of the relay and of its handlers.
    fn stores(&self, store: &MongoStore) -> Result<(MongoStore, MongoStore), StoreError> {
        if self.startup.runs_handlers && !self.startup.shares_pool {
            if let Some(stores) = store.on_own_clients(self.startup.handler_connections)? {
                return Ok(stores);
            }
            log!(
                warn,
                "the relay uses the application's client, so a backlog slows down requests; create the store with \
                 `MongoStore::connect` or `with_options`, or choose `StartOptions::shared_pool`"
            );
        }
        Ok((store.clone(), store.clone()))
    }
}

/// Makes reads wait for a commit that has reached only some shards. With `snapshot` they would wait too, but could still read at
/// a time before the commit.
fn with_linearizable_reads(db: &Database) -> Database {
    let options = DatabaseOptions::builder()
        .read_concern(ReadConcern::linearizable())
        .selection_criteria(Some(ReadPreference::Primary.into()))
        .write_concern(db.write_concern().cloned());
    db.client().database_with_options(db.name(), options.build())
}

impl Default for StartOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for StartOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartOptions").field("config", &self.startup.config).finish_non_exhaustive()
    }
}

/// Why [`start`] failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The router is invalid, for example because a handler lacks its state. The database wasn't changed.
    #[error(transparent)]
    Router(#[from] RouterErrors),
    /// The collections couldn't be created.
    #[error("the outbox collections can't be migrated: {0}")]
    Migration(#[source] StoreError),
    /// The set-up can lose, repeat or reorder events.
    #[error(transparent)]
    Risks(#[from] SetupRisks),
    /// The relay failed to start.
    #[error(transparent)]
    Relay(#[from] RelayError),
    /// A broker has rejected the subscription of a consumer.
    #[error(transparent)]
    Consumer(ConsumerError),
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

/// Delegates to `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
