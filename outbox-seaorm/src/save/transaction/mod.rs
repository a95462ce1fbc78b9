//! A SeaORM transaction that reports its outcome to the aggregates saved in it.

mod ended;
mod health;
mod notice;
mod statement;
mod witness;

pub(super) use ended::check_ended;
pub(crate) use ended::{check_alive, has_ended, restore_savepoints};
pub(super) use notice::{Notice, after_row};
pub(super) use statement::{BEGIN_WRITE, KEEP_WRITE, UNDO_WRITE};
pub(crate) use witness::Witness;

use crate::{
    connection::GuardedTransaction,
    save::{running::is_saving, wake::adopt_insert},
    sql::{immediate, may_undo_transaction, risk::Risk, unconfirmed},
};
use ended::{is_outside, late_error};
use health::{Level, Step};
use outbox_core::spi::{OutcomeReader, OutcomeWriter};
use sea_orm::{
    AccessMode, ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, ExecResult,
    IsolationLevel, QueryResult, Statement, StreamTrait, TransactionError, TransactionOptions,
    TransactionSession, TransactionTrait,
};
use sea_orm_migration::async_trait;
use statement::StatementInfo;
use std::{cell::Cell, fmt, pin::Pin, sync::Arc};

/// A transaction for several saves, or for a save together with other queries.
///
/// It is a SeaORM connection like `DatabaseTransaction`, with two additions. Its commit wakes the relays of this process.
/// And the aggregates saved in it learn its outcome: after a rollback, saving one again returns
/// [`SaveError::RolledBack`](crate::SaveError::RolledBack), even if it had raised no event; after a commit, the next save
/// needs no extra query.
///
/// ```no_run
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "stock.level-fell", version = 1, ordering = none)]
/// # struct LevelFell { sku: String }
/// use outbox_seaorm::{OutboxTransaction, SaveError, append};
///
/// # async fn f(db: sea_orm::DatabaseConnection) -> Result<(), SaveError> {
/// OutboxTransaction::run(&db, async |tx| {
///     // … order.save(tx), stock.save(tx), any SeaORM query on tx …
///     append(tx, LevelFell { sku: "A-1".into() }).await
/// })
/// .await?;
/// # Ok(())
/// # }
/// ```
///
/// # Savepoints
///
/// `begin` on it creates a savepoint. Dropping it without a commit rolls back. SeaORM addresses savepoints by their depth,
/// not by a handle, so end savepoints from the inside out. Any other order is an error, and the transaction can then only be
/// rolled back. Saves in `join!` run one at a time by themselves.
///
/// # When it becomes unusable
///
/// In four cases every later call returns an error, the commit included:
///
/// * a save, `begin`, `commit` or `rollback` on it was dropped half-way (by a timeout or `select!`), because SeaORM then
///   loses count of its savepoints. A plain `DatabaseTransaction` reports nothing and may undo more than that save. The same
///   holds for an append, and on MySQL for any statement;
/// * a save or a savepoint was dropped while another statement ran, or after a concurrent write that its rollback has undone;
/// * the database rolled back the whole transaction after an error (a deadlock on MySQL, a full disk or `RAISE(ROLLBACK)` on
///   SQLite). On a plain `DatabaseTransaction`, later statements would be committed one by one;
/// * a savepoint couldn't be created, for example because an earlier error was ignored on PostgreSQL. SeaORM then rolls back
///   what is around it.
pub struct OutboxTransaction {
    // Declared first, so that a drop rolls back before `level` is released.
    inner: GuardedTransaction,
    outcome: OutcomeWriter,
    level: Level,
    /// The tracker for statements that may end the transaction. It is set only for a handler's transaction.
    witness: Option<Arc<Witness>>,
}

impl OutboxTransaction {
    /// Begins a transaction (`BEGIN IMMEDIATE` on SQLite).
    ///
    /// # Errors
    ///
    /// The database's error.
    pub async fn begin(db: &DatabaseConnection) -> Result<Self, DbErr> {
        Self::begin_with(db, immediate()).await
    }

    /// Begins a transaction with options, such as an isolation level.
    ///
    /// # Errors
    ///
    /// The database's error.
    pub async fn begin_with(db: &DatabaseConnection, options: TransactionOptions) -> Result<Self, DbErr> {
        Ok(Self::top(GuardedTransaction::begin(db, options).await?, None))
    }

