//! Predicates and views that are derived from the columns of a row.

use crate::{
    clock::after,
    raise::{Envelope, ReceiverIds},
    row::{ClaimedRow, OutboxRow, RowId, Status, Transition},
    store::{
        Behind, ClaimRequest, JUST_CLAIMED, LockedRow, UnfinishedRow,
        catch_up::{Past, PastRow},
        delivery::{Table, split_queue_name},
    },
};
use chrono::{DateTime, Utc};
use std::time::Duration;

/// Whether a row is a dead letter that still needs a successful replay or a skip.
pub fn is_unresolved(row: &OutboxRow) -> bool {
    row.status == Status::Dead && row.resolved_at.is_none()
}

/// Whether a row is pending, claimed, or a dead letter that still needs a successful replay or a skip.
pub fn is_open(row: &OutboxRow) -> bool {
    row.finished_at.is_none() || is_unresolved(row)
}

/// Describes a pending or claimed row of `table`.
pub fn unfinished(table: Table, row: &OutboxRow) -> UnfinishedRow {
    UnfinishedRow { id: table.id(row.id), message: row.envelope.message_id, event: row.envelope.event_name() }
}

/// Whether a row of the outbox is a received event that was finished without a handler.
pub fn is_unhandled(row: &OutboxRow) -> bool {
    row.status == Status::Dispatched && row.resolved_at.is_some()
}

/// Whether a row of the outbox is an event that no handler has had, not even through a catch-up. A received copy replaces it.
pub fn awaits_copy(row: &OutboxRow) -> bool {
    is_unhandled(row) && row.progress.is_empty()
}

/// Whether a row has a lease that has expired.
pub fn is_expired(row: &OutboxRow, now: DateTime<Utc>) -> bool {
    row.lease.as_ref().is_some_and(|lease| lease.expires_at <= now)
}

/// Returns when an unfinished row can be claimed: at the end of its lease, or when it is due.
pub fn waits_until(row: &OutboxRow) -> DateTime<Utc> {
    row.lease.as_ref().map_or(row.available_at, |lease| lease.expires_at)
}

/// Whether a dead letter has a replay that is unfinished or itself an unresolved dead letter. `copies` are all rows of
/// its message.
pub fn is_replayed(dead: &OutboxRow, copies: &[&OutboxRow]) -> bool {
    copies.iter().any(|row| row.replay > dead.replay && is_open(row))
}

fn is_delivery(row: &OutboxRow) -> bool {
    split_queue_name(&row.envelope.event_type).is_some()
}

/// Whether a row is a delivery that has failed, waited or been replayed, or has an operator's reason. Such a row is kept
/// after its success, which it records. So is a catch-up's delivery with a raised fencing token, from which the next one continues.
pub(super) fn has_history(row: &OutboxRow) -> bool {
    let is_kept = row.operated.as_ref().is_some_and(|action| action.reason.is_some() || row.claims > 2);
    is_delivery(row) && (row.last_error.is_some() || row.replay > 0 || row.attempts > 1 || is_kept)
}

/// Whether a state change deletes a claimed row. Call it before [`apply`](super::apply).
pub fn is_deleted_by(row: &OutboxRow, transition: &Transition) -> bool {
    *transition.of_row() == Transition::Deleted && !has_history(row)
}

/// Whether a stored delivery only records a late success, so that a new delivery of its event replaces it.
pub fn is_replaceable(delivery: &OutboxRow) -> bool {
    delivery.status == Status::Dispatched && delivery.replay == 0
}

/// Sets the [due time](Envelope::DUE_HEADER) of a scheduled event that hasn't been tried yet. It may have been moved
/// since it was stored.
pub(super) fn add_due_header(row: &mut OutboxRow) {
    let is_scheduled =
        !is_delivery(row) && row.envelope.ordering_key.is_none() && row.available_at > row.created_at;
    if is_scheduled && row.finished_at.is_none() && row.last_error.is_none() {
        let due = row.available_at.timestamp_millis().to_string();
        row.envelope.headers.insert(Envelope::DUE_HEADER.to_owned(), due);
    }
}

/// How long ago a row was stored; see [`age_of`](crate::OutboxStore::age_of).
pub fn age(row: &OutboxRow, is_delivery: bool, now: DateTime<Utc>) -> Duration {
    let is_caught_up = is_delivery && row.replay == 0 && row.operated.is_some();
    let since = if is_caught_up { row.failing_since.unwrap_or(now) } else { row.created_at };
    (now - since).to_std().unwrap_or_default()
}

/// Converts a stored row to the form that a claim returns to the relay.
pub fn claimed(mut row: OutboxRow, now: DateTime<Utc>) -> ClaimedRow {
    add_due_header(&mut row);
    let OutboxRow { id, envelope, attempts, claims, crashes, progress, replay, give_up_at, .. } = row;
    let time_left = give_up_at.map(|at| (at - now).to_std().unwrap_or_default());
    ClaimedRow { id, envelope, attempts, claims, crashes, progress, replay, time_left }
}

/// Classifies what precedes row `id` in its ordering key. `first` is the key's first unfinished row.
pub fn behind(
    id: RowId,
    first: Option<&OutboxRow>,
    request: &ClaimRequest<'_>,
    now: DateTime<Utc>,
) -> Behind {
    let Some(first) = first.filter(|first| first.id != id) else { return Behind::Nothing };
    match &first.lease {
        Some(lease) if lease.expires_at > after(now, request.lease.saturating_sub(JUST_CLAIMED)) => {
            Behind::JustClaimed
        }
        Some(_) => Behind::Claimed,
        None => Behind::Waiting,
    }
}

/// Extracts the facts that decide whether a row with an ordering key can be claimed.
pub fn locked(row: &OutboxRow, now: DateTime<Utc>) -> LockedRow {
    LockedRow {
        id: row.id,
        key: row.envelope.ordering_key.clone().unwrap_or_default(),
        event: row.envelope.event_name(),
        bytes: row.envelope.payload.len() as u64,
        crashes: row.crashes,
        is_replay: row.replay > 0,
        is_finished: row.finished_at.is_some(),
        is_due: row.status == Status::Pending && row.available_at <= now,
        is_claimed: row.lease.is_some() && !is_expired(row, now),
        is_expired: is_expired(row, now),
    }
}

/// Converts the original row of a message to the input of a catch-up. `newest` is its last replay, or the row itself.
pub fn past_row(row: &OutboxRow, newest: &OutboxRow, has_header: bool) -> PastRow {
    let is_dead = row.status == Status::Dead;
    PastRow {
        id: row.id,
        event: row.envelope.event_name(),
        key: row.envelope.ordering_key.clone(),
        ended_at: if is_dead { row.resolved_at } else { row.finished_at },
        died_at: if is_dead { row.finished_at } else { None },
        due_at: newest.available_at,
        claims: newest.claims,
        state: past(newest),
        is_dead_letter: is_unresolved(newest),
        is_unhandled: is_unhandled(row),
        has_header,
        receivers: ReceiverIds::of(&row.envelope.headers),
        progress: newest.progress.clone(),
    }
}

/// Classifies the state of a row for a catch-up.
pub fn past(row: &OutboxRow) -> Past {
    let class = row.last_error.as_ref().map(|(class, _)| *class);
    let past =
        Past::of(row.lease.is_some(), !is_open(row), class, row.operated.as_ref().map(|action| &*action.by));
    if is_delivery(row) { past.of_delivery(&row.progress, class) } else { past }
}
