//! Parses what operators write. The command line and the console share it.

use super::ListFilter;
use crate::event::EventName;
use chrono::{DateTime, NaiveDateTime, TimeDelta, Utc};
use std::time::Duration;
use uuid::Uuid;

/// A longer time span is a mistake, and could be too long to subtract it from a date.
const LONGEST: Duration = Duration::from_hours(24 * 365 * 1_000);

/// Parses a number with a unit: `90s`, `15m`, `2h` or `7d`. Returns `None` for more than 1,000 years.
#[doc(hidden)]
pub fn parse_span(text: &str) -> Option<Duration> {
    let unit = match text.chars().last()? {
        's' => 1,
        'm' => 60,
        'h' => 3_600,
        'd' => 86_400,
        _ => return None,
    };
    let number: u64 = text[..text.len() - 1].parse().ok()?;
    number.checked_mul(unit).map(Duration::from_secs).filter(|span| *span <= LONGEST)
}

/// Parses a time with its zone, a time in UTC as tables show it, or how long ago it was: `2026-12-01T08:00:00Z`,
/// `2026-12-01 08:00:00` or `2h`.
#[doc(hidden)]
pub fn parse_time(text: &str, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
    if let Some(span) = parse_span(text) {
        return now.checked_sub_signed(TimeDelta::from_std(span).ok()?);
    }
    let zoned = DateTime::parse_from_rfc3339(text).map(|time| time.to_utc());
    let shown = || NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S").map(|time| time.and_utc());
    zoned.or_else(|_| shown()).ok()
}

impl ListFilter {
    /// Sets a condition that an operator has written. Its name is that of the command line's flag: `event`, `handler`, `class`,
    /// `key`, `aggregate`, `message`, `correlation`, `claimed-by`, `older-than` or `newer-than`.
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
        let span = || parse_span(value).ok_or("must be a number and a unit, such as 90s, 15m, 2h or 7d");
        match name {
            "event" => {
                (self.event_type, self.event_version) = match value.parse::<EventName>() {
                    Ok(event) => (Some(event.name.into_owned()), Some(event.version)),
                    Err(_) => (text, None),
                };
            }
            "class" => self.class = Some(value.parse().map_err(|_| "must be an error class")?),
            "handler" => self.handler = text,
            "key" => self.ordering_key = text,
            "aggregate" => {
                let (kind, id) = value.split_once('/').map_or((value, None), |(kind, id)| (kind, Some(id)));
                if kind.is_empty() || id == Some("") {
                    return Err("must be a type, such as order, or a type and an id, such as order/7");
                }
                (self.aggregate_type, self.aggregate_id) = (Some(kind.to_owned()), id.map(str::to_owned));
            }
            "message" => self.message_id = Some(value.parse::<Uuid>().map_err(|_| "must be a UUID")?.into()),
            "correlation" => self.correlation_id = text,
            "claimed-by" => self.claimed_by = text,
            "older-than" => self.older_than = Some(span()?),
            "newer-than" => self.newer_than = Some(span()?),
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
        let spans = [("0s", 0), ("90s", 90), ("15m", 900), ("2h", 7_200), ("7d", 604_800)];
        for (text, seconds) in spans {
            assert_eq!(parse_span(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_span("365000d"), Some(LONGEST));
        for text in
            ["", "7", "d", "-1d", "1.5h", "7 d", "7é", "365001d", "99999999d", "99999999999999999999s"]
        {
            assert_eq!(parse_span(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_time_has_a_zone_or_the_form_of_the_tables_or_is_relative() {
        let now = DateTime::UNIX_EPOCH + TimeDelta::days(20_000);
        let expected = Some(now - TimeDelta::hours(2));
        for text in ["2024-10-03T22:00:00Z", "2024-10-03T23:00:00+01:00", "2024-10-03 22:00:00", "2h"] {
            assert_eq!(parse_time(text, now), expected, "{text}");
        }
        for text in ["", "08:00", "2024-10-03", "99999999d"] {
            assert_eq!(parse_time(text, now), None, "{text:?}");
        }
        assert_eq!(parse_time("365000d", DateTime::<Utc>::MIN_UTC), None);
    }

    #[test]
    fn conditions_are_set_by_the_names_of_the_flags() {
        let mut filter = ListFilter::default();
        for (name, value) in [
            ("event", "orders.order-placed.v2"),
            ("class", "timeout"),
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
