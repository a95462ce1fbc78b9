//! Ends the transaction of a call, however the call has ended.
//!
//! A call is uncertain only with evidence that its handler has ended the transaction. If the server doesn't respond,
//! the call is retried, because otherwise each outage would cause dead letters.
//!
//! On MySQL, that evidence is an inbox record. It is written before an unusual statement such as `CALL`, and for `begin_plain`, and
//! deleted before the relay commits. So a stored record proves that the handler has committed.

use super::call_transaction::CallTransaction;
use crate::{
    connection::{GuardedTransaction, runtime},
    sql::{handler::RETURN_TO_GUARD, has_no_savepoint, tag::Tag},
};
use outbox_core::{
    HandlerError,
    spi::{Finish, HandledRow, HandlerFuture, Verdict, Verdicts, log},
};
use sea_orm::{ConnectionTrait, DbBackend};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

const STILL_IN_USE: &str = "a task spawned by the handler still uses its transaction, so it was rolled back; await the \
    task in the handler";
const ENDED_BY_HANDLER: &str = "the handler ended its transaction itself, with COMMIT, ROLLBACK or a statement that \
    commits implicitly, so it is unknown which of its changes are stored. Remove that statement, check the changes, then \
    replay or skip the message";
const WAITED: &str =
    "the time limit was over while the handler waited for the database, as for a lock or a slow statement";

/// The timeout for checking whether the handler has ended its transaction itself.
const GUARD_CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// The timeout for reading MySQL's commit counter. It is short, because the connection may still be running a
/// statement, and is terminated next.
const COMMIT_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of attempts to roll back to the savepoint created at the start of a handler's transaction. For each
/// dropped statement or savepoint, the driver can fail one later statement without sending it.
const MAX_GUARD_ATTEMPTS: usize = 8;

/// Commits the transaction of a handler call after a success, and otherwise rolls it back on drop.
pub(super) struct TransactionFinisher {
    /// The transaction of the handler call, or `None` after the commit.
    call: Option<Arc<CallTransaction>>,
    verdicts: Verdicts,
}

impl TransactionFinisher {
    pub(super) fn new(call: CallTransaction, verdicts: Verdicts) -> Self {
        Self { call: Some(Arc::new(call)), verdicts }
    }

    pub(super) fn call(&self) -> Arc<CallTransaction> {
        self.call.clone().unwrap_or_else(|| unreachable!("the call is over"))
    }
}

impl Finish for TransactionFinisher {
    fn finish(mut self: Arc<Self>, handled: HandledRow) -> HandlerFuture {
        Box::pin(async move {
            let call = Arc::get_mut(&mut self).and_then(|end| end.call.as_mut()).and_then(Arc::get_mut);
            call.ok_or_else(|| HandlerError::transient(STILL_IN_USE))?.commit(&handled).await?;
            if let Some(end) = Arc::get_mut(&mut self) {
                end.call = None;
            }
            Ok(())
        })
    }

    fn blocks_store(&self) -> bool {
        let open = self.call.as_ref().and_then(|call| call.open());
        open.is_some_and(|tx| tx.get_database_backend() == DbBackend::Sqlite)
    }
}

impl Drop for TransactionFinisher {
    fn drop(&mut self) {
        let Some(call) = self.call.take() else { return };
        call.set_finished();
        let verdict = self.verdicts.open();
        if call.lacks_connection() {
            verdict.set_unavailable();
        }
        if call.is_waiting() {
            verdict.explain_timeout(WAITED);
        }
        if let (Some(_), Some(runtime)) = (call.open(), runtime()) {
            runtime.spawn(roll_back(call, verdict));
        }
    }
}

/// Rolls back a handler's transaction, and records in `verdict` that the call's outcome is unknown if the handler may
/// have committed changes itself.
async fn roll_back(call: Arc<CallTransaction>, verdict: Verdict) {
    let pool = call.pool.db.clone();
    let witness = call.witness.clone();
    if witness.has_ended() {
        verdict.set_uncertain(ENDED_BY_HANDLER);
    }
    if let Some(tx) = call.open()
        && stop(&call, tx.guarded()).await
    {
        verdict.set_uncertain(ENDED_BY_HANDLER);
    }
    if let Some(call) = Arc::into_inner(call)
        && let Err(error) = call.rollback().await
    {
        log!(debug, %error, "rollback of a handler's transaction failed; the database rolls it back later");
    }
    if let Some(sql) = witness.take_marker()
        && pool.clean_up(sql).await == Some(true)
    {
        verdict.set_uncertain(ENDED_BY_HANDLER);
    }
}

/// Forcibly ends a transaction for which SeaORM's rollback isn't enough: its state is in doubt, or other tasks can
/// still use it. Returns whether statements of the handler may have been committed.
async fn stop(call: &Arc<CallTransaction>, tx: &GuardedTransaction) -> bool {
    let is_shared = Arc::strong_count(call) > 1 || tx.savepoints() > usize::from(call.is_plain());
    let is_in_doubt = call.witness.is_in_doubt();
    match tx.get_database_backend() {
        // SQLite has no session that could be terminated.
        DbBackend::Sqlite => {
            let has_ended =
                is_in_doubt && (lacks_guard(tx).await == Some(true) || (is_shared && call.is_plain()));
            let rollback = (is_in_doubt || is_shared).then(|| "ROLLBACK".to_owned());
            for sql in rollback.into_iter().chain(call.witness.restore(DbBackend::Sqlite)) {
                drop(tx.execute_unprepared(&sql).await);
            }
            has_ended
        }
        _ if !is_in_doubt && !is_shared && !call.is_waiting() => false,
        DbBackend::MySql => {
            let has_committed = !tx.is_out_of_sync()
                && timeout(COMMIT_COUNT_TIMEOUT, call.witness.has_counted_commit(tx)).await == Ok(true);
            tx.retire();
            tx.end_session().await;
            has_committed
        }
        _ => {
            tx.retire();
            let tag = tx.tag();
            // The server finds the session only while it is in the same transaction.
            if tx.end_session().await == Some(true) || !is_in_doubt {
                return false;
            }
            match lacks_guard(tx).await {
                Some(lacks_guard) => lacks_guard,
                None => stop_outside_transaction(call, tag).await == Some(true),
            }
        }
    }
}

/// Returns whether the savepoint from the start of the transaction is gone, or `None` if the connection doesn't
/// respond.
async fn lacks_guard(tx: &GuardedTransaction) -> Option<bool> {
    let check = async {
        for _ in 1..MAX_GUARD_ATTEMPTS {
            if tx.execute_unprepared(RETURN_TO_GUARD).await.is_ok() {
                return false;
            }
        }
        tx.execute_unprepared(RETURN_TO_GUARD).await.is_err_and(|error| has_no_savepoint(&error))
    };
    timeout(GUARD_CHECK_TIMEOUT, check).await.ok()
}

/// Returns whether an unresponsive PostgreSQL session has left its transaction, or `None` if that is unknown. Such a
/// session is terminated, unless a pooler may have given it to another client.
async fn stop_outside_transaction(call: &CallTransaction, transaction: Option<Tag>) -> Option<bool> {
    let pool = &call.pool.db;
    let session = call.witness.lasting_tag()?;
    let is_outside = pool.clean_up(session.find_session_outside(transaction?)).await?;
    if is_outside && pool.has_own_sessions().await {
        pool.clean_up(session.end_session()).await;
    }
    Some(is_outside)
}
