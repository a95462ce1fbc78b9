//! The stored form of a message: the envelope and the state of its delivery.

mod crash;
pub mod key_order;
pub mod last_error;
mod retry;
#[cfg(test)]
mod tests;
mod transition;

pub use crash::{Isolation, Recovered, Recovery, isolation};
pub use last_error::NOT_CALLED;
pub use retry::RetryPolicy;
pub use transition::*;

use crate::{event::EventName, origin::Origin, raise::Envelope};
use chrono::{DateTime, Utc};
use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc, time::Duration};
use uuid::Uuid;

/// The primary key of a row. Ids increase, but a lower id can be committed later, so don't use them as a cursor.
///
/// A delivery has a negative id: `-17` is row 17 of the table `outbox_deliveries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RowId(pub i64);

impl RowId {
    /// Whether the row is a delivery: a copy of an event that waits for one handler.
    pub const fn is_delivery(self) -> bool {
        self.0 < 0
    }
}

impl fmt::Display for RowId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a claim. Writing a row's result requires the token, so a relay that lost its lease can't change the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LeaseToken(pub Uuid);

impl LeaseToken {
    /// Generates a unique token.
    pub fn new() -> Self {
        Self(Uuid::now_v7())
    }
}

impl Default for LeaseToken {
    fn default() -> Self {
        Self::new()
    }
}

/// The status of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Status {
    /// Waiting for a claim. With `attempts` > 0, it waits for its next attempt.
    Pending,
    /// Claimed by a relay until its lease expires.
    Claimed,
    /// Each handler has succeeded, or has a copy of the event in its own queue.
    Dispatched,
    /// A dead letter: out of attempts, or rejected. It is kept until an operator resolves it.
    Dead,
}

/// Why an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ErrorClass {
    /// The handler returned a temporary error.
    Transient,
    /// The handler returned a temporary error with a retry delay.
    Delayed,
    /// The handler rejected the message permanently.
    Terminal,
    /// The payload couldn't be decoded.
    Decode,
    /// The handler panicked. Counts as transient.
    Panic,
    /// The handler exceeded its timeout. Counts as transient.
    Timeout,
    /// The relay stopped before the handler ended. Counts as transient.
    Interrupted,
    /// The lease expired before the relay wrote a result.
    LeaseExpired,
    /// The router had no handler for the event.
    Unroutable,
    /// A dependency of the handler is down. The attempt doesn't count towards the retry limit.
    Unavailable,
    /// An operator has paused the handler. The attempt doesn't count towards the retry limit.
    Paused,
    /// The handler's side effect may have happened, and must not be repeated without a check by an operator.
    Uncertain,
    /// An operator skipped the row.
    Skipped,
    /// The event expired before it was delivered (`give_up_after`). Such a dead letter is resolved and needs no operator.
    TooLate,
    /// A column has a value that this version doesn't recognise.
    Unreadable,
}

