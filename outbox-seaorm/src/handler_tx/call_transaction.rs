//! The transaction of one handler call: begins at its first use, and stores the handler's progress before the commit.

use crate::{
    connection::{GuardedTransaction, Limits},
    handler_pool::HandlerPool,
    save::OutboxTransaction,
    sql::{
        Dialect, has_no_savepoint,
        template::{Param, Params, statement},
    },
    store::convert::progress,
};
use outbox_core::{
    HandlerError,
    spi::{Finish, HandledRow, HandlerFuture, HandlerState, delivery::Table},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, ExecResult, Statement};
use serde_json::json;
use std::{future::Future, pin::Pin, sync::Arc, time::Instant};
use tokio::sync::{OnceCell, OwnedSemaphorePermit};

/// This savepoint disappears if the handler ends the transaction itself.
const CREATE_GUARD: &str = "SAVEPOINT outbox_handler";
const RELEASE_GUARD: &str = "RELEASE SAVEPOINT outbox_handler";

const STILL_IN_USE: &str = "a task spawned by the handler still uses its transaction, so it was rolled back; await the \
    task in the handler";
const LEASE_LOST: &str = "the relay lost the lease of the row, so the handler's transaction was rolled back. If this \
    happens to every message, create `HandlerPool` with the database and table names of the relay's store";
const ENDED_BY_HANDLER: &str = "the handler ended its transaction itself, with COMMIT, ROLLBACK or a statement that \
    commits implicitly, so it is unknown which of its changes are stored. Remove that statement, check the changes, then \
    replay or skip the message";

pub(super) struct CallTransaction {
    pool: HandlerPool,
    /// The end of the handler's time limit.
    deadline: Instant,
    begun: OnceCell<Begun>,
}

/// The order of the fields matters: the transaction ends before its permit is returned.
struct Begun {
    tx: OutboxTransaction,
    _permit: Option<OwnedSemaphorePermit>,
}

impl CallTransaction {
    pub(super) fn new(pool: HandlerPool, deadline: Instant) -> Self {
        Self { pool, deadline, begun: OnceCell::new() }
    }

    pub(super) fn is_begun(&self) -> bool {
        self.begun.initialized()
    }

    pub(super) async fn begin(&self) -> Result<&OutboxTransaction, DbErr> {
        let begin = || async {
            let HandlerPool { db, room, .. } = &self.pool;
            // An error would mean that the semaphore is closed, which never happens.
            let permit = room.clone().acquire_owned().await.ok();
            let time_left = self.deadline.saturating_duration_since(Instant::now());
            let limits = Limits { idle: time_left + Limits::USUAL.idle, ..Limits::USUAL };
            let tx = OutboxTransaction::top(db.begin(limits, Some(CREATE_GUARD)).await?);
            Ok(Begun { tx, _permit: permit })
        };
        self.begun.get_or_try_init(begin).await.map(|begun| &begun.tx)
    }
}

impl Finish for CallTransaction {
    fn finish(self: Arc<Self>, handled: HandledRow) -> HandlerFuture {
        Box::pin(async move {
            let call = Arc::into_inner(self).ok_or_else(|| HandlerError::transient(STILL_IN_USE))?;
            let Some(Begun { tx, _permit }) = call.begun.into_inner() else { return Ok(()) };
            match store_progress(&call.pool, &tx, &handled).await {
                Ok(Stored::Now) => tx.commit_repeatable().await.map_err(HandlerError::from),
                Ok(Stored::Earlier) => tx.rollback().await.map_err(HandlerError::from),
                Err(error) => {
                    // The first error matters more than that of a failing rollback.
                    drop(tx.rollback().await);
                    Err(error)
                }
            }
        })
    }

    /// Rolls back explicitly, because a dropped transaction keeps its locks until its connection is used again.
    fn undo(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            let begun = Arc::into_inner(self).and_then(|call| call.begun.into_inner());
            if let Some(Begun { tx, _permit }) = begun
                && let Err(error) = tx.rollback().await
            {
                tracing::debug!(%error, "rollback of a handler's transaction failed; the database rolls it back later");
            }
        })
    }
}

enum Stored {
    Now,
    /// An earlier commit succeeded but its answer was lost. A layer has called the handler again, or the relay after a batch.
    Earlier,
}

/// Marks the handler as done, if the relay still holds the lease. This is the last statement of the transaction.
async fn store_progress(
    pool: &HandlerPool,
    tx: &OutboxTransaction,
    handled: &HandledRow,
) -> Result<Stored, HandlerError> {
    tx.check_end()?;
    let tx = tx.guarded();
    let dialect = Dialect::of(tx.get_database_backend())?;
    let HandledRow { row, others, token, handler, .. } = handled;
    let (table, count) = (Table::of(*row), others.len() + 1);
    let rows = Param::Values([row].into_iter().chain(others).map(|row| table.id(*row).0.into()).collect());
    let done = json!({ &**handler: HandlerState::Done }).to_string();
    let own = Params::default().with("rows", rows.clone()).with("token", token.0);
    let sql = |sql, params: &Params| -> Statement {
        statement(dialect.backend, &pool.tables.for_backend(dialect.backend).of(table), sql, params)
    };
    let finished = if dialect.backend == DbBackend::MySql {
        // One request, to make up for the one that restores the session. Bytes are written in hexadecimal, so nothing depends
        // on the server's rules for quotes.
        let params = Params::default().with("rows", rows).with("token", token.0.as_bytes().to_vec());
        let params = params.with("handler", handler.as_bytes().to_vec()).with("done", done.into_bytes());
        release_guard(tx, &format!("{RELEASE_GUARD}; {}", sql(dialect.finish_handler, &params))).await?
    } else {
        release_guard(tx, RELEASE_GUARD).await?;
        let params = own.clone().with("handler", &**handler).with("done", done);
        tx.execute_raw(sql(dialect.finish_handler, &params)).await?
    };
    if finished.rows_affected() == count as u64 {
        return Ok(Stored::Now);
    }
    let mut done = 0;
    for own in tx.query_all_raw(sql(dialect.own_progress, &own)).await? {
        done += usize::from(progress(&own, table.id(*row))?.contains_key(&**handler));
    }
    if finished.rows_affected() == 0 && done == count {
        Ok(Stored::Earlier)
    } else {
        Err(HandlerError::lease_lost(LEASE_LOST))
    }
}

/// Sends a request that begins with [`RELEASE_GUARD`]. Returns an error if the handler has ended the transaction.
async fn release_guard(tx: &GuardedTransaction, sql: &str) -> Result<ExecResult, HandlerError> {
    match tx.execute_unprepared(sql).await {
        Ok(result) => Ok(result),
        Err(error) if has_no_savepoint(&error) => Err(HandlerError::uncertain(ENDED_BY_HANDLER)),
        Err(error) => Err(error.into()),
    }
}
