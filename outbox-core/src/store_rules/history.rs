//! The history of failures.

use crate::{
    operate::ListedAttempt,
    row::{FailedAttempt, RowId},
};
use chrono::{DateTime, Utc};

/// An entry in the failure history of a row. Identical failures share one entry.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The id of the row.
    pub id: RowId,
    /// The number of the last attempt that had this failure.
    pub attempt: u32,
    /// The name of the relay that made the attempt.
    pub relay: String,
    /// The handler, class and text of the failure.
    pub failed: FailedAttempt,
    /// How many attempts had this failure.
    pub times: u32,
    /// When the failure first and last occurred.
    pub failed_at: [DateTime<Utc>; 2],
}

impl HistoryEntry {
    /// Creates the entry for the first occurrence of a failure.
    pub fn new(
        id: RowId,
        attempt: u32,
        relay: String,
        failed: FailedAttempt,
        failed_at: DateTime<Utc>,
    ) -> Self {
        Self { id, attempt, relay, failed, times: 1, failed_at: [failed_at; 2] }
    }

    /// Converts the entry to the form that is listed for operators.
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
