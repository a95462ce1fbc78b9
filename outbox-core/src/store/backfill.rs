//! The state of a backfill's run, as operators see it and as a store keeps it.

use crate::{event::MessageId, raise::ReceiverIds};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A run may see this share of the counted rows fewer, because rows are deleted while it runs.
const TOLERATED_UNSEEN_PERCENT: u64 = 5;

/// The number of unseen rows that is tolerated in a small table too.
const TOLERATED_UNSEEN_ROWS: u64 = 10;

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
    /// What a build needs in order to work on the run. If it is `None`, the first build that stores a page sets it.
    #[doc(hidden)]
    pub definition: Option<BackfillDefinition>,
    /// The position in the table, in a format that belongs to the store.
    #[doc(hidden)]
    pub cursor: serde_json::Value,
}

/// The properties of a backfill that must stay the same during a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillDefinition {
    /// The number that the application has given its function, or 0.
    pub revision: u32,
    /// The name of the table.
    pub table: String,
    /// The receivers, or `None` for all handlers.
    pub receivers: Option<ReceiverIds>,
}

/// The numbers of a run's stored events that their handlers haven't finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackfillBacklog {
    /// The events that are due, are claimed, or wait for a paused or unavailable handler.
    pub waiting: u64,
    /// The error of a paused or unavailable handler.
    pub waiting_error: Option<String>,
    /// The events that have failed and are retried, or are behind such an event.
    pub retried: u64,
    /// The events that are scheduled for later.
    pub scheduled: u64,
    /// The events behind a dead letter.
    pub blocked: u64,
    /// The dead letters that are neither skipped nor successfully replayed.
    pub dead: u64,
    /// The error of one of the dead letters.
    pub dead_error: Option<String>,
}

/// Whether a [`BackfillRun`] has ended, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BackfillState {
    /// Rows remain to be read.
    #[default]
    // 0.2.0 stores this name for a run with receivers or a revision.
    #[serde(alias = "running-restricted")]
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
    /// Whether the run waits because most events of a page are dead letters.
    #[serde(default)]
    pub is_for_dead_letters: bool,
}

impl BackfillRun {
    /// Creates a run that has read no row yet. For stores.
    #[doc(hidden)]
    pub fn new(name: &str, definition: Option<BackfillDefinition>, by: &str, at: DateTime<Utc>) -> Self {
        let (name, started_by) = (name.to_owned(), by.to_owned());
        Self { name, started_by, started_at: at, updated_at: at, definition, ..Self::default() }
    }

    /// Whether rows remain to be read.
    pub fn is_running(&self) -> bool {
        self.state == BackfillState::Running
    }

    /// Returns the progress from 0 to 100, or `None` if the number of rows is unknown. Only a finished run without
    /// [unseen rows](Self::unseen_rows) has 100.
    pub fn percent(&self) -> Option<u64> {
        if self.state == BackfillState::Finished && self.unseen_rows().is_none() {
            return Some(100);
        }
        Some(((self.rows + self.left_out) * 100 / self.total_rows?.max(1)).min(99))
    }

    /// Returns how many fewer rows a finished run has seen than it counted at its start, if that is more than 5 % and more than ten.
    pub fn unseen_rows(&self) -> Option<u64> {
        let total = self.total_rows.filter(|_| self.state == BackfillState::Finished)?;
        let tolerated = TOLERATED_UNSEEN_ROWS.max(total * TOLERATED_UNSEEN_PERCENT / 100);
        total.checked_sub(self.rows + self.left_out).filter(|unseen| *unseen > tolerated)
    }

    /// Describes the [unseen rows](Self::unseen_rows). `None` if there are none.
    pub fn describe_unseen(&self) -> Option<String> {
        let seen = self.rows + self.left_out;
        let total = seen + self.unseen_rows()?;
        Some(format!(
            "it saw only {seen} of the {total} rows that it counted at its start; the others were deleted meanwhile, or were missed"
        ))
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
        Self { reason, since, is_for_handlers, is_for_dead_letters: false }
    }
}

impl fmt::Display for BackfillDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, table, receivers } = self;
        let receivers = receivers.as_ref().map_or_else(|| "all handlers".to_owned(), ToString::to_string);
        write!(f, "revision {revision} of the table {table} for {receivers}")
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
