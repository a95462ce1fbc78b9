//! Begins and ends the transaction of an application.

use super::{
    error::SaveError,
    transaction::{Failure, Transaction},
};
use crate::{
    db::{CommitError, Db},
    setup::explain_setup_error,
};
use outbox_core::{MessageId, StoreError, spi::wake_relays_of};
use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};
use tokio::{runtime::Handle, time::Instant};

/// The maximum age at which a failed transaction is retried. An older transaction may have hit the server's
/// lifetime limit, and would hit it again.
const MAX_RETRYABLE_AGE: Duration = Duration::from_secs(45);

/// A guard that owns an open transaction. Dropping the guard aborts the transaction, even if an application
/// task still has a handle to it.
pub(crate) struct OpenTransaction {
    tx: Transaction,
    began: Instant,
    has_ended: AtomicBool,
}

impl OpenTransaction {
    /// Begins a transaction whose events go to the outbox of `db`.
    pub(crate) async fn begin(db: &Db) -> Result<Self, SaveError> {
        match db.begin().await {
            Ok(db) => Ok(Self { tx: Transaction::new(db), began: Instant::now(), has_ended: false.into() }),
            Err(error) => Err(explain_setup_error(db, error).await.into()),
        }
    }

    pub(crate) fn transaction(&self) -> &Transaction {
        &self.tx
    }

    /// Waits for the application's last request, and rejects further ones. Returns the transaction if nothing
    /// has failed in it.
    pub(crate) async fn close(&self) -> Result<&Db, SaveError> {
        self.tx.state().is_over = true;
        drop(self.tx.inserting.lock().await);
        drop(self.tx.db.session().await);
        self.tx.state().check().map(|()| &self.tx.db)
    }

    /// Marks the transaction as failed by one of the outbox's own requests, and converts the error.
    pub(crate) fn record_failure(&self, error: StoreError) -> SaveError {
        self.tx.record_failure(error.into())
    }

    /// Inserts the buffered events, and commits the transaction.
    pub(crate) async fn commit(&self) -> Result<(), SaveError> {
        let events = match self.store_events().await {
            Ok(events) => events,
            Err(error) => return self.abort().await.and(Err(error)),
        };
        let committed = self.tx.db.commit().await;
        self.has_ended.store(true, SeqCst);
        match committed {
            Ok(()) if self.tx.state().has_due_events => wake_relays_of(Some(&self.tx.db.outbox_name())),
            Ok(()) => {}
            Err(CommitError::Aborted(error)) => return Err(self.record_failure(error)),
            Err(CommitError::Unknown(error)) => return Err(SaveError::CommitUnknown { events, error }),
        }
        Ok(())
    }

    async fn store_events(&self) -> Result<Vec<MessageId>, SaveError> {
        self.close().await?;
        self.tx.insert_waiting().await?;
        Ok(std::mem::take(&mut self.tx.state().inserted))
    }

    /// Aborts the transaction. Returns an error if the application has already committed or aborted the
    /// session itself.
    pub(crate) async fn abort(&self) -> Result<(), SaveError> {
        let closed = self.close().await.map(drop);
        self.tx.db.abort().await;
        self.has_ended.store(true, SeqCst);
        closed.or_else(|error| if error.is_unknown() { Err(error) } else { Ok(()) })
    }

    /// Returns whether the transaction can be retried: it failed because of a conflict or a failover, and
    /// didn't run for too long.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self.tx.state().failure, Some(Failure::Error { is_retryable: true, .. }))
            && self.began.elapsed() < MAX_RETRYABLE_AGE
    }

    pub(crate) fn had_write_conflict(&self) -> bool {
        matches!(self.tx.state().failure, Some(Failure::Error { is_write_conflict: true, .. }))
    }

    pub(crate) fn met_overload(&self) -> bool {
        matches!(self.tx.state().failure, Some(Failure::Error { is_overloaded: true, .. }))
    }

    /// Whether the application has committed or aborted the session.
    pub(crate) fn was_ended(&self) -> bool {
        matches!(self.tx.state().failure, Some(Failure::Ended))
    }
}

impl Drop for OpenTransaction {
    fn drop(&mut self) {
        self.tx.state().is_over = true;
        if !*self.has_ended.get_mut()
            && let Ok(runtime) = Handle::try_current()
        {
            let db = self.tx.db.clone();
            runtime.spawn(async move { db.abort().await });
        }
    }
}
