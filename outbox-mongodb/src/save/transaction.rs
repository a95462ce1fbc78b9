//! The transaction that applications use.

use super::error::SaveError;
use crate::db::{Db, NO_SUCH_TRANSACTION, Name, Session, code_of, is_transient, run_to_completion};
use futures_util::future::BoxFuture;
use mongodb::{ClientSession, Database, bson::doc, error::ErrorKind};
use outbox_core::{Envelope, MessageId, Raisable, spi::with_time_limit};
use parking_lot::{Mutex, MutexGuard};
use std::{fmt, sync::Arc, time::Duration};

/// The timeout of an application's request. By default, the server aborts a transaction after a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// A transaction that stores documents and their events together. [`MongoStore::transaction`](crate::MongoStore::transaction) and
/// [`Tx`](crate::Tx) begin and commit it.
///
/// **After any error it stores nothing,** also if you ignore the error.
#[derive(Clone)]
pub struct Transaction {
    pub(super) db: Db,
    state: Arc<Mutex<State>>,
    /// A lock that `append_once` holds across its requests, so that the commit can't run between them.
    pub(super) inserting: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The events that aren't inserted yet.
    pub(super) events: Vec<Envelope>,
    pub(super) inserted: Vec<MessageId>,
    /// Whether an inserted event isn't scheduled for later, so that the commit wakes the relays.
    pub(super) has_due_events: bool,
    pub(super) failure: Option<Failure>,
    pub(super) is_over: bool,
    /// Whether a `with_session` call has borrowed the session and hasn't completed.
    is_session_borrowed: bool,
}

/// The first failure in a transaction. It is kept because later requests only report that the transaction no
/// longer exists, which looks like a conflict.
pub(super) enum Failure {
    Error {
        text: String,
        is_retryable: bool,
        is_write_conflict: bool,
        is_overloaded: bool,
    },
    /// The application has committed or aborted the session.
    Ended,
}

impl Transaction {
    pub(super) fn new(db: Db) -> Self {
        Self { db, state: Arc::default(), inserting: Arc::default() }
    }

    /// The database of the outbox. Requests through it are in the transaction only with [`with_session`](Self::with_session).
    pub fn database(&self) -> &Database {
        self.db.database()
    }

    /// Adds an event of an aggregate, such as the order with this id. By default, the events of an aggregate are delivered in the order
    /// of their commits.
    ///
    /// # Errors
    ///
    /// [`SaveError::Event`]; [`SaveError::Over`].
    #[allow(clippy::needless_pass_by_value)] // The caller should not use an event after raising it.
    pub fn append_for(
        &self,
        aggregate: &str,
        id: impl fmt::Display,
        event: impl Raisable,
    ) -> Result<MessageId, SaveError> {
        let envelope = Envelope::new(&event).map_err(|error| self.record_failure(error.into()))?;
        self.append_envelope(envelope.with_aggregate(aggregate, &id.to_string()))
    }

    /// Adds an event that has `ordering = none` or `ordering = key(…)`, or a [`Scheduled`](crate::Scheduled) one.
    ///
    /// # Errors
    ///
    /// [`SaveError::Event`], also if the event is ordered by its aggregate; [`SaveError::Over`].
    #[allow(clippy::needless_pass_by_value)]
    pub fn append(&self, event: impl Raisable) -> Result<MessageId, SaveError> {
        self.append_envelope(Envelope::new(&event).map_err(|error| self.record_failure(error.into()))?)
    }

    /// Adds an event with your own id, headers or ordering key.
    ///
    /// # Errors
    ///
    /// As [`append`](Self::append).
    pub fn append_envelope(&self, envelope: Envelope) -> Result<MessageId, SaveError> {
        envelope.check().map_err(|error| self.record_failure(error.into()))?;
        let id = envelope.message_id;
        let mut state = self.state();
        if state.is_over {
            return Err(SaveError::Over);
        }
        state.events.push(envelope);
        Ok(id)
    }

