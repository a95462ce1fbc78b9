//! Why a save has failed.

use crate::db::{WRITE_CONFLICT, code_of, is_overloaded, store_error};
use outbox_core::{EventError, MessageId, StoreError};

/// The error of a failed save. Nothing is stored, unless [`is_unknown`](Self::is_unknown) returns `true`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// An event can't be stored, for example because it is too large.
    #[error(transparent)]
    Event(#[from] EventError),
    /// One of your own requests has failed, for example with a duplicate key or a document that is too large.
    #[error("{}, so nothing is stored: {}", what_failed(.0), .0.kind)]
    Database(#[from] mongodb::error::Error),
    /// A request of the outbox has failed.
    #[error("nothing is stored: {0}")]
    Store(#[from] StoreError),
    /// An event with this id is stored already.
    #[error("nothing is stored, because the outbox already has the message {0}")]
    AlreadyStored(MessageId),
    /// An error in the transaction was ignored. MongoDB ends a transaction at its first error.
    #[error(
        "nothing is stored, because an earlier step of the transaction has failed; return its error with `?`: {0}"
    )]
    Ignored(String),
    /// The transaction was used after it was committed or aborted.
    #[error("the transaction is over; await all its requests and tasks before you return")]
    Over,
    /// The transaction was used while [`with_session`](crate::Transaction::with_session) was running, or after that was cancelled.
    #[error(
        "nothing is stored, because a call of `with_session` hasn't ended; inside it, use only its session"
    )]
    SessionInUse,
    /// Your code has committed or aborted the session. Your changes may be stored, and the events aren't.
    #[error("{}", Self::ENDED)]
    Ended,
    /// The commit was sent, but its outcome is unknown. Either the documents and the events are both stored,
    /// or neither.
    #[error(
        "it is unknown whether the transaction is committed; read your documents before you repeat it: {error}"
    )]
    CommitUnknown {
        /// The ids of the transaction's events. If one of them appears in the outbox later, the transaction
        /// was committed.
        events: Vec<MessageId>,
        /// The error of the last attempt to commit.
        error: StoreError,
    },
}

impl SaveError {
    pub(crate) const ENDED: &str = "the transaction was committed or aborted through its session, so its changes may be stored \
        without its events; leave that to the outbox";

    pub(super) fn is_write_conflict(&self) -> bool {
        match self {
            Self::Database(error) => is_write_conflict(error),
            Self::Store(error) => code_of(error) == Some(WRITE_CONFLICT),
            _ => false,
        }
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        match self {
            Self::Database(error) => is_overloaded(&store_error(error)),
            Self::Store(error) => is_overloaded(error),
            _ => false,
        }
    }

    /// Returns whether the changes may be stored despite this error.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::CommitUnknown { .. } | Self::Ended)
    }
}

fn is_write_conflict(error: &mongodb::error::Error) -> bool {
    code_of(&store_error(error)) == Some(WRITE_CONFLICT)
}

fn what_failed(error: &mongodb::error::Error) -> &'static str {
    if is_write_conflict(error) {
        "write conflict: another transaction has changed the same document"
    } else {
        "a request of the transaction has failed"
    }
}
