//! The state of a backfill's run, as operators see it and as a store keeps it.

use crate::event::MessageId;
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The latest run of a backfill, which stores events for the rows that already exist in an application's table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackfillRun {
    /// The name of the backfill.
    #[serde(skip)]
    pub name: String,
    /// The id of the run. Its events have it as their correlation id.
    pub id: MessageId,
    /// Whether the run has ended, and how.
    pub state: BackfillState,
    /// The operator who started the run, or `the application`.
    pub started_by: String,
    /// When the run was started (database clock).
    pub started_at: DateTime<Utc>,
    /// The operator who cancelled the run.
    pub cancelled_by: Option<String>,
    /// When the run was last written (database clock). A run that waits is written at least twice a minute.
    #[serde(skip)]
    pub updated_at: DateTime<Utc>,
    /// The number of rows that the table had at the start. `None` until they are counted, or if that took too long.
    pub total_rows: Option<u64>,
    /// The number of rows whose events are stored.
    pub rows: u64,
    /// The number of stored events.
    pub events: u64,
    /// The number of rows that got no events, because they couldn't be decoded or their events couldn't be built.
    pub left_out: u64,
    /// The first ten of the rows that were left out. The log has all of them.
    pub left_out_rows: Vec<LeftOutRow>,
    /// What keeps the run from storing its next page.
    pub wait: Option<BackfillWait>,
    /// The position in the table, in a format that belongs to the store.
    #[doc(hidden)]
    pub cursor: serde_json::Value,
}

/// Whether a [`BackfillRun`] has ended, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BackfillState {
    /// Rows remain to be read.
    #[default]
    Running,
    /// All rows were read. The events of the last pages may still wait for their handlers.
    Finished,
    /// An operator has cancelled the run.
    Cancelled,
}

/// A row for which a backfill has stored no events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeftOutRow {
    /// The row's primary key, written as the `aggregate_id` of its events.
    pub key: String,
    /// Why the row was left out.
    pub reason: String,
}

/// What a [`BackfillRun`] waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackfillWait {
    /// The cause, as a sentence.
    pub reason: String,
    /// Since when the run has waited (database clock).
    pub since: DateTime<Utc>,
    /// Whether the run only waits until handlers have finished its earlier pages.
    pub is_for_handlers: bool,
}

impl BackfillRun {
    /// Creates a run that has read no row yet. For stores.
    #[doc(hidden)]
    pub fn new(name: &str, by: &str, at: DateTime<Utc>) -> Self {
        let (name, started_by) = (name.to_owned(), by.to_owned());
        Self { name, started_by, started_at: at, updated_at: at, ..Self::default() }
    }

    /// Whether rows remain to be read.
    pub fn is_running(&self) -> bool {
        self.state == BackfillState::Running
    }

    /// Returns the progress from 0 to 100, or `None` if the number of rows is unknown. Only a finished run has 100.
    pub fn percent(&self) -> Option<u64> {
        if self.state == BackfillState::Finished {
            return Some(100);
        }
        Some(((self.rows + self.left_out) * 100 / self.total_rows?.max(1)).min(99))
    }

    /// Describes the rows that were left out, with the first of them. `None` if there are none.
    pub fn describe_left_out(&self) -> Option<String> {
        let LeftOutRow { key, reason } = self.left_out_rows.first()?;
        Some(match self.left_out {
            1 => format!("1 row was left out, with the key {key}: {reason}"),
            count => format!("{count} rows were left out, the first with the key {key}: {reason}"),
        })
    }
}

impl LeftOutRow {
    /// Creates the entry of a row. For stores.
    #[doc(hidden)]
    pub fn new(key: String, reason: String) -> Self {
        Self { key, reason }
    }
}

impl BackfillWait {
    /// Creates a wait. For stores.
    #[doc(hidden)]
    pub fn new(reason: String, since: DateTime<Utc>, is_for_handlers: bool) -> Self {
        Self { reason, since, is_for_handlers }
    }
}

impl fmt::Display for BackfillState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Cancelled => "cancelled",
        })
    }
}
