//! Classifies the errors of the driver and the server, by their codes and labels.

use super::number;
use mongodb::{
    bson::{Bson, Document},
    error::{Error, ErrorKind, TRANSIENT_TRANSACTION_ERROR, WriteFailure},
};
use outbox_core::{StoreError, StoreErrorKind};
use std::error::Error as _;

pub(crate) const NAMESPACE_NOT_FOUND: i32 = 26;
pub(crate) const NAMESPACE_EXISTS: i32 = 48;
pub(crate) const MAX_TIME_EXPIRED: i32 = 50;
pub(crate) const NO_SUCH_TRANSACTION: i32 = 251;
/// `OperationNotSupportedInTransaction`. A shard also returns it when it refuses to prepare a commit.
pub(super) const NOT_IN_TRANSACTION: i32 = 263;
pub(crate) const DUPLICATE_KEY: i32 = 11_000;
pub(crate) const WRITE_CONFLICT: i32 = 112;
/// The codes `TemporarilyUnavailable` and `TransactionTooLargeForCache`. Both mean that the storage engine
/// rolled the transaction back for lack of cache.
const CACHE_PRESSURE: i32 = 365;
const TOO_LARGE_FOR_CACHE: i32 = 388;
const DENIED: [i32; 2] = [13, 18];

/// The label of a request that the server has shed, whatever its code.
const OVERLOADED: &str = "SystemOverloadedError";

/// Error codes that mean that the server can't be reached, isn't the primary, shuts down, is overloaded, or can't reach
/// a majority of the replica set.
const UNAVAILABLE: [i32; 17] = [
    6,
    7,
    24,
    MAX_TIME_EXPIRED,
    64,
    89,
    91,
    134,
    189,
    262,
    CACHE_PRESSURE,
    9_001,
    10_107,
    11_600,
    11_602,
    13_435,
    13_436,
];

/// Error codes of a router that finds no primary of a shard, gets no answer from it, or meets a database that is being moved.
const SHARD_UNAVAILABLE: [i32; 6] = [83, 133, 202, 249, 319, 13_388];

/// The code and message of a MongoDB error, used as the source of a [`StoreError`]. The driver's error isn't
/// used, because its text includes the server's whole response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
struct ServerError {
    code: Option<i32>,
    text: String,
    /// Whether the failed transaction stored nothing and may succeed on a retry.
    is_retryable: bool,
    is_overloaded: bool,
}

/// Returns whether the transaction that failed with this error can be retried from the start.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.contains_label(TRANSIENT_TRANSACTION_ERROR) || code_and_text(error).0 == Some(CACHE_PRESSURE)
}

fn code_and_text(error: &Error) -> (Option<i32>, String) {
    match &*error.kind {
        ErrorKind::Command(error) => (Some(error.code), error.message.clone()),
        ErrorKind::Write(WriteFailure::WriteError(error)) => (Some(error.code), error.message.clone()),
        ErrorKind::Write(WriteFailure::WriteConcernError(error)) => (Some(error.code), error.message.clone()),
        ErrorKind::InsertMany(many) => match many.write_errors.iter().flatten().next() {
            Some(error) => (Some(error.code), error.message.clone()),
            None => (None, error.kind.to_string()),
        },
        other => (None, other.to_string()),
    }
}

pub(crate) fn store_error(error: &Error) -> StoreError {
    let (code, text) = code_and_text(error);
    let kind = match &*error.kind {
        ErrorKind::Authentication { .. } => Some(StoreErrorKind::Denied),
        ErrorKind::Io(_)
        | ErrorKind::ConnectionPoolCleared { .. }
        | ErrorKind::DnsResolve { .. }
        | ErrorKind::ServerSelection { .. } => Some(StoreErrorKind::Unavailable),
        _ => None,
    };
    // The driver also gives this label to each connection that it can't open, as during a failover.
    let is_overloaded = code.is_some() && error.contains_label(OVERLOADED);
    classified(kind, ServerError { code, text, is_retryable: is_transient(error), is_overloaded })
}

