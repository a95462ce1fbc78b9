//! Inbox errors.

use crate::{
    save::SaveError,
    sql::{Fault, fault},
};
use sea_orm::DbErr;

/// Why the inbox couldn't record a message. Nothing is stored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InboxError {
    /// The consumer's name isn't valid; see [`Inbox`](crate::Inbox).
    #[error("the consumer name {name:?} {problem}. Nothing was recorded; use another name")]
    Consumer {
        /// The name, cut to 200 characters.
        name: String,
        /// What is wrong with the name.
        problem: &'static str,
    },
    /// The database returned an error.
    #[error(transparent)]
    Database(DbErr),
    /// The inbox table is missing or outdated.
    #[error(
        "the inbox table is missing or outdated; run the migrations (`outbox_seaorm::migrate`, or `outbox_seaorm::migrations()`). Nothing was recorded: {0}"
    )]
    Schema(#[source] DbErr),
}

impl InboxError {
    /// Whether the error is a deadlock, a serialization failure or a busy database.
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Database(error) if fault(error) == Fault::Conflict)
    }
}

impl From<DbErr> for InboxError {
    fn from(error: DbErr) -> Self {
        if fault(&error) == Fault::Schema { Self::Schema(error) } else { Self::Database(error) }
    }
}

/// Lets the closure of an inbox operation use [`SaveError`] as its error type.
impl From<InboxError> for SaveError {
    fn from(error: InboxError) -> Self {
        match error {
            InboxError::Database(error) => Self::Database(error),
            InboxError::Schema(error) => Self::Schema(error),
            error @ InboxError::Consumer { .. } => Self::Database(DbErr::Custom(error.to_string())),
        }
    }
}

/// Lets the closure of an inbox operation use [`DbErr`] as its error type.
impl From<InboxError> for DbErr {
    fn from(error: InboxError) -> Self {
        SaveError::from(error).into()
    }
}
