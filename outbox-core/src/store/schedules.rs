//! The cursors of recurring events. A cursor names the last stored occurrence and outlives its row, so each occurrence is stored once
//! with any retention.

use crate::{event::MessageId, raise::Envelope, row::OutboxRow};
use chrono::{DateTime, Utc};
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
