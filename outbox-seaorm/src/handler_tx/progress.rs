//! Commits the transaction of a handler with its progress, if the relay still holds the lease.

use crate::{
    handler_pool::HandlerPool,
    save::OutboxTransaction,
    sql::{
        Dialect, fails_count, has_no_savepoint,
        template::{Param, Params, statement},
    },
    store::convert::progress,
};
use outbox_core::{
    HandlerError,
    spi::{HandledRow, HandlerState, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use serde_json::json;

/// This savepoint disappears if the handler ends the transaction itself.
pub(super) const CREATE_GUARD: &str = "SAVEPOINT outbox_handler";
const RELEASE_GUARD: &str = "RELEASE SAVEPOINT outbox_handler";

const LEASE_LOST: &str = "the relay lost the lease of the row, so the handler's transaction was rolled back. If this \
    happens to every message, create `HandlerPool` with the database and table names of the relay's store";
const ENDED_BY_HANDLER: &str = "the handler ended its transaction itself, with COMMIT, ROLLBACK or a statement that \
    commits implicitly, so it is unknown which of its changes are stored. Remove that statement, check the changes, then \
    replay or skip the message";

/// The rows of a call that has succeeded.
pub(super) struct Progress<'a> {
    pool: &'a HandlerPool,
    dialect: &'static Dialect,
    handled: &'a HandledRow,
}

impl<'a> Progress<'a> {
    pub(super) fn new(pool: &'a HandlerPool, handled: &'a HandledRow) -> Result<Self, DbErr> {
        Ok(Self { pool, dialect: Dialect::of(pool.db.get_database_backend())?, handled })
    }

    /// Marks the handler as done with the last statement of the transaction, and ends that.
    pub(super) async fn commit(&self, tx: OutboxTransaction) -> Result<(), HandlerError> {
        let Some(counted) = self.dialect.counted else { return self.commit_in_steps(tx).await };
        let change = Param::Each(self.dialect.finish_handler, vec![self.params()]);
        let params = Params::default().with("change", change).with("count", self.count() as u64);
        let last = format!("{RELEASE_GUARD}; {}", self.statement(counted, &params));
        match tx.commit_repeatable(Some(&last)).await {
            Err(error) if fails_count(&error) => self.explain(Some(error)).await,
            result => result.map_err(handler_error),
        }
    }

    /// For a database whose round trips cost nothing.
    async fn commit_in_steps(&self, tx: OutboxTransaction) -> Result<(), HandlerError> {
        let finish = async {
            tx.check_end()?;
            tx.guarded().execute_unprepared(RELEASE_GUARD).await.map_err(handler_error)?;
            let finish = self.statement(self.dialect.finish_handler, &self.params());
            Ok::<_, HandlerError>(tx.guarded().execute_raw(finish).await?.rows_affected())
        };
        let finished = finish.await;
        if finished.as_ref().is_ok_and(|rows| *rows == self.count() as u64) {
            return Ok(tx.commit_repeatable(None).await?);
        }
        // The reason matters more than the error of a failing rollback.
        drop(tx.rollback().await);
        finished?;
        self.explain(None).await
    }

    /// Finds out why the progress wasn't stored. It is a success if an earlier commit has stored it and its answer was lost. A
    /// layer has called the handler again then, or the relay after a batch.
    async fn explain(&self, error: Option<DbErr>) -> Result<(), HandlerError> {
        let HandledRow { row, handler, .. } = self.handled;
        let leased =
            self.pool.db.query_all_raw(self.statement(self.dialect.own_progress, &self.params())).await?;
        let mut done = 0;
        for own in &leased {
            done += usize::from(progress(own, Table::of(*row).id(*row))?.contains_key(&**handler));
        }
        match error {
            _ if done == self.count() => Ok(()),
            // A deferred trigger has failed the COMMIT with the same code.
            Some(error) if done == 0 && leased.len() == self.count() => Err(error.into()),
            _ => Err(HandlerError::lease_lost(LEASE_LOST)),
        }
    }

    fn count(&self) -> usize {
        self.handled.others.len() + 1
    }

    fn params(&self) -> Params {
        let HandledRow { row, others, token, handler, .. } = self.handled;
        let rows = [row].into_iter().chain(others).map(|row| Table::of(*row).id(*row).0);
        let params = Params::default().with("ids", self.dialect.ids(rows));
        let done = json!({ &**handler: HandlerState::Done }).to_string();
        if self.dialect.backend != DbBackend::MySql {
            return params.with("token", token.0).with("handler", &**handler).with("done", done);
        }
        // Bytes are written in hexadecimal, so nothing depends on the server's rules for quotes.
        let params = params.with("token", token.0.as_bytes().to_vec());
        params.with("handler", handler.as_bytes().to_vec()).with("done", done.into_bytes())
    }

    fn statement(&self, sql: &str, params: &Params) -> Statement {
        let names = self.pool.tables.for_backend(self.dialect.backend).of(Table::of(self.handled.row));
        statement(self.dialect.backend, &names, sql, params)
    }
}

/// The error of a request that begins with [`RELEASE_GUARD`].
fn handler_error(error: DbErr) -> HandlerError {
    if has_no_savepoint(&error) { HandlerError::uncertain(ENDED_BY_HANDLER) } else { error.into() }
}
