//! The connection on which a save writes, and which the hooks of its entities get.
//!
//! It is one type, whether the save has begun a transaction or writes on the caller's handle. So the code of each entity is
//! compiled only once.

use super::{
    commit_guard::{Arming, CommitGuard, SAVE},
    is_outbox_transaction, is_pool,
};
use crate::connection::{Closing, begin_on};
use async_trait::async_trait;
use parking_lot::Mutex;
use sea_orm::{
    AccessMode, ConnectionTrait, DbBackend, DbErr, ExecResult, IsolationLevel, QueryResult, Statement,
    TransactionError, TransactionOptions, TransactionSession, TransactionTrait,
};
use std::{fmt, pin::Pin};

/// The transaction or savepoint of one save. `T` is the type of transaction that the caller's connection begins.
#[allow(unreachable_pub)] // The signature of a public function names it.
pub struct SaveTransaction<'a, T>(Kind<'a, T>);

enum Kind<'a, T> {
    /// A transaction that the save has begun, which may be nested in the caller's.
    Begun {
        tx: Closing<T>,
        /// The result that the attempt to arm a guard has taken from SeaORM's mock.
        mock_result: Option<Mutex<ExecResult>>,
        is_top_level: bool,
    },
    /// A savepoint on the handle of the caller's plain transaction.
    Guarded(&'a dyn DynConnection<T>, CommitGuard),
}

/// The transactions that SeaORM's connections begin.
pub(super) trait BegunTransaction:
    ConnectionTrait + TransactionTrait<Transaction = Self> + TransactionSession + Send
{
}

impl<T: ConnectionTrait + TransactionTrait<Transaction = T> + TransactionSession + Send> BegunTransaction
    for T
{
}

#[allow(private_bounds)] // The type is public only for the code of `#[on_save]`, which calls none of these.
impl<'a, T: BegunTransaction> SaveTransaction<'a, T> {
    /// Begins a savepoint with a guard if `db` can have one, and otherwise a transaction of SeaORM.
    pub(super) async fn begin_on<C>(db: &'a C) -> Result<Self, DbErr>
    where
        C: ConnectionTrait + TransactionTrait<Transaction = T>,
    {
        let (mock_result, is_top_level) = match CommitGuard::arm(db, SAVE).await? {
            Arming::Armed(guard) => return Ok(Self(Kind::Guarded(db, guard))),
            Arming::Pool => (None, true),
            Arming::Mock(result) => (Some(Mutex::new(result)), false),
            Arming::Unavailable => (None, is_pool::<C>()),
        };
        Ok(Self(Kind::Begun { tx: begin_on(db).await?, mock_result, is_top_level }))
    }

    /// Whether [`commit`](Self::commit) is known to store the save, and not only to release a savepoint.
    pub(super) fn is_top_level(&self) -> bool {
        matches!(self.0, Kind::Begun { is_top_level: true, .. })
    }

    /// Whether the save can be part of a transaction whose end the library doesn't see.
    pub(super) fn hides_outcome(&self) -> bool {
        !self.is_top_level() && !is_outbox_transaction::<T>()
    }

    /// Whether beginning the save has consumed a result of SeaORM's mock.
    pub(super) fn has_consumed_mock_result(&self) -> bool {
        matches!(self.0, Kind::Begun { mock_result: Some(_), .. })
    }

    pub(super) async fn commit(self) -> Result<(), DbErr> {
        match self.0 {
            Kind::Begun { tx, .. } => tx.end(TransactionSession::commit).await,
            Kind::Guarded(_, ref guard) => guard.release(&self).await,
        }
    }

    pub(super) async fn rollback(self) -> Result<(), DbErr> {
        match self.0 {
            Kind::Begun { tx, .. } => tx.end(TransactionSession::rollback).await,
            Kind::Guarded(_, ref guard) => guard.roll_back(&self).await,
        }
    }

    /// Rolls back, and closes the connection if it is the save's own.
    pub(super) async fn close(self) {
        match self.0 {
            Kind::Begun { tx, .. } => tx.close(),
            Kind::Guarded(..) => drop(self.rollback().await),
        }
    }

    fn connection(&self) -> &dyn DynConnection<T> {
        match &self.0 {
            Kind::Begun { tx, .. } => &**tx,
            Kind::Guarded(db, _) => *db,
        }
    }
}

impl<T> fmt::Debug for SaveTransaction<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SaveTransaction").finish_non_exhaustive()
    }
}