    /// Runs any request of the driver in the transaction. **Pass the session to it:** otherwise it runs outside. Return its error,
    /// don't commit or abort the session, and send no other request of this transaction meanwhile.
    /// One more request then checks that the transaction is still open. On a sharded cluster it reaches only the outbox's shard,
    /// so an error of another shard that you don't return looks like a conflict, and the transaction is retried.
    ///
    /// ```no_run
    /// # use outbox_mongodb::{Transaction, mongodb::bson::Document, prelude::*};
    /// # async fn example(tx: Transaction) -> Result<(), SaveError> {
    /// let orders = tx.database().collection::<Document>("orders");
    /// let cities = tx.with_session(async |session| orders.distinct("city", doc! {}).session(session).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The error of the request, or [`SaveError::Ended`] or [`SaveError::Over`] if the transaction can no longer be used.
    pub async fn with_session<T>(
        &self,
        request: impl AsyncFnOnce(&mut ClientSession) -> mongodb::error::Result<T>,
    ) -> Result<T, SaveError> {
        let mut session = self.usable_session().await?;
        // The flag stays set if this future is dropped, because the session is then in an unknown state.
        self.state().is_session_borrowed = true;
        let result = request(&mut session).await;
        self.state().is_session_borrowed = false;
        // The driver doesn't expose whether a transaction is open, but it rejects starting a second one.
        let refusal = session.start_transaction().await.err();
        if !refusal.is_some_and(|error| matches!(*error.kind, ErrorKind::Transaction { .. })) {
            self.state().failure = Some(Failure::Ended);
            return Err(SaveError::Ended);
        }
        let value = result.map_err(|error| self.record_failure(error.into()))?;
        drop(session);
        // Detect an error that `request` has swallowed. It would make every later request fail as if after a
        // conflict.
        match self.db.query(Name::Control, doc! {}).exists().await {
            Ok(_) => Ok(value),
            Err(error) if code_of(&error) == Some(NO_SUCH_TRANSACTION) => Err(self.record_failure(
                SaveError::Ignored("the server has ended it during `with_session`".to_owned()),
            )),
            Err(error) => Err(self.record_failure(error.into())),
        }
    }

    /// Runs a request to completion and records its error, even if the caller is cancelled.
    pub(super) async fn send<T: Send + 'static>(
        &self,
        request: impl for<'s> FnOnce(&'s mut ClientSession) -> BoxFuture<'s, mongodb::error::Result<T>>
        + Send
        + 'static,
    ) -> Result<T, SaveError> {
        let mut session = self.usable_session().await?;
        let this = self.clone();
        // Keep the session locked until the error is recorded, so that no commit can run in between.
        run_to_completion(async move {
            let answer = with_time_limit(REQUEST_TIMEOUT, async { Ok(request(&mut session).await) }).await;
            answer
                .map_err(SaveError::from)
                .and_then(|result| Ok(result?))
                .map_err(|error| this.record_failure(error))
        })
        .await?
    }

    /// Rejects a request made while `with_session` has the session. Waiting for the session would deadlock.
    pub(super) fn reject_if_borrowed(&self) -> Result<(), SaveError> {
        let is_session_borrowed = self.state().is_session_borrowed;
        if is_session_borrowed { Err(self.record_failure(SaveError::SessionInUse)) } else { Ok(()) }
    }

    pub(super) async fn usable_session(&self) -> Result<Session, SaveError> {
        self.reject_if_borrowed()?;
        let session = self.db.session().await;
        let state = self.state();
        state.check()?;
        if state.is_over {
            return Err(SaveError::Over);
        }
        session.ok_or(SaveError::Over)
    }

    /// Marks the transaction as failed, keeping an earlier failure if there is one. Returns `error`
    /// unchanged.
    pub(super) fn record_failure(&self, error: SaveError) -> SaveError {
        let is_retryable = match &error {
            SaveError::Database(error) => is_transient(error),
            SaveError::Store(error) => crate::db::is_retryable(error),
            _ => false,
        };
        self.state().failure.get_or_insert_with(|| Failure::Error {
            text: error.to_string(),
            is_retryable,
            is_write_conflict: error.is_write_conflict(),
            is_overloaded: error.is_overloaded(),
        });
        error
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    pub(super) fn check(&self) -> Result<(), SaveError> {
        match &self.failure {
            None if self.is_session_borrowed => Err(SaveError::Ignored("a request was cancelled".to_owned())),
            None => Ok(()),
            Some(Failure::Error { text, .. }) => Err(SaveError::Ignored(text.clone())),
            Some(Failure::Ended) => Err(SaveError::Ended),
        }
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("events", &self.state().events.len()).finish_non_exhaustive()
    }
}
