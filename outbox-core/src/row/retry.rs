//! Retries of failed rows.

use crate::time_span;
use serde::Serialize;
use std::time::Duration;

/// Longest delay that a handler can request with `retry_after`.
const MAX_REQUESTED_DELAY: Duration = Duration::from_hours(24);

/// Bounded exponential backoff with jitter.
///
/// After attempt *n* a row waits between ¾ *d* and *d*, where *d* = `base` · 2ⁿ⁻¹, but at most `cap`. The jitter keeps
/// rows that failed together from being retried together. Defaults: 100 attempts, base 1 s, cap 1 h. The last attempt
/// is then made more than three days after the first. Events that have failed for ten minutes are reported as
/// [failing](crate::operate::EventSignals::failing), so that an error doesn't stay unseen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct RetryPolicy {
    /// Maximum number of attempts; at least 1. After the last one, the row is a dead letter.
    pub max_attempts: u32,
    /// The upper bound of the first retry delay; at most `cap`. Later delays double this value, so it can be zero only
    /// if `cap` is zero.
    #[serde(serialize_with = "time_span::serialize")]
    pub base: Duration,
    /// The upper bound of the backoff. A delay that a handler requests can be longer.
    #[serde(serialize_with = "time_span::serialize")]
    pub cap: Duration,
    /// A placeholder for settings of later versions. Fill it with `..RetryPolicy::default()`.
    #[doc(hidden)]
    #[serde(skip)]
    pub more: (),
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self { max_attempts: 100, base: Duration::from_secs(1), cap: Duration::from_hours(1), more: () }
    }
}

impl RetryPolicy {
    /// Returns the delay after a number of attempts. `chance` is a random number between 0 and 1 that sets the jitter.
    pub fn delay(&self, attempts: u32, chance: f64) -> Duration {
        let doublings = attempts.saturating_sub(1).min(63);
        let factor = u32::try_from(1_u64 << doublings).unwrap_or(u32::MAX);
        let bound = self.base.saturating_mul(factor).min(self.cap);
        bound.mul_f64(0.75 + 0.25 * chance.clamp(0.0, 1.0))
    }

    /// Validates the policy, and returns a message for each violated limit.
    pub(crate) fn problems(&self) -> Vec<String> {
        let attempts = self.max_attempts;
        let cap = self.cap;
        let longest = Duration::from_hours(30 * 24);
        let attempts = (!(1..=1_000_000).contains(&attempts))
            .then(|| format!("max_attempts must be 1 to 1000000, it is {attempts}"));
        let too_long = (cap > longest).then(|| format!("cap must be at most 30 days, it is {cap:?}"));
        let base = (self.base > cap)
            .then(|| format!("base ({:?}) must be at most cap ({cap:?}), the longest delay", self.base));
        let zero = (self.base.is_zero() && !cap.is_zero())
            .then(|| "base must be more than zero, because each delay doubles the one before".to_owned());
        attempts.into_iter().chain(too_long).chain(base).chain(zero).collect()
    }

    /// Returns the delay that the handler requested, at most one day, or else [`delay`](Self::delay).
    pub fn delay_or(&self, requested: Option<Duration>, attempts: u32, chance: f64) -> Duration {
        requested.map_or_else(|| self.delay(attempts, chance), |delay| delay.min(MAX_REQUESTED_DELAY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: RetryPolicy =
        RetryPolicy { max_attempts: 5, base: Duration::from_secs(1), cap: Duration::from_mins(1), more: () };

    #[test]
    fn doubles_until_the_cap() {
        let delays = [1, 2, 3, 7].map(|attempts| POLICY.delay(attempts, 1.0).as_secs());
        assert_eq!(delays, [1, 2, 4, 60]);
    }

    #[test]
    fn the_default_attempts_last_three_days() {
        let policy = RetryPolicy::default();
        for chance in [0.0, 1.0] {
            let delays = (1..policy.max_attempts).map(|attempts| policy.delay(attempts, chance));
            let hours = delays.sum::<Duration>().as_secs() / 3_600;
            assert!((66..=90).contains(&hours), "{hours}");
        }
    }

    #[test]
    fn delays_are_bounded_and_random_at_any_attempt_number() {
        for attempts in [0, 8, 31, 32, 33, 64, 65, i32::MAX as u32, u32::MAX] {
            assert!(POLICY.delay(attempts, 1.0) <= POLICY.cap);
            assert!(POLICY.delay(attempts, 0.0) < POLICY.delay(attempts, 1.0));
        }
        let endless = RetryPolicy { base: Duration::MAX, cap: Duration::MAX, ..POLICY };
        assert!(endless.delay(u32::MAX, 0.3) > Duration::ZERO);
    }

    #[test]
    fn the_first_delay_is_not_longer_than_the_longest() {
        assert!(POLICY.problems().is_empty());
        let policy = RetryPolicy { base: Duration::from_mins(2), ..POLICY };
        assert_eq!(policy.problems(), ["base (120s) must be at most cap (60s), the longest delay"]);
    }

    #[test]
    fn a_handler_can_request_at_most_a_day() {
        assert_eq!(POLICY.delay_or(Some(Duration::from_secs(7)), 1, 0.0), Duration::from_secs(7));
        assert_eq!(POLICY.delay_or(Some(Duration::MAX), 1, 0.0), MAX_REQUESTED_DELAY);
    }
}
