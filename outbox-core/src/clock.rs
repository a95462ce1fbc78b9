//! Clocks, and arithmetic with their times.

#[cfg(feature = "testing")]
use crate::test_clock::TestClock;
use chrono::{DateTime, TimeDelta, Utc};
use std::time::{Duration, Instant};

/// The longest duration that is added to or subtracted from a timestamp, so that the result can be stored.
const MAX_SPAN: Duration = Duration::from_hours(1_000 * 365 * 24);

/// Returns `at + span`, with `span` capped at 1,000 years.
pub fn after(at: DateTime<Utc>, span: Duration) -> DateTime<Utc> {
    at + TimeDelta::from_std(span.min(MAX_SPAN)).unwrap_or_default()
}

/// Returns `at - span`, with `span` capped at 1,000 years.
pub fn before(at: DateTime<Utc>, span: Duration) -> DateTime<Utc> {
    at - TimeDelta::from_std(span.min(MAX_SPAN)).unwrap_or_default()
}

/// Returns the time of this runtime's test clock, if stores must use it instead of the database's. Without the feature `testing`,
/// it is always `None`.
#[inline]
pub fn test_time() -> Option<DateTime<Utc>> {
    cfg_select! {
        feature = "testing" => TestClock::current().filter(|clock| clock.is_followed()).map(|clock| clock.now()),
        _ => None,
    }
}

/// Returns [`test_time`] only if it differs from real time. For new rows, whose times a restricted login may not set.
#[inline]
pub fn moved_test_time() -> Option<DateTime<Utc>> {
    cfg_select! {
        feature = "testing" => TestClock::current().filter(|clock| clock.is_moved()).map(|clock| clock.now()),
        _ => None,
    }
}

/// Reads the application's clock, which a test can put forward.
pub fn wall_time() -> DateTime<Utc> {
    moved_test_time().unwrap_or_else(Utc::now)
}

/// Reads the monotonic clock of circuits, which a test can put forward. No timer can wait for its times.
pub(crate) fn circuit_time() -> tokio::time::Instant {
    let ahead = cfg_select! {
        feature = "testing" => TestClock::current().and_then(|clock| clock.ahead().to_std().ok()),
        _ => None,
    };
    tokio::time::Instant::now() + ahead.unwrap_or_default()
}

/// Reads the monotonic clock for leases and deadlines. It is tokio's, so tests can pause it.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
