//! A pool that recovers from failovers and unresponsive connections.
//!
//! A timeout can't distinguish a dead connection from a slow statement, and each statement that timed out on a lock
//! would leave a session behind. So the pool probes the server on a new connection, to check whether the statement is
//! running.
//!
//! Recovery uses up to three connections outside the pool. One queries the server and terminates sessions. Two replace a pool that
//! has had no free connection for 8 seconds or its `acquire_timeout`. Each transaction holds an advisory lock with a random key (a
//! named lock on MySQL), which identifies the session of an abandoned statement.
//!
//! A statement timeout on the server wouldn't replace that: a handler could change it, and it knows nothing of a lost
//! lease.

use super::{
    close::{Closing, breaks_when_dropped},
    demand::Sharing,
    driver,
    own_pools::{OwnPools, Reservation},
    writer::WriterQueue,
};
use crate::sql::{is_read_only, is_unknown_session, probe::ServerState};
use outbox_core::spi::log;
use parking_lot::Mutex;
use sea_orm::{ConnAcquireErr, DatabaseConnection, DbErr, RuntimeErr};
use std::{pin::Pin, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

/// The timeout of a probe or cleanup on a new connection. It is also the interval between probes while a statement has
/// no response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the result of a server probe is cached for other statements.
const SERVER_STATE_TTL: Duration = Duration::from_secs(1);

/// Maximum number of connections in the spare pool, which replaces a stuck main pool.
const SPARE_CONNECTIONS: u32 = 2;

const UNRESPONSIVE: &str = "a statement got no answer although the server isn't working on it: its connection is dead, or the pool \
    has no free one. The next statement uses a new connection";

/// A pool for the library's own statements, which detects dead connections and failovers. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct WatchedPool(Arc<WatchedPoolInner>);

#[derive(Debug)]
struct WatchedPoolInner {
    db: DatabaseConnection,
    /// The pools created for a relay and its handlers, if `db` is one of these pools and not the application's pool.
    own_pools: Option<Arc<OwnPools>>,
    /// The step of a shortage from which the application's pool replaces `db`.
    given_up_at: Sharing,
    is_server: bool,
    writers: WriterQueue,
    /// The fallback pool while the main pool is exhausted by dead connections. When sqlx returns an unresponsive
    /// connection to its pool, it waits until the operating system times out, and so do the application's statements.
    spare: Mutex<SparePool>,
    /// The time and result of the last server probe. The mutex also limits connections outside the pools to one at a
    /// time.
    last_state: tokio::sync::Mutex<Option<(Instant, Option<ServerState>)>>,
}

#[derive(Debug, Default)]
struct SparePool {
    pool: Option<DatabaseConnection>,
    is_used: bool,
    /// Since when the fallback pool seems to hold only dead connections: all are in use, although the server has no
    /// slow statement.
    suspected_since: Option<Instant>,
}

impl WatchedPool {
    pub(crate) fn new(db: DatabaseConnection) -> Self {
        Self::create(db, None, Sharing::All)
    }

    pub(crate) fn of_relay(pools: &Arc<OwnPools>) -> Self {
        Self::create(pools.relay.clone(), Some(pools.clone()), Sharing::All)
    }

    pub(crate) fn of_handlers(pools: &Arc<OwnPools>) -> Self {
        let is_own = driver::max_connections(&pools.handlers).is_some();
        Self::create(pools.handlers.clone(), is_own.then(|| pools.clone()), Sharing::Handlers)
    }

    fn create(db: DatabaseConnection, own_pools: Option<Arc<OwnPools>>, given_up_at: Sharing) -> Self {
        Self(Arc::new(WatchedPoolInner {
            is_server: driver::max_connections(&db).is_some(),
            writers: WriterQueue::of(&db),
            db,
            own_pools,
            given_up_at,
            spare: Mutex::default(),
            last_state: <_>::default(),
        }))
    }

    pub(crate) fn own_pools(&self) -> Option<&Arc<OwnPools>> {
        self.0.own_pools.as_ref()
    }

    /// Acquires the application's only SQLite connection, if the relay has a dedicated pool; see [`OwnPools::reserve`].
    pub(super) async fn reserve(&self) -> Result<Option<Reservation>, DbErr> {
        match self.own_pools() {
            Some(pools) if !self.0.is_server => Box::pin(pools.reserve()).await,
            _ => Ok(None),
        }
    }

    pub(super) fn writers(&self) -> &WriterQueue {
        &self.0.writers
    }

    /// Returns the underlying SeaORM pool, which doesn't detect dead connections.
    pub(crate) fn unwatched(&self) -> &DatabaseConnection {
        match self.own_pools() {
            Some(pools) if pools.sharing() >= self.0.given_up_at => &pools.application,
            _ => &self.0.db,
        }
    }

    pub(crate) fn is_server(&self) -> bool {
        self.0.is_server
    }

    /// Whether connections can be closed without losing data. An in-memory SQLite database exists only in its
    /// connections.
    pub(super) fn may_close_connections(&self) -> bool {
        self.0.is_server || driver::sqlite_file(self.unwatched()).is_some_and(|file| file.is_file())
    }

    /// Returns the pool for the next statement: the spare pool while the main pool is stuck, and otherwise the main
    /// pool.
    pub(super) fn current(&self) -> DatabaseConnection {
        if let Some(pools) = self.own_pools() {
            pools.maintain();
        }
        let mut spare = self.0.spare.lock();
        spare.is_used &= driver::is_exhausted(self.unwatched());
        match &spare.pool {
            Some(pool) if spare.is_used => pool.clone(),
            _ => self.unwatched().clone(),
        }
    }

    /// Awaits a driver future, or fails once probes show that its connection is dead. `prefix` is the start of its SQL,
    /// by which probes find it on the server. Cancel safe.
    pub(super) async fn watch<T>(
        &self,
        prefix: &str,
        work: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        // Timers need Tokio.
        if !self.0.is_server || Handle::try_current().is_err() {
            return work.await;
        }
        let mut work = Closing::new(Box::pin(work), breaks_when_dropped(self.0.db.get_database_backend()));
        let response = tokio::select! {
            biased;
            result = work.finish() => Some(result),
            () = self.detect_dead_connection(prefix) => None,
        };
        // Evaluated before closing the connection, which frees capacity only for a moment if other tasks are waiting.
        let is_stuck = || driver::is_exhausted(self.unwatched());
        match response {
            None => {
                let is_stuck = is_stuck();
                work.close();
                self.recover(is_stuck).await;
                Err(DbErr::Conn(RuntimeErr::Internal(UNRESPONSIVE.to_owned())))
            }
            // The acquire timeout can expire before the probes detect a dead connection.
            Some(Err(error @ DbErr::ConnectionAcquire(ConnAcquireErr::Timeout))) => {
                self.recover(is_stuck()).await;
                Err(error)
            }
            Some(result) => self.follow_primary(result).await,
        }
    }

    /// Closes the idle connections, and switches to a fallback pool if `is_stuck`, which means that dead connections
    /// fill the main pool. Does nothing while the server is unreachable.
    async fn recover(&self, is_stuck: bool) {
        let Some(server) = self.server_state(SERVER_STATE_TTL).await else { return };
        self.replace_connections("the database answers on a new connection, but not on one of the pool");
        let mut spare = self.0.spare.lock();
        // If the sessions of the spare pool only wait for locks, each new pool would add to them. A statement that has just
        // begun to wait isn't slow yet, so one probe proves nothing.
        if server.has_slow_statement() || !spare.pool.as_ref().is_some_and(driver::is_exhausted) {
            spare.suspected_since = None;
        } else if spare.suspected_since.get_or_insert_with(Instant::now).elapsed()
            >= PROBE_TIMEOUT + SERVER_STATE_TTL
        {
            *spare = SparePool::default();
        }
        if spare.pool.is_none() {
            spare.pool = driver::auxiliary_pool(self.unwatched(), SPARE_CONNECTIONS);
        }
        spare.is_used = is_stuck;
    }

    /// Passes `result` through. After a read-only error, closes the idle connections if a new connection reaches a
    /// writable server, as after a failover.
    pub(super) async fn follow_primary<T>(&self, result: Result<T, DbErr>) -> Result<T, DbErr> {
        let Err(error) = result else { return result };
        if is_read_only(&error)
            && self.server_state(SERVER_STATE_TTL).await.is_some_and(|server| server.is_writable)
        {
            self.replace_connections("the pool is connected to a server that is no longer the primary");
        }
        Err(error)
    }

    /// Completes when two consecutive probes show that the server isn't running the statement starting with `prefix`.
    /// A single probe could come just before or after the statement runs.
    async fn detect_dead_connection(&self, prefix: &str) {
        let sent = Instant::now();
        let mut misses = 0;
        let may_wait = driver::is_exhausted(&self.current());
        while misses < 2 {
            sleep(PROBE_TIMEOUT).await;
            let server = self.server_state(if misses == 0 { SERVER_STATE_TTL } else { Duration::ZERO }).await;
            let is_missing = server.is_some_and(|server| !server.may_run(prefix, sent.elapsed(), may_wait));
            misses = if is_missing { misses + 1 } else { 0 };
        }
    }

    /// Probes the server, unless the cached result is at most `max_age` old. Returns `None` if the server is
    /// unreachable.
    async fn server_state(&self, max_age: Duration) -> Option<ServerState> {
        Handle::try_current().ok()?;
        let requested_at = Instant::now();
        let mut last = self.0.last_state.lock().await;
        if last.as_ref().is_none_or(|(read, _)| *read + max_age < requested_at) {
            let state = with_probe_timeout(driver::server_state(self.unwatched())).await;
            if state.as_ref().is_some_and(ServerState::has_slow_statement) {
                self.0.spare.lock().suspected_since = None;
            }
            *last = Some((Instant::now(), state));
        }
        last.as_ref()?.1.clone()
    }

    /// Runs the cleanup SQL for an abandoned transaction. It uses a new connection, because the pool may be exhausted.
    /// Returns whether the SQL returned a row, or `None` if it failed.
    pub(crate) async fn clean_up(&self, sql: String) -> Option<bool> {
        let _connection = self.0.last_state.lock().await;
        let error = match with_probe_timeout(driver::run_on_new_connection(self.unwatched(), sql)).await {
            Some(Ok(rows)) => return Some(rows > 0),
            Some(Err(error)) if is_unknown_session(&error) => return Some(false),
            Some(Err(error)) => error.to_string(),
            None => "a new connection got no answer".to_owned(),
        };
        log!(
            warn,
            error,
            "a transaction that was given up can't be cleaned up, and may keep its session and locks"
        );
        None
    }

    /// Whether it is certain that no pooler shares the sessions of this pool with other clients.
    pub(crate) async fn has_own_sessions(&self) -> bool {
        let _connection = self.0.last_state.lock().await;
        with_probe_timeout(driver::has_own_sessions(self.unwatched())).await == Some(true)
    }

    fn replace_connections(&self, why: &str) {
        let spare = self.0.spare.lock().pool.clone();
        let closed: usize = spare.iter().chain([self.unwatched()]).map(driver::close_idle).sum();
        log!(warn, closed, "{why}, so the idle connections of the pool are closed");
    }
}

/// Awaits `work` for at most [`PROBE_TIMEOUT`]. The future is boxed to keep each statement's future small, and type-erased
/// so that spawning a relay doesn't hit the compiler's recursion limit.
fn with_probe_timeout<'a, T>(
    work: impl Future<Output = Option<T>> + Send + 'a,
) -> Pin<Box<dyn Future<Output = Option<T>> + Send + 'a>> {
    Box::pin(async { timeout(PROBE_TIMEOUT, work).await.ok().flatten() })
}

/// Whether this is the error with which [`WatchedPool::watch`] reports an unresponsive connection.
pub(super) fn is_unresponsive(error: &DbErr) -> bool {
    matches!(error, DbErr::Conn(RuntimeErr::Internal(text)) if text == UNRESPONSIVE)
}
