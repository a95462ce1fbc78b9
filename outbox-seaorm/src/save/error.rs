//! Errors of saves and appends.

use crate::sql::{Fault, explain_temporary_file, fault, has_stale_plan, is_unconfirmed};
use outbox_core::{EventError, MessageId};
use sea_orm::{DbErr, TransactionError};

/// Why a save or an append failed. It stored nothing, unless the outcome [is unknown](Self::is_unknown). The aggregate keeps its
/// root and events.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// An event can't be stored.
    #[error(transparent)]
    Event(#[from] EventError),
    /// The database, SeaORM or a hook of the entity returned an error. Try again a few times if
    /// [`is_transient`](Self::is_transient) is true.
    #[error(transparent)]
    Database(DbErr),
    /// The outbox tables are missing or outdated.
    #[error(
        "the outbox tables are missing or outdated; run the migrations (`outbox_seaorm::migrate`, or `outbox_seaorm::migrations()`). Nothing was saved: {0}"
    )]
    Schema(#[source] DbErr),
    /// The events are already stored: an earlier save committed, but its answer was lost. The aggregate in memory is
    /// stale; reload it.
    #[error(
        "message {message_id} of {aggregate_type} is already stored, because an earlier save committed. Nothing was saved now; reload the aggregate"
    )]
    AlreadyStored {
        /// Type of the aggregate.
        aggregate_type: &'static str,
        /// The id of one of the aggregate's messages that the earlier save has stored.
        message_id: MessageId,
    },
    /// The transaction of the aggregate's last save was rolled back, or its messages were purged. The aggregate in memory
    /// isn't what is stored; reload it, or create it again if it was new.
    #[error(
        "the last save of {aggregate_type} isn't in the database: its transaction was rolled back, or its messages were purged. Nothing was saved; reload the aggregate, or create it again if it was new"
    )]
    RolledBack {
        /// Type of the aggregate.
        aggregate_type: &'static str,
    },
    /// It is unknown whether the aggregate's last save was committed: its events aren't stored, but they may
    /// have been delivered and deleted. Or it had no events, and the row doesn't show its change, which a later one may have
    /// replaced. Reload the aggregate, and check whether it has that change.
    #[error(
        "it is unknown whether the last save of {aggregate_type} was committed: its events may have been delivered and deleted, or it had none and its row doesn't show the change. Nothing was saved now; reload the aggregate, and look whether it has that change"
    )]
    LastSaveUnknown {
        /// Type of the aggregate.
        aggregate_type: &'static str,
    },
    /// The aggregate was saved elsewhere since it was loaded. Reload it and decide again.
    #[error(
        "{aggregate_type} was changed since it was loaded: version {stored} is stored, version {loaded} was loaded. Nothing was saved; reload it and decide again"
    )]
    Stale {
        /// Type of the aggregate.
        aggregate_type: &'static str,
        /// The version at which the aggregate was loaded.
        loaded: i64,
        /// Version in the database.
        stored: i64,
    },
    /// The aggregate's row, or that of one of its children, no longer exists.
    #[error("a row of {aggregate_type} no longer exists. Nothing was saved; an aggregate keeps its events")]
    Gone {
        /// Type of the aggregate.
        aggregate_type: &'static str,
    },
    /// The aggregate's primary key can't be written as text.
    #[error(
        "the primary key of {aggregate_type} has a part of type {reason}, which has no text form for `aggregate_id`; use integers, decimals, texts, enums, UUIDs, dates or times. Nothing was saved"
    )]
    Key {
        /// Type of the aggregate.
        aggregate_type: &'static str,
        /// The type of the primary key column that has no text form.
        reason: String,
    },
    /// An event with an ordering key can't be cancelled or moved.
    #[error(
        "message {message_id} is delivered in order, so it can't be cancelled or moved. Nothing was changed; pass the id of a scheduled event"
    )]
    Ordered {
        /// The id of the ordered event.
        message_id: MessageId,
    },
}

impl From<DbErr> for SaveError {
    fn from(error: DbErr) -> Self {
        Self::Database(explain_temporary_file(error))
    }
}

/// Allows `?` inside SeaORM's transaction closures.
impl From<SaveError> for DbErr {
    fn from(error: SaveError) -> Self {
        match error {
            SaveError::Database(error) => error,
            error => Self::Custom(error.to_string()),
        }
    }
}

/// Allows `?` after SeaORM's `db.transaction(…)`.
impl From<TransactionError<Self>> for SaveError {
    fn from(error: TransactionError<Self>) -> Self {
        match error {
            TransactionError::Connection(error) => Self::Database(error),
            TransactionError::Transaction(error) => error,
        }
    }
}

impl SaveError {
    /// Returns whether to retry the save or the transaction. True after a deadlock or another conflict, a
    /// timeout, a lost connection, or a migration that has changed the type of a column. False if the outcome
    /// [is unknown](Self::is_unknown).
    ///
    /// Limit the retries to a few, because the cause can last. Behind PgBouncer with prepared statements, "cached plan must not
    /// change result type" outlasts both retries and a restart of the service; run `RECONNECT` in PgBouncer's console.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Database(error) => {
                matches!(fault(error), Fault::Conflict | Fault::Unavailable) || has_stale_plan(error)
            }
            _ => false,
        }
    }

    /// Whether the connection was lost during the COMMIT, so that either everything or nothing is stored.
    ///
    /// Running the request again could store it twice. Saving the same aggregate again is safe if it has
    /// events: that returns [`AlreadyStored`](Self::AlreadyStored) if they are stored, or
    /// [`LastSaveUnknown`](Self::LastSaveUnknown) if delivered events are deleted immediately.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Database(error) if is_unconfirmed(error))
    }

    /// Converts the error of a statement on the outbox tables.
    pub(crate) fn of_outbox(error: DbErr) -> Self {
        match error {
            // SeaORM's text contains the statement with its values, so also the payload.
            DbErr::RbacError(_) => Self::Database(DbErr::RbacError(
                "a restricted connection can't store events; save with its unrestricted one".to_owned(),
            )),
            error if fault(&error) == Fault::Schema => Self::Schema(error),
            error => error.into(),
        }
    }
}