/// Implements the conversion between an enum and the text in its column.
macro_rules! stored_as_text {
    ($type:ident { $($variant:ident => $text:literal),+ $(,)? }) => {
        impl $type {
            /// All variants of the enum.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// The text in the column, in logs and in metrics.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text),+ }
            }
        }

        impl FromStr for $type {
            type Err = UnknownValue;

            fn from_str(text: &str) -> Result<Self, UnknownValue> {
                match text {
                    $($text => Ok(Self::$variant),)+
                    _ => Err(UnknownValue { expected: stringify!($type), text: text.to_owned() }),
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

stored_as_text!(Status {
    Pending => "pending",
    Claimed => "claimed",
    Dispatched => "dispatched",
    Dead => "dead",
});

stored_as_text!(ErrorClass {
    Transient => "transient",
    Delayed => "delayed",
    Terminal => "terminal",
    Decode => "decode",
    Panic => "panic",
    Timeout => "timeout",
    Interrupted => "interrupted",
    LeaseExpired => "lease-expired",
    Unroutable => "unroutable",
    Unavailable => "unavailable",
    Paused => "paused",
    Uncertain => "uncertain",
    Skipped => "skipped",
    TooLate => "too-late",
    Unreadable => "unreadable",
});

impl ErrorClass {
    /// Whether another attempt would fail in the same way.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Terminal | Self::Decode | Self::Uncertain | Self::Skipped | Self::TooLate)
    }

    /// Whether the attempt doesn't count towards the retry limit, because the message didn't cause the failure.
    pub fn uses_no_attempt(self) -> bool {
        matches!(self, Self::Unavailable | Self::Paused)
    }
}

/// A column has a text that this version doesn't recognise. A newer version may have written it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} isn't a {expected} that this version knows")]
pub struct UnknownValue {
    expected: &'static str,
    text: String,
}

/// The state of a row's handlers, by handler id. It lists the handlers that are finished with the row, or the one that
/// must publish the row to a broker again.
pub type Progress = BTreeMap<String, HandlerState>;

/// The state of one handler of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HandlerState {
    /// The handler succeeded, or has a copy of the event in its own queue.
    Done,
    /// The handler rejected the message permanently.
    Refused,
    /// This handler must publish an already dispatched message to its broker again. No other handler runs for the row.
    Again,
}

/// A row that a relay has claimed until its lease expires.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimedRow {
    /// The id of the row.
    pub id: RowId,
    /// The event with its metadata.
    pub envelope: Envelope,
    /// The number of this attempt, from 1.
    pub attempts: u32,
    /// How often the row was claimed. It grows with every claim, so other systems can use it as a fencing token.
    pub claims: i64,
    /// The number of consecutive relay crashes during which the row was running.
    pub crashes: u32,
    /// The handlers that have already completed or rejected the row, and don't run again.
    pub progress: Progress,
    /// The replay number: 0 for the original row, and one more for each replay of a dead letter.
    pub replay: u32,
    /// The time that remained of the event's `give_up_after` when it was claimed. Zero if the event has expired, `None`
    /// if it never expires.
    pub time_left: Option<Duration>,
}

impl ClaimedRow {
    /// Whether the event's `give_up_after` was over when it was claimed.
    pub(crate) fn is_too_late(&self) -> bool {
        self.time_left == Some(Duration::ZERO)
    }

    /// When the event first became due: when it was raised, or the time for which it was scheduled. Retries, replays and
    /// brokers don't change it.
    pub fn due_at(&self) -> DateTime<Utc> {
        let scheduled = self.envelope.headers.get(Envelope::DUE_HEADER).and_then(|text| text.parse().ok());
        scheduled.and_then(DateTime::from_timestamp_millis).unwrap_or(self.envelope.occurred_at)
    }
}

/// A claimed row with a value that this version can't read. A newer version may have written it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadableRow {
    /// The id of the row.
    pub id: RowId,
    /// The ordering key under which the row was claimed, if any. Later rows of the key wait for this row.
    pub ordering_key: Option<String>,
    /// The number of this attempt, from 1.
    pub attempts: u32,
    /// The error text: the unreadable column and the reason, without the value.
    pub error: String,
}

/// A row that has just become a dead letter, for alerts.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The id of the row, for replaying or skipping it. Each set of tables has its own ids; see [`command`](Self::command).
    pub id: RowId,
    /// The message; `None` if the row couldn't be read.
    pub message: Option<Box<Envelope>>,
    /// Number of attempts.
    pub attempts: u32,
    /// The class of the last error.
    pub class: ErrorClass,
    /// The error text, without values of the payload.
    pub error: String,
    /// The handler's id, if the dead letter is a copy of an event for that handler alone. Other handlers aren't
    /// delayed.
    pub handler: Option<String>,
    origin: Arc<Origin>,
}

impl DeadLetter {
    /// Describes a claimed row that has become a dead letter with this error.
    #[doc(hidden)]
    pub fn of(row: &ClaimedRow, class: ErrorClass, error: &str) -> Self {
        let message = Some(Box::new(row.envelope.clone()));
        Self {
            id: row.id,
            message,
            attempts: row.attempts,
            class,
            error: error.to_owned(),
            handler: None,
            origin: Origin::current(),
        }
    }

    /// Describes a row that has become a dead letter because this version can't read it.
    #[doc(hidden)]
    pub fn unreadable(row: &UnreadableRow) -> Self {
        let class = ErrorClass::Unreadable;
        let error = row.error.clone();
        Self {
            id: row.id,
            message: None,
            attempts: row.attempts,
            class,
            error,
            handler: None,
            origin: Origin::current(),
        }
    }

    /// The prefix of the row's tables: by default empty for the service's own events, and `in_` for received ones.
    pub fn prefix(&self) -> &str {
        self.origin.prefix.as_deref().unwrap_or_default()
    }

    /// The name that `StartOptions::shard` has given to the row's database.
    pub fn shard(&self) -> Option<&str> {
        self.origin.shard.as_deref()
    }

    /// Formats a command for this row, with the flags for its tables: `command("skip")` can be `outbox --prefix in_ skip 17`.
    pub fn command(&self, verb: &str) -> String {
        self.origin.command(&format!("{verb} {}", self.id))
    }

