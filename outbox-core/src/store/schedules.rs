//! The cursors of recurring events. A cursor names the last stored occurrence and outlives its row, so each occurrence is stored once
//! with any retention.

use crate::{event::MessageId, raise::Envelope, row::OutboxRow};
use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cursor of each schedule, by name. A cursor is JSON that only the relay interprets.
pub type ScheduleCursors = BTreeMap<String, String>;

/// The stored state of a schedule.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The time of the last stored occurrence.
    pub(crate) due: DateTime<Utc>,
    /// The time up to which all occurrences were stored or skipped. They aren't stored again, even if the clock is set
    /// back.
    pub(crate) after: DateTime<Utc>,
    /// The relay that stored the occurrence.
    pub(crate) relay: String,
    /// The expression and the zone that this relay had. Some stored cursors lack them.
    #[serde(default)]
    pub(crate) declaration: Option<String>,
    /// The occurrences that were recently dropped, for the doctor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dropped: Option<DroppedOccurrences>,
}

/// Missed occurrences that weren't made up, because there were more than [`LIMIT`](Self::LIMIT).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DroppedOccurrences {
    pub(crate) first: DateTime<Utc>,
    pub(crate) last: DateTime<Utc>,
    /// Their number. From [`MAX_COUNTED`](Self::MAX_COUNTED) on, it is a lower bound.
    pub(crate) count: usize,
    /// When the last of them was dropped.
    pub(crate) at: DateTime<Utc>,
}

impl DroppedOccurrences {
    /// The most missed occurrences that a schedule makes up for.
    pub(crate) const LIMIT: usize = 100;

    /// The most skipped occurrences that are counted at a time.
    pub(crate) const MAX_COUNTED: usize = 1_000;

    /// Whether they are still kept and reported, which they are for a week.
    pub(crate) fn is_recent(&self, now: DateTime<Utc>) -> bool {
        now - self.at < TimeDelta::days(7)
    }

    /// Adds occurrences that were dropped later.
    pub(crate) fn and(self, later: Self) -> Self {
        Self { first: self.first, count: self.count.saturating_add(later.count), ..later }
    }
}

/// A request to advance the cursor of a recurring event and store its next occurrence.
#[derive(Clone, Copy, Debug)]
pub struct ScheduleAdvance<'a> {
    /// The name of the schedule.
    pub name: &'a str,
    /// The expected cursor, as the store has returned it. `None` for a new schedule.
    pub from: Option<&'a str>,
    /// The schedule's new position, as JSON that only the relay interprets.
    pub to: &'a str,
    /// The id of an outdated occurrence of the recurring event. It is deleted if it is pending and was never claimed.
    pub replaces: Option<MessageId>,
    /// The id of the previous occurrence, if it must have finished. While it has an unfinished row in the outbox or in the
    /// deliveries, the store changes nothing.
    pub follows: Option<MessageId>,
    /// The next occurrence of the recurring event. It has no ordering key, and isn't stored if its id already exists.
    pub event: &'a Envelope,
}

impl ScheduleAdvance<'_> {
    /// Whether `row` is the outdated occurrence of the recurring event that `replaces` names, and may be deleted.
    pub fn deletes(&self, row: &OutboxRow) -> bool {
        self.replaces == Some(row.envelope.message_id) && row.claims == 0 && row.finished_at.is_none()
    }
}
