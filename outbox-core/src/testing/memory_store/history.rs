//! The history of failures.

use super::Tables;
use crate::{
    row::{OutboxRow, RowId},
    store_rules::{HistoryEntry, is_open},
};
use chrono::{DateTime, Utc};

impl Tables {
    /// Adds failures to the history. A repeated failure of a row increments the count of its existing entry.
    pub(super) fn record(&mut self, failed: impl IntoIterator<Item = HistoryEntry>) {
        for entry in failed {
            let is_equal = |old: &&mut HistoryEntry| {
                old.id == entry.id && old.failed.fingerprint() == entry.failed.fingerprint()
            };
            match self.history.iter_mut().find(is_equal) {
                Some(old) => {
                    let times = old.times + 1;
                    let failed_at = [old.failed_at[0], entry.failed_at[1]];
                    *old = HistoryEntry { times, failed_at, failed: old.failed.clone(), ..entry };
                }
                None => self.history.push(entry),
            }
        }
    }

    /// Deletes rows with their failures, which `erase` couldn't find afterwards.
    pub(super) fn delete_with_history(&mut self, ids: &[RowId]) -> Vec<OutboxRow> {
        if !ids.is_empty() {
            self.history.retain(|entry| !ids.contains(&entry.id));
        }
        ids.iter().filter_map(|id| self.rows.remove(id)).collect()
    }

    /// Deletes up to `limit` recorded failures older than `before`, and returns their number. Keeps the failures of
    /// unfinished rows and of dead letters that still need attention.
    pub(super) fn purge_history(&mut self, before: DateTime<Utc>, limit: usize) -> usize {
        let is_old = |entry: &mut HistoryEntry| {
            entry.failed_at[1] < before && !self.rows.get(&entry.id).is_some_and(is_open)
        };
        self.history.extract_if(.., is_old).take(limit).count()
    }
}
