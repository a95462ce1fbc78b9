//! Runs the library's statements outside transactions, on a [`WatchedPool`].

use super::{
    close::{breaks_when_dropped, runtime},
    pool::WatchedPool,
};
use crate::sql::probe::sql_prefix;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, ExecResult, QueryResult, Statement};
use sea_orm_migration::async_trait;
use std::{mem::DropGuard, time::Duration};
use tokio::time::Instant;

/// The time without a response after which a query is assumed to wait for a table lock.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);

#[async_trait::async_trait]
impl ConnectionTrait for WatchedPool {
    fn get_database_backend(&self) -> DbBackend {
        self.unwatched().get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let _write_guard = self.writers().acquire().await;
        let _reservation = self.reserve().await?;
        self.watch(&sql_prefix(&statement.sql), self.current().execute_raw(statement)).await
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        let _reservation = self.reserve().await?;
        self.watch(&sql_prefix(sql), self.current().execute_unprepared(sql)).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        read(self, |pool| async move {
            pool.watch(&sql_prefix(&statement.sql), pool.current().query_one_raw(statement)).await
        })
        .await
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        read(self, |pool| async move {
            pool.watch(&sql_prefix(&statement.sql), pool.current().query_all_raw(statement)).await
        })
        .await
    }
}

/// Runs a query. If it is cancelled while it is blocked, it keeps its pooled connection until the server responds.
///
/// PostgreSQL's driver does that itself. MySQL's connection would be closed, but the server keeps a session that waits for a locked
/// table, so each retry would add one.
async fn read<T, F>(pool: &WatchedPool, query: impl FnOnce(WatchedPool) -> F) -> Result<T, DbErr>
where
    T: Send + 'static,
    F: Future<Output = Result<T, DbErr>> + Send + 'static,
{
    let _reservation = pool.reserve().await?;
    let query = Box::pin(query(pool.clone()));
    if !breaks_when_dropped(pool.get_database_backend()) {
        return query.await;
    }
    let started_at = Instant::now();
    // A background task finishes a query that is cancelled while it is blocked.
    let mut query = DropGuard::new(query, move |query| {
        if started_at.elapsed() >= BLOCKED_AFTER
            && let Some(runtime) = runtime()
        {
            runtime.spawn(query);
        }
    });
    let result = query.as_mut().await;
    drop(DropGuard::dismiss(query));
    result
}
