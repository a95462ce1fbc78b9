//! The counts of one event in a snapshot.

use crate::{
    event::EventName,
    row::{ErrorClass, HandlerState, Progress},
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeMap, time::Duration};

/// The row counts of one event version, by state.
///
/// [`ready`](Self::ready) to [`expired`](Self::expired) don't overlap. Counting stops at
/// [`MAX_COUNTED`](Self::MAX_COUNTED) rows; [`is_complete`](Self::is_complete) is then false and the counts are too low.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventSignals {
    /// Stored name of the event.
    pub event_type: String,
    /// Version of the event.
    pub event_version: u16,
    /// Whether a running relay can process this event; if not, its rows wait. `None` if no relay is running.
    pub is_routable: Option<bool>,
    /// Rows that are due and wait for a relay.
    pub ready: u64,
    /// When the oldest ready row became due (database clock). Exact even if the counts are not.
    pub ready_since: Option<DateTime<Utc>>,
    /// Rows that are due but wait behind another row of their ordering key.
    pub blocked: u64,
    /// Rows that failed and will be retried later.
    pub retrying: u64,
    /// Rows that have not been tried and are due later.
    pub scheduled: u64,
    /// Rows claimed by a relay.
    pub claimed: u64,
    /// Claimed rows whose lease has expired; another relay recovers them.
    pub expired: u64,
    /// Whether the event's row counts are exact. `false` if counting stopped at its limit.
    pub is_complete: bool,
    /// When the oldest counted row was stored (database clock).
    pub oldest: Option<DateTime<Utc>>,
    /// Dead letters that are neither resolved nor replayed, by error class. Counting stops at
    /// [`MAX_COUNTED`](Self::MAX_COUNTED) for all events together.
    pub dead: BTreeMap<ErrorClass, u64>,
    /// For each handler, how many of those dead letters it has finished.
    pub(super) dead_but_done: BTreeMap<String, u64>,
    /// When the oldest dead letter died (database clock).
    pub dead_since: Option<DateTime<Utc>>,
    /// When the newest dead letter died (database clock).
    pub last_dead: Option<DateTime<Utc>>,
    /// Unfinished rows that have been failing for [`FAILING_AFTER`](Self::FAILING_AFTER) or longer. They are retried,
    /// but something probably needs to be fixed. Counted even if [`is_complete`](Self::is_complete) is false, up to
    /// [`MAX_COUNTED`](Self::MAX_COUNTED) for all events together.
    pub failing: u64,
    /// When the longest-failing row began to fail (database clock).
    pub failing_since: Option<DateTime<Utc>>,
}

impl EventSignals {
    /// Maximum number of unfinished rows that are counted for an event.
    pub const MAX_COUNTED: u32 = 10_000;

    /// Time after which a row counts as [`failing`](Self::failing).
    pub const FAILING_AFTER: Duration = Duration::from_mins(10);

    /// Creates the row counts of an event version, all zero.
    #[doc(hidden)]
    pub fn empty(event_type: String, event_version: u16, is_routable: Option<bool>) -> Self {
        Self {
            event_type,
            event_version,
            is_routable,
            ready: 0,
            ready_since: None,
            blocked: 0,
            retrying: 0,
            scheduled: 0,
            claimed: 0,
            expired: 0,
            is_complete: true,
            oldest: None,
            dead: BTreeMap::new(),
            dead_but_done: BTreeMap::new(),
            dead_since: None,
            last_dead: None,
            failing: 0,
            failing_since: None,
        }
    }

    /// Name and version of the event.
    pub fn event_name(&self) -> EventName {
        EventName::stored(self.event_type.clone(), self.event_version)
    }

    /// Number of unfinished rows.
    pub fn unfinished(&self) -> u64 {
        self.ready + self.blocked + self.retrying + self.scheduled + self.claimed + self.expired
    }

    /// Returns the number of unfinished rows, except those whose first attempt is scheduled for later.
    pub fn backlog(&self) -> u64 {
        self.unfinished() - self.scheduled
    }

    /// Returns the number of rows that wait because none of the running relays can process this event.
    pub fn unroutable(&self) -> u64 {
        if self.is_routable == Some(false) { self.unfinished() } else { 0 }
    }

    /// Merges in the counts and times of the same event from a handler's queue.
    pub(super) fn add(&mut self, other: &Self) {
        let earliest = |a: Option<DateTime<Utc>>, b| a.into_iter().chain(b).min();
        self.ready += other.ready;
        self.blocked += other.blocked;
        self.retrying += other.retrying;
        self.scheduled += other.scheduled;
        self.claimed += other.claimed;
        self.expired += other.expired;
        self.failing += other.failing;
        self.is_complete &= other.is_complete;
        self.ready_since = earliest(self.ready_since, other.ready_since);
        self.oldest = earliest(self.oldest, other.oldest);
        self.dead_since = earliest(self.dead_since, other.dead_since);
        self.failing_since = earliest(self.failing_since, other.failing_since);
        self.last_dead = self.last_dead.max(other.last_dead);
        other.dead.iter().for_each(|(class, rows)| *self.dead.entry(*class).or_default() += rows);
    }

    /// Counts dead letters that have the same error class and the same states of their handlers. For stores.
    #[doc(hidden)]
    pub fn add_dead(&mut self, class: ErrorClass, progress: &Progress, rows: u64) {
        *self.dead.entry(class).or_default() += rows;
        for (handler, _) in progress.iter().filter(|(_, state)| **state == HandlerState::Done) {
            *self.dead_but_done.entry(handler.clone()).or_default() += rows;
        }
    }

    /// Number of dead letters of all error classes.
    pub fn dead_letters(&self) -> u64 {
        self.dead.values().sum()
    }
}
