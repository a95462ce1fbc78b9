//! Begins, commits and retries transactions.
//!
//! A transaction reads a snapshot, and fails immediately if it writes a document that another transaction has
//! written since. Reads take no locks, so transactions that must exclude each other write the same document.

use super::{
    Db, Name, Result, SERVER_TIMEOUT,
    error::{NO_SUCH_TRANSACTION, NOT_IN_TRANSACTION, code_of, is_cache_full, is_retryable},
    primary,
};
use mongodb::{
    bson::{Document, doc},
    options::{ReadConcern, TransactionOptions, WriteConcern},
};
use outbox_core::{StoreError, StoreErrorKind};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// How long a transaction of the store is retried after conflicts.
const CONFLICT_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a commit with an unknown result is retried. Electing a new primary takes about twelve seconds.
const COMMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const COMMIT_RETRY_DELAY: Duration = Duration::from_millis(200);

const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// The most bytes of rows that the store copies in one transaction. The server keeps a transaction and its log entries in a fifth
/// of its cache, which can be as small as 256 MB, and a relay commits several concurrently.
pub(crate) const MAX_TRANSACTION_BYTES: u64 = 4 * 1024 * 1024;

/// Why a commit didn't succeed.
#[derive(Debug)]
pub(crate) enum CommitError {
    /// The transaction was rolled back, so nothing is stored.
    Aborted(StoreError),
    /// The outcome of the commit is unknown: either all changes are stored, or none.
    Unknown(StoreError),
}

/// Sleeps with exponential backoff and jitter, so that the same transactions don't conflict again.
pub(crate) async fn back_off_after_conflict(conflicts: u32) {
    let longest = Duration::from_millis(2 << conflicts.min(10)).min(MAX_BACKOFF);
    sleep(longest.mul_f64(fastrand::f64())).await;
}

impl Db {
    /// Begins a transaction and returns a handle bound to it. Dropping all clones of the handle aborts the
    /// transaction.
    pub(crate) async fn begin(&self) -> Result<Self> {
        let options = TransactionOptions::builder()
            .selection_criteria(primary())
            .read_concern(ReadConcern::snapshot())
            .write_concern(WriteConcern::majority())
            .max_commit_time(SERVER_TIMEOUT)
            .build();
        let client = self.database.client().clone();
        let control = self.database.collection::<Document>(&self.name(Name::Control));
        let is_sharded = self.is_sharded.get() == Some(&true);
        let begin = |_| async move {
            let mut session = client.start_session().await?;
            if is_sharded {
                // A router takes the snapshot at the latest time that it knows, which can be before the claim of a handler's
                // event. Sessions are causally consistent, so this read moves it past all acknowledged writes of the outbox.
                let read = control.find_one(doc! {}).projection(doc! { "_id": 1 });
                read.max_time(SERVER_TIMEOUT).session(&mut session).await?;
            }
            session.start_transaction().with_options(options).await.map(|()| session)
        };
        let session = self.outside().send(begin).await?;
        Ok(Self { session: Some(Arc::new(Mutex::new(session))), ..self.clone() })
    }

    /// Commits the transaction, and retries the commit while its result is unknown.
    pub(crate) async fn commit(&self) -> Result<(), CommitError> {
        let started = Instant::now();
        let mut is_first = true;
        loop {
            let commit = self.send(|session| async move {
                let Some(mut session) = session else { return Ok(()) };
                session.commit_transaction().await
            });
            let Err(error) = commit.await else { return Ok(()) };
            let is_refused =
                is_retryable(&error) || is_cache_full(&error) || code_of(&error) == Some(NOT_IN_TRANSACTION);
            // An earlier attempt may have committed, so on a retry only `NoSuchTransaction` proves an abort.
            if is_refused && (is_first || code_of(&error) == Some(NO_SUCH_TRANSACTION)) {
                return Err(CommitError::Aborted(error));
            }
            if !(is_refused || error.is_transient()) || started.elapsed() >= COMMIT_RETRY_TIMEOUT {
                return Err(CommitError::Unknown(error));
            }
            is_first = false;
            sleep(COMMIT_RETRY_DELAY).await;
        }
    }

    /// Aborts the transaction, which releases its locks. Errors are ignored, because the server aborts the
    /// transaction when its lifetime expires.
    pub(crate) async fn abort(&self) {
        let abort = self.send(|session| async move {
            let Some(mut session) = session else { return Ok(()) };
            session.abort_transaction().await
        });
        drop(abort.await);
    }

    /// Runs `work` in a transaction and commits it, without retrying conflicts.
    pub(crate) async fn try_transaction<T, F: Future<Output = Result<T>>>(
        &self,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T> {
        let tx = self.begin().await?;
        let done = Box::pin(work(tx.clone())).await;
        if done.is_err() {
            tx.abort().await;
            return done;
        }
        match tx.commit().await {
            Ok(()) => done,
            Err(CommitError::Aborted(error)) => Err(error),
            Err(CommitError::Unknown(error)) => {
                let text =
                    "it is unknown whether MongoDB has committed the change; check that before you repeat it";
                Err(StoreError::new(StoreErrorKind::Unavailable, text).with_source(error))
            }
        }
    }

    /// Runs `work` in a transaction and commits it, retrying conflicts with backoff.
    pub(crate) async fn transaction<T, F: Future<Output = Result<T>>>(
        &self,
        work: impl Fn(Self) -> F,
    ) -> Result<T> {
        let started = Instant::now();
        let mut conflicts = 0;
        loop {
            match self.try_transaction(&work).await {
                Err(error) if is_retryable(&error) && started.elapsed() < CONFLICT_RETRY_TIMEOUT => {
                    conflicts += 1;
                }
                done => return done,
            }
            back_off_after_conflict(conflicts).await;
        }
    }

    /// Writes independent `parts` in one transaction, and bisects them after a conflict so that a locked part
    /// blocks no others. Returns the results of the committed transactions, and the parts that were skipped
    /// as locked.
    pub(crate) async fn write_skipping_locked<'a, P, T, F: Future<Output = Result<T>>>(
        &self,
        parts: &'a [P],
        work: impl Fn(Self, &'a [P]) -> F,
    ) -> Result<(Vec<T>, Vec<&'a P>)> {
        let mut waiting = vec![parts];
        let mut results = Vec::new();
        let mut locked = Vec::new();
        while let Some(parts) = waiting.pop().filter(|parts| !parts.is_empty()) {
            match (self.try_transaction(|tx| work(tx, parts)).await, parts) {
                (Ok(result), _) => results.push(result),
                (Err(error), _) if error.kind() != StoreErrorKind::Conflict => return Err(error),
                (Err(_), [part]) => locked.push(part),
                (Err(_), _) => {
                    let (first, second) = parts.split_at(parts.len() / 2);
                    waiting.extend([second, first]);
                }
            }
        }
        Ok((results, locked))
    }
}
