//! Why and how long a row waits without using an attempt.
//!
//! The wait is only a fallback. When the handler can be called again, the relay makes all its rows due with
//! `OutboxStore::retry_failing`.

use crate::{
    row::{ErrorClass, Failure},
    tuning::{COMEBACK_INTERVAL, DESTINATION_WAIT, LINGER, MAX_WAIT, PAUSED_WAIT},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// The reason why a handler can't get a row now.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait<'a> {
    /// An operator has paused the handler.
    Paused,
    /// Its circuit is open, and the next probe is due after this time.
    Circuit { handler: &'a str, error: &'a str, probe: Duration },
    /// It works, but the destination of this event is missing. The wait doubles with each claim of the row.
    Destination { error: &'a str, claims: i64 },
    /// Its tenant is down or slow. So many tenants have rows that wait.
    Tenant { text: &'a str, shortest: Duration, tenants: u32 },
    /// The relay had no free slot or permit, or has stopped. Any relay can call the handler now.
    Slot,
}

impl Wait<'_> {
    /// The result of a row, with its shortest wait.
    pub(crate) fn failure(self) -> Failure {
        let (class, text, wait) = match self {
            Self::Paused => (ErrorClass::Paused, "not called: an operator paused it".to_owned(), PAUSED_WAIT),
            Self::Circuit { handler, error, probe } => (
                ErrorClass::Unavailable,
                format!(
                    "{error} (not called for this event: {handler} failed for others, and is tried with one at a time)"
                ),
                probe,
            ),
            Self::Destination { error, claims } => {
                let doubled = Duration::from_secs(1 << (claims - 1).clamp(0, 8));
                (ErrorClass::Unavailable, error.to_owned(), doubled.min(DESTINATION_WAIT))
            }
            Self::Tenant { text, shortest, .. } => (ErrorClass::Unavailable, text.to_owned(), shortest),
            Self::Slot => (
                ErrorClass::Unavailable,
                "not called: the relay was too busy, or it stopped before".to_owned(),
                Duration::ZERO,
            ),
        };
        let only_this_event = matches!(self, Self::Destination { .. } | Self::Tenant { .. });
        Failure { retry_after: Some(wait), only_this_event, ..Failure::new(class, &text) }
    }
}

/// Spreads the waiting rows of one handler over time.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// When the last row of each group is due. Events without a destination have a group for each shortest wait, so that old
    /// ones don't delay new ones. All others are in `None`.
    until: BTreeMap<Option<Duration>, Instant>,
    logged_at: Option<Instant>,
    retried_at: Option<Instant>,
}

impl Waits {
    /// Returns the result of a row that waits. Rows come back in a random order, so that probes find one that can succeed, even
    /// if many others always fail.
    pub(super) fn add(&mut self, wait: Wait<'_>) -> Failure {
        let (failure, now) = (wait.failure(), Instant::now());
        let shortest = failure.retry_after.unwrap_or_default();
        let (group, interval) = match wait {
            // Each of these asks the broker, and one that succeeds is enough to make the others due.
            Wait::Destination { .. } => (Some(shortest), COMEBACK_INTERVAL * 10),
            Wait::Tenant { tenants, .. } => (None, COMEBACK_INTERVAL * tenants),
            _ => (None, COMEBACK_INTERVAL),
        };
        let last = self.until.get(&group).map_or(now, |last| *last + interval);
        let last = last.min(now + MAX_WAIT).max(now + 2 * shortest);
        self.until.insert(group, last);
        let wait = shortest + last.saturating_duration_since(now + shortest).mul_f64(fastrand::f64());
        Failure { retry_after: Some(wait), ..failure }
    }

    /// Whether to log that an event has no destination.
    pub(super) fn is_news(&mut self) -> bool {
        once_per(LINGER, &mut self.logged_at)
    }

    /// Whether to make the events without a destination due, because one that was claimed again has succeeded.
    pub(super) fn has_destination(&mut self, claims: i64) -> bool {
        let mut waiting = self.until.iter().filter(|(_, until)| **until > Instant::now());
        claims > 1
            && waiting.any(|(group, _)| group.is_some())
            && once_per(DESTINATION_WAIT, &mut self.retried_at)
    }

    /// The rows were made due.
    pub(super) fn clear(&mut self) {
        self.until.clear();
    }
}

/// Returns true once per interval.
fn once_per(interval: Duration, last: &mut Option<Instant>) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
