//! The relay claims committed rows, calls their handlers and writes the results. Any number of relays can work on one table.
//!
//! A row goes through these steps. One loop (`pump`) performs all but the fourth and fifth, which run in tasks:
//!
//! 1. `wake`: a commit, a mark or a timer makes a claim due;
//! 2. `claim`: claim as many rows as there is capacity for, of the event types that the gates allow;
//! 3. `start`: split them into *runs*, each with the rows of one ordering key, and spawn their tasks (`in_flight`);
//! 4. `run`: handle the rows of a run one after the other, until one isn't dispatched;
//! 5. `call`: take the row through the `gate` of each of its handlers, and call that handler;
//! 6. `mark`: write the results, in the order of each run.
//!
//! Independent handlers take steps 4 and 5 in tasks of their own: with a `direct` call, or later with a delivery.
//!
//! [`Relay::run`] claims again while handlers run. [`Relay::pass`] makes one claim, and finishes it. Alongside the
//! loop, `upkeep` renews leases and purges old rows, and `peers` coordinates with other relays which of them gets an
//! event.

mod batch;
mod call;
mod claim;
mod config;
mod destinations;
mod direct;
mod gate;
mod health;
mod idle_check;
mod in_flight;
mod leases;
mod log;
mod mark;
mod once;
mod outage;
mod peers;
mod pump;
mod rate_limit;
mod report;
mod risk_watch;
mod row;
mod run;
mod run_order;
mod serve;
mod shared;
mod shutdown;
mod span;
mod spawned;
mod start;
mod upkeep;
mod wake;

pub use config::{ConfigError, RelayConfig, Retention};
pub(crate) use gate::Gates;
pub use health::{HealthStatus, RelayHealth};
pub use report::PassReport;
pub(crate) use risk_watch::{RiskGate, RiskWatch};
pub use spawned::RelayHandle;
#[cfg(feature = "testing")]
pub(crate) use spawned::run_all;
pub(crate) use spawned::{Started, Task, spawn_all};

use crate::{
    observe::{Observed, Observers, dead_letter_observer},
    risk::SetupRisks,
    router::Router,
    row::DeadLetter,
    store::{Control, LOCK_TIMEOUT, OutboxStore, RegistryUpdate, StoreError, with_time_limit},
};
use shutdown::Shutdown;
use std::{fmt, future::pending, sync::Arc};

/// Delivers rows of the outbox to their handlers.
///
/// Most services call `start` or `StartOptions::start`, which also migrate and open pools. To assemble a relay yourself:
///
/// ```no_run
/// # use outbox_core as outbox_seaorm;
/// # async fn run(store: impl outbox_core::OutboxStore) -> Result<(), Box<dyn std::error::Error>> {
/// use outbox_seaorm::{Relay, Router};
///
/// let router = Router::builder().discover().build()?;
/// let relay = Relay::new(store, router).spawn().await?;
/// // … when the service stops:
/// relay.shutdown().await?;
/// # Ok(())
/// # }
/// ```
pub struct Relay<S: ?Sized> {
    store: Arc<S>,
    router: Router,
    config: RelayConfig,
    health: RelayHealth,
    observers: Observers,
    risk_gate: RiskGate,
}

/// A relay couldn't start or was aborted, or a single pass failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RelayError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The database can't be reached, its tables are missing or older than this version, or its setup would hide or
    /// reorder events.
    #[error("the relay's store failed: {0}")]
    Store(#[from] StoreError),
    /// The set-up has risks that aren't accepted.
    #[error(transparent)]
    Risks(#[from] SetupRisks),
    /// The program has functions with `#[handler]` that the router lacks, although it handles their events.
    #[error(
        "the router lacks handlers of this program, so the relay would finish events without them:\n  - {}\nadd `.discover()` to the router; if it lacks them on purpose, use `.discover_only([…])`",
        .0.join("\n  - ")
    )]
    ForgottenHandlers(Vec<String>),
    /// A broker consumer is configured with the same tables as the relay for the service's own events.
    #[error(
        "this program runs a relay for its own events and a consumer on the same tables; start it with `StartOptions::consume`, or give it other tables: `TableNames::new().prefix(\"in_\").store(db)`"
    )]
    SharedTables,
    /// The ids of renamed handlers conflict with the ids that earlier builds have registered.
    #[error("handlers were renamed in a way that would repeat or miss events:\n  - {}", .0.join("\n  - "))]
    Renamed(Vec<String>),
    /// The task of a [spawned](Relay::spawn) relay has ended without a graceful stop.
    #[error("the relay's task has panicked or was cancelled, so it delivers nothing; restart the service")]
    Aborted,
}

/// Prints the `Display` text, because `main` prints a returned error with `Debug`.
impl fmt::Debug for RelayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<S: OutboxStore> Relay<S> {
    /// Creates a relay with the default [`RelayConfig`]. Applications usually call the `start` of their store's crate, which also
    /// creates the tables and the pools.
    pub fn new(store: S, router: Router) -> Self {
        let (config, health, observers, risk_gate) = Default::default();
        Self { store: Arc::new(store), router, config, health, observers, risk_gate }
    }

    /// Replaces the configuration, which is validated when the relay starts.
    #[must_use]
    pub fn with_config(mut self, config: RelayConfig) -> Self {
        self.config = config;
        self
    }

