//! The history of failures.

use super::{Tables, is_open};
use crate::row::{FailedAttempt, RowId};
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
}

impl Tables {
    /// Adds failures. One that the row had before is counted there.
    pub(super) fn record(&mut self, failed: impl IntoIterator<Item = HistoryEntry>) {
        for entry in failed {
            let is_equal = |old: &&mut HistoryEntry| (old.id, &old.failed) == (entry.id, &entry.failed);
            match self.history.iter_mut().find(is_equal) {
                Some(old) => {
                    let (times, failed_at) = (old.times + 1, [old.failed_at[0], entry.failed_at[1]]);
                    *old = HistoryEntry { times, failed_at, ..entry };
                }
                None => self.history.push(entry),
            }
        }
    }

    /// Keeps the history of rows that aren't dispatched or resolved.
    pub(super) fn purge_history(&mut self, before: DateTime<Utc>, limit: usize) -> usize {
        let is_old = |entry: &mut HistoryEntry| {
            entry.failed_at[1] < before && !self.rows.get(&entry.id).is_some_and(is_open)
        };
        self.history.extract_if(.., is_old).take(limit).count()
    }
}
