//! The pools that a relay opens for itself and for its handlers, with the options and hooks of the application's pool.
//!
//! They keep a backlog from taking the connections of requests, and the relay's statements out of the application's log. With
//! default sizes, all relays on one pool of an application share them, so consumers and further outboxes add no connections.
//!
//! On SQLite, handlers use the application's pool, because there is one writer anyway. If that pool has a single connection, the
//! application relies on no other connection writing during its transactions. The relay then reserves that connection while it
//! uses its own.
//!
//! A renewal of leases can borrow a connection of the application. A reserved one would be lost to handlers, and a
//! further one could exceed the server's limit.

#![cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(unused))]

use super::{
    budget::ConnectionBudget,
    demand::{ConnectionDemand, PoolSize, Sharing},
    driver,
    permits::{FREE_CONNECTIONS, TransactionPermits},
    shrink::IdleSurplus,
};
use crate::sql::temporary_files;
use parking_lot::Mutex;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
use sea_orm::sqlx::ConnectOptions;
use sea_orm::{DatabaseConnection, DatabaseConnectionType, DbErr};
use std::{
    any::Any,
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The pools with default sizes that exist in this process.
static DEFAULT_POOLS: Mutex<Vec<Weak<OwnPools>>> = Mutex::new(Vec::new());

/// The fewest and the most connections for the relay's own statements. In between, they are a fifth of the largest other pool.
const MIN_RELAY_CONNECTIONS: u32 = 2;
const MAX_RELAY_CONNECTIONS: u32 = 5;

/// The minimum acquire timeout of the dedicated pools. The application's timeout is tuned for requests, and can be
/// under a second.
const MIN_ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the connections of a pool stay open while the pool isn't used at all.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the surplus connections of a pool in use stay open.
const SHRINK_PERIOD: Duration = Duration::from_secs(10);

/// How long the handlers' connections stay open after they have begun to share. A state can still use them.
const UNUSED_SHRINK_PERIOD: Duration = Duration::from_secs(1);

/// How long a shutdown waits for the connections that are still in use.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Evaluates an expression with the sqlx pools of two connections. `None` if they have different drivers, or none.
macro_rules! with_pools {
    ($first:expr, $second:expr, |$a:pat_param, $b:pat_param| $body:expr) => {
        match (&$first.inner, &$second.inner) {
            #[cfg(feature = "postgres")]
            (
                DatabaseConnectionType::SqlxPostgresPoolConnection(_),
                DatabaseConnectionType::SqlxPostgresPoolConnection(_),
            ) => {
                let ($a, $b) =
                    ($first.get_postgres_connection_pool(), $second.get_postgres_connection_pool());
                Some($body)
            }
            #[cfg(feature = "mysql")]
            (
                DatabaseConnectionType::SqlxMySqlPoolConnection(_),
                DatabaseConnectionType::SqlxMySqlPoolConnection(_),
            ) => {
                let ($a, $b) = ($first.get_mysql_connection_pool(), $second.get_mysql_connection_pool());
                Some($body)
            }
            #[cfg(feature = "sqlite")]
            (
                DatabaseConnectionType::SqlxSqlitePoolConnection(_),
                DatabaseConnectionType::SqlxSqlitePoolConnection(_),
            ) => {
                let ($a, $b) = ($first.get_sqlite_connection_pool(), $second.get_sqlite_connection_pool());
                Some($body)
            }
            _ => None,
        }
    };
}

/// A guard that holds the application's only SQLite connection, so that the application can't write concurrently with
/// the relay.
pub(super) type Reservation = Box<dyn Any + Send + Sync>;

#[derive(Debug)]
pub(crate) struct OwnPools {
    pub(crate) application: DatabaseConnection,
    pub(crate) relay: DatabaseConnection,
    pub(super) handlers: DatabaseConnection,
    /// The permits of all handlers on pools with default sizes. `None` for other pools.
    pub(crate) permits: Option<Arc<TransactionPermits>>,
    /// The comparison with the server's connection limits. `None` on SQLite.
    pub(crate) budget: Option<ConnectionBudget>,
    /// The names of the running relays that use these pools.
    relays: Mutex<BTreeSet<String>>,
    /// Whether a check has confirmed that the pool created for the relay reaches the outbox tables.
    is_checked: AtomicBool,
    /// Whether new connections have failed to reach the outbox tables, so that the application's pool is used instead.
    is_abandoned: AtomicBool,
    /// The connect options that were last copied from the application's pool. A pointer comparison shows whether the
    /// application has replaced them.
    copied_options: Mutex<Arc<dyn Any + Send + Sync>>,
    relay_surplus: IdleSurplus,
    handler_surplus: IdleSurplus,
}

/// Whether both values are handles of one pool.
pub(crate) fn is_same_pool(first: &DatabaseConnection, second: &DatabaseConnection) -> bool {
    with_pools!(first, second, |first, second| Arc::ptr_eq(
        &first.connect_options(),
        &second.connect_options()
    ))
    .unwrap_or(false)
}

impl OwnPools {
    /// Returns the pools with default sizes for the application's pool, and creates them if no other store has them. For a pool of
    /// ten, the relay gets two connections and its handlers seven, six of them for transactions. Returns `None` if `application`
    /// isn't a sqlx pool.
    pub(crate) fn default_for(application: &DatabaseConnection) -> Option<Arc<Self>> {
        let Some(connections) = driver::max_connections(application) else {
            return Self::sized(application, 1);
        };
        let mut existing = DEFAULT_POOLS.lock();
        existing.retain(|pools| pools.strong_count() > 0);
        let is_for_application = |pools: &Arc<Self>| is_same_pool(&pools.application, application);
        if let Some(pools) = existing.iter().filter_map(Weak::upgrade).find(is_for_application) {
            return Some(pools);
        }
        let handler_connections = connections - connections.saturating_mul(3) / 10;
        // The same permits apply while the handlers share the application's pool.
        let transactions =
            handler_connections.saturating_sub(1).min(connections.saturating_sub(FREE_CONNECTIONS));
        let permits = TransactionPermits::new(transactions.max(1) as usize);
        let pools = Arc::new(Self::create(application, handler_connections, Some(permits))?);
        existing.push(Arc::downgrade(&pools));
        Some(pools)
    }

    /// Creates pools with a chosen number of connections for handlers. Returns `None` if `application` isn't a sqlx pool.
    pub(crate) fn sized(application: &DatabaseConnection, handler_connections: u32) -> Option<Arc<Self>> {
        Self::create(application, handler_connections.max(1), None).map(Arc::new)
    }

    /// Creates lazily connecting pools.
    fn create(
        application: &DatabaseConnection,
        handler_connections: u32,
        permits: Option<TransactionPermits>,
    ) -> Option<Self> {
        let connections: u32 =
            with_pools!(application, application, |pool, _| pool.options().get_max_connections())?;
        let demand = ConnectionDemand::of(application);
        let (relay, handlers) = if demand.is_some() {
            let relay_connections = (connections.max(handler_connections) / 5)
                .clamp(MIN_RELAY_CONNECTIONS, MAX_RELAY_CONNECTIONS);
            (copy(application, relay_connections)?, copy(application, handler_connections)?)
        } else {
            (copy(application, connections.min(MAX_RELAY_CONNECTIONS))?, application.clone())
        };
        let added = [&relay, &handlers].into_iter().filter_map(PoolSize::of).collect();
        let demand = demand.map(|demand| ConnectionDemand { added, is_default: permits.is_some(), ..demand });
        let pools = Self {
            application: application.clone(),
            relay,
            handlers,
            permits: permits.map(Arc::new),
            budget: demand.map(ConnectionBudget::new),
            relays: Mutex::default(),
            is_checked: false.into(),
            is_abandoned: false.into(),
            copied_options: Mutex::new(Arc::new(())),
            relay_surplus: IdleSurplus::new(),
            handler_surplus: IdleSurplus::new(),
        };
        pools.copy_connect_options();
        Some(pools)
    }

    pub(crate) fn add_relay(&self, relay: &str) {
        self.relays.lock().insert(relay.to_owned());
    }

    pub(crate) fn has_several_relays(&self) -> bool {
        self.relays.lock().len() > 1
    }

    /// Records that a relay has stopped, and closes all connections if it was the last. The pools stay usable, because the relay
    /// can run again, and the application may have kept the handlers' pool.
    pub(crate) async fn remove_relay(&self, relay: &str) {
        self.relays.lock().remove(relay);
        let close_all = async {
            while self.relays.lock().is_empty() && self.added_connections() > 0 {
                self.close_idle();
                sleep(Duration::from_millis(2)).await;
            }
        };
        drop(timeout(CLOSE_TIMEOUT, close_all).await);
    }

    fn close_idle(&self) {
        for pool in [&self.relay, &self.handlers] {
            driver::close_some_idle(pool, driver::idle_connections(pool));
        }
    }

    fn added_connections(&self) -> u32 {
        driver::open_connections(&self.relay) + driver::open_connections(&self.handlers)
    }

    /// The open connections of these pools and of the application's pool.
    pub(crate) fn open_connections(&self) -> u32 {
        self.added_connections() + driver::open_connections(&self.application)
    }

    pub(crate) fn is_checked(&self) -> bool {
        self.is_checked.load(Relaxed)
    }

    pub(crate) fn set_checked(&self) {
        self.is_checked.store(true, Relaxed);
    }

    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Relaxed);
    }

    /// What runs on the application's pool. That is everything after the pool is closed, so that closing it stops all database
    /// access.
    pub(super) fn sharing(&self) -> Sharing {
        if self.may_be_used() {
            self.budget.as_ref().map_or(Sharing::Nothing, ConnectionBudget::sharing)
        } else {
            Sharing::All
        }
    }

    /// Whether the relay's statements run on its own pool.
    pub(crate) fn are_used(&self) -> bool {
        self.sharing() < Sharing::All
    }

    /// Records that a state keeps this pool for the life of the process.
    pub(crate) fn record_state(&self, kept: &DatabaseConnection) {
        if let Some(budget) = self.budget.as_ref().filter(|_| self.may_be_used() && self.permits.is_some()) {
            budget.record_state(!is_same_pool(kept, &self.application));
        }
    }

    /// Whether the pools are used if the server has capacity for them.
    pub(crate) fn may_be_used(&self) -> bool {
        !self.is_closed() && !self.is_abandoned.load(Relaxed)
    }

    fn is_closed(&self) -> bool {
        with_pools!(self.application, self.application, |pool, _| pool.is_closed()).unwrap_or(false)
    }

    /// Copies changed connect options from the application's pool to the relay's and handlers' pools, and closes
    /// connections that aren't needed. Called before each use.
    pub(crate) fn maintain(&self) {
        if self.is_closed() {
            driver::close_idle(&self.relay);
            driver::close_idle(&self.handlers);
            return;
        }
        self.copy_connect_options();
        if self.are_used() {
            self.relay_surplus.shrink(&self.relay, SHRINK_PERIOD, MIN_RELAY_CONNECTIONS as usize);
        } else {
            // The application's pool now grows by as many, and MySQL refuses a connection beyond its limit.
            driver::close_some_idle(&self.relay, driver::idle_connections(&self.relay));
        }
        if self.sharing() == Sharing::Nothing {
            self.handler_surplus.shrink(&self.handlers, SHRINK_PERIOD, 1);
        } else {
            self.handler_surplus.shrink(&self.handlers, UNUSED_SHRINK_PERIOD, 0);
        }
    }

    /// Copies the connect options if the application has replaced them, as it does to rotate a password.
    fn copy_connect_options(&self) {
        let mut copied = self.copied_options.lock();
        let _: Option<()> = with_pools!(self.application, self.relay, |application, relay| {
            let options = application.connect_options();
            if std::ptr::addr_eq(Arc::as_ptr(&options), Arc::as_ptr(&copied)) {
                return;
            }
            let mut own = (*options).clone().disable_statement_logging();
            temporary_files::use_memory_if_needed(&mut own);
            relay.set_connect_options(own);
            *copied = options;
        });
        if !is_same_pool(&self.application, &self.handlers) {
            let _: Option<()> = with_pools!(self.application, self.handlers, |application, handlers| {
                handlers.set_connect_options((*application.connect_options()).clone());
            });
        }
    }

    /// Acquires the application's connection if its pool has a single SQLite connection. Returns `None` for other
    /// pools.
    #[cfg_attr(not(feature = "sqlite"), allow(clippy::unused_async))]
    pub(super) async fn reserve(&self) -> Result<Option<Reservation>, DbErr> {
        #[cfg(feature = "sqlite")]
        if let DatabaseConnectionType::SqlxSqlitePoolConnection(_) = &self.application.inner {
            use sea_orm::{ConnAcquireErr, RuntimeErr, sqlx::Error};
            let pool = self.application.get_sqlite_connection_pool();
            if pool.options().get_max_connections() == 1 && self.are_used() {
                return match pool.acquire().await {
                    Ok(connection) => Ok(Some(Box::new(connection))),
                    Err(Error::PoolTimedOut) => Err(DbErr::ConnectionAcquire(ConnAcquireErr::Timeout)),
                    Err(Error::PoolClosed) => Err(DbErr::ConnectionAcquire(ConnAcquireErr::ConnectionClosed)),
                    Err(error) => Err(DbErr::Conn(RuntimeErr::SqlxError(error.into()))),
                };
            }
        }
        Ok(None)
    }
}

/// Returns an empty pool with the options and hooks of another one.
fn copy(original: &DatabaseConnection, connections: u32) -> Option<DatabaseConnection> {
    // An in-memory database ends with its last connection.
    let idle_timeout = driver::max_connections(original).map(|_| IDLE_TIMEOUT);
    let pool: DatabaseConnection = with_pools!(original, original, |pool, _| {
        let options = pool.options().clone().min_connections(0).max_connections(connections);
        let acquire_timeout = options.get_acquire_timeout().max(MIN_ACQUIRE_TIMEOUT);
        let options = options.acquire_timeout(acquire_timeout).idle_timeout(idle_timeout);
        options.connect_lazy_with((*pool.connect_options()).clone()).into()
    })?;
    // The clone keeps what SeaORM attaches to a connection, such as its RBAC rules.
    let mut copy = original.clone();
    copy.inner = pool.inner;
    Some(copy)
}
