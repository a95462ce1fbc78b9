//! Lets a series of purges pass old rows that must stay only once.

use super::{Purge, delivery::Table};
use crate::clock::before;
use chrono::{DateTime, TimeDelta, Utc};
use std::time::Duration;

/// How long a cursor is used. A row that it has passed can become deletable, such as the history of a dead letter that is resolved.
const LIFETIME: TimeDelta = TimeDelta::hours(1);

/// How far a cursor stays behind the retention. With a very short one, a row can be old before it is committed.
const COMMIT_MARGIN: Duration = Duration::from_mins(1);

/// One of the tables that a purge reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgePart {
    /// The events or the deliveries, or what the purge's target keeps for them.
    Of(Table),
    /// The records of calls.
    Effects,
    /// The records of received events.
    Inbox,
}

impl PurgePart {
    fn index(self) -> usize {
        match self {
            Self::Of(table) => table as usize,
            Self::Effects => 2,
            Self::Inbox => 3,
        }
    }
}

/// The times before which earlier purges of one target have kept all rows. It starts over every hour.
#[derive(Clone, Copy, Debug, Default)]
pub struct PurgeCursor {
    started_at: DateTime<Utc>,
    /// The latest time to which the running purge can advance.
    end: DateTime<Utc>,
    positions: [DateTime<Utc>; 4],
}

impl PurgeCursor {
    /// Prepares the cursor for a purge. `now` is the database's time.
    pub fn begin(&mut self, purge: &Purge, now: DateTime<Utc>) {
        if !(TimeDelta::zero()..LIFETIME).contains(&(now - self.started_at)) {
            *self = Self { started_at: now, ..Self::default() };
        }
        self.end = before(now, purge.older_than.saturating_add(COMMIT_MARGIN));
    }

    /// Returns the earliest time that a purge has to read.
    pub fn position(&self, part: PurgePart) -> DateTime<Utc> {
        self.positions[part.index()]
    }

    /// Moves past a batch that was deleted. `times` are those of the rows that a query with this `limit` has found.
    pub fn advance(&mut self, part: PurgePart, times: &[DateTime<Utc>], limit: u32) {
        let reached = if times.len() < limit as usize { Some(&self.end) } else { times.iter().max() };
        if let Some(reached) = reached.copied() {
            self.positions[part.index()] = self.position(part).max(reached.min(self.end));
        }
    }
}
