//! Provides a clear compile error when a [`Tx`] is used as a connection without `begin`. The default error would list
//! the implementations of SeaORM's traits.

use super::Tx;
use crate::save::OutboxTransaction;
use sea_orm::{
    AccessMode, ConnectionTrait, DbBackend, DbErr, ExecResult, IsolationLevel, QueryResult, Statement,
    TransactionError, TransactionOptions, TransactionTrait, prelude::async_trait::async_trait,
};
use std::{fmt, future::Ready, pin::Pin};

/// A trait that is never implemented, and carries the compile error for a `Tx` that is used without `begin`.
///
/// Write its bound as `for<'a> &'a Tx`, which the compiler checks only where `Tx` is misused. With a bound on `Tx` itself,
/// the error would show the message of SeaORM's trait.
#[diagnostic::on_unimplemented(
    message = "a `Tx` becomes a connection when you begin it",
    label = "not begun",
    note = "write `let tx = tx.begin().await?;` before this line",
    note = "it runs queries of SeaORM; for those of sqlx, begin a transaction of sqlx and call `outbox_seaorm::sqlx_tx::record`"
)]
#[allow(unreachable_pub)] // A public implementation names it.
pub trait Begun {}

/// Defines inherent methods on `Tx` that shadow `ConnectionTrait`, so that calling one shows the error of [`Begun`].
/// They aren't `async`, because the compiler would show the error three times.
macro_rules! methods {
    ($($($name:ident)+ -> $output:ty;)+) => {
        #[doc(hidden)]
        impl Tx {$($(
            pub fn $name<S>(&self, _: S) -> Ready<Result<$output, DbErr>>
            where
                for<'a> &'a Self: Begun,
            {
                unreachable!()
            }
        )+)+}
    };
}

methods! {
    execute execute_raw execute_unprepared -> ExecResult;
    query_one query_one_raw -> Option<QueryResult>;
    query_all query_all_raw -> Vec<QueryResult>;
}

#[doc(hidden)]
#[async_trait]
impl ConnectionTrait for Tx
where
    for<'a> &'a Self: Begun,
{
    fn get_database_backend(&self) -> DbBackend {
        unreachable!()
    }

    async fn execute_raw(&self, _: Statement) -> Result<ExecResult, DbErr> {
        unreachable!()
    }

    async fn execute_unprepared(&self, _: &str) -> Result<ExecResult, DbErr> {
        unreachable!()
    }

    async fn query_one_raw(&self, _: Statement) -> Result<Option<QueryResult>, DbErr> {
        unreachable!()
    }

    async fn query_all_raw(&self, _: Statement) -> Result<Vec<QueryResult>, DbErr> {
        unreachable!()
    }
}

#[doc(hidden)]
#[async_trait]
impl TransactionTrait for Tx
where
    for<'a> &'a Self: Begun,
{
    type Transaction = OutboxTransaction;

    async fn begin(&self) -> Result<OutboxTransaction, DbErr> {
        unreachable!()
    }

    async fn begin_with_config(
        &self,
        _: Option<IsolationLevel>,
        _: Option<AccessMode>,
    ) -> Result<OutboxTransaction, DbErr> {
        unreachable!()
    }

    async fn begin_with_options(&self, _: TransactionOptions) -> Result<OutboxTransaction, DbErr> {
        unreachable!()
    }

    async fn transaction<F, T, E>(&self, _: F) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c OutboxTransaction) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'c>>
            + Send,
        T: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        unreachable!()
    }

    async fn transaction_with_config<F, T, E>(
        &self,
        _: F,
        _: Option<IsolationLevel>,
        _: Option<AccessMode>,
    ) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c OutboxTransaction) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'c>>
            + Send,
        T: Send,
        E: fmt::Display + fmt::Debug + Send,
    {
        unreachable!()
    }
}
