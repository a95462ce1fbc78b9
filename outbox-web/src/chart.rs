//! SVG line charts of up to an hour. The labels are HTML, so they keep their size on any screen.

use crate::{
    parts::Tone,
    text::{number, span},
};
use chrono::{DateTime, TimeDelta, Utc};
use maud::{Html, html};
use std::{fmt::Write, time::Duration};

/// The width and height of the SVG view box, which the browser stretches.
const SIZE: u64 = 1_000;
/// The longest time between two samples that a chart connects with a line.
pub(crate) const MAX_GAP: TimeDelta = TimeDelta::minutes(5);
/// The possible lengths of the time axis, in minutes.
const WINDOWS: [i64; 3] = [10, 30, 60];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Events,
    Seconds,
}

impl Unit {
    fn text(self, value: u64) -> String {
        if self == Self::Events { number(value) } else { span(Duration::from_secs(value)) }
    }

    /// Returns the maximum of the y-axis: a round number of at least `highest`, whose half is round too.
    fn top(self, highest: u64) -> u64 {
        let times = [5, 10, 20, 60, 120, 300, 600, 1_800, 3_600, 7_200, 21_600, 43_200];
        let (first, unit) = if self == Self::Events { (&[][..], 1) } else { (&times[..], 86_400) };
        let round = (0..12).flat_map(|power| [1, 2, 3, 5].map(|digit| digit * 10_u64.pow(power) * unit));
        first.iter().copied().chain(round).map(|half| half * 2).find(|top| *top >= highest).unwrap_or(highest)
    }
}

pub(crate) struct Line {
    pub(crate) name: &'static str,
    pub(crate) tone: Tone,
    /// Whether the line is dashed, so that two lines differ in more than colour.
    pub(crate) is_dashed: bool,
    pub(crate) values: Vec<(DateTime<Utc>, u64)>,
}

pub(crate) struct Chart {
    pub(crate) title: &'static str,
    /// The current value, formatted for the caption.
    pub(crate) value: String,
    pub(crate) unit: Unit,
    pub(crate) lines: Vec<Line>,
}

impl Chart {
    /// Renders the chart, with the shortest time axis that covers `first` to `now`.
    pub(crate) fn show(&self, first: DateTime<Utc>, now: DateTime<Utc>) -> Html {
        let minutes =
            WINDOWS.into_iter().find(|minutes| now - first <= TimeDelta::minutes(*minutes)).unwrap_or(60);
        let lines = || self.lines.iter().filter(|line| !line.values.is_empty());
        let top =
            self.unit.top(lines().flat_map(|line| &line.values).map(|(_, value)| *value).max().unwrap_or(0));
        let described: Vec<_> = lines().map(|line| self.describe(line, now)).collect();
        html! {
            figure.chart {
                figcaption { span { (self.title) } " " strong { (self.value) } }
                div.plot role="img" aria-label=(described.join(" ")) {
                    div.values { @for value in [top, top / 2, 0] { span { (self.unit.text(value)) } } }
                    svg viewBox={ "0 0 " (SIZE) " " (SIZE) } preserveAspectRatio="none" aria-hidden="true" {
                        path.grid d={ "M0 0H" (SIZE) "M0 " (SIZE / 2) "H" (SIZE) "M" (SIZE / 2) " 0V" (SIZE) } {}
                        @for line in lines() { path class=(class(line)) d=(path(line, now, minutes, top)) {} }
                    }
                    div.times { span { (minutes) " min ago" } span { (minutes / 2) " min ago" } span { "now" } }
                }
                @if lines().any(|line| line.is_dashed) { p.legend { @for line in lines() { span class=(class(line)) { (line.name) } } } }
            }
        }
    }

    /// Describes a line in words, for screen readers.
    fn describe(&self, line: &Line, now: DateTime<Utc>) -> String {
        let at = |(at, value): &(DateTime<Utc>, u64)| {
            format!("{} {}", self.unit.text(*value), crate::parts::ago(*at, now.max(*at)))
        };
        let [first, highest, last] =
            [line.values.first(), line.values.iter().max_by_key(|(_, value)| *value), line.values.last()]
                .map(|value| value.map_or_default(at));
        format!("{}: first {first}, highest {highest}, last {last}.", line.name)
    }
}

fn class(line: &Line) -> String {
    format!("line {}{}", line.tone.class(), if line.is_dashed { " dashed" } else { "" })
}

fn path(line: &Line, now: DateTime<Utc>, minutes: i64, top: u64) -> String {
    let mut path = String::new();
    let mut previous = None;
    for (at, value) in &line.values {
        let age = u64::try_from((now - *at).num_seconds()).unwrap_or(0);
        let x = SIZE.saturating_sub(age * SIZE / (minutes.unsigned_abs() * 60));
        let y = SIZE - value * SIZE / top;
        // `h0` is a zero-length segment, so an isolated sample is drawn as a dot.
        let continues = previous.replace(*at).is_some_and(|previous| *at - previous <= MAX_GAP);
        let _ = if continues { write!(path, "L{x} {y}") } else { write!(path, "M{x} {y}h0") };
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scale_ends_at_a_round_number() {
        assert_eq!([0, 3, 7, 950, 10_001].map(|n| Unit::Events.top(n)), [2, 4, 10, 1_000, 20_000]);
        let tops = [0, 45, 3_000, 100_000].map(|seconds| Unit::Seconds.text(Unit::Seconds.top(seconds)));
        assert_eq!(tops, ["10 s", "2 min", "1 h", "2 d"]);
    }

    #[test]
    fn a_line_is_broken_where_nothing_was_recorded() {
        let now = DateTime::UNIX_EPOCH + TimeDelta::hours(1);
        let values = [(30, 100), (27, 50), (0, 0)]
            .map(|(minutes, value)| (now - TimeDelta::minutes(minutes), value))
            .to_vec();
        let line = Line { name: "", tone: Tone::Plain, is_dashed: false, values };
        assert_eq!(path(&line, now, 30, 100), "M0 0h0L100 500M1000 1000h0");
    }
}
