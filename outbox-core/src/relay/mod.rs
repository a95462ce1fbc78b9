//! The relay claims committed rows, passes them to the router and writes the results.
//!
//! Any number of relays can work on one table, in any number of processes. A *pass* claims a batch, runs its handlers
//! and writes the marks. [`Relay::run`] overlaps passes: it claims again while handlers run. [`Relay::pass`] makes a
//! single one.

mod batches;
mod claim_sizer;
mod claims;
mod config;
mod context;
mod control;
mod destinations;
mod engine;
mod feed;
mod hand_over;
mod health;
mod in_flight;
mod leases;
mod log;
mod maintenance;
mod marks;
mod outage;
mod permits;
mod plan;
mod poll_timer;
mod rates;
mod recovery;
mod registration;
mod report;
mod row_run;
mod run_order;
mod shutdown;
mod spawned;
mod take;
mod unhandled;

pub(crate) use config::is_of_this_process;
pub use config::{ConfigError, RelayConfig, Retention};
pub use destinations::DestinationErrors;
pub use health::{HealthStatus, RelayHealth};
pub use report::PassReport;
pub use spawned::RelayHandle;

use crate::{
    observe::{AttemptResult, Observed, Observers},
    router::{HandlerGates, Router},
    row::DeadLetter,
    store::{
        Control, LOCK_TIMEOUT, OutboxStore, StoreError, StoreErrorKind, delivery::Table, with_time_limit,
    },
    tuning::LAST_WRITE,
    wake::Commits,
};
use chrono::{DateTime, Utc};
use context::RelayContext;
use engine::{Engine, Wakeup};
use leases::Leases;
use log::log_start;
use maintenance::{CHECK_SETUP, Maintenance};
use outage::Outage;
use poll_timer::{PollTimer, next_claim};
use recovery::RecoverySchedule;
use shutdown::Shutdown;
use std::{
    fmt,
    future::Future,
    pin::pin,
    sync::{Arc, Mutex},
};
use tokio::sync::watch;

/// Delivers rows of the outbox to their handlers.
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
pub struct Relay<S> {
    store: Arc<S>,
    router: Router,
    config: RelayConfig,
    health: RelayHealth,
    observers: Observers,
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
    /// Publications have destinations that are missing or could lose messages.
    #[error(transparent)]
    Destinations(#[from] DestinationErrors),
    /// The program has functions with `#[handler]` that the router lacks, although it handles their events.
    #[error(
        "the router lacks handlers of this program, so the relay would finish events without them:\n  - {}\nadd `.discover()` to the router; if it lacks them on purpose, use `.discover_only([…])`",
        .0.join("\n  - ")
    )]
    ForgottenHandlers(Vec<String>),
    /// A consumer uses the tables of the service's own events.
    #[error(
        "this program runs a relay for its own events and a consumer on the same tables; give the consumer others: `SeaOrmStore::with_tables(db, TableNames::new().prefix(\"in_\"))`"
    )]
    SharedTables,
    /// The ids of renamed handlers don't fit those that earlier builds have registered.
    #[error("handlers were renamed in a way that would repeat or miss events:\n  - {}", .0.join("\n  - "))]
    Renamed(Vec<String>),
    /// The task of a [spawned](Relay::spawn) relay has ended without a graceful stop.
    #[error("the relay's task has panicked or was cancelled, so it delivers nothing; restart the service")]
    Aborted,
}

