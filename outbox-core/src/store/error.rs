//! Errors of a store.

use crate::row::RowId;
use std::{collections::BTreeSet, error::Error, fmt, time::Duration};
use tokio::time::timeout;

/// The kind of a [`StoreError`], which decides what the relay does about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// The database cannot be reached. It may come back.
    Unavailable,
    /// Another transaction interfered: a deadlock, a serialization failure or a busy database. A retry can succeed.
    Conflict,
    /// The tables are missing or have an old schema. Nothing works until they are migrated.
    Setup,
    /// The database user lacks a privilege. Nothing works until it is granted.
    Denied,
    /// This version cannot read the contents of a row.
    UnreadableRow,
    /// Any other database error.
    Other,
}

/// An operation of a store failed.
#[derive(Debug)]
pub struct StoreError {
    kind: StoreErrorKind,
    message: String,
    source: Option<Box<dyn Error + Send + Sync>>,
}

impl StoreError {
    /// Creates an error. The message should state what happened, to what, and what to do.
    pub fn new(kind: StoreErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), source: None }
    }

    /// Adds the database's own error.
    pub fn with_source(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// The kind of the error.
    pub fn kind(&self) -> StoreErrorKind {
        self.kind
    }

    /// Whether a retry can succeed without an operator.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, StoreErrorKind::Unavailable | StoreErrorKind::Conflict)
    }

    /// Whether the error comes from a missing migration or privilege, and so is independent of the data.
    pub(crate) fn needs_setup(&self) -> bool {
        matches!(self.kind, StoreErrorKind::Setup | StoreErrorKind::Denied)
    }
}

/// The source of a [`StoreError`] when the results of handled rows were written, except for locked rows and the later
/// rows of their ordering keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another transaction has locked {} rows, or earlier ones of their ordering keys", rows.len())]
pub struct MarksHeldUp {
    /// The rows whose results weren't written because of a lock, so the write must be retried.
    pub rows: BTreeSet<RowId>,
    /// The number of rows whose results were discarded because the relay had lost their leases.
    pub lost: u64,
}

/// Runs a store operation with a timeout, so that a hanging call doesn't block the caller forever.
///
/// # Errors
///
/// The operation's error, or [`StoreErrorKind::Unavailable`] if the operation takes too long.
pub async fn with_time_limit<T>(
    limit: Duration,
    operation: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    timeout(limit, operation).await.unwrap_or_else(|_| {
        let text =
            format!("the database did not respond within {limit:?}; check its load and its connections");
        Err(StoreError::new(StoreErrorKind::Unavailable, text))
    })
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.source.as_ref().map_or(Ok(()), |source| write!(f, ": {source}"))
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.as_ref().map(|source| &**source as &(dyn Error + 'static))
    }
}
