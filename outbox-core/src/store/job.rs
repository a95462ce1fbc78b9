//! What a store keeps of a catch-up between its steps.

use super::HeaderFilter;
use crate::event::MessageId;
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

type Time = DateTime<Utc>;

/// A catch-up that hasn't ended. A store keeps it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// Its name in the store.
    pub id: String,
    /// Changes with each step, so that only one of two processes can make the next one.
    pub token: String,
    /// The stored id of the handler.
    pub handler: String,
    /// The only event.
    pub event: Option<String>,
    /// Selects the events with this header.
    pub header: Option<HeaderFilter>,
    /// Selects the events that were dispatched at this time or later.
    pub since: Time,
    /// Selects the events that were dispatched until this time.
    pub until: Option<Time>,
    /// The operator.
    pub by: String,
    /// The operator's reason.
    pub reason: Option<String>,
    /// The id of the last row that was read. `None`: the store chooses one before all that the job selects.
    pub after: Option<i64>,
    /// In later rounds, the keys that are left, each with the id of its first missing row.
    pub busy_keys: Option<BTreeMap<String, i64>>,
    /// The same for the next round.
    pub(super) put_off: BTreeMap<String, i64>,
    /// The number of new deliveries.
    pub events: u64,
    /// When the first of their events was dispatched.
    pub oldest: Option<Time>,
    /// The number of events that are left out.
    pub left_out: u64,
    /// The ids of the first of them.
    pub named: Vec<(i64, Omission)>,
    /// When its last step was stored (database clock).
    #[serde(skip)]
    pub stored_at: Time,
}

impl Job {
    /// A job for all events of a handler.
    pub fn new(handler: &str, since: Time, by: &str) -> Self {
        let id = MessageId::new().to_string();
        Self { id, handler: handler.to_owned(), since, by: by.to_owned(), ..Self::default() }
    }
}

/// Why a catch-up leaves out an event that is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Omission {
    /// An operator has skipped it before the handler had it.
    Skipped,
    /// Its `give_up_after` was over before the handler had it.
    TooLate,
    /// It is or was a dead letter. Later events of its key may be purged, or were dispatched before the catch-up's start. So the
    /// handler could end on this old one.
    Overtaken,
    /// It is a dead letter that the handler hasn't had. The handler gets it only with a replay.
    Dead,
}

impl Omission {
    /// `skipped`, `too-late`, `overtaken` or `dead`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::TooLate => "too-late",
            Self::Overtaken => "overtaken",
            Self::Dead => "dead",
        }
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
