//! Estimates the trend of a backlog, and the time until it is drained.

use crate::{
    history::Sample,
    text::{counted, number, plural, span},
};
use chrono::TimeDelta;
use std::{cmp::Ordering, mem::discriminant, time::Duration};

/// The window over which the backlog's rate of change is normally measured.
const LONG_WINDOW: TimeDelta = TimeDelta::minutes(2);
/// The shorter of two periods over which the backlog's rate of change is measured. It is used if the two periods show
/// different trends.
const SHORT_WINDOW: TimeDelta = TimeDelta::seconds(25);
/// The shortest period from which the backlog's trend is computed. Over less time, single batches dominate the rate.
const MIN_WINDOW: TimeDelta = TimeDelta::seconds(10);
/// The maximum age of a sample that counts for the trend. Full counts of a large backlog can be this far apart.
const MAX_SAMPLE_AGE: TimeDelta = TimeDelta::minutes(5);
/// The lag below which delivery counts as keeping up.
const MAX_HEALTHY_LAG: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trend {
    Empty,
    InTime,
    /// The trend is unknown, because it needs two complete counts of the backlog.
    Unknown,
    Shrinks {
        per_minute: u64,
        drained_in: Duration,
    },
    /// The backlog shrinks, but mostly because its events become dead letters.
    BecomesDeadLetters,
    Steady,
    Grows {
        per_minute: u64,
    },
}

/// Returns the sample that best represents the present: the newest complete count if it is recent and still plausible,
/// otherwise the newest sample.
pub(crate) fn current(samples: &[Sample]) -> Sample {
    let last = samples.last().copied().unwrap_or_default();
    let mut recent = samples.iter().rev().take_while(|sample| last.at - sample.at <= MAX_SAMPLE_AGE);
    recent
        .find(|sample| sample.is_complete && (last.is_complete || sample.backlog >= last.backlog))
        .copied()
        .unwrap_or(last)
}

impl Trend {
    pub(crate) fn of(samples: &[Sample]) -> Self {
        let now = current(samples);
        match now {
            Sample { is_complete: false, .. } => return Self::Unknown,
            Sample { backlog: 0, .. } => return Self::Empty,
            Sample { held: 0, lag, .. } if lag < MAX_HEALTHY_LAG => return Self::InTime,
            _ => {}
        }
        let earlier = || {
            samples.iter().filter(|sample| {
                sample.is_complete && (MIN_WINDOW..=MAX_SAMPLE_AGE).contains(&(now.at - sample.at))
            })
        };
        let Some(last) =
            earlier().rfind(|sample| now.at - sample.at >= SHORT_WINDOW).or_else(|| earlier().next())
        else {
            return Self::Unknown;
        };
        let first = earlier()
            .find(|sample| now.at - sample.at <= LONG_WINDOW && sample.at <= last.at)
            .unwrap_or(last);
        let long = Self::between(first, &now);
        let recent = Self::between(last, &now);
        if discriminant(&long) == discriminant(&recent) { long } else { recent }
    }

    fn between(then: &Sample, now: &Sample) -> Self {
        let seconds = (now.at - then.at).num_seconds().unsigned_abs();
        let change = now.backlog.abs_diff(then.backlog);
        let per_minute = (change * 60).div_ceil(seconds);
        match now.backlog.cmp(&then.backlog) {
            Ordering::Less if now.dead.saturating_sub(then.dead) * 2 >= change => Self::BecomesDeadLetters,
            Ordering::Less => Self::Shrinks {
                per_minute,
                drained_in: Duration::from_secs((now.backlog * seconds).div_ceil(change)),
            },
            Ordering::Equal => Self::Steady,
            Ordering::Greater => Self::Grows { per_minute },
        }
    }

    /// Describes the trend in a few words, for a table cell.
    pub(crate) fn short(self) -> String {
        match self {
            Self::Empty => "no backlog".to_owned(),
            Self::InTime => "keeps up".to_owned(),
            Self::Unknown => "not known yet".to_owned(),
            Self::Shrinks { drained_in, .. } => format!("gone in about {}", span(drained_in)),
            Self::BecomesDeadLetters => "turns into dead letters".to_owned(),
            Self::Steady => "not shrinking".to_owned(),
            Self::Grows { per_minute } => format!("grows by {} a minute", number(per_minute)),
        }
    }

