//! The transaction of one handler call: begins at its first use, and stores the handler's progress before the commit.
//!
//! Taking the connection before the call would hold it while the handler calls other systems. Keeping it between calls
//! would save two pings, but SeaORM can hold a connection only as a transaction.

use super::{plain::PlainSavepoint, progress::ProgressWrite, unstoppable::unstoppable};
use crate::{
    connection::{TransactionPermit, TransactionTimeouts},
    handler_pool::HandlerPool,
    save::{OutboxTransaction, transaction::Witness},
};
use outbox_core::{
    Call, HandlerError,
    spi::{Deadline, Dispatch, HandledRow},
};
use sea_orm::{ConnAcquireErr, ConnectionTrait, DatabaseTransaction, DbErr};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{sync::OnceCell, time::timeout};

/// How long a handler call waits for its transaction to begin, once the concurrency limit has admitted the call. A
/// pooler can delay a BEGIN without a limit.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

const CALL_FINISHED: &str =
    "the call of the handler is over, so its transaction can't begin; await your tasks in the handler";

/// The transaction of one handler call, which begins on first use. Field order matters: the savepoint is dropped before
/// its transaction.
pub(super) struct CallTransaction {
    pub(super) pool: HandlerPool,
    pub(super) witness: Arc<Witness>,
    deadline: Deadline,
    /// The id of the handler, if it shares the pool with others.
    sharing_handler: Option<Arc<str>>,
    /// Whether the last `begin` failed to acquire a connection.
    lacks_connection: AtomicBool,
    /// Whether the handler has called `begin`, and that call hasn't failed.
    is_requested: AtomicBool,
    is_finished: AtomicBool,
    plain: OnceCell<PlainSavepoint>,
    begun: OnceCell<PermittedTransaction>,
}

/// An open transaction with its permit from the semaphore that limits concurrent handler transactions. Field order
/// matters: the transaction is dropped before the permit is released.
struct PermittedTransaction {
    tx: OutboxTransaction,
    permit: TransactionPermit,
}

impl CallTransaction {
    pub(super) fn new(pool: HandlerPool, call: &Call) -> Self {
        let witness = Arc::new(Witness::new(pool.tables.for_backend(pool.db.get_database_backend())));
        let is_shared = call.shares_state::<HandlerPool>() || pool.has_several_relays();
        Self {
            pool,
            witness,
            deadline: call.deadline().clone(),
            sharing_handler: is_shared.then(|| call.handler_id().into()),
            lacks_connection: false.into(),
            is_requested: false.into(),
            is_finished: false.into(),
            plain: OnceCell::new(),
            begun: OnceCell::new(),
        }
    }

    /// Returns the transaction, if it has begun and isn't committed yet.
    pub(super) fn open(&self) -> Option<&OutboxTransaction> {
        self.begun.get().map(|begun| &begun.tx)
    }

    pub(super) fn is_plain(&self) -> bool {
        self.plain.initialized()
    }

    /// Whether this handler call appears to be waiting for a response from the database.
    pub(super) fn is_waiting(&self) -> bool {
        self.open().map_or(self.is_requested.load(SeqCst), OutboxTransaction::may_be_waiting)
    }

    pub(super) fn lacks_connection(&self) -> bool {
        self.lacks_connection.load(SeqCst)
    }

    pub(super) async fn begin(&self) -> Result<&OutboxTransaction, DbErr> {
        let begin = || async {
            self.is_requested.store(true, SeqCst);
            let _paused = self.deadline.pause();
            let permit = self.pool.permits.take(self.pool.tables, self.sharing_handler.as_ref()).await;
            // The timeout is part of the SQL text, so it is the same for all calls of a handler.
            let timeouts = TransactionTimeouts {
                idle: self.deadline.timeout() + TransactionTimeouts::DEFAULT.idle,
                ..TransactionTimeouts::DEFAULT
            };
            let pool = self.pool.clone();
            let witness = self.witness.clone();
            let begun = unstoppable(async move {
                let names = pool.tables.for_backend(pool.db.get_database_backend());
                let tx = pool.functions.begin(&pool.db, &names, timeouts).await?;
                Ok(PermittedTransaction { tx: OutboxTransaction::top(tx, Some(witness)), permit })
            });
            let no_connection = DbErr::ConnectionAcquire(ConnAcquireErr::Timeout);
            let begun = timeout(BEGIN_TIMEOUT, begun).await.unwrap_or(Err(no_connection));
            self.lacks_connection.store(matches!(begun, Err(DbErr::ConnectionAcquire(_))), SeqCst);
            self.is_requested.store(begun.is_ok(), SeqCst);
            if self.is_finished.load(SeqCst) { Err(DbErr::Custom(CALL_FINISHED.to_owned())) } else { begun }
        };
        self.begun.get_or_try_init(begin).await.map(|begun| &begun.tx)
    }

    pub(super) async fn begin_plain(&self) -> Result<&DatabaseTransaction, DbErr> {
        let tx = self.begin().await?;
        self.plain
            .get_or_try_init(|| PlainSavepoint::begin(tx, &self.witness))
            .await
            .map(PlainSavepoint::transaction)
    }

    /// Records the handler as done, and commits. After an error, the transaction may still be [open](Self::open).
    pub(super) async fn commit(&mut self, handled: &HandledRow) -> Result<(), HandlerError> {
        let Some(PermittedTransaction { tx, .. }) = self.begun.get() else { return Ok(()) };
        tx.check_stream().await?;
        if let Some(plain) = self.plain.get() {
            plain.check().await?;
        }
        if let Some(plain) = self.plain.take() {
            plain.release(&self.witness).await?;
        }
        let progress = ProgressWrite::new(&self.pool, handled)?;
        let is_stored = progress.store(tx, &self.witness).await?;
        let Some(PermittedTransaction { tx, permit }) = self.begun.take() else { return Ok(()) };
        if !is_stored {
            // The reason matters more than the error of a failing rollback.
            drop(tx.rollback().await);
            return progress.explain().await;
        }
        let commit = async move {
            let _permit = permit;
            tx.commit_repeatable().await
        };
        unstoppable(commit).await?;
        handled.dispatch.iter().for_each(Dispatch::set_stored);
        Ok(())
    }

    /// Flags the handler call as finished, so that its further statements are rejected where the library can intercept
    /// them.
    pub(super) fn set_finished(&self) {
        self.is_finished.store(true, SeqCst);
        if let Some(tx) = self.open() {
            tx.reject_statements();
        }
    }

    pub(super) async fn rollback(mut self) -> Result<(), DbErr> {
        drop(self.plain.take());
        let Some(PermittedTransaction { tx, permit: _permit }) = self.begun.take() else { return Ok(()) };
        tx.rollback().await
    }
}
