//! A transaction that never returns a broken connection to its pool, and that the server ends if this process vanishes.

use super::{
    close::{Closing, breaks_when_dropped, cancel_safe, close, runtime},
    depth::DepthWatch,
    own_pools::Reservation,
    pool::{WatchedPool, is_unresponsive},
    writer::WriteGuard,
};
use crate::sql::{
    Dialect, LockTimeout, explain_begin,
    handler::{CREATE_GUARD, POSTGRES_START},
    immediate, is_read_only, lacks_named_locks,
    probe::sql_prefix,
    tag::Tag,
};
use parking_lot::Mutex;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, ExecResult, IsolationLevel,
    QueryResult, Statement, TransactionOptions, TransactionTrait,
};
use sea_orm_migration::async_trait;
use std::{
    mem::DropGuard,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

/// The timeouts that the server enforces for a transaction of the library.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransactionTimeouts {
    /// The idle time after which the server ends the session. Without it, the locks of a machine that has disappeared
    /// would last for hours.
    pub(crate) idle: Duration,
    pub(crate) locks: LockTimeout,
}

impl TransactionTimeouts {
    /// The timeouts for a transaction that sends its statements without pauses.
    pub(crate) const DEFAULT: Self = Self { idle: Duration::from_secs(15), locks: LockTimeout::None };
    pub(crate) const WITH_LOCK_TIMEOUT: Self = Self { locks: LockTimeout::Rows, ..Self::DEFAULT };
    pub(crate) const WITH_TABLE_LOCK_TIMEOUT: Self =
        Self { locks: LockTimeout::RowsAndTables, ..Self::DEFAULT };
}

/// A transaction or savepoint that never returns a broken connection to its pool. Its `ConnectionTrait` methods are for
/// the library's own statements.
#[derive(Debug)]
pub(crate) struct GuardedTransaction {
    /// SeaORM's transaction. `None` once the commit, rollback or drop has taken it.
    inner: Option<DatabaseTransaction>,
    session: Arc<Session>,
    is_savepoint: bool,
    /// The SQL that restores the session's settings before the application reuses the connection.
    restore: Option<&'static str>,
    write_guard: Option<WriteGuard>,
    reservation: Option<Reservation>,
}

/// The connection state that a transaction shares with its savepoints.
#[derive(Debug)]
struct Session {
    backend: DbBackend,
    pool: Option<WatchedPool>,
    /// The advisory lock by which another connection can find and terminate this session. `None` if there is no such
    /// lock, or after the termination.
    tag: Mutex<Option<Tag>>,
    /// Whether the connection is unresponsive, was terminated, or leads to a read-only server.
    is_unusable: AtomicBool,
    /// Whether a statement was abandoned before its response arrived.
    was_interrupted: AtomicBool,
    /// Whether the connection must be closed after the transaction although it works, as after a change of session
    /// settings.
    is_retired: AtomicBool,
    depth: DepthWatch,
}

impl WatchedPool {
    /// Begins a transaction without changing the session's isolation level or timeouts. Cancel safe.
    pub(crate) async fn begin_plain(&self) -> Result<GuardedTransaction, DbErr> {
        self.begin_with(immediate()).await
    }

    async fn begin_with(&self, options: TransactionOptions) -> Result<GuardedTransaction, DbErr> {
        let write_guard = self.writers().acquire().await;
        let reservation = self.reserve().await?;
        let attempt = async || self.watch("BEGIN", self.current().begin_with_options(options)).await;
        let begun = match attempt().await {
            // The transaction has no changes yet, so a retry is safe.
            Err(error) if is_unresponsive(&error) => attempt().await,
            begun => begun,
        };
        let mut tx = GuardedTransaction::new(begun.map_err(explain_begin)?, Some(self.clone()));
        tx.write_guard = write_guard;
        tx.reservation = reservation;
        Ok(tx)
    }

    /// Begins a transaction with server-side timeouts. It is READ COMMITTED: with MySQL's default level, a claim would
    /// block the application's inserts. PostgreSQL evaluates the expressions in `values` in the same round trip. Cancel
    /// safe.
    pub(crate) async fn begin(
        &self,
        timeouts: TransactionTimeouts,
        values: Option<&str>,
    ) -> Result<GuardedTransaction, DbErr> {
        self.begin_tagged(timeouts, values, None, IsolationLevel::ReadCommitted).await
    }

    /// As [`begin`](Self::begin), but on MySQL its queries also see the rows of open transactions.
    pub(crate) async fn begin_uncommitted(
        &self,
        timeouts: TransactionTimeouts,
    ) -> Result<GuardedTransaction, DbErr> {
        self.begin_tagged(timeouts, None, None, IsolationLevel::ReadUncommitted).await
    }

    /// Begins a handler's transaction, prepared for a handler that changes settings or ends the transaction itself. On
    /// PostgreSQL, the function call in `call` replaces [`POSTGRES_START`].
    pub(crate) async fn begin_for_handler(
        &self,
        timeouts: TransactionTimeouts,
        call: Option<&str>,
    ) -> Result<GuardedTransaction, DbErr> {
        let is_postgres = self.get_database_backend() == DbBackend::Postgres;
        let values = is_postgres.then_some(call.unwrap_or(POSTGRES_START));
        self.begin_tagged(timeouts, values, Some(CREATE_GUARD), IsolationLevel::ReadCommitted).await
    }

