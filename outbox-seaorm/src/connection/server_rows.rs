//! Distinguishes a transaction of a server from one of SeaORM's mock (feature `testing`).
//!
//! SeaORM doesn't expose that, and a further statement would consume one of the mock's results. But each row shows its driver.

use sea_orm::{
    ConnectionTrait, DbBackend, DbErr, ExecResult, QueryResult, Statement, prelude::async_trait::async_trait,
};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Passes statements on to a connection, and notes whether a server has returned a row.
pub(crate) struct ServerRows<'a, C>(&'a C, AtomicBool);

impl<'a, C> ServerRows<'a, C> {
    pub(crate) fn of(connection: &'a C) -> Self {
        Self(connection, AtomicBool::new(false))
    }

    pub(crate) fn were_seen(&self) -> bool {
        self.1.load(Relaxed)
    }

    fn note(&self, row: Option<&QueryResult>) {
        let drivers: &[fn(&QueryResult) -> bool] = &[
            #[cfg(feature = "postgres")]
            |row| row.try_as_pg_row().is_some(),
            #[cfg(feature = "mysql")]
            |row| row.try_as_mysql_row().is_some(),
            #[cfg(feature = "sqlite")]
            |row| row.try_as_sqlite_row().is_some(),
        ];
        self.1.fetch_or(row.is_some_and(|row| drivers.iter().any(|is_own| is_own(row))), Relaxed);
    }
}

#[async_trait]
impl<C: ConnectionTrait> ConnectionTrait for ServerRows<'_, C> {
    fn get_database_backend(&self) -> DbBackend {
        self.0.get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        self.0.execute_raw(statement).await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.0.execute_unprepared(sql).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        self.0.query_one_raw(statement).await.inspect(|row| self.note(row.as_ref()))
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        self.0.query_all_raw(statement).await.inspect(|rows| self.note(rows.first()))
    }
}