    /// Runs a closure in a transaction. Commits if it returns `Ok` and rolls back otherwise.
    ///
    /// # Errors
    ///
    /// The closure's error, or that of [`commit`](Self::commit).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before the commit is sent, everything is rolled back. If it is dropped later,
    /// the next save of each aggregate checks whether this one was stored.
    pub async fn run<T, E: From<DbErr>>(
        db: &DatabaseConnection,
        work: impl AsyncFnOnce(&Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let tx = Self::begin(db).await?;
        match work(&tx).await {
            Ok(value) => tx.commit().await.map(|()| value).map_err(E::from),
            Err(error) => {
                // The first error matters more than that of a failing rollback.
                drop(tx.rollback().await);
                Err(error)
            }
        }
    }

    /// Commits and wakes the relays of this process. Releases a savepoint into its transaction.
    ///
    /// # Errors
    ///
    /// The database's error. If the connection was lost during the COMMIT, the error says so: then it is unknown whether the
    /// changes are stored, and repeating them could store them twice. [`SaveError::is_unknown`](crate::SaveError::is_unknown)
    /// recognises it.
    pub async fn commit(self) -> Result<(), DbErr> {
        let is_savepoint = self.level.is_savepoint();
        if !is_savepoint {
            // A trigger may have stored events.
            self.level.set_may_have_events();
        }
        self.commit_repeatable().await.map_err(|error| if is_savepoint { error } else { unconfirmed(error) })
    }

    /// Commits changes that are safe to retry, so an unknown outcome gets no special error. Wakes relays only if a
    /// statement mentioned the outbox, because querying for new events after every handler call would cost more than
    /// the call.
    pub(crate) async fn commit_repeatable(self) -> Result<(), DbErr> {
        let checked = self.check_stream().await.and_then(|()| self.check_end());
        let Self { inner, outcome, level, witness } = self;
        // The last statement of a handler's transaction is its progress, which has succeeded.
        let must_check = level.has_failed() && !level.is_savepoint() && witness.is_none();
        let ready = match checked {
            Ok(()) if must_check => check_alive(&inner).await,
            checked => checked,
        };
        if let Err(error) = ready {
            drop(outcome);
            // The first error matters more than that of a failing rollback. Out of sync, a savepoint's would hang.
            if !(level.is_savepoint() && inner.is_out_of_sync()) {
                drop(inner.rollback().await);
            }
            return Err(error);
        }
        outcome.commit_sent();
        level.end(inner.commit()).await?;
        outcome.committed();
        if !level.is_savepoint() {
            level.wake_relays();
        }
        Ok(())
    }

    /// Rolls back the transaction or savepoint.
    ///
    /// # Errors
    ///
    /// The database's error. The changes are rolled back anyway, because they were never committed.
    pub async fn rollback(self) -> Result<(), DbErr> {
        self.record_interruption();
        let Self { inner, outcome, level, .. } = self;
        drop(outcome);
        if level.is_rolled_back() && !inner.is_out_of_sync() {
            restore_savepoints(&inner).await;
            return inner.rollback().await;
        }
        // The whole transaction can always be rolled back; a savepoint only if SeaORM still counts them correctly.
        if level.is_savepoint() { level.undo(inner.rollback()).await } else { inner.rollback().await }
    }

    /// Returns the underlying transaction, on which the library's own statements run without being tracked.
    pub(crate) fn guarded(&self) -> &GuardedTransaction {
        &self.inner
    }

    /// Checks that this transaction or savepoint can still be committed.
    ///
    /// # Errors
    ///
    /// The transaction is unusable, or a nested savepoint is still open.
    pub(crate) fn check_end(&self) -> Result<(), DbErr> {
        self.record_interruption();
        self.level.check_end()
    }

    /// Records that the transaction may have stored events, so that its commit wakes the relays.
    pub(crate) fn set_may_have_events(&self) {
        self.level.set_may_have_events();
    }

    /// Rejects all further statements of the application, in the transaction and all its savepoints.
    pub(crate) fn reject_statements(&self) {
        self.level.set_ended();
    }

    /// Classifies a statement by its SQL, and records whether it may store events.
    fn classify(&self, sql: &str, is_prepared: bool) -> StatementInfo {
        let backend = self.inner.get_database_backend();
        let risk = self.witness.as_ref().map(|_| Risk::of(backend, sql, is_prepared));
        let info = StatementInfo::of(backend, sql, risk.unwrap_or_default());
        match adopt_insert() {
            Some(due) => self.level.add_appended(&due),
            None if info.is_append => self.level.set_may_have_events(),
            None => {}
        }
        info
    }

    /// Returns whether a cancellation has left the connection unreliable, and then marks the transaction as unusable.
    fn record_interruption(&self) -> bool {
        if self.inner.is_out_of_sync() {
            self.level.set_interrupted();
        } else if self.inner.has_lost_savepoint() {
            self.level.set_lost_savepoint();
        } else {
            return false;
        }
        true
    }

    /// Runs a statement. Cancelling a statement of a save or an append prevents the commit, because the change could
    /// otherwise be committed without all its events.
    async fn send<T>(
        &self,
        info: StatementInfo,
        is_query: bool,
        statement: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        let step = match (info.is_append && !is_query, is_saving(self)) {
            (true, _) => Step::Append,
            (false, true) => Step::Save,
            (false, false) => Step::Other,
        };
        let result = self.level.uninterrupted(step, self.track(info, statement)).await;
        if info.may_write {
            self.level.record_result(result.is_ok(), info.open_writes);
        }
        result
    }

    /// Runs a statement until the connection becomes unreliable. A statement that waits for the connection while a save is
    /// cancelled could otherwise run outside the transaction.
    async fn while_reliable<T>(&self, statement: impl Future<Output = Result<T, DbErr>>) -> Result<T, DbErr> {
        let mut statement = std::pin::pin!(statement);
        std::future::poll_fn(|cx| {
            if self.record_interruption() {
                self.level.check()?;
            }
            statement.as_mut().poll(cx)
        })
        .await
    }

    /// Runs a statement of the application, and records whether it failed or ended the transaction.
    async fn track<T>(
        &self,
        info: StatementInfo,
        statement: impl Future<Output = Result<T, DbErr>>,
    ) -> Result<T, DbErr> {
        self.prepare(info).await?;
        let mut result = self.while_reliable(self.inner.unwatched(statement)).await;
        if info.risk.may_end_transaction && result.is_ok() {
            result = late_error(&self.inner).await.and(result);
        }
        if result.as_ref().is_err_and(may_undo_transaction) && has_ended(&self.inner).await {
            self.level.set_rolled_back();
        }
        let result = self.level.track(result);
        if info.risk.may_end_transaction && is_outside(&self.inner).await {
            self.reject_statements();
            // After an error, the database may have rolled back by itself. That is checked when the handler's
            // call ends.
            if let (Some(witness), Ok(_)) = (&self.witness, &result) {
                witness.set_ended();
            }
        }
        result
    }

    /// Checks that the transaction is still usable before a statement, and notifies the [`Witness`] if the statement
    /// may end a handler's transaction or change its session.
    async fn prepare(&self, info: StatementInfo) -> Result<(), DbErr> {
        self.record_interruption();
        self.level.wait_and_check().await?;
        self.check_stream().await?;
        match &self.witness {
            // Boxed to keep the future of each statement small.
            Some(witness) if info.risk != Risk::default() => {
                self.level.track(Box::pin(witness.before_statement(&self.inner, info.risk)).await)
            }
            _ => Ok(()),
        }
    }

    /// Checks whether the database rolled the transaction back during the last streamed query. Later
    /// statements would then autocommit.
    pub(crate) async fn check_stream(&self) -> Result<(), DbErr> {
        if !self.level.has_stream() || self.inner.is_out_of_sync() {
            return Ok(());
        }
        let check = async {
            let late = late_error(&self.inner).await;
            if has_ended(&self.inner).await {
                self.level.set_rolled_back();
            }
            late
        };
        // Boxed to keep the future of each statement small.
        let late = Box::pin(check).await;
        self.level.set_stream(false);
        self.level.track(late).and_then(|()| self.level.check())
    }

    /// Returns whether a cancelled statement or an unfinished stream may still be running on the server.
    pub(crate) fn may_be_waiting(&self) -> bool {
        self.inner.was_interrupted() || self.level.has_stream()
    }

    pub(crate) fn top(inner: GuardedTransaction, witness: Option<Arc<Witness>>) -> Self {
        Self { inner, outcome: OutcomeWriter::new(None), level: Level::top(), witness }
    }
}

thread_local! {
    /// Outcome of the savepoint that was just created on this thread; see [`with_outcome`].
    static NEW_SAVEPOINT: Cell<Option<OutcomeReader>> = const { Cell::new(None) };
}

/// Awaits `begin`. If that creates a savepoint of an [`OutboxTransaction`], also returns a reader that later reports
/// whether the savepoint's changes were committed.
///
/// A save has its connection only as a generic `C: TransactionTrait`, whose `begin` can't return a second
/// value. So the savepoint leaves its reader in a thread-local, which is emptied in the same poll. Nothing
/// else can run on the thread in between.
pub(crate) async fn with_outcome<T>(begin: impl Future<Output = T>) -> (T, Option<OutcomeReader>) {
    let mut begin = std::pin::pin!(begin);
    std::future::poll_fn(|cx| {
        NEW_SAVEPOINT.take();
        begin.as_mut().poll(cx).map(|begun| (begun, NEW_SAVEPOINT.take()))
    })
    .await
}

impl fmt::Debug for OutboxTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboxTransaction").field("outcome", &self.outcome).finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl ConnectionTrait for OutboxTransaction {
    fn get_database_backend(&self) -> DbBackend {
        self.level.take_notice();
        ConnectionTrait::get_database_backend(&self.inner)
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.send(self.classify(&statement.sql, true), false, self.inner.inner().execute_raw(statement)).await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.send(self.classify(sql, false), false, self.inner.inner().execute_unprepared(sql)).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.send(self.classify(&statement.sql, true), true, self.inner.inner().query_one_raw(statement))
            .await
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.send(self.classify(&statement.sql, true), true, self.inner.inner().query_all_raw(statement))
            .await
    }

