//! Decides which occurrence of a schedule is stored next, as pure functions.
//!
//! The rules of a time zone change, so two builds can put the same occurrence at different times. A stored time that is no
//! occurrence, but exactly one clock change away from one, counts as that occurrence.

use crate::{
    clock::{after as later_by, before},
    router::recurring::Recurring,
    store::{Cursor, DroppedOccurrences},
};
use chrono::{DateTime, TimeDelta, Utc};
use std::iter::successors;

/// The age up to which every schedule stores an occurrence, so that a restart skips none.
const GRACE_PERIOD: TimeDelta = TimeDelta::minutes(1);

/// The resolution of schedules.
const SECOND: TimeDelta = TimeDelta::seconds(1);

/// The differences between old and new rules of a zone that are recognised, in minutes.
const CLOCK_CHANGES: [i64; 4] = [60, -60, 30, -30];

type Time = DateTime<Utc>;

/// The occurrence to store.
#[derive(Debug)]
pub(super) struct Next {
    pub(super) due: Time,
    /// The new value of [`Cursor::after`].
    pub(super) after: Time,
    /// The number of occurrences that are never stored, up to [`DroppedOccurrences::MAX_COUNTED`].
    pub(super) skipped: usize,
    /// Those of them that only the limit has kept from being made up.
    pub(super) dropped: Option<DroppedOccurrences>,
    /// Whether the occurrence is made up, because it wasn't stored in time.
    pub(super) is_missed: bool,
}

impl Next {
    fn new(due: Time, after: Time) -> Self {
        Self { due, after, skipped: 0, dropped: None, is_missed: false }
    }
}

/// Returns the first occurrence after a time, or `None` if the schedule never fires again.
pub(super) fn first_after(schedule: &Recurring, after: Time) -> Option<Next> {
    Some(Next::new(schedule.timetable.next_after(after)?, after))
}

/// Returns the occurrence that follows the stored one, which is due by `now`.
pub(super) fn following(schedule: &Recurring, cursor: &Cursor, now: Time) -> Option<Next> {
    let last = last_stored(schedule, cursor);
    if let Some(next) = oldest_missed(schedule, last, now) {
        return Some(next);
    }
    let newest_missed = schedule.timetable.last_until(now).filter(|missed| *missed > last);
    let is_expired = |due| schedule.give_up_after.is_some_and(|limit| later_by(due, limit) <= now);
    let is_recent = |due| due > now - GRACE_PERIOD;
    let after = match newest_missed {
        Some(missed) if is_recent(missed) && schedule.may_overlap => last.max(now - GRACE_PERIOD),
        Some(missed) if is_recent(missed) || (is_expired(cursor.due) && !is_expired(missed)) => {
            missed - SECOND
        }
        Some(missed) => missed,
        None => last,
    };
    let next = skipping(schedule, last, after)?;
    Some(Next { is_missed: !is_recent(next.due), ..next })
}

/// Returns the occurrence that follows the stored one if no missed one is made up.
pub(super) fn anew(schedule: &Recurring, cursor: &Cursor, now: Time) -> Option<Next> {
    let last = last_stored(schedule, cursor);
    skipping(schedule, last, last.max(now - GRACE_PERIOD))
}

/// Returns the oldest occurrence after `last` that the schedule makes up for, if there is one.
fn oldest_missed(schedule: &Recurring, last: Time, now: Time) -> Option<Next> {
    const LIMIT: usize = DroppedOccurrences::LIMIT;
    if !schedule.makes_up() {
        return None;
    }
    let timetable = &schedule.timetable;
    let expired_until = schedule.give_up_after.map_or(last, |limit| last.max(before(now, limit)));
    let newest_first = successors(timetable.last_until(now), |time| timetable.last_until(*time - SECOND));
    let mut missed: Vec<_> = newest_first.take_while(|time| *time > expired_until).take(LIMIT + 1).collect();
    let dropped = missed.get(LIMIT).zip(timetable.next_after(expired_until)).map(|(&newest, first)| {
        DroppedOccurrences { first, last: newest, count: count(schedule, expired_until, newest), at: now }
    });
    missed.truncate(LIMIT);
    Some(Next { dropped, is_missed: true, ..skipping(schedule, last, *missed.last()? - SECOND)? })
}

/// Returns the first occurrence after `after`, with the number of those that it skips since `last`.
fn skipping(schedule: &Recurring, last: Time, after: Time) -> Option<Next> {
    Some(Next { skipped: count(schedule, last, after), ..first_after(schedule, after)? })
}

/// Counts the occurrences that are later than `after`, up to and including `until`.
fn count(schedule: &Recurring, after: Time, until: Time) -> usize {
    let times = successors(schedule.timetable.next_after(after), |time| schedule.timetable.next_after(*time));
    times.take_while(|time| *time <= until).take(DroppedOccurrences::MAX_COUNTED).count()
}

/// Returns the time of the stored occurrence, or its later time under this build's rules of its zone.
fn last_stored(schedule: &Recurring, cursor: &Cursor) -> Time {
    cursor.due.max(under_current_rules(schedule, cursor).unwrap_or(cursor.due))
}

/// Returns the replacement of a stored occurrence that was computed with other rules of its zone, or `None` if it wasn't.
pub(super) fn corrected(schedule: &Recurring, cursor: &Cursor) -> Option<Next> {
    let due = under_current_rules(schedule, cursor)?;
    if due > cursor.after {
        return Some(Next::new(due, cursor.after));
    }
    // It has fired at its right time. A rollback must not store it again either.
    first_after(schedule, cursor.due.max(cursor.after))
}

/// Returns the time that the stored occurrence has with this build's rules of its zone, if that is another one.
fn under_current_rules(schedule: &Recurring, cursor: &Cursor) -> Option<Time> {
    let timetable = &schedule.timetable;
    let is_same_schedule = match &cursor.declaration {
        Some(declaration) => *declaration == timetable.declaration(),
        None => timetable.has_rules(),
    };
    let is_occurrence = |time: &Time| timetable.next_after(*time - SECOND) == Some(*time);
    if !is_same_schedule || is_occurrence(&cursor.due) {
        return None;
    }
    // For a cursor without a declaration, the expression has changed if other occurrences precede the stored one.
    let is_next = |change: &TimeDelta| {
        let first = timetable.next_after(cursor.after + (*change).max(TimeDelta::zero()));
        cursor.declaration.is_some() || first >= Some(cursor.due + *change)
    };
    let changes = CLOCK_CHANGES.into_iter().map(TimeDelta::minutes).filter(is_next);
    changes.map(|change| cursor.due + change).find(is_occurrence)
}
