//! Sends requests to the collections of one outbox, alone or in a transaction.
//!
//! Requests go to the primary with majority read and write concerns, regardless of the URL's options. Each
//! request runs in its own task, because the driver's futures aren't cancel safe and callers can be
//! cancelled.

mod cluster;
mod error;
mod query;
mod transaction;
mod write;

pub(crate) use error::{
    DUPLICATE_KEY, MAX_TIME_EXPIRED, NAMESPACE_EXISTS, NAMESPACE_NOT_FOUND, NO_SUCH_TRANSACTION,
    WRITE_CONFLICT, code_of, is_cache_full, is_overloaded, is_retryable, is_transient, store_error,
};
pub(crate) use query::Query;
pub(crate) use transaction::{CommitError, MAX_TRANSACTION_BYTES, back_off_after_conflict};
pub(crate) use write::Update;

use chrono::{DateTime, Utc};
use mongodb::{
    ClientSession, Database,
    bson::{Bson, Document},
    options::{DatabaseOptions, ReadConcern, ReadPreference, SelectionCriteria, WriteConcern},
};
use outbox_core::{
    StoreError, StoreErrorKind,
    spi::{OutboxName, delivery::Table, with_time_limit},
};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{Mutex, OwnedMutexGuard};

pub(crate) type Result<T, E = StoreError> = std::result::Result<T, E>;
pub(crate) type Time = DateTime<Utc>;

/// Exclusive access to the session of a transaction.
pub(crate) type Session = OwnedMutexGuard<ClientSession>;

/// The server-side timeout (`maxTimeMS`) of a request.
const SERVER_TIMEOUT: Duration = Duration::from_secs(20);

/// The client-side timeout of a request. The driver itself has no timeout for a connection that stops
/// responding.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(28);

/// The collections of an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Rows(Table),
    /// The history of failed attempts for the rows of a table.
    Attempts(Table),
    /// The collection of metadata that all relays share, such as the format version, registered handlers, relay
    /// heartbeats, pauses, rate limits and consumer positions.
    Control,
    /// Lock documents, mostly for ordering keys. Transactions exclude each other by writing the same
    /// document.
    Keys,
    /// The expiry times of renewed leases, which are stored apart from their rows.
    Leases,
    /// The records of the calls of steps.
    Effects,
    /// The ids of received events, for deduplication.
    Inbox,
}

/// A handle to the collections of one outbox, optionally bound to a transaction.
#[derive(Clone)]
pub(crate) struct Db {
    database: Database,
    prefix: Arc<str>,
    session: Option<Arc<Mutex<ClientSession>>>,
    /// Whether the client is connected to routers, once a server has said so.
    is_sharded: Arc<OnceLock<bool>>,
}

impl Db {
    pub(crate) fn new(database: &Database, prefix: &str) -> Self {
        let options = DatabaseOptions::builder()
            .selection_criteria(primary())
            .read_concern(ReadConcern::majority())
            .write_concern(WriteConcern::majority())
            .build();
        let database = database.client().database_with_options(database.name(), options);
        Self { database, prefix: prefix.into(), session: None, is_sharded: Arc::default() }
    }

    /// Returns a handle to the same collections through another client of the same servers.
    pub(crate) fn through(&self, database: &Database) -> Self {
        Self { is_sharded: self.is_sharded.clone(), ..Self::new(database, &self.prefix) }
    }

    pub(crate) fn database(&self) -> &Database {
        &self.database
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The name under which commits wake the relays of these collections.
    pub(crate) fn outbox_name(&self) -> OutboxName {
        OutboxName {
            schema: Some(self.database.name().to_owned().into()),
            prefix: self.prefix().to_owned().into(),
        }
    }

    /// Returns a handle to the outbox with another collection prefix, in the same database and transaction.
    pub(crate) fn with_prefix(&self, prefix: &str) -> Self {
        Self { prefix: prefix.into(), ..self.clone() }
    }

    /// Returns a handle to the same collections whose requests run outside the transaction.
    pub(crate) fn outside(&self) -> Self {
        Self { session: None, ..self.clone() }
    }

    pub(crate) fn name(&self, name: Name) -> String {
        let name = match name {
            Name::Rows(Table::Outbox) => "outbox",
            Name::Rows(Table::Deliveries) => "outbox_deliveries",
            Name::Attempts(Table::Outbox) => "outbox_attempts",
            Name::Attempts(Table::Deliveries) => "outbox_delivery_attempts",
            Name::Control => "outbox_control",
            Name::Keys => "outbox_keys",
            Name::Leases => "outbox_leases",
            Name::Effects => "outbox_effects",
            Name::Inbox => "outbox_inbox",
        };
        format!("{}{name}", self.prefix)
    }

    /// Locks the transaction's session, waiting for any running request. Returns `None` outside a
    /// transaction.
    pub(crate) async fn session(&self) -> Option<Session> {
        Some(self.session.clone()?.lock_owned().await)
    }

    /// Runs a request until it completes or times out, even if the caller is cancelled.
    pub(crate) async fn send<T: Send + 'static, F>(
        &self,
        request: impl FnOnce(Option<Session>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = mongodb::error::Result<T>> + Send + 'static,
    {
        let request = Box::pin(request(self.session().await));
        run_to_completion(with_time_limit(CLIENT_TIMEOUT, async {
            request.await.map_err(|error| store_error(&error))
        }))
        .await?
    }

    pub(crate) async fn command(&self, command: Document) -> Result<Document> {
        let database = self.database.clone();
        self.send(|session| async move {
            let command = database.run_command(command).selection_criteria(primary());
            match session {
                Some(mut session) => command.session(&mut *session).await,
                None => command.await,
            }
        })
        .await
    }
}

fn primary() -> SelectionCriteria {
    ReadPreference::Primary.into()
}

/// Runs a future in its own task, so that it completes even if the caller is cancelled.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T> {
    tokio::spawn(work).await.map_err(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => StoreError::new(StoreErrorKind::Unavailable, "the runtime is shutting down"),
    })
}

/// Reads a 32-bit or 64-bit BSON integer.
pub(crate) fn number(value: &Bson) -> Option<i64> {
    value.as_i64().or_else(|| value.as_i32().map(i64::from))
}
