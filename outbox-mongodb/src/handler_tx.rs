//! Transactions for handlers: the changes of a handler and its progress are committed together.

use crate::{
    db::{Db, Name, Update, back_off_after_conflict},
    rows::{Fields, binary, by_ids, ids, progress_entry},
    save::{OpenTransaction, SaveError, Transaction},
    store::MongoStore,
};
use mongodb::bson::doc;
use outbox_core::{
    BatchArgument, Call, FromMessage, HandlerError, Requirement, RowId, StoreError,
    operate::HandlerState,
    spi::{Finish, HandledRow, HandlerFuture, Verdicts, delivery::Table},
};
use std::{fmt, pin::Pin, sync::Arc};
use tokio::sync::OnceCell;

/// The maximum number of times that a handler is retried after conflicts within one attempt. The handler's
/// timeout usually expires first.
const MAX_CONFLICTS: u32 = 1_000;

/// The number of retries after which a handler's timeout is reported as caused by write conflicts.
const MANY_CONFLICTS: u32 = 3;

const CONFLICTS_TIMED_OUT: &str = "the handler timed out after repeated write conflicts: other transactions change the same \
    document; write one document for each event, or use a batch handler with `max_running` of 1";

const LEASE_LOST: &str = "the relay lost the lease of the row, so the handler's transaction was aborted";

/// A transaction for one call of a handler. Changes made in it happen exactly once, because the handler's progress is committed with
/// them. [`start`](crate::start()) sets it up; a router of your own needs `.state(store.clone())`.
///
/// * If the handler returns `Ok`, the relay adds its progress and its events, and commits. Only the relay with the lease can do that.
/// * After an error, a panic or a timeout, nothing is stored.
/// * **After a conflict the handler is called again immediately,** which uses no attempt. So whatever it does
///   outside the transaction can happen several times. A `Step` returns its stored result then.
/// * If the server is overloaded, the handler counts as unavailable: it is called later, which uses no attempt either.
/// * The server ends a transaction after a minute, unless you raise its `transactionLifetimeLimitSeconds`.
pub struct Tx(Arc<CallState>);

struct CallState {
    store: MongoStore,
    verdicts: Verdicts,
    open: OnceCell<OpenTransaction>,
}

impl Tx {
    /// Returns the handler's transaction; the first call begins it. If the handler never calls this method, the relay
    /// treats it like a handler without a `Tx`.
    ///
    /// # Errors
    ///
    /// The database's error.
    pub async fn begin(&self) -> Result<&Transaction, SaveError> {
        let outbox = self.0.store.outbox();
        let begin = async {
            // `Db::begin` must know this, but doesn't ask: a save needs no recent snapshot.
            outbox.is_sharded().await?;
            self.0.open.get_or_try_init(|| OpenTransaction::begin(&outbox)).await
        };
        let result = begin.await.map(OpenTransaction::transaction);
        if result.as_ref().is_err_and(SaveError::is_overloaded) {
            self.0.verdicts.open().set_unavailable();
        }
        result
    }
}

impl FromMessage for Tx {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let missing =
            || HandlerError::transient("the router has no `MongoStore`; add it with `.state(store.clone())`");
        let store = call.state::<MongoStore>().ok_or_else(missing)?;
        call.finish_with(|| CallState { store, verdicts: call.verdicts().clone(), open: OnceCell::new() })
            .map(Self)
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<MongoStore>().for_transaction().with_snapshot()]
    }
}

impl BatchArgument for Tx {}

impl Finish for CallState {
    fn finish(self: Arc<Self>, handled: HandledRow) -> HandlerFuture {
        Box::pin(async move {
            let Some(open) = self.open.get() else { return Ok(()) };
            let result = self.commit(open, &handled).await;
            if result.is_err() {
                self.undo().await;
            }
            result
        })
    }

    fn undo(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            let Some(open) = self.open.get() else { return };
            let conflicts = self.verdicts.conflicts();
            if open.abort().await.is_err() {
                self.verdicts.open().set_uncertain(SaveError::ENDED);
            } else if open.met_overload() {
                self.verdicts.open().set_unavailable();
            } else if open.is_retryable() && conflicts < MAX_CONFLICTS {
                if conflicts >= MANY_CONFLICTS && open.had_write_conflict() {
                    self.verdicts.open().explain_timeout(CONFLICTS_TIMED_OUT);
                }
                back_off_after_conflict(conflicts + 1).await;
                self.verdicts.repeat_after_conflict();
            }
        })
    }
}

impl CallState {
    async fn commit(&self, open: &OpenTransaction, handled: &HandledRow) -> Result<(), HandlerError> {
        let tx = open.close().await?.with_prefix(self.store.db().prefix());
        if !store_progress(&tx, handled).await.map_err(|error| open.record_failure(error))? {
            open.abort().await?;
            return if is_done(self.store.db(), handled).await? {
                Ok(())
            } else {
                Err(HandlerError::lease_lost(LEASE_LOST))
            };
        }
        // If the result is unknown, the row is retried, and its stored progress determines whether the
        // handler runs again.
        open.commit().await?;
        Ok(())
    }
}

/// Records the outcome of the handler call as unknown if the handler ended the transaction itself and then panicked or
/// was cancelled. The call may have committed, so it must not be retried.
impl Drop for CallState {
    fn drop(&mut self) {
        if self.open.get().is_some_and(OpenTransaction::was_ended) {
            self.verdicts.open().set_uncertain(SaveError::ENDED);
        }
    }
}

fn rows(handled: &HandledRow) -> (Table, Vec<RowId>) {
    let table = Table::of(handled.row);
    (table, [&handled.row].into_iter().chain(&handled.others).map(|id| table.id(*id)).collect())
}

/// Records a handler's success in the rows that it handled. Returns `false` if a lease was lost, or a row already has a
/// result for the handler. Only a write can check the lease: reads in the transaction still show the old lease after
/// another relay has claimed the row.
async fn store_progress(tx: &Db, handled: &HandledRow) -> Result<bool, StoreError> {
    let (table, rows) = rows(handled);
    let id = &*handled.handler;
    let count = rows.len() as u64;
    let filter = doc! { "_id": { "$in": ids(rows) }, "lease.token": binary(handled.token.0), "progress.handler": { "$ne": id } };
    let done = doc! { "$push": { "progress": progress_entry(id, HandlerState::Done) } };
    Ok(tx.update(Name::Rows(table), vec![Update::many(filter, done).by_id()]).await? == count)
}

/// Returns whether the handler's success is already stored under the row's current lease, by an earlier commit whose
/// response was lost.
async fn is_done(db: &Db, handled: &HandledRow) -> Result<bool, StoreError> {
    let (table, rows) = rows(handled);
    let filter = doc! { "lease.token": binary(handled.token.0), "progress.handler": &*handled.handler };
    Ok(rows.len() == by_ids(db, table, rows, filter, Fields::State).await?.len())
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("begun", &self.0.open.initialized()).finish()
    }
}
