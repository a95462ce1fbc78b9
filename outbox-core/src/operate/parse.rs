//! Parses operator input for the command line and the console.

use super::ListFilter;
use crate::event::EventName;
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Utc};
use std::time::Duration;
use uuid::Uuid;

/// The longest accepted time span. A longer span is a mistake, and could overflow when subtracted from a date.
const MAX_SPAN: Duration = Duration::from_hours(24 * 365 * 1_000);

/// The error message for an invalid time span. It completes a sentence that begins with the name of the argument.
pub const SPAN_HINT: &str = "must be a number and a unit, such as 90s, 15 min, 1h30m or 7d";

/// The error message for an invalid time. It completes a sentence that begins with the name of the argument.
pub const TIME_HINT: &str = "must be a time such as 2026-12-01, 2026-12-01 08:00 (both UTC), 2026-12-01T08:00:00+01:00, or 2h for two hours \
     ago; a date that doesn't begin with a year of four digits is ambiguous, and so is the name of a zone";

/// Removes surrounding quotes from a pasted value, and collapses its white space to single spaces.
fn normalize(text: &str) -> String {
    let words: Vec<_> = text.trim().trim_matches(['"', '\'']).split_whitespace().collect();
    words.join(" ")
}

/// Parses numbers with units: `90s`, `3 min`, `1h30m` or `7 days`. Returns `None` for more than 1,000 years.
pub fn parse_span(text: &str) -> Option<Duration> {
    let text = normalize(text);
    // humantime would read `15M` as months, and `1 2h` as 12 hours.
    let has_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") && !text.contains('H');
    let has_gap = text.as_bytes().windows(3).any(|part| matches!(part, [b'0'..=b'9', b' ', b'0'..=b'9']));
    let text = text.to_lowercase();
    let span = humantime::parse_duration(text.trim_start_matches('+').trim_end_matches(" ago")).ok();
    span.filter(|span| *span <= MAX_SPAN && !has_months && !has_gap)
}

/// Parses a year-first date with an optional time and UTC offset, or a time span before `now`. A time without a date,
/// as the console shows it, means its most recent occurrence in UTC.
pub fn parse_time(text: &str, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    let text = normalize(text);
    // A bare number could be a timestamp, and `+2h` looks like the future.
    if let Some(span) = parse_span(&text)
        && text != "0"
        && !text.starts_with('+')
    {
        return now.checked_sub_signed(TimeDelta::from_std(span).ok()?);
    }
    let text = text
        .to_uppercase()
        .replacen('/', "-", if text.get(4..5) == Some("/") { 2 } else { 0 })
        .replace(',', ".");
    let text = ["UTC", "GMT"].iter().find_map(|zone| text.strip_suffix(zone)).unwrap_or(&text).trim_end();
    if text == "NOW" {
        return Some(now);
    }
    if let Ok(clock) = NaiveTime::parse_from_str(text, "%H:%M:%S") {
        let today = now.date_naive().and_time(clock).and_utc();
        return today.checked_sub_signed(TimeDelta::days((today > now).into()));
    }
    // chrono would read `01-12-26` as a day in the year 1.
    text.split_once('-').filter(|(year, _)| year.len() == 4)?;
    let text = text.replace('T', " ");
    let zoned =
        |clock| DateTime::parse_from_str(&text, &format!("%Y-%m-%d {clock} %#z")).map(|time| time.to_utc());
    let in_utc =
        |clock| NaiveDateTime::parse_from_str(&text, &format!("%Y-%m-%d {clock}")).map(|time| time.and_utc());
    let time =
        ["%H:%M:%S%.f", "%H:%M"].into_iter().find_map(|clock| zoned(clock).or_else(|_| in_utc(clock)).ok());
    time.or_else(|| {
        Some(NaiveDate::parse_from_str(&text, "%Y-%m-%d").ok()?.and_time(NaiveTime::MIN).and_utc())
    })
}

/// Parses an inclusive upper bound like [`parse_time`], and extends it to the end of the given day or second. The tools
/// print times without fractions of seconds.
pub fn parse_until(text: &str, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    let start = parse_time(text, now)?;
    let length = if text.contains(':') { TimeDelta::seconds(1) } else { TimeDelta::days(1) };
    let is_whole =
        start.timestamp_subsec_nanos() == 0 && parse_span(text).is_none() && !text.contains(['.', ',']);
    Some(if is_whole { start + length - TimeDelta::microseconds(1) } else { start })
}

/// Converts a keyword, such as an error class, to its stored form: `Lease expired` becomes `lease-expired`.
pub fn stored_word(text: &str) -> String {
    normalize(text).to_lowercase().replace([' ', '_'], "-")
}

/// Parses an event name with an optional version: `orders.order-placed.v2`, or `orders.order-placed v2` as in the
/// console.
pub fn parse_event(text: &str) -> (String, Option<u16>) {
    let spaced = || text.trim().rsplit_once(" v").map(|(name, version)| format!("{name}.v{version}"));
    match text.trim().parse::<EventName>().or_else(|_| spaced().unwrap_or_default().parse()) {
        Ok(event) => (event.name.into_owned(), Some(event.version)),
        Err(_) => (text.trim().to_owned(), None),
    }
}