    /// Name and version of the event; `None` if the row couldn't be read.
    pub fn event_name(&self) -> Option<EventName> {
        self.message.as_ref().map(|message| message.event_name())
    }
}

impl fmt::Display for DeadLetter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let event = self
            .event_name()
            .map_or_else(|| "a message that cannot be read".to_owned(), |name| name.to_string());
        let Self { id, attempts, class, error, .. } = self;
        let handler = self.handler.as_ref().map_or_default(|handler| format!(" for {handler}"));
        write!(f, "{}outbox row {id} ({event}{handler})", self.prefix())?;
        if let Some(shard) = self.shard() {
            write!(f, " of shard {shard}")?;
        }
        write!(f, " is dead after {attempts} attempts, {class}: {error}")?;
        if self.origin.prefix.is_some() || self.origin.schema.is_some() {
            write!(f, "; see `{}`", self.command("show"))?;
        }
        Ok(())
    }
}

/// A complete stored row: the message and its delivery state.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct OutboxRow {
    /// The id of the row.
    pub id: RowId,
    /// The event with its metadata.
    pub envelope: Envelope,
    /// The delivery status of the row.
    pub status: Status,
    /// The number of attempts to handle the row so far.
    pub attempts: u32,
    /// The number of times that relays have claimed the row.
    pub claims: i64,
    /// The number of consecutive relay crashes during which the row was running.
    pub crashes: u32,
    /// The row isn't claimed before this time (database clock).
    pub available_at: DateTime<Utc>,
    /// When claims next consider the row (database clock). Later than `available_at` while the row waits behind another
    /// row of its ordering key.
    pub turn_at: DateTime<Utc>,
    /// The current lease, if the row is claimed.
    pub lease: Option<Lease>,
    /// When the row was stored (database clock).
    pub created_at: DateTime<Utc>,
    /// When the row became dispatched or dead.
    pub finished_at: Option<DateTime<Utc>>,
    /// The handlers that have already completed or rejected the row, and don't run again.
    pub progress: Progress,
    /// Class and text (at most 2,000 characters) of the last error.
    pub last_error: Option<(ErrorClass, String)>,
    /// When the row's attempts began to fail (database clock); `None` after it was dispatched.
    pub failing_since: Option<DateTime<Utc>>,
    /// When the event expires because of its `give_up_after` (database clock).
    pub give_up_at: Option<DateTime<Utc>>,
    /// The replay number: 0 for the original row, and one more for each replay of a dead letter.
    pub replay: u32,
    /// The operator action that skipped this row, or created it from another row.
    pub operated: Option<OperatorAction>,
    /// When the dead letter was resolved: its replay was dispatched, or it was skipped.
    pub resolved_at: Option<DateTime<Utc>>,
}

/// Maximum length of the reason for an operator action, in characters.
pub(crate) const MAX_REASON: usize = 2_000;

/// An operator's action on a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorAction {
    /// The operator's name.
    pub by: String,
    /// The reason that the operator gave.
    pub reason: Option<String>,
}

impl OperatorAction {
    /// Returns the audit record of a later operator action on the same row. A row stores only one record, so the
    /// earlier action (`self`) is appended to the new record's reason.
    #[must_use]
    pub fn followed_by(&self, by: &str, reason: Option<&str>) -> Self {
        let because = self.reason.as_ref().map_or_default(|reason| format!(": {reason}"));
        let earlier = format!("(before that, {}{because})", self.by);
        let reason = reason.map_or(earlier.clone(), |reason| format!("{reason} {earlier}"));
        let reason = reason.chars().take(MAX_REASON).collect();
        Self { by: by.to_owned(), reason: Some(reason) }
    }
}

impl OutboxRow {
    /// Creates a row that has just been stored.
    #[doc(hidden)]
    pub fn pending(id: RowId, envelope: Envelope, available_at: DateTime<Utc>) -> Self {
        Self {
            id,
            envelope,
            status: Status::Pending,
            attempts: 0,
            claims: 0,
            crashes: 0,
            available_at,
            turn_at: available_at,
            lease: None,
            created_at: available_at,
            finished_at: None,
            progress: Progress::new(),
            last_error: None,
            failing_since: None,
            give_up_at: None,
            replay: 0,
            operated: None,
            resolved_at: None,
        }
    }
}

/// The claim of a row for a limited time.
#[derive(Clone, Debug, PartialEq)]
pub struct Lease {
    /// Identifies the claim.
    pub token: LeaseToken,
    /// The name of the relay that claimed the row.
    pub claimed_by: String,
    /// When the lease expires (database clock).
    pub expires_at: DateTime<Utc>,
}