    pub(crate) fn sentence(self, now: Sample) -> String {
        let backlog = format!("The backlog of {}", counted(now.backlog, now.is_complete, "event"));
        match self {
            Self::Empty if now.dead > 0 => {
                format!("There is no backlog, but {}.", counted(now.dead, now.has_all_dead, "dead letter"))
            }
            Self::BecomesDeadLetters => {
                format!("{backlog} shrinks, but mostly because its events become dead letters.")
            }
            Self::Empty => "There is no backlog.".to_owned(),
            Self::InTime => format!("Delivery keeps up, with {} on the way.", plural(now.backlog, "event")),
            Self::Unknown => format!(
                "{backlog} has no trend yet. That needs two full counts, so leave this page open for a minute."
            ),
            Self::Shrinks { per_minute, drained_in } => {
                format!(
                    "{backlog} shrinks by {} a minute. At this rate it is gone in about {}.",
                    number(per_minute),
                    span(drained_in)
                )
            }
            Self::Steady if now.held == now.backlog => {
                format!("{backlog} isn't shrinking. It waits for retries, earlier events or a handler.")
            }
            Self::Steady => format!("{backlog} isn't shrinking."),
            Self::Grows { per_minute } => format!("{backlog} grows by {} a minute.", number(per_minute)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::DateTime;

    /// Computes the trend of `(second, backlog)` samples. A negative backlog stands for an incomplete count.
    fn trend(backlogs: &[(i64, i64)]) -> Trend {
        let sample = |(seconds, backlog): &(i64, i64)| Sample {
            at: DateTime::UNIX_EPOCH + TimeDelta::seconds(*seconds),
            backlog: backlog.unsigned_abs(),
            is_complete: *backlog >= 0,
            lag: Duration::from_mins(1),
            ..Sample::default()
        };
        Trend::of(&backlogs.iter().map(sample).collect::<Vec<_>>())
    }

    #[test]
    fn the_rate_is_that_of_the_last_two_minutes() {
        let shrinks = Trend::Shrinks { per_minute: 100, drained_in: Duration::from_mins(7) };
        assert_eq!(trend(&[(0, 5), (100, 900), (160, 850), (220, 700)]), shrinks);
        assert_eq!(trend(&[(0, 900), (100, 500), (220, 700)]), Trend::Grows { per_minute: 100 });
        assert_eq!(trend(&[(0, 700), (60, 700)]), Trend::Steady);
        assert_eq!(trend(&[(0, 700), (60, 0)]), Trend::Empty);
    }

    #[test]
    fn a_turn_shows_after_half_a_minute() {
        assert_eq!(trend(&[(0, 900), (60, 300), (90, 300)]), Trend::Steady);
        let shrinks = Trend::Shrinks { per_minute: 200, drained_in: Duration::from_mins(4) };
        assert_eq!(trend(&[(0, 100), (60, 900), (90, 800)]), shrinks);
    }

    #[test]
    fn dead_letters_are_no_progress() {
        let sample = |(seconds, backlog, dead)| Sample {
            at: DateTime::UNIX_EPOCH + TimeDelta::seconds(seconds),
            backlog,
            held: backlog,
            dead,
            has_all_dead: true,
            is_complete: true,
            ..Sample::default()
        };
        assert_eq!(Trend::of(&[(0, 900, 0), (60, 300, 500)].map(sample)), Trend::BecomesDeadLetters);
        assert!(matches!(Trend::of(&[(0, 900, 0), (60, 300, 5)].map(sample)), Trend::Shrinks { .. }));
    }

    #[test]
    fn counts_that_stopped_early_or_are_old_give_no_trend() {
        for backlogs in [
            &[(0, 700)][..],
            &[(0, 900), (5, 700)],
            &[(0, 900), (900, 700)],
            &[(0, -10_000), (60, -10_000)],
            &[(0, 0), (60, -10_000)],
        ] {
            assert_eq!(trend(backlogs), Trend::Unknown, "{backlogs:?}");
        }
        let shrinks = Trend::Shrinks { per_minute: 10_000, drained_in: Duration::from_mins(5) };
        assert_eq!(trend(&[(0, 80_000), (90, -10_000), (180, 50_000), (190, -10_000)]), shrinks);
    }
}
