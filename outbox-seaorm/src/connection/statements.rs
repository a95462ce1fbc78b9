//! Single statements of the library: on a kept connection if there is one, and otherwise on the pool.

use super::pool::WatchedPool;
use crate::sql::probe::start;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, ExecResult, QueryResult, Statement};
use sea_orm_migration::async_trait;

macro_rules! send {
    ($pool:ident.$method:ident($statement:ident)) => {
        match $pool.kept_connection() {
            Some(connection) => {
                let result = connection.$method($statement).await;
                connection.keep_after(result.as_ref().err());
                result
            }
            None => $pool.watch(&start(&$statement.sql), $pool.current().$method($statement)).await,
        }
    };
}

#[async_trait::async_trait]
impl ConnectionTrait for WatchedPool {
    fn get_database_backend(&self) -> DbBackend {
        self.unwatched().get_database_backend()
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let _turn = self.writers().turn().await;
        send!(self.execute_raw(statement))
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        self.watch(&start(sql), self.current().execute_unprepared(sql)).await
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        send!(self.query_one_raw(statement))
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        send!(self.query_all_raw(statement))
    }
}
