//! The rate limit of a handler, as a token bucket that all relays share. The store persists the time of the last permit taken.

use crate::tuning::{RATE_SLACK, RATE_SLACK_DIVISOR};
use chrono::{DateTime, Utc};
use std::time::Duration;

/// The rate limit of a handler. Permits accrue at even intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    interval: Duration,
    /// The burst allowance: how long unused permits stay available, so that a slightly late relay loses none.
    slack: Duration,
}

impl Rate {
    /// Creates a limit of `calls` calls in each period `per`.
    pub fn new(calls: u32, per: Duration) -> Self {
        let interval = (per / calls.max(1)).max(Duration::from_nanos(1));
        Self { interval, slack: (per / RATE_SLACK_DIVISOR).max(RATE_SLACK) }
    }
}

/// A request for permits to call a rate-limited handler.
#[derive(Clone, Copy, Debug)]
pub struct PermitRequest<'a> {
    /// The id of the handler. A renamed handler uses its original id.
    pub handler: &'a str,
    /// The handler's rate limit, as configured in the requesting relay.
    pub rate: Rate,
    /// Maximum number of permits to take, one for each handler call. With 0, the store writes nothing.
    pub wanted: u32,
}

/// The answer to a [`PermitRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permits {
    /// The number of permits granted.
    pub taken: u32,
    /// The number of permits that remain available.
    pub left: u32,
    /// The time until the next permit accrues.
    pub next: Duration,
}

impl PermitRequest<'_> {
    /// Computes the permits to grant, and the rate limiter's new state, a timestamp to store if any permits were taken.
    /// `last` is the stored timestamp, or 0. Both timestamps are nanoseconds since the Unix epoch.
    pub fn answer(&self, last: i64, now: DateTime<Utc>) -> (Permits, i64) {
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX / 4);
        let interval = nanos(self.rate.interval);
        let slack = nanos(self.rate.slack);
        let now = now.timestamp_nanos_opt().unwrap_or_default();
        // A time far ahead comes from a clock that was set back since.
        let last = if last > now.saturating_add(interval + slack) { now - interval } else { last };
        let last = last.max(now - interval - slack);
        let all = u32::try_from((now - last).max(0) / interval).unwrap_or(u32::MAX);
        let next = Duration::from_nanos((last + (i64::from(all) + 1) * interval - now).unsigned_abs());
        let taken = all.min(self.wanted);
        (Permits { taken, left: all - taken, next }, last + i64::from(taken) * interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes all available permits at each of `times`, in milliseconds, and returns the number granted each time.
    fn taken(rate: Rate, times: impl IntoIterator<Item = i64>) -> Vec<u32> {
        let request = PermitRequest { handler: "a.b", rate, wanted: u32::MAX };
        let mut last = 0;
        let take = |millis: i64| {
            let permits;
            (permits, last) =
                request.answer(last, DateTime::from_timestamp_millis(1_800_000_000_000 + millis).unwrap());
            permits.taken
        };
        times.into_iter().map(take).collect()
    }

    #[test]
    fn a_late_relay_loses_no_permit_and_an_idle_one_saves_few() {
        let rate = Rate::new(10, Duration::from_secs(1));
        assert_eq!(taken(rate, [0, 59, 60, 199, 259, 260, 60_000, 60_001]), [1, 0, 1, 1, 0, 1, 1, 0]);
        assert_eq!(taken(Rate::new(1_000, Duration::from_secs(1)), [0, 30, 5_000]), [41, 30, 41]);
    }

    #[test]
    fn a_clock_that_was_set_back_stops_no_calls() {
        let rate = Rate::new(10, Duration::from_secs(1));
        assert_eq!(taken(rate, [3_600_000, 0, 50, 100]), [1, 1, 0, 1]);
    }
}