impl ListFilter {
    /// Sets a condition that an operator has written. Its name is that of the command line's flag: `event`, `handler`, `class`,
    /// `error`, `key`, `aggregate`, `message`, `correlation`, `header`, `claimed-by`, `older-than`, `newer-than` or `failing-for`.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// use outbox_seaorm::operate::ListFilter;
    ///
    /// let mut filter = ListFilter::default();
    /// filter.set("aggregate", "order/7")?;
    /// assert_eq!(filter.aggregate_id.as_deref(), Some("7"));
    /// # Ok::<_, &str>(())
    /// ```
    ///
    /// # Errors
    ///
    /// What is wrong; completes a sentence that begins with the name.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let text = Some(value.to_owned());
        let span = || parse_span(value).ok_or(SPAN_HINT);
        match name {
            "event" | "handler" if value.contains('*') => return Err("must be a whole name, without *"),
            "event" => {
                let (name, version) = parse_event(value);
                self.event_type = Some(name);
                self.event_version = version;
            }
            "class" => self.class = Some(stored_word(value).parse().map_err(|_| "must be an error class")?),
            "handler" => self.handler = text,
            "error" if value.trim().is_empty() => {
                return Err("must not be empty, which would match every error");
            }
            "error" => self.error = text,
            "key" => self.ordering_key = text,
            "aggregate" => {
                let (kind, id) = value.split_once('/').map_or((value, None), |(kind, id)| (kind, Some(id)));
                if kind.is_empty() || id == Some("") {
                    return Err("must be a type, such as order, or a type and an id, such as order/7");
                }
                self.aggregate_type = Some(kind.to_owned());
                self.aggregate_id = id.map(str::to_owned);
            }
            "message" => {
                self.message_id =
                    Some(normalize(value).parse::<Uuid>().map_err(|_| "must be a UUID")?.into());
            }
            "correlation" => self.correlation_id = text,
            "header" => self.header = Some(value.parse()?),
            "claimed-by" => self.claimed_by = text,
            "older-than" => self.older_than = Some(span()?),
            "newer-than" => self.newer_than = Some(span()?),
            "failing-for" => self.failing_for = Some(span()?),
            _ => return Err("is not a filter"),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::ErrorClass;

    #[test]
    fn a_time_span_needs_a_number_and_a_unit() {
        let spans = [
            ("0s", 0),
            ("90s", 90),
            ("15m", 900),
            ("2h", 7_200),
            ("7d", 604_800),
            ("3 min", 180),
            ("1h30m", 5_400),
            ("1 h 12 min", 4_320),
            ("1.5h", 5_400),
            ("2H", 7_200),
            (" 7\u{a0}Days ago", 604_800),
            ("2w", 1_209_600),
            ("+5m", 300),
            ("1H30M", 5_400),
        ];
        for (text, seconds) in spans {
            assert_eq!(parse_span(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_span("365000d"), Some(MAX_SPAN));
        for text in [
            "",
            "7",
            "d",
            "-1d",
            "1,5h",
            "1 2h",
            "1h30",
            "15M",
            "7é",
            "365001d",
            "99999999d",
            "99999999999999999999s",
        ] {
            assert_eq!(parse_span(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_time_has_a_zone_or_the_form_of_the_tables_or_is_relative() {
        let now = DateTime::UNIX_EPOCH + TimeDelta::days(20_000);
        let expected = Some(now - TimeDelta::hours(2));
        for text in [
            "2024-10-03T22:00:00Z",
            "2024-10-03T23:00:00+01:00",
            "2024-10-03 22:00:00",
            "2h",
            "2 h ago",
            "2024-10-03 22:00",
            "2024-10-03t22:00z",
            "2024-10-03 22:00:00.000000",
            "2024-10-03 22:00:00+00",
            "2024-10-04 03:30:00.000 +0530",
            "2024-10-03 17:00:00-05",
            "2024-10-03 22:00:00 UTC",
            "2024-10-03 22:00:00 +0000 UTC",
            "'2024/10/03 22:00:00,000'",
            "22:00:00",
        ] {
            assert_eq!(parse_time(text, now), expected, "{text}");
        }
        assert_eq!(parse_time("2024-10-04", now), Some(now));
        assert_eq!(parse_time("2024-10-04 00:00:00.25", now), Some(now + TimeDelta::milliseconds(250)));
        for text in [
            "",
            "0",
            "08:00",
            "99999999d",
            "01-12-26 08:00:00",
            "01-12-26",
            "01/12/2026",
            "1.12.2026",
            "2024-02-30",
            "2024-10-03 22:00 CST",
            "2024-10-03 10:00 PM",
            "1727992800",
            "+2h",
            "2024-10-03 08:00/09:00",
        ] {
            assert_eq!(parse_time(text, now), None, "{text:?}");
        }
        assert_eq!(parse_time("365000d", DateTime::<Utc>::MIN_UTC), None);
    }

    #[test]
    fn conditions_are_set_by_the_names_of_the_flags() {
        let mut filter = ListFilter::default();
        for (name, value) in [
            ("event", "orders.order-placed.v2"),
            ("event", "orders.order-placed v2"),
            ("class", "TIMEOUT"),
            ("aggregate", "order/7/b"),
            ("newer-than", "1h"),
        ] {
            assert_eq!(filter.set(name, value), Ok(()), "{name}");
        }
        let expected = ListFilter {
            event_type: Some("orders.order-placed".to_owned()),
            event_version: Some(2),
            class: Some(ErrorClass::Timeout),
            aggregate_type: Some("order".to_owned()),
            aggregate_id: Some("7/b".to_owned()),
            newer_than: Some(Duration::from_hours(1)),
            ..ListFilter::default()
        };
        assert_eq!(filter, expected);
        for (name, value) in [
            ("class", "timeuot"),
            ("event", "orders.*"),
            ("aggregate", "order/"),
            ("aggregate", "/7"),
            ("message", "7"),
            ("older-than", "7"),
            ("relay", "one"),
        ] {
            assert!(filter.set(name, value).is_err(), "{name} {value}");
        }
        assert_eq!(filter, expected, "a refused value changes nothing");
    }
}
