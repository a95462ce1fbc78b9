//! A pool that recovers from failovers and silent connections.
//!
//! A time limit can't tell a dead connection from a slow statement. And each statement that is given up while it waits for a
//! lock would leave a session behind. So the server is asked, on a new connection.

use super::{
    close::{Closing, breaks_when_dropped},
    driver,
    writer::Writers,
};
use crate::sql::{is_read_only, probe::ServerState};
use sea_orm::{DatabaseConnection, DbErr, RuntimeErr};
use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

/// How often the server is asked while a statement has no answer, and how long that may take.
const PATIENCE: Duration = Duration::from_secs(4);

/// How long the state of the server is used for other statements too.
const STATE_LASTS: Duration = Duration::from_secs(1);

/// The connections of the spare pool.
const SPARE: u32 = 2;

const SILENT: &str = "a statement got no answer although the server isn't working on it: its connection is dead, or the pool \
    has no free one. The next statement uses a new connection";

/// The application's pool, for the library's own statements. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct WatchedPool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    db: DatabaseConnection,
    is_server: bool,
    writers: Writers,
    /// Replaces the pool while that is stuck. The driver waits for a silent connection that is being returned until the
    /// operating system gives up, and so do the application's statements.
    spare: Mutex<Option<DatabaseConnection>>,
    last_state: tokio::sync::Mutex<Option<(Instant, Option<ServerState>)>>,
}

impl WatchedPool {
    pub(crate) fn new(db: DatabaseConnection) -> Self {
        let (is_server, writers) = (driver::max_connections(&db).is_some(), Writers::of(&db));
        Self(Arc::new(Shared { db, is_server, writers, spare: Mutex::default(), last_state: <_>::default() }))
    }

    pub(super) fn writers(&self) -> &Writers {
        &self.0.writers
    }

    /// The application's pool itself.
    pub(crate) fn unwatched(&self) -> &DatabaseConnection {
        &self.0.db
    }

    /// The pool for the next statement.
    pub(super) fn current(&self) -> DatabaseConnection {
        let mut spare = self.0.spare.lock().unwrap_or_else(PoisonError::into_inner);
        spare.take_if(|_| !driver::is_exhausted(&self.0.db));
        spare.as_ref().unwrap_or(&self.0.db).clone()
    }

    /// Runs a future of the driver until it ends, or until its connection is known to be dead. `start` is that of its statement.
    /// Cancel safe.
    pub(super) async fn watch<T>(
        &self,
        start: &str,
        work: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        // Timers need Tokio.
        if !self.0.is_server || Handle::try_current().is_err() {
            return work.await;
        }
        let mut work = Closing::new(Box::pin(work), breaks_when_dropped(self.0.db.get_database_backend()));
        let answer = tokio::select! {
            biased;
            result = work.finish() => Some(result),
            () = self.silence(start) => None,
        };
        let Some(result) = answer else {
            // Before the close, which frees a place only for a moment if others wait.
            let is_stuck = driver::is_exhausted(&self.0.db);
            work.close();
            self.replace_connections("a connection to the database has fallen silent");
            if is_stuck {
                *self.0.spare.lock().unwrap_or_else(PoisonError::into_inner) =
                    driver::similar(&self.0.db, SPARE);
            }
            return Err(DbErr::Conn(RuntimeErr::Internal(SILENT.to_owned())));
        };
        self.follow_primary(result).await
    }

    /// Replaces the connections if this result comes from a standby, and their address now leads to a primary.
    pub(super) async fn follow_primary<T>(&self, result: Result<T, DbErr>) -> Result<T, DbErr> {
        let Err(error) = result else { return result };
        if is_read_only(&error) && self.server_state().await.is_some_and(|server| server.is_writable) {
            self.replace_connections("the pool is connected to a server that is no longer the primary");
        }
        Err(error)
    }

    /// Returns when the server isn't working on a statement that was sent now. It asks twice, because the first answer can
    /// come just before or after the statement runs.
    async fn silence(&self, start: &str) {
        let (sent, mut misses) = (Instant::now(), 0);
        while misses < 2 {
            sleep(PATIENCE).await;
            let is_missing =
                self.server_state().await.is_some_and(|server| !server.may_run(start, sent.elapsed()));
            misses = if is_missing { misses + 1 } else { 0 };
        }
    }

    async fn server_state(&self) -> Option<ServerState> {
        Handle::try_current().ok()?;
        let mut last = self.0.last_state.lock().await;
        if last.as_ref().is_none_or(|(read, _)| read.elapsed() >= STATE_LASTS) {
            // Boxed to keep the future of each statement small. The type is hidden, because the compiler would look through all of
            // it when an application spawns a relay, and reach its recursion limit.
            let asked: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(driver::server_state(&self.0.db));
            let state = timeout(PATIENCE, asked).await;
            *last = Some((Instant::now(), state.ok().flatten()));
        }
        last.as_ref()?.1.clone()
    }

    fn replace_connections(&self, why: &str) {
        *self.0.spare.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let closed = driver::close_idle(&self.0.db);
        tracing::warn!(closed, "{why}, so the idle connections of the pool are closed");
    }
}

/// Whether [`WatchedPool::watch`] gave up.
pub(super) fn is_silent(error: &DbErr) -> bool {
    matches!(error, DbErr::Conn(RuntimeErr::Internal(text)) if text == SILENT)
}