    fn support_returning(&self) -> bool {
        self.inner.inner().support_returning()
    }

    fn is_mock_connection(&self) -> bool {
        self.inner.inner().is_mock_connection()
    }
}

impl StreamTrait for OutboxTransaction {
    type Stream<'a> = <DatabaseTransaction as StreamTrait>::Stream<'a>;

    fn get_database_backend(&self) -> DbBackend {
        ConnectionTrait::get_database_backend(&self.inner)
    }

    fn stream_raw<'a>(
        &'a self,
        statement: Statement,
    ) -> Pin<Box<dyn Future<Output = Result<Self::Stream<'a>, DbErr>> + 'a + Send>> {
        Box::pin(async {
            let info = self.classify(&statement.sql, true);
            self.prepare(info).await?;
            if info.may_write {
                self.level.record_write();
            }
            // Errors of the stream aren't seen here.
            self.level.set_may_have_failed();
            self.inner.inner().stream_raw(statement).await.inspect(|_| self.level.set_stream(true))
        })
    }
}

#[async_trait::async_trait]
impl TransactionSession for OutboxTransaction {
    async fn commit(self) -> Result<(), DbErr> {
        Self::commit(self).await
    }

    async fn rollback(self) -> Result<(), DbErr> {
        Self::rollback(self).await
    }
}