    async fn begin_tagged(
        &self,
        timeouts: TransactionTimeouts,
        values: Option<&str>,
        first: Option<&str>,
        level_on_mysql: IsolationLevel,
    ) -> Result<GuardedTransaction, DbErr> {
        let dialect = Dialect::of(self.get_database_backend())?;
        let settings = (dialect.settings)(timeouts.idle, timeouts.locks);
        let is_mysql = dialect.backend == DbBackend::MySql;
        let tag = (self.is_server() || values.is_some()).then(|| Tag::new(dialect.backend));
        let take_tag = tag.map(|tag| tag.take(values));
        let first = first.map(str::to_owned);
        // On PostgreSQL, an error releases the locks taken after the last savepoint. MySQL may refuse the lock.
        let statements = if is_mysql { [settings, first, take_tag] } else { [settings, take_tag, first] };
        let statements = statements.into_iter().flatten().collect::<Vec<_>>().join("; ");
        let isolation_level = is_mysql.then_some(level_on_mysql);
        let mut tx = self.begin_with(TransactionOptions { isolation_level, ..immediate() }).await?;
        tx.restore = dialect.restore_settings;
        if !statements.is_empty() {
            match tx.execute_unprepared(&statements).await {
                // Without a pool of the driver, no other connection could end the session.
                Ok(_) if self.is_server() => *tx.session.tag.lock() = tag,
                Ok(_) => {}
                Err(error) if lacks_named_locks(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(tx)
    }
}

impl GuardedTransaction {
    /// Begins a transaction of the application. Cancel safe.
    pub(crate) async fn begin(db: &DatabaseConnection, options: TransactionOptions) -> Result<Self, DbErr> {
        let begun = cancel_safe(db.get_database_backend(), db.begin_with_options(options)).await;
        Ok(Self::new(begun.map_err(explain_begin)?, None))
    }

    fn new(inner: DatabaseTransaction, pool: Option<WatchedPool>) -> Self {
        let backend = inner.get_database_backend();
        let session = Session {
            backend,
            pool,
            tag: Mutex::default(),
            is_unusable: false.into(),
            was_interrupted: false.into(),
            is_retired: false.into(),
            depth: DepthWatch::default(),
        };
        Self {
            inner: Some(inner),
            session: Arc::new(session),
            is_savepoint: false,
            restore: None,
            write_guard: None,
            reservation: None,
        }
    }

    /// Creates a savepoint.
    pub(crate) async fn savepoint(&self, options: TransactionOptions) -> Result<Self, DbErr> {
        let inner =
            self.unwatched(self.session.depth.change(self.inner().begin_with_options(options))).await?;
        Ok(Self {
            inner: Some(inner),
            session: self.session.clone(),
            is_savepoint: true,
            restore: None,
            write_guard: None,
            reservation: None,
        })
    }

    /// Returns SeaORM's underlying transaction. Await its statements through [`unwatched`](Self::unwatched), which
    /// records their cancellation.
    pub(crate) fn inner(&self) -> &DatabaseTransaction {
        self.inner.as_ref().unwrap_or_else(|| unreachable!("only the end takes the transaction"))
    }

    /// Runs a statement of the application, without probing for a dead connection.
    pub(crate) async fn unwatched<T>(
        &self,
        work: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        let result = self.session.run(work).await;
        match &self.session.pool {
            Some(pool) => pool.follow_primary(result).await,
            None => result,
        }
    }

    async fn watched<T>(
        &self,
        prefix: &str,
        work: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        match &self.session.pool {
            Some(pool) => self.session.run(pool.watch(prefix, work)).await,
            None => self.session.run(work).await,
        }
    }

    pub(crate) fn was_interrupted(&self) -> bool {
        self.session.was_interrupted.load(SeqCst)
    }

    /// Whether a cancelled statement has left the driver out of sync, so that it would mix up the responses of further
    /// statements.
    pub(crate) fn is_out_of_sync(&self) -> bool {
        self.was_interrupted() && breaks_when_dropped(self.session.backend)
    }

    /// Whether a savepoint was dropped in a way that keeps SeaORM's commit and rollback from ending the right level.
    pub(crate) fn has_lost_savepoint(&self) -> bool {
        self.session.depth.is_lost()
    }

    fn is_broken(&self) -> bool {
        self.is_out_of_sync() || self.has_lost_savepoint() || self.session.is_unusable.load(SeqCst)
    }

    /// Returns the number of this transaction's savepoints that haven't been dropped.
    pub(crate) fn savepoints(&self) -> usize {
        Arc::strong_count(&self.session) - 1
    }

    /// Flags the connection to be closed when the transaction ends, unless it holds an in-memory database.
    pub(crate) fn retire(&self) {
        self.session
            .is_retired
            .store(self.session.pool.as_ref().is_some_and(WatchedPool::may_close_connections), SeqCst);
    }

    /// Returns the advisory lock by which another connection can find this transaction, unless its session was
    /// terminated.
    pub(crate) fn tag(&self) -> Option<Tag> {
        *self.session.tag.lock()
    }

    /// Terminates the transaction's session from another connection, even if a task still uses it. Returns whether the
    /// server still had this transaction, or `None` if that is unknown.
    pub(crate) async fn end_session(&self) -> Option<bool> {
        self.session.end().await
    }

    pub(crate) async fn commit(self) -> Result<(), DbErr> {
        self.end("COMMIT", DatabaseTransaction::commit).await
    }

    pub(crate) async fn rollback(self) -> Result<(), DbErr> {
        if self.was_interrupted() && !self.is_savepoint {
            self.end_session().await;
        }
        // The server rolls back when the connection is closed.
        if self.is_broken() && !self.is_savepoint {
            return Ok(());
        }
        self.end("ROLLBACK", DatabaseTransaction::rollback).await
    }

    async fn end<F>(mut self, sql: &str, end: fn(DatabaseTransaction) -> F) -> Result<(), DbErr>
    where
        F: Future<Output = Result<(), DbErr>>,
    {
        if self.restore.is_some() || (self.session.is_retired.load(SeqCst) && !self.is_savepoint) {
            return self.end_as_text(sql).await;
        }
        let Some(inner) = self.inner.take() else { return Ok(()) };
        let end = Closing::new(inner, breaks_when_dropped(self.session.backend)).end(end);
        if self.is_savepoint {
            let result = self.watched(sql, self.session.depth.change(end)).await;
            // The savepoint is gone, for example by the release of an earlier one, and this driver keeps counting it.
            if result.is_err() && self.session.backend == DbBackend::Sqlite {
                self.session.depth.set_lost();
            }
            return result;
        }
        self.watched(sql, end).await
    }

    /// Sends COMMIT or ROLLBACK as raw SQL, because SeaORM's methods would return the connection to the pool
    /// immediately. The connection either has to be closed, or needs MySQL's settings restored after the COMMIT, so
    /// that the timeouts apply until then. SeaORM's ROLLBACK on drop has nothing left to undo.
    async fn end_as_text(mut self, sql: &str) -> Result<(), DbErr> {
        let release = self.session.tag.lock().and_then(Tag::release);
        let statements = [Some(sql), self.restore, release.as_deref()];
        self.execute_unprepared(&statements.into_iter().flatten().collect::<Vec<_>>().join("; ")).await?;
        self.restore = None;
        Ok(())
    }
}

impl Session {
    async fn run<T>(&self, work: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
        let interruption = DropGuard::new((), |()| self.was_interrupted.store(true, SeqCst));
        let result = work.await;
        if !result.as_ref().is_err_and(is_unresponsive) {
            DropGuard::dismiss(interruption);
        }
        match &result {
            Ok(_) if !breaks_when_dropped(self.backend) => self.was_interrupted.store(false, SeqCst),
            Err(error) if is_read_only(error) || is_unresponsive(error) => {
                self.is_unusable.store(true, SeqCst);
            }
            _ => {}
        }
        result
    }

    async fn end(&self) -> Option<bool> {
        let (Some(pool), Some(tag)) = (&self.pool, self.tag.lock().take()) else { return None };
        self.is_unusable.store(true, SeqCst);
        pool.clean_up(tag.end_session()).await
    }
}

impl Drop for GuardedTransaction {
    fn drop(&mut self) {
        let Some(inner) = self.inner.take() else { return };
        let is_waiting = self.was_interrupted() && !self.is_savepoint && self.session.tag.lock().is_some();
        if is_waiting && let Some(runtime) = runtime() {
            // The server doesn't detect a closed connection while a statement waits. So the connection counts against
            // the pool's limit until its session is terminated.
            let session = self.session.clone();
            let connection = Closing::new(inner, true);
            runtime.spawn(async move {
                session.end().await;
                connection.close();
            });
            return;
        }
        // Closing a connection to SQLite could delete a database in memory.
        if self.has_lost_savepoint() && self.session.backend == DbBackend::Sqlite {
            if let (0, Some(runtime)) = (self.savepoints(), runtime()) {
                let write_guard = self.write_guard.take();
                runtime.spawn(async move {
                    drop(inner.execute_unprepared("ROLLBACK").await);
                    drop((inner, write_guard));
                });
                return;
            }
            return self.session.depth.drop_level(|| drop(inner));
        }
        let closes = self.is_broken() || self.restore.is_some() || self.session.is_retired.load(SeqCst);
        self.session.depth.drop_level(|| if closes { close(inner) } else { drop(inner) });
    }
}

#[async_trait::async_trait]
impl ConnectionTrait for GuardedTransaction {
    fn get_database_backend(&self) -> DbBackend {
        self.session.backend
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.watched(&sql_prefix(&statement.sql), self.inner().execute_raw(statement)).await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.watched(&sql_prefix(sql), self.inner().execute_unprepared(sql)).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.watched(&sql_prefix(&statement.sql), self.inner().query_one_raw(statement)).await
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.watched(&sql_prefix(&statement.sql), self.inner().query_all_raw(statement)).await
    }
}
