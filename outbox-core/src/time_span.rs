//! Formats durations, in forms that [`parse_span`](crate::operate::parse_span) reads back.
//!
//! `humantime` can't do this: it prints every unit, and 90 days as `2months 29days 2h 52m 48s`.

use serde::Serializer;
use std::time::Duration;

/// The setting for an optional duration without a value. TOML and the environment have no null.
pub(crate) const FOREVER: &str = "forever";

/// Formats a measured duration with one or two units, rounded down: `40 s`, `1 h 12 min`.
pub fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    let two = |first: String, n: u64, unit: &str| if n == 0 { first } else { format!("{first} {n} {unit}") };
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_600 => format!("{minutes} min"),
        3_600..86_400 => two(format!("{hours} h"), minutes, "min"),
        _ => two(format!("{days} d"), hours, "h"),
    }
}

/// Formats a setting or an argument as one word, in the largest unit that loses nothing: `7d`, `36h`.
pub fn exact_span(duration: Duration) -> String {
    const SECOND: u128 = 1_000_000_000;
    const UNITS: [(u128, &str); 5] =
        [(86_400 * SECOND, "d"), (3_600 * SECOND, "h"), (60 * SECOND, "m"), (SECOND, "s"), (1_000_000, "ms")];
    let nanos = duration.as_nanos();
    let (size, unit) = UNITS.into_iter().find(|(size, _)| nanos.is_multiple_of(*size)).unwrap_or((1, "ns"));
    format!("{}{unit}", nanos / size)
}

/// Writes a setting that is a `Duration` or an `Option<Duration>`.
pub(crate) fn serialize<T, S>(duration: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Copy + Into<Option<Duration>>,
    S: Serializer,
{
    serializer.serialize_str(&(*duration).into().map_or_else(|| FOREVER.to_owned(), exact_span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_rounded_down_and_an_exact_one_loses_nothing() {
        let spans = [0, 59, 60, 3_599, 3_600, 4_320, 86_400, 90_000].map(|s| span(Duration::from_secs(s)));
        assert_eq!(spans, ["0 s", "59 s", "1 min", "59 min", "1 h", "1 h 12 min", "1 d", "1 d 1 h"]);
        let exact = [1_500, 90_000, 129_600_000, 604_800_000].map(|ms| exact_span(Duration::from_millis(ms)));
        assert_eq!(exact, ["1500ms", "90s", "36h", "7d"]);
    }
}