#[async_trait::async_trait]
impl TransactionTrait for OutboxTransaction {
    type Transaction = Self;

    async fn begin(&self) -> Result<Self, DbErr> {
        self.begin_with_options(TransactionOptions::default()).await
    }

    async fn begin_with_config(
        &self,
        isolation: Option<IsolationLevel>,
        access: Option<AccessMode>,
    ) -> Result<Self, DbErr> {
        let options =
            TransactionOptions { isolation_level: isolation, access_mode: access, ..Default::default() };
        self.begin_with_options(options).await
    }

    async fn begin_with_options(&self, options: TransactionOptions) -> Result<Self, DbErr> {
        self.record_interruption();
        self.check_stream().await?;
        let inner = self.level.create_savepoint(self.inner.savepoint(options)).await?;
        let outcome = OutcomeWriter::new(Some(self.outcome.reader()));
        NEW_SAVEPOINT.set(Some(outcome.reader().clone()));
        Ok(Self {
            inner,
            outcome,
            level: self.level.savepoint(is_saving(self)),
            witness: self.witness.clone(),
        })
    }

    async fn transaction<F, T, E>(&self, work: F) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c Self) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'c>> + Send,
        T: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        self.transaction_with_config(work, None, None).await
    }

    async fn transaction_with_config<F, T, E>(
        &self,
        work: F,
        isolation: Option<IsolationLevel>,
        access: Option<AccessMode>,
    ) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c Self) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'c>> + Send,
        T: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        let inner = self.begin_with_config(isolation, access).await.map_err(TransactionError::Connection)?;
        match work(&inner).await {
            Ok(value) => inner.commit().await.map(|()| value).map_err(TransactionError::Connection),
            Err(error) => {
                inner.rollback().await.map_err(TransactionError::Connection)?;
                Err(TransactionError::Transaction(error))
            }
        }
    }
}
