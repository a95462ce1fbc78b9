//! The declaration of a recurring event.

use crate::{
    event::{EventError, EventInfo, MessageId},
    panics::catch_panic,
    raise::Envelope,
    risk::SetupRisk,
};
use chrono::{DateTime, Utc};
use std::{fmt, sync::Arc, time::Duration};

/// The header that carries the schedule's name in each occurrence of a recurring event.
pub(crate) const SCHEDULE_HEADER: &str = "outbox-schedule";

type Build = dyn Fn(MessageId, DateTime<Utc>) -> Result<Envelope, EventError> + Send + Sync;

/// The times of a schedule. Only the implementation needs the feature `cron`.
pub(crate) trait Timetable: Send + Sync {
    /// Returns the first occurrence after a time.
    fn next_after(&self, time: DateTime<Utc>) -> Option<DateTime<Utc>>;

    /// Returns the last occurrence at or before a time.
    fn last_until(&self, time: DateTime<Utc>) -> Option<DateTime<Utc>>;

    /// Returns the expression and the zone.
    fn declaration(&self) -> String;

    /// Whether the zone has ever changed its offset, unlike UTC.
    fn has_rules(&self) -> bool;

    /// Whether two occurrences can be less than an hour apart.
    fn is_frequent(&self) -> bool;

    /// Describes each part of the expression that other schedulers read differently, with the spelling to use instead.
    fn ambiguities(&self) -> Vec<(String, String)>;

    /// Logs the schedule in words with its next time.
    fn log(&self, schedule: &str, now: DateTime<Utc>);
}

/// A recurring event.
pub(crate) struct Recurring {
    pub(crate) name: String,
    pub(super) event: EventInfo,
    pub(crate) timetable: Arc<dyn Timetable>,
    pub(crate) give_up_after: Option<Duration>,
    /// Whether an occurrence is stored while the one before it is unfinished.
    pub(crate) may_overlap: bool,
    /// Whether missed occurrences are made up, if the application has chosen.
    pub(super) makes_up: Option<bool>,
    pub(super) build: Box<Build>,
}

/// The message id of a schedule's occurrence. Later builds find stored occurrences by this id, so its derivation must
/// never change.
pub(crate) fn occurrence_id(schedule: &str, at: DateTime<Utc>) -> MessageId {
    MessageId::from_name(&format!("{SCHEDULE_HEADER} {schedule} {}", at.timestamp()))
}

impl Recurring {
    /// Whether occurrences that no relay has stored in time are stored later.
    pub(crate) fn makes_up(&self) -> bool {
        self.makes_up.unwrap_or_else(|| self.may_overlap && !self.timetable.is_frequent())
    }

    pub(crate) fn risks(&self) -> impl Iterator<Item = SetupRisk> {
        self.timetable
            .ambiguities()
            .into_iter()
            .map(|(problem, fix)| SetupRisk::new("cron-ambiguous", &self.name, problem, fix))
    }

    pub(crate) fn message_id(&self, at: DateTime<Utc>) -> MessageId {
        occurrence_id(&self.name, at)
    }

    /// Builds the event for the occurrence at `at` with the application's function. A panic becomes an error.
    pub(crate) fn occurrence(&self, at: DateTime<Utc>) -> Result<Envelope, String> {
        match catch_panic(|| (self.build)(self.message_id(at), at)) {
            Ok(Ok(mut envelope)) => {
                // It is built one period ahead, but it occurs when it is due.
                envelope.occurred_at = at;
                Ok(envelope.with_header(SCHEDULE_HEADER, &self.name))
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(text) => Err(format!("its function has panicked: {}", text.unwrap_or_default())),
        }
    }
}

impl fmt::Debug for Recurring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
