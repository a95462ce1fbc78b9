//! Counts the events that a catch-up would give its handler a second time.

use chrono::{DateTime, SecondsFormat, TimeDelta, Utc};

/// Whether a handler has had a past event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Had {
    No,
    /// The event was finished in a period, beginning at this time, whose events the handler has got.
    Since(DateTime<Utc>),
    Unknown,
}

/// The events of a catch-up that its handler has probably handled: they were finished after it was subscribed, or an earlier catch-up
/// has selected them. Events for which the handler still has an open delivery don't count, because the catch-up replaces that delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repeats {
    /// The number of these events.
    pub count: u64,
    /// The `until` with which a catch-up leaves them out, if that leaves any other event. A key can then end on an old event.
    pub until: Option<DateTime<Utc>>,
    /// The number of further events for which it isn't recorded whether the handler has had them.
    pub unknown: u64,
    /// The time just before the first period with repeats.
    before_first: Option<DateTime<Utc>>,
    /// When the oldest and the newest event were finished that the handler hasn't had.
    missed: Option<[DateTime<Utc>; 2]>,
}

impl Repeats {
    /// Whether the catch-up repeats events, or may do so.
    pub fn are_possible(&self) -> bool {
        self.count + self.unknown > 0
    }

    /// Counts an event of the catch-up.
    pub(super) fn add(&mut self, had: Had, ended_at: Option<DateTime<Utc>>) {
        match (had, ended_at) {
            (Had::Since(since), _) => {
                self.count += 1;
                self.before_first =
                    self.before_first.into_iter().chain([since - TimeDelta::microseconds(1)]).min();
            }
            (Had::Unknown, _) => self.unknown += 1,
            (Had::No, Some(at)) => {
                self.missed =
                    Some(self.missed.map_or([at; 2], |[oldest, newest]| [oldest.min(at), newest.max(at)]));
            }
            (Had::No, None) => {}
        }
        self.until =
            self.before_first.filter(|until| self.missed.is_some_and(|[oldest, _]| oldest <= *until));
    }

    /// Explains the repeats to an operator. `parameter` is the tool's name for `until`.
    pub fn describe(&self, parameter: &str) -> String {
        let known = match self.count {
            0 => "The handler isn't known to have finished any of them.".to_owned(),
            count => format!(
                "{count} of them finished after the handler was subscribed, or were in an earlier catch-up."
            ),
        };
        let advice = self.until.map_or_else(String::new, |until| {
            let gap = if self.missed.is_some_and(|[_, newest]| newest > until) {
                " That also leaves out events that it hasn't had; catch up with each `--event` separately."
            } else {
                ""
            };
            format!(
                " `{parameter} {}` leaves those out.{gap} A key can then end on an old event, which suits a counter, but not a \
                 handler that overwrites.",
                until.to_rfc3339_opts(SecondsFormat::Micros, true)
            )
        });
        let unknown = match self.unknown {
            0 => String::new(),
            count => format!(" For {count} of them, it isn't recorded whether the handler has had them."),
        };
        [known, advice, unknown].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_its_gap_if_the_handler_was_subscribed_in_two_deploys() {
        let at = |seconds| DateTime::UNIX_EPOCH + TimeDelta::seconds(seconds);
        let mut repeats = Repeats::default();
        for (had, ended, count, has_advice, has_gap) in [
            (Had::Since(at(10)), Some(10), 1, false, false),
            (Had::No, Some(9), 1, true, false),
            (Had::Since(at(20)), None, 2, true, false),
            (Had::No, Some(15), 2, true, true),
        ] {
            repeats.add(had, ended.map(at));
            let text = repeats.describe("--until");
            assert_eq!((repeats.count, text.contains("--event")), (count, has_gap), "{text}");
            assert_eq!(text.contains("`--until 1970-01-01T00:00:09.999999Z`"), has_advice, "{text}");
        }
    }
}
