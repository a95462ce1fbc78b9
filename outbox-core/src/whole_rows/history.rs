//! The history of failures.

use crate::{
    operate::ListedAttempt,
    row::{FailedAttempt, RowId},
};
use chrono::{DateTime, Utc};

/// An entry in the history of a row: one for all equal failures.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The row.
    pub id: RowId,
    /// The number of the last attempt that failed so.
    pub attempt: u32,
    /// The relay that made it.
    pub relay: String,
    /// The failure.
    pub failed: FailedAttempt,
    /// How many attempts failed so.
    pub times: u32,
    /// When the first and the last of them failed.
    pub failed_at: [DateTime<Utc>; 2],
}

impl HistoryEntry {
    /// Creates an entry.
    pub fn new(
        id: RowId,
        attempt: u32,
        relay: String,
        failed: FailedAttempt,
        failed_at: DateTime<Utc>,
    ) -> Self {
        Self { id, attempt, relay, failed, times: 1, failed_at: [failed_at; 2] }
    }

    /// The entry as operators see it.
    #[doc(hidden)]
    pub fn listed(&self) -> ListedAttempt {
        ListedAttempt {
            attempt: self.attempt.cast_signed(),
            relay: self.relay.clone(),
            handler: self.failed.handler.clone(),
            class: self.failed.class.as_str().to_owned(),
            error: self.failed.error.clone(),
            times: self.times.cast_signed(),
            first_failed_at: self.failed_at[0],
            failed_at: self.failed_at[1],
        }
    }
}
