//! Parses the durations in attributes.

use std::time::Duration;

/// Parses numbers with units, such as `15m` or `1h30m`, into a number of `unit`. Returns `None` if there is a remainder.
pub(crate) fn parse_duration(text: &str, unit: Duration) -> Option<u64> {
    // humantime would read `15M` as months, and `1 2h` as 12 hours.
    let is_ambiguous = text.contains(|c: char| c == 'M' || c.is_whitespace());
    let nanos = humantime::parse_duration(text).ok().filter(|_| !is_ambiguous)?.as_nanos();
    u64::try_from(nanos / unit.as_nanos()).ok().filter(|_| nanos.is_multiple_of(unit.as_nanos()))
}
