//! Keeps connections from one transaction to the next while there is much to do.
//!
//! The pool pings a connection when it is taken and when it is returned, and SeaORM's BEGIN can't share a request. So a
//! transaction on a kept connection needs three requests fewer.
//!
//! SeaORM can hold a connection only as a transaction. That of a kept connection has ended on the server, by a COMMIT which
//! was sent as text.

use super::{close::Closing, driver};
use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend};
use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

/// A connection that isn't used for this long goes back to the pool.
const LINGER: Duration = Duration::from_millis(500);
/// So does one that is in use all the time, so that the pool can replace it.
const MAX_AGE: Duration = Duration::from_secs(5);
/// How often an unused connection goes back while the pool has no free one.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);
/// Connections are kept after so many transactions have begun without such a pause.
const BUSY: u32 = 12;
const PAUSE: Duration = Duration::from_millis(100);
/// A smaller pool has no connection to spare.
const MIN_POOL: u32 = 4;
/// How long the check of the pool's hooks may take, and how soon it is repeated unless it has found none.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// A connection that takes longer to go back is closed.
const RETURN_TIMEOUT: Duration = Duration::from_secs(4);

/// The kept connections of a pool.
#[derive(Debug)]
pub(super) struct Kept {
    db: DatabaseConnection,
    /// How long a connection may stay out of a pool that has no free one, and for which others may wait.
    patience: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The one that was used last is the last.
    idle: Vec<Idle>,
    is_swept: bool,
    last_begin: Option<Instant>,
    streak: u32,
    /// Whether the pool sends no statements of its own when a connection is taken or returned. They could set a tenant, or
    /// clean up after a handler.
    lacks_hooks: bool,
    checked_at: Option<Instant>,
}

#[derive(Debug)]
struct Idle {
    connection: DatabaseTransaction,
    taken_at: Instant,
    used_at: Instant,
}

impl Kept {
    pub(super) fn new(db: DatabaseConnection, patience: Duration) -> Arc<Self> {
        Arc::new(Self { db, patience, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a connection, and when it was taken from the pool.
    pub(super) fn take(&self) -> Option<(DatabaseTransaction, Instant)> {
        let mut state = self.state();
        let idle = state.idle.pop()?;
        // So its successor is kept too.
        state.last_begin = Some(Instant::now());
        Some((idle.connection, idle.taken_at))
    }

    /// Whether the connection of a transaction that begins now is to be kept.
    pub(super) async fn wants_more(&self) -> bool {
        let has_spare = driver::max_connections(&self.db).is_some_and(|connections| connections >= MIN_POOL);
        if !has_spare || Handle::try_current().is_err() {
            return false;
        }
        {
            let mut state = self.state();
            let follows = state.last_begin.replace(Instant::now()).is_some_and(|at| at.elapsed() < PAUSE);
            state.streak = if follows { state.streak.saturating_add(1) } else { 0 };
            let is_due =
                !state.lacks_hooks && state.checked_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL);
            if state.streak < BUSY || !is_due {
                return state.streak >= BUSY && state.lacks_hooks;
            }
            state.checked_at = Some(Instant::now());
        }
        // The type is hidden for the reason that `WatchedPool::server_state` gives.
        let check: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(driver::lacks_hooks(&self.db));
        let lacks_hooks = timeout(CHECK_TIMEOUT, check).await == Ok(Some(true));
        self.state().lacks_hooks = lacks_hooks;
        lacks_hooks
    }

    pub(super) fn may_keep(&self, taken_at: Instant) -> bool {
        taken_at.elapsed() < if self.is_wanted() { self.patience } else { MAX_AGE }
    }

    /// Takes a connection that is in no transaction.
    pub(super) fn put(self: &Arc<Self>, connection: DatabaseTransaction, taken_at: Instant) {
        if !self.may_keep(taken_at) {
            return give_back(connection);
        }
        let mut state = self.state();
        state.idle.push(Idle { connection, taken_at, used_at: Instant::now() });
        let was_swept = std::mem::replace(&mut state.is_swept, true);
        drop(state);
        if !was_swept {
            tokio::spawn(Sweeper(Some(self.clone())).run());
        }
    }

    /// Whether others may be waiting for a connection of the pool.
    fn is_wanted(&self) -> bool {
        driver::is_closed(&self.db) || driver::is_exhausted(&self.db)
    }

    /// Returns connections to the pool that aren't needed here. Returns whether some are left.
    fn sweep(&self) -> bool {
        let mut state = self.state();
        let unused_for = |time| state.idle.partition_point(|idle| idle.used_at.elapsed() >= time);
        let unused =
            unused_for(LINGER).max(if self.is_wanted() { unused_for(SWEEP_INTERVAL).min(1) } else { 0 });
        let mut unused: Vec<_> = state.idle.drain(..unused).collect();
        unused.extend(state.idle.extract_if(.., |idle| !self.may_keep(idle.taken_at)));
        let has_more = !state.idle.is_empty();
        state.is_swept = has_more;
        drop(state);
        for idle in unused {
            give_back(idle.connection);
        }
        has_more
    }

    /// Closes the connections, without waiting for the server.
    pub(super) fn close_all(&self) {
        let idle = std::mem::take(&mut self.state().idle);
        super::close::close(idle);
    }
}

/// Returns connections to the pool when their time is over. If its runtime ends first, it closes them.
struct Sweeper(Option<Arc<Kept>>);

impl Sweeper {
    async fn run(mut self) {
        while let Some(kept) = &self.0 {
            sleep(SWEEP_INTERVAL).await;
            if !kept.sweep() {
                self.0 = None;
            }
        }
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        if let Some(kept) = &self.0 {
            kept.state().is_swept = false;
            kept.close_all();
        }
    }
}

/// Returns a connection to the pool. SeaORM sends a COMMIT for that, so PostgreSQL gets a BEGIN first, or it would log a warning.
fn give_back(connection: DatabaseTransaction) {
    let connection = Closing::new(connection, true);
    tokio::spawn(timeout(RETURN_TIMEOUT, async move {
        if connection.get_database_backend() == DbBackend::Postgres {
            connection.execute_unprepared("BEGIN").await?;
        }
        connection.end(DatabaseTransaction::commit).await
    }));
}
