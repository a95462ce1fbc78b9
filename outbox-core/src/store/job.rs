//! The persistent state of a catch-up between its steps.

use super::HeaderFilter;
use crate::{event::MessageId, raise::Envelope};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The filters, cursor and counters of an unfinished catch-up. A store keeps them as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// The unique id under which the job is stored.
    pub id: String,
    /// A compare-and-swap token that changes with each step, so that only one process can store the next step.
    pub token: String,
    /// The id of the handler. A renamed handler uses its original id.
    pub handler: String,
    /// The event type to catch up on, or `None` for all events of the handler.
    pub event: Option<String>,
    /// Selects the events with this header.
    pub header: Option<HeaderFilter>,
    /// Selects the events that were dispatched at this time or later.
    pub since: DateTime<Utc>,
    /// Selects the events that were dispatched until this time.
    pub until: Option<DateTime<Utc>>,
    /// Selects only the received events that were stored without a handler.
    pub only_unhandled: bool,
    /// Leaves out the events that the handler may have had.
    pub skips_repeats: bool,
    /// The operator who started the catch-up.
    pub by: String,
    /// The reason that the operator gave for starting the job.
    pub reason: Option<String>,
    /// The scan cursor: the id of the last row that was read. With `None`, the store starts before the first row that
    /// the job selects.
    pub after: Option<i64>,
    /// The ordering keys that this pass rescans because they had a claimed row in the previous pass, each with the row
    /// id at which to resume. `None` in the first pass over the outbox.
    pub busy_keys: Option<BTreeMap<String, i64>>,
    /// The ordering keys that are deferred to the next pass over the outbox because they had a claimed row, each with
    /// the row id at which to resume.
    pub(super) put_off: BTreeMap<String, i64>,
    /// The number of events copied into the handler's queue so far.
    pub events: u64,
    /// The earliest dispatch time among the events that were copied into the handler's queue.
    pub oldest: Option<DateTime<Utc>>,
    /// The number of matching events that weren't queued for the handler, for a reason listed in [`Omission`].
    pub left_out: u64,
    /// The row ids of the first 100 matching events that weren't queued for the handler, each with the reason.
    pub named: Vec<(i64, Omission)>,
    /// When the job's last step was stored (database clock).
    #[serde(skip)]
    pub stored_at: DateTime<Utc>,
}

impl Job {
    /// Creates a job that selects all events of a handler since a given time.
    pub fn new(handler: &str, since: DateTime<Utc>, by: &str) -> Self {
        let id = MessageId::new().to_string();
        Self { id, handler: handler.to_owned(), since, by: by.to_owned(), ..Self::default() }
    }

    /// Whether the job leaves out some events of the kinds that it selects, so that a delivery doesn't show whether it is selected.
    pub fn is_limited(&self) -> bool {
        self.until.is_some() || self.only_unhandled
    }

    /// Whether the job can select some events of an ordering key, and leave out later ones.
    pub fn is_partial(&self) -> bool {
        self.is_limited() || self.event.is_some() || self.header.is_some()
    }

    /// Whether the job selects each event with this name and these headers, from its start time on.
    pub(crate) fn selects(&self, event: &str, headers: &BTreeMap<String, String>) -> bool {
        !self.is_limited()
            && self.event.as_ref().is_none_or(|own| own == event)
            && self.header.as_ref().is_none_or(|header| header.matches(headers))
    }

    /// Whether the handler mustn't get this event yet, because the job may still queue older events of its key.
    pub(crate) fn holds(&self, event: &Envelope) -> bool {
        let is_left = |key: &String| self.busy_keys.as_ref().is_none_or(|keys| keys.contains_key(key));
        event.ordering_key.as_ref().is_some_and(is_left) && self.selects(&event.event_type, &event.headers)
    }

    /// Whether the job [holds](Self::holds) every ordered event with this name.
    pub(crate) fn holds_all(&self, event: &str) -> bool {
        self.busy_keys.is_none() && self.selects(event, &BTreeMap::new())
    }
}

/// The reason why a catch-up omits an event that is still stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Omission {
    /// An operator skipped the event before the handler processed it.
    Skipped,
    /// The event's `give_up_after` expired before the handler processed it.
    TooLate,
    /// The event is or was a dead letter that later events of its ordering key may have overtaken. The later events may
    /// be purged or precede the requested period, so the handler could receive this stale event last.
    Overtaken,
    /// The event is a dead letter that the handler hasn't processed. Only a replay delivers it.
    Dead,
    /// The event was due before the handler was subscribed, and was finished afterwards or is still claimed. It isn't recorded
    /// whether the handler gets it, or a relay without the handler had already claimed it.
    Unrecorded,
}

impl Omission {
    /// Returns the reason as text: `skipped`, `too-late`, `overtaken`, `dead` or `unrecorded`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::TooLate => "too-late",
            Self::Overtaken => "overtaken",
            Self::Dead => "dead",
            Self::Unrecorded => "unrecorded",
        }
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