type Answer<'a, R> = Pin<Box<dyn Future<Output = Result<R, DbErr>> + Send + 'a>>;

/// SeaORM's `ConnectionTrait` and `TransactionTrait` as a trait object.
trait DynConnection<T>: Sync {
    fn backend(&self) -> DbBackend;
    fn has_returning(&self) -> bool;
    fn is_mock(&self) -> bool;
    fn run(&self, statement: Statement) -> Answer<'_, ExecResult>;
    fn run_unprepared<'a>(&'a self, sql: &'a str) -> Answer<'a, ExecResult>;
    fn one_row(&self, statement: Statement) -> Answer<'_, Option<QueryResult>>;
    fn all_rows(&self, statement: Statement) -> Answer<'_, Vec<QueryResult>>;
    fn nest(&self, options: TransactionOptions) -> Answer<'_, T>;
}

impl<C: ConnectionTrait + TransactionTrait> DynConnection<C::Transaction> for C {
    fn backend(&self) -> DbBackend {
        self.get_database_backend()
    }

    fn has_returning(&self) -> bool {
        self.support_returning()
    }

    fn is_mock(&self) -> bool {
        self.is_mock_connection()
    }

    fn run(&self, statement: Statement) -> Answer<'_, ExecResult> {
        self.execute_raw(statement)
    }

    fn run_unprepared<'a>(&'a self, sql: &'a str) -> Answer<'a, ExecResult> {
        self.execute_unprepared(sql)
    }

    fn one_row(&self, statement: Statement) -> Answer<'_, Option<QueryResult>> {
        self.query_one_raw(statement)
    }

    fn all_rows(&self, statement: Statement) -> Answer<'_, Vec<QueryResult>> {
        self.query_all_raw(statement)
    }

    fn nest(&self, options: TransactionOptions) -> Answer<'_, C::Transaction> {
        self.begin_with_options(options)
    }
}

#[async_trait]
impl<T: BegunTransaction> ConnectionTrait for SaveTransaction<'_, T> {
    fn get_database_backend(&self) -> DbBackend {
        self.connection().backend()
    }

    fn support_returning(&self) -> bool {
        self.connection().has_returning()
    }

    fn is_mock_connection(&self) -> bool {
        self.connection().is_mock()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let mut result = self.connection().run(statement).await?;
        // On MySQL, the INSERT of a root needs the mock's first result for its key.
        if let Kind::Begun { mock_result: Some(earlier), .. } = &self.0
            && self.get_database_backend() == DbBackend::MySql
        {
            std::mem::swap(&mut result, &mut earlier.lock());
        }
        Ok(result)
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.connection().run_unprepared(sql).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.connection().one_row(statement).await
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.connection().all_rows(statement).await
    }
}

/// An aggregate's root needs this if it is an `ActiveModelEx`, or has `#[on_save]`.
#[async_trait]
impl<T: BegunTransaction> TransactionTrait for SaveTransaction<'_, T> {
    type Transaction = T;

    async fn begin(&self) -> Result<T, DbErr> {
        self.begin_with_config(None, None).await
    }

    async fn begin_with_config(
        &self,
        isolation_level: Option<IsolationLevel>,
        access_mode: Option<AccessMode>,
    ) -> Result<T, DbErr> {
        self.begin_with_options(TransactionOptions { isolation_level, access_mode, ..Default::default() })
            .await
    }

    async fn begin_with_options(&self, options: TransactionOptions) -> Result<T, DbErr> {
        self.connection().nest(options).await
    }

    async fn transaction<F, R, E>(&self, work: F) -> Result<R, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c T) -> Pin<Box<dyn Future<Output = Result<R, E>> + Send + 'c>> + Send,
        R: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        self.transaction_with_config(work, None, None).await
    }

    async fn transaction_with_config<F, R, E>(
        &self,
        work: F,
        isolation_level: Option<IsolationLevel>,
        access_mode: Option<AccessMode>,
    ) -> Result<R, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c T) -> Pin<Box<dyn Future<Output = Result<R, E>> + Send + 'c>> + Send,
        R: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        let tx = self.begin_with_config(isolation_level, access_mode).await?;
        // After an error, dropping the transaction rolls it back.
        let value = work(&tx).await.map_err(TransactionError::Transaction)?;
        tx.commit().await?;
        Ok(value)
    }
}
