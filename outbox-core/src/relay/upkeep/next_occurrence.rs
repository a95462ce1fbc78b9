//! Decides which occurrence of a schedule is stored next, as pure functions.
//!
//! The rules of a time zone change, so two builds can put the same occurrence at different times. A stored time that is no
//! occurrence, but exactly one clock change away from one, counts as that occurrence.

use crate::{router::recurring::Recurring, store::Cursor, store_rules::after as later_by};
use chrono::{DateTime, TimeDelta, Utc};

/// The maximum age at which a missed occurrence is still stored. A restart then skips no occurrence, and long downtime
/// causes no flood.
const GRACE_PERIOD: TimeDelta = TimeDelta::minutes(1);

/// The differences between old and new rules of a zone that are recognised, in minutes.
const CLOCK_CHANGES: [i64; 4] = [60, -60, 30, -30];

/// The most skipped occurrences that are counted for the log.
pub(super) const MAX_COUNTED: usize = 1_000;

type Time = DateTime<Utc>;

/// The occurrence to store.
#[derive(Debug)]
pub(super) struct Next {
    pub(super) due: Time,
    /// The new value of [`Cursor::after`].
    pub(super) after: Time,
    /// The number of occurrences that are never stored, up to [`MAX_COUNTED`].
    pub(super) skipped: usize,
}

/// Returns the first occurrence after a time, or `None` if the schedule never fires again.
pub(super) fn first_after(schedule: &Recurring, after: Time) -> Option<Next> {
    Some(Next { due: schedule.timetable.next_after(after)?, after, skipped: 0 })
}

/// Returns the occurrence that follows the stored one, which is due by `now`.
pub(super) fn following(schedule: &Recurring, cursor: &Cursor, now: Time) -> Option<Next> {
    let timetable = &schedule.timetable;
    let last = cursor.due.max(under_current_rules(schedule, cursor).unwrap_or(cursor.due));
    let newest_missed = timetable.last_until(now).filter(|missed| *missed > last);
    let is_expired = |due| schedule.give_up_after.is_some_and(|limit| later_by(due, limit) <= now);
    let is_recent = |due| due > now - GRACE_PERIOD;
    let after = match newest_missed {
        Some(missed) if is_recent(missed) && schedule.may_overlap => last.max(now - GRACE_PERIOD),
        Some(missed) if is_recent(missed) || (is_expired(cursor.due) && !is_expired(missed)) => {
            missed - TimeDelta::seconds(1)
        }
        Some(missed) => missed,
        None => last,
    };
    let missed = std::iter::successors(timetable.next_after(last), |missed| timetable.next_after(*missed));
    let skipped = missed.take_while(|missed| *missed <= after).take(MAX_COUNTED).count();
    Some(Next { skipped, ..first_after(schedule, after)? })
}

/// Returns the replacement of a stored occurrence that was computed with other rules of its zone, or `None` if it wasn't.
pub(super) fn corrected(schedule: &Recurring, cursor: &Cursor) -> Option<Next> {
    let due = under_current_rules(schedule, cursor)?;
    if due > cursor.after {
        return Some(Next { due, after: cursor.after, skipped: 0 });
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
    let is_occurrence = |time: &Time| timetable.next_after(*time - TimeDelta::seconds(1)) == Some(*time);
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
