//! The changes that saves and relays make to a row.

use super::{
    HistoryEntry, after,
    states::{add_due_header, has_history},
};
use crate::{
    raise::{
        DueTime, Envelope,
        trace::{CATCH_UP_HEADER, TraceContext},
    },
    row::{
        AttemptOutcome, ErrorClass, FailedAttempt, HandlerState, Lease, OperatorAction, OutboxRow, RowId,
        Status, TOO_LATE, Transition,
    },
    store::{
        CLOCK_TOLERANCE, RetryFailing,
        delivery::{Table, queue_key, queue_name},
    },
};
use chrono::{DateTime, Utc};

/// The placeholder id of a row that hasn't been inserted yet.
pub const NO_ID: RowId = RowId(0);

/// Creates the row for a new event, with its due time and expiry. It is pending, unless the event has no handler.
pub fn new_row(mut envelope: Envelope, now: DateTime<Utc>) -> OutboxRow {
    if std::mem::take(&mut envelope.is_unhandled) {
        let mut row = OutboxRow { resolved_at: Some(now), ..OutboxRow::pending(NO_ID, envelope, now) };
        finish(&mut row, Status::Dispatched, now);
        return row;
    }
    let due = match envelope.due.take() {
        Some(DueTime::At(time)) => time.max(now),
        Some(DueTime::After(delay)) => after(now, delay),
        None => now,
    };
    let give_up_at = envelope.give_up_after().map(|limit| after(due, limit));
    OutboxRow { available_at: due, turn_at: due, give_up_at, ..OutboxRow::pending(NO_ID, envelope, now) }
}

/// Creates a delivery: a copy of an outbox row for one handler.
pub fn new_delivery(
    handler: &str,
    row: &OutboxRow,
    operated: Option<OperatorAction>,
    now: DateTime<Utc>,
) -> OutboxRow {
    let mut row = row.clone();
    add_due_header(&mut row);
    let OutboxRow { mut envelope, claims, created_at, give_up_at, .. } = row;
    if operated.is_some() && TraceContext::of(&envelope.headers).is_some() {
        envelope.headers.insert(CATCH_UP_HEADER.to_owned(), true.to_string());
    }
    envelope.event_type = queue_name(handler, &envelope.event_type).into();
    envelope.ordering_key = envelope.ordering_key.map(|key| queue_key(handler, &key));
    OutboxRow { claims, created_at, give_up_at, operated, ..OutboxRow::pending(NO_ID, envelope, now) }
}

/// Records in a handler's copy of an event that an earlier call may have had its side effect, so that the handler isn't
/// called again.
pub fn set_uncertain(delivery: &mut OutboxRow, handler: &str, error: &str) {
    delivery.progress.insert(handler.to_owned(), HandlerState::Refused);
    delivery.last_error = Some((ErrorClass::Uncertain, error.to_owned()));
}

/// Returns the deliveries that `transition` makes of a claimed row. A handler that is already done gets none.
pub fn owed_deliveries(row: &OutboxRow, transition: &Transition, now: DateTime<Utc>) -> Vec<OutboxRow> {
    let is_owed = |handler: &&String| row.progress.get(*handler) != Some(&HandlerState::Done);
    let copy = |handler: &String| {
        let delivery = new_delivery(handler, row, None, now);
        let Some((lease, lasts)) = row.lease.clone().zip(transition.lease_of(handler)) else {
            return delivery;
        };
        let lease = Some(Lease { expires_at: after(now, lasts), ..lease });
        OutboxRow { status: Status::Claimed, attempts: 1, claims: row.claims + 1, lease, ..delivery }
    };
    transition.handed_over().iter().filter(is_owed).map(copy).collect()
}

/// Releases a row that a crashed relay had claimed but not started. The attempt doesn't count.
pub fn reset(row: &mut OutboxRow) {
    row.status = Status::Pending;
    row.attempts = row.attempts.saturating_sub(1);
    row.lease = None;
}

/// Ends the lease of a row whose relay has stopped. The attempt counts. Returns the history entry for the lost attempt.
pub fn lose_attempt(row: &mut OutboxRow, now: DateTime<Utc>) -> HistoryEntry {
    let relay = row.lease.take().map_or_default(|lease| lease.claimed_by);
    row.status = Status::Pending;
    HistoryEntry::new(row.id, row.attempts, relay, FailedAttempt::lost(), now)
}

