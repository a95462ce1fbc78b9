//! Lets the compiler say that a [`Tx`] has to be begun. Its message for SeaORM's own traits would list their implementations.

use super::Tx;
use crate::save::OutboxTransaction;
use sea_orm::{
    AccessMode, ConnectionTrait, DbBackend, DbErr, ExecResult, IsolationLevel, QueryResult, Statement,
    TransactionError, TransactionOptions, TransactionTrait, prelude::async_trait::async_trait,
};
use std::{
    fmt,
    future::{Future, Ready},
    pin::Pin,
};

/// Never implemented. The bounds below name a reference: its lifetime puts the check off until someone uses a `Tx` as a
/// connection, and for a bound on `Tx` itself, the compiler would show the message of SeaORM's trait.
#[diagnostic::on_unimplemented(
    message = "a `Tx` becomes a connection when you begin it",
    label = "not begun",
    note = "write `let tx = tx.begin().await?;` before this line"
)]
#[allow(unreachable_pub)] // A public implementation names it.
pub trait Begun {}

/// For a call of one of the trait's methods, the compiler wouldn't show the message either. For an `async fn`, it would show it
/// three times.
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
