//! Clocks, and arithmetic with their times.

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

/// Returns the time of the test clock, if a `TestRelay` of this runtime has put it forward. Stores then use it instead of the
/// database's clock. Without the feature `testing`, it is always `None`.
#[inline]
pub fn test_time() -> Option<DateTime<Utc>> {
    #[cfg(feature = "testing")]
    return crate::test_clock::TestClock::time_if_moved();
    #[cfg(not(feature = "testing"))]
    None
}

/// Reads the application's clock, which a test can put forward.
pub(crate) fn wall_time() -> DateTime<Utc> {
    test_time().unwrap_or_else(Utc::now)
}

/// Reads the monotonic clock for leases and deadlines. It is tokio's, so tests can pause it.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