/// Lets claims consider a row again, if the row was postponed behind another row of its ordering key.
pub fn give_turn(row: &mut OutboxRow, now: DateTime<Utc>) {
    if row.turn_at > now && row.turn_at > row.available_at {
        row.turn_at = row.available_at.max(now);
    }
}

/// Makes a failing row due if it matches the request. Returns whether it matched.
pub fn retry_early(row: &mut OutboxRow, request: &RetryFailing<'_>, now: DateTime<Utc>) -> bool {
    let is_of_outage = row.failing_since.is_some_and(|since| now <= after(since, request.failing_for));
    let is_failing = match row.last_error {
        Some((class, _)) if class.uses_no_attempt() => true,
        Some((ErrorClass::Delayed, _)) => false,
        _ => is_of_outage,
    };
    let is_selected = row.status == Status::Pending
        && request.events.contains(&row.envelope.event_name())
        && (row.available_at > now && row.available_at <= after(now, request.longest_delay))
        && row.turn_at == row.available_at
        && is_failing
        && row.progress.get(request.handler).is_none_or(|state| *state == HandlerState::Again);
    if is_selected {
        row.available_at = now;
        row.turn_at = if is_of_outage { row.created_at.min(now) } else { now };
        row.attempts = row.attempts.saturating_sub(1);
    }
    is_selected
}

/// Whether a row waits only because the clock was ahead when it was stored.
pub fn is_ahead(row: &OutboxRow, table: Table, now: DateTime<Utc>) -> bool {
    let may_be_scheduled =
        table == Table::Outbox && row.envelope.ordering_key.is_none() && row.available_at > row.created_at;
    row.available_at > after(now, CLOCK_TOLERANCE)
        && !may_be_scheduled
        && row.status == Status::Pending
        && row.last_error.is_none()
}

/// Makes a pending row due immediately.
pub fn make_due(row: &mut OutboxRow, now: DateTime<Utc>) {
    row.available_at = row.available_at.min(now);
    row.turn_at = row.turn_at.min(now);
}

pub(super) fn finish(row: &mut OutboxRow, status: Status, now: DateTime<Utc>) {
    row.status = status;
    row.finished_at = Some(now);
    row.lease = None;
}

/// Applies a state change to a claimed row. Returns the new entries of the row's failure history.
pub fn apply(row: &mut OutboxRow, transition: &Transition, now: DateTime<Utc>) -> Vec<HistoryEntry> {
    let relay = row.lease.take().map_or_default(|lease| lease.claimed_by);
    let id = row.id;
    let attempt = row.attempts;
    let failed = match transition.of_row() {
        Transition::HandOver { .. } | Transition::Leased { .. } => &[][..],
        Transition::Dispatched | Transition::Deleted => {
            if *transition.of_row() == Transition::Deleted && has_history(row) {
                // In the stored format, a delivery without `resolved_at` is open.
                row.resolved_at = Some(now);
            }
            finish(row, Status::Dispatched, now);
            row.last_error = None;
            row.failing_since = None;
            &[]
        }
        Transition::Release => {
            row.status = Status::Pending;
            row.attempts = row.attempts.saturating_sub(1);
            &[]
        }
        later @ (Transition::Retry { delay, outcome } | Transition::Wait { delay, outcome }) => {
            row.status = Status::Pending;
            if matches!(later, Transition::Wait { .. }) {
                row.attempts = row.attempts.saturating_sub(1);
            }
            row.available_at = after(now, *delay);
            row.turn_at = row.available_at;
            row.crashes = 0;
            store_outcome(row, outcome, now)
        }
        Transition::TooLate => {
            finish(row, Status::Dead, now);
            row.attempts = row.attempts.saturating_sub(1);
            row.resolved_at = Some(now);
            row.last_error = Some((ErrorClass::TooLate, TOO_LATE.to_owned()));
            &[]
        }
        Transition::Dead(outcome) => {
            finish(row, Status::Dead, now);
            store_outcome(row, outcome, now)
        }
    };
    failed.iter().map(|failed| HistoryEntry::new(id, attempt, relay.clone(), failed.clone(), now)).collect()
}

fn store_outcome<'a>(
    row: &mut OutboxRow,
    outcome: &'a AttemptOutcome,
    now: DateTime<Utc>,
) -> &'a [FailedAttempt] {
    for (handler, state) in &outcome.progress {
        row.progress.entry(handler.clone()).or_insert(*state);
    }
    row.last_error = outcome.last_error.clone().or(row.last_error.take());
    row.failing_since = row.failing_since.or(outcome.is_failure().then_some(now));
    &outcome.failed
}