/// Returns the first write error in a command's response, or else its write concern error. The driver doesn't
/// check the responses of raw commands for them.
pub(super) fn error_in(answer: &Document) -> Option<StoreError> {
    let first = answer.get("writeErrors").and_then(Bson::as_array).and_then(|errors| errors.first());
    let error = first.or_else(|| answer.get("writeConcernError"))?.as_document()?;
    let code = error.get("code").and_then(number).and_then(|code| i32::try_from(code).ok());
    let text = error.get("errmsg").and_then(Bson::as_str).unwrap_or_default().to_owned();
    let is_retryable = matches!(code, Some(WRITE_CONFLICT | CACHE_PRESSURE));
    let labels = answer.get("errorLabels").and_then(Bson::as_array);
    let is_overloaded = labels.is_some_and(|labels| labels.contains(&OVERLOADED.into()));
    Some(classified(None, ServerError { code, text, is_retryable, is_overloaded }))
}

fn classified(kind: Option<StoreErrorKind>, answer: ServerError) -> StoreError {
    let kind = kind.unwrap_or(match answer.code {
        _ if answer.is_overloaded => StoreErrorKind::Unavailable,
        Some(code) if DENIED.contains(&code) => StoreErrorKind::Denied,
        Some(code) if UNAVAILABLE.contains(&code) || SHARD_UNAVAILABLE.contains(&code) => {
            StoreErrorKind::Unavailable
        }
        Some(DUPLICATE_KEY | WRITE_CONFLICT) => StoreErrorKind::Conflict,
        _ if answer.is_retryable => StoreErrorKind::Conflict,
        _ => StoreErrorKind::Other,
    });
    let what = match kind {
        _ if answer.is_overloaded => "MongoDB is overloaded; reduce the load, or enlarge the server",
        _ if answer.code == Some(TOO_LARGE_FOR_CACHE) => {
            "the transaction is too large for MongoDB's cache; write fewer or smaller documents and events in it, or enlarge the cache"
        }
        _ if answer.code == Some(CACHE_PRESSURE) => {
            "MongoDB's cache is overloaded; reduce the load, or enlarge the cache"
        }
        _ if answer.code == Some(NOT_IN_TRANSACTION) => {
            "MongoDB can't do this in a transaction; on a sharded cluster, create your collections before you write to them"
        }
        _ if answer.code.is_some_and(|code| SHARD_UNAVAILABLE.contains(&code)) => {
            "a shard of MongoDB is unavailable"
        }
        StoreErrorKind::Denied => {
            "MongoDB refused the login or a request; check the password, and give the login the role `readWrite`"
        }
        StoreErrorKind::Unavailable => "MongoDB has no primary with a majority that answers in time",
        StoreErrorKind::Conflict => {
            "write conflict: another transaction has changed the same documents; `outbox doctor` names one that stays open for ten seconds"
        }
        _ => "MongoDB returned an error",
    };
    StoreError::new(kind, what).with_source(answer)
}

/// Marks an `Unavailable` error as retryable. Use it for requests that run outside a transaction, before that
/// transaction's commit is sent: the driver labels only errors inside the transaction as transient.
pub(super) fn retryable_before_commit(error: StoreError) -> StoreError {
    if error.kind() != StoreErrorKind::Unavailable {
        return error;
    }
    match server_error(&error) {
        Some(answer) => classified(Some(error.kind()), ServerError { is_retryable: true, ..answer.clone() }),
        None => error,
    }
}

fn server_error(error: &StoreError) -> Option<&ServerError> {
    error.source()?.downcast_ref()
}

pub(crate) fn code_of(error: &StoreError) -> Option<i32> {
    server_error(error)?.code
}

/// Whether the server aborted the transaction because its storage engine's cache is full. MongoDB doesn't label such an
/// error as transient.
pub(crate) fn is_cache_full(error: &StoreError) -> bool {
    matches!(code_of(error), Some(CACHE_PRESSURE | TOO_LARGE_FOR_CACHE))
}

/// Whether the server has shed the request. That says nothing about a commit, because the driver may have sent it before.
pub(crate) fn is_overloaded(error: &StoreError) -> bool {
    server_error(error).is_some_and(|answer| answer.is_overloaded)
}

/// Returns whether a transaction of the store may succeed on an immediate retry. That includes duplicate keys: these
/// transactions read before they insert, so a duplicate means a lost race.
pub(crate) fn is_retryable(error: &StoreError) -> bool {
    !is_overloaded(error)
        && server_error(error).is_some_and(|answer| answer.is_retryable || answer.code == Some(DUPLICATE_KEY))
}