    /// Adds an [observer](crate::observe), which is called for everything the relay does.
    #[must_use]
    pub fn observe(mut self, observer: impl Fn(&Observed<'_>) + Send + Sync + 'static) -> Self {
        self.observers.add(observer);
        self
    }

    /// Adds a function that is called after a row has become a dead letter, which an operator has to resolve. If the
    /// process crashes between the write and the call, the call is lost, so monitor the dead letters in the [signals]
    /// too.
    ///
    /// [signals]: crate::operate::Signals
    #[must_use]
    pub fn on_dead_letter(self, hook: impl Fn(&DeadLetter) + Send + Sync + 'static) -> Self {
        self.observe(dead_letter_observer(hook))
    }

    pub(crate) fn with_observers(self, observers: Observers) -> Self {
        Self { observers, ..self }
    }

    pub(crate) fn with_risk_gate(self, risk_gate: RiskGate) -> Self {
        Self { risk_gate, ..self }
    }

    pub(crate) fn risk_gate(&self) -> &RiskGate {
        &self.risk_gate
    }

    pub(crate) fn dyn_store(&self) -> Arc<dyn OutboxStore> {
        self.store.clone()
    }

    #[cfg(feature = "testing")]
    pub(crate) fn into_parts(self) -> (Arc<S>, Router, RelayConfig, Observers) {
        (self.store, self.router, self.config, self.observers)
    }

    pub(crate) fn retention(&self) -> Retention {
        self.config.retention
    }

    /// The relay's store.
    pub fn store(&self) -> &S {
        &self.store
    }

    pub(crate) fn router(&self) -> &Router {
        &self.router
    }

    pub(crate) fn map_router(self, change: impl FnOnce(Router) -> Router) -> Self {
        Self { router: change(self.router), ..self }
    }

    pub(crate) fn observers(&self) -> &Observers {
        &self.observers
    }

    /// Returns a handle that reports the relay's health. Get it before you move the relay into its task.
    pub fn health(&self) -> RelayHealth {
        self.health.clone()
    }

    /// Delivers rows until `shutdown` is ready, then stops gracefully: it claims nothing more, gives running handlers
    /// [`shutdown_timeout`](RelayConfig::shutdown_timeout) to end, releases the rows that it hasn't started, and writes
    /// all results. Afterwards it can be run again. A relay that is still starting gives up after the same time.
    ///
    /// While the database can't be reached, the relay retries every one to six seconds. In the background it renews the
    /// leases of running rows, applies pauses, leaves events to relays with more handlers, and purges finished rows.
    ///
    /// # Errors
    ///
    /// Only at the start: the configuration is invalid, the database can't be reached, its tables aren't usable, the set-up
    /// has a [risk](crate::SetupRisk) that the router doesn't accept, a publication has a destination that is missing or could lose messages, a function with `#[handler]` was
    /// forgotten in the router, or a handler's former id doesn't fit the registry.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future aborts running handlers. Their rows are recovered when their leases expire. Prefer
    /// `shutdown`.
    pub fn run<F: Future<Output = ()>>(
        &self,
        shutdown: F,
    ) -> impl Future<Output = Result<(), RelayError>> + use<S, F> {
        self.run_until(shutdown, Box::new(|| {}))
    }

    /// Runs the relay like [`run`](Self::run), and calls `started` once its handlers are registered and announced.
    pub(crate) fn run_until<F: Future<Output = ()>>(
        &self,
        shutdown: F,
        started: Box<dyn FnOnce() + Send>,
    ) -> impl Future<Output = Result<(), RelayError>> + use<S, F> {
        let (signal, signalled) = Shutdown::new(self.config.shutdown_timeout);
        let serving = self.to_dyn().boxed_serve(signalled, started);
        async move {
            let forward = async {
                shutdown.await;
                drop(signal);
                pending().await
            };
            tokio::select! {
                biased;
                never = forward => never,
                result = serving => result,
            }
        }
    }

    /// Makes a single pass: recovers rows of crashed relays, then claims one batch, runs its handlers and stores the
    /// results. It does the same with one batch of deliveries. A row that is suspected of causing crashes runs alone
    /// after that.
    ///
    /// A pass is meant for tests, and for callers with their own schedule. Don't loop until it claims nothing, which may
    /// never happen; run a relay for a fixed time instead.
    ///
    /// # Errors
    ///
    /// The errors of [`run`](Self::run), and any error of the store during the pass. Rows that were claimed by then are
    /// recovered when their leases expire.
    pub async fn pass(&self) -> Result<PassReport, RelayError> {
        self.pass_through(Arc::new(Gates::new(&self.router, &self.config)), false).await
    }

    /// Makes a pass with the circuits of earlier ones. With `retries_early`, it first makes the rows of recovered handlers due.
    pub(crate) async fn pass_through(
        &self,
        gates: Arc<Gates>,
        retries_early: bool,
    ) -> Result<PassReport, RelayError> {
        self.to_dyn().boxed_pass(gates, retries_early).await
    }

    /// Registers the handlers that other processes run on these tables, for a process that doesn't run this relay.
    pub(crate) async fn register_others(&self) -> Result<(), StoreError> {
        if self.router.elsewhere().is_empty() {
            return Ok(());
        }
        let change =
            |control: &mut Control| peers::register_others(control, &self.router, &self.config.program);
        let update = RegistryUpdate { change: &change };
        let register = async {
            let store = self.to_dyn().store;
            store.check().await?;
            store.update_registry(&update).await.map(drop)
        };
        with_time_limit(LOCK_TIMEOUT, register).await
    }

    /// Returns an owned copy of the relay with a type-erased store, which can be moved into a task.
    fn to_dyn(&self) -> Relay<dyn OutboxStore> {
        Relay {
            store: self.store.clone(),
            router: self.router.clone(),
            config: self.config.clone(),
            health: self.health.clone(),
            observers: self.observers.clone(),
            risk_gate: self.risk_gate.clone(),
        }
    }
}

type Boxed<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;

impl<S> fmt::Debug for Relay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay")
            .field("router", &self.router)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}
