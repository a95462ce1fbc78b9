//! The transaction of one handler call: begins at its first use, and stores the handler's progress before the commit.

use super::progress::{CREATE_GUARD, Progress};
use crate::{connection::Limits, handler_pool::HandlerPool, save::OutboxTransaction};
use outbox_core::{
    HandlerError,
    spi::{Finish, HandledRow, HandlerFuture},
};
use sea_orm::DbErr;
use std::{future::Future, pin::Pin, sync::Arc, time::Instant};
use tokio::sync::{OnceCell, OwnedSemaphorePermit};

const STILL_IN_USE: &str = "a task spawned by the handler still uses its transaction, so it was rolled back; await the \
    task in the handler";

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
            Progress::new(&call.pool, &handled)?.commit(tx).await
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