/// The same as `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for RelayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<S: OutboxStore> Relay<S> {
    /// Creates a relay with the default [`RelayConfig`].
    pub fn new(store: S, router: Router) -> Self {
        let (config, health) = (RelayConfig::default(), RelayHealth::default());
        Self { store: Arc::new(store), router, config, health, observers: Observers::default() }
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
        self.observe(move |observed| {
            if let Observed::Ended(AttemptResult::Dead(letter)) = observed {
                hook(letter);
            }
        })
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
    /// Only at the start: the configuration is invalid, the database can't be reached, its tables aren't usable, a
    /// publication has a destination that is missing or could lose messages, a function with `#[handler]` was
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
        // Owns everything that it uses, so that it can be spawned.
        let relay = Self {
            store: self.store.clone(),
            router: self.router.clone(),
            config: self.config.clone(),
            health: self.health.clone(),
            observers: self.observers.clone(),
        };
        async move { relay.run_until(shutdown, || {}).await }
    }

    /// As [`run`](Self::run). Calls `started` when the other relays know the handlers of this one.
    pub(crate) async fn run_until(
        &self,
        shutdown: impl Future<Output = ()>,
        started: impl FnOnce(),
    ) -> Result<(), RelayError> {
        let signal = pin!(shutdown);
        let mut shutdown = Shutdown::new(signal, self.config.shutdown_timeout);
        let starting = async {
            let (maintenance, _) = self.start(None).await?;
            destinations::check(&self.router).await?;
            maintenance.context.check_tables().await?;
            // The announcement replaces what is remembered of the program, so that is registered first.
            maintenance.context.register(true).await?;
            maintenance.context.announce().await?;
            maintenance.context.read_control().await?;
            Ok::<_, RelayError>(maintenance)
        };
        let result = tokio::select! {
            biased;
            result = starting => result,
            () = shutdown.overdue() => return Ok(()),
        };
        // A caller that spawns the relay may never look at its result.
        let maintenance = result.inspect_err(|error| {
            tracing::error!(relay = self.config.name, %error, "the relay can't start, so it delivers nothing");
        })?;
        log_start(&maintenance.context.name, &self.router);
        let _running = self.health.started();
        started();
        let (stop, stopped) = watch::channel(false);
        let work = async {
            self.work(&maintenance, shutdown).await;
            stop.send_replace(true);
            // The maintenance finishes what it is writing, unless the database doesn't respond.
            tokio::time::sleep(LAST_WRITE).await;
        };
        tokio::select! {
            biased;
            // Boxed to keep the caller's future small.
            () = Box::pin(maintenance.run(stopped)) => {}
            () = Box::pin(work) => {}
        }
        Ok(())
    }

    async fn work<F: Future<Output = ()>>(
        &self,
        maintenance: &Maintenance<S>,
        mut shutdown: Shutdown<'_, F>,
    ) {
        let mut engine = Engine::new(&maintenance.context, RecoverySchedule::on_probation(self.config.lease));
        let mut poll = Table::ALL.map(|_| PollTimer::new(&self.config));
        let mut commits = Commits::subscribe();
        loop {
            let wakeup = tokio::select! {
                biased;
                _ = shutdown.signalled() => break,
                wakeup = engine.next_wakeup(|wanted| next_claim(&poll, &mut commits, wanted)) => wakeup,
            };
            self.health.busy(true);
            tokio::select! {
                biased;
                () = handle(&mut engine, &mut poll, wakeup) => {}
                // A database that doesn't respond must not delay the stop.
                () = shutdown.overdue() => break,
            }
            self.health.busy(false);
        }
        engine.stop(shutdown.signalled().await).await;
    }

    /// Makes a single pass: recovers rows of crashed relays, then claims one batch, runs its handlers and writes the
    /// marks. It does the same with one batch of deliveries. A row that has to run alone runs after that.
    ///
    /// It is for tests, and for callers with their own schedule.
    ///
    /// # Errors
    ///
    /// The errors of [`run`](Self::run), and any error of the store during the pass. Rows that were claimed by then are
    /// recovered when their leases expire.
    pub async fn pass(&self) -> Result<PassReport, RelayError> {
        self.pass_at(None).await
    }

    /// Makes a single pass at the given time instead of the database's.
    ///
    /// # Errors
    ///
    /// As [`pass`](Self::pass).
    #[doc(hidden)]
    pub async fn pass_at(&self, now: Option<DateTime<Utc>>) -> Result<PassReport, RelayError> {
        let (maintenance, control) = self.start(now).await?;
        maintenance.context.register_for_pass(control).await?;
        let mut engine = Engine::new(&maintenance.context, RecoverySchedule::new(self.config.lease));
        let (_stop, stopped) = watch::channel(false);
        tokio::select! {
            biased;
            // Boxed to keep the caller's future small.
            report = Box::pin(engine.one_pass()) => Ok(report?),
            () = maintenance.renew_leases(stopped) => unreachable!("the sender lives as long as this pass"),
        }
    }

    /// Checks the configuration, the router and the store.
    async fn start(&self, now: Option<DateTime<Utc>>) -> Result<(Maintenance<S>, Control), RelayError> {
        self.config.validate()?;
        with_time_limit(LOCK_TIMEOUT, self.store.check()).await?;
        let forgotten = self.router.forgotten_handlers();
        if !forgotten.is_empty() {
            return Err(RelayError::ForgottenHandlers(forgotten));
        }
        with_time_limit(LOCK_TIMEOUT, Box::pin(self.store.check_states(self.router.states()))).await?;
        if self.router.routes().is_empty() {
            tracing::warn!(
                "the router has no handlers, so this relay claims nothing; call .discover(), .on(...) or .publish(...)"
            );
        }
        let maintenance = Maintenance::new(Arc::new(RelayContext {
            store: self.store.clone(),
            router: self.router.clone(),
            delivery_router: self.router.of_deliveries(),
            config: self.config.clone(),
            name: self.config.unique_name(),
            leases: Leases::new(self.config.lease),
            gates: HandlerGates::new(self.config.circuit, self.config.concurrency),
            rates: rates::Rates::of(&self.router),
            outage: Outage::default(),
            health: self.health.clone(),
            observers: self.observers.clone(),
            known: Mutex::default(),
            now,
        }));
        match with_time_limit(LOCK_TIMEOUT, Box::pin(self.store.check_setup())).await {
            Err(error) if error.kind() == StoreErrorKind::Setup => return Err(error.into()),
            checked => drop(maintenance.context.record(CHECK_SETUP, checked)),
        }
        maintenance.context.check_rates().await?;
        let control = maintenance.context.control().await?;
        let problems = registration::rename_problems(&control, &self.router, &self.config.program);
        if problems.is_empty() { Ok((maintenance, control)) } else { Err(RelayError::Renamed(problems)) }
    }
}

async fn handle<S: OutboxStore>(engine: &mut Engine<S>, poll: &mut [PollTimer; 2], wakeup: Wakeup) {
    match wakeup {
        Wakeup::Finished(finished) => engine.finish(finished),
        Wakeup::Written(written) => {
            let freed = poll.iter_mut().zip(engine.written(written));
            freed.filter(|(_, is_freed)| *is_freed).for_each(|(poll, _)| poll.claim_now());
        }
        Wakeup::FlushDue => engine.flush(),
        Wakeup::RecoveryDue => {
            engine.count_slow_calls();
            engine.recover_lost_rows().await;
        }
        Wakeup::ClaimDue(table) => {
            poll[table as usize].claimed(engine.claim(table).await);
            poll[table as usize].claim_by(engine.feed(table).next_permit());
        }
    }
    if engine.must_flush() {
        engine.flush();
    }
}

impl<S> fmt::Debug for Relay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay")
            .field("router", &self.router)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}
