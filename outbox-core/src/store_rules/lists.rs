//! Selects and shows rows for operators.

use super::{before, is_expired, is_unresolved};
use crate::{
    operate::{ListFilter, ListedRow, RowContents, StateFilter, WaitsFor},
    row::{HandlerState, OutboxRow, Status},
    store::delivery::{event_type_of, key_of, split_queue_name},
};
use chrono::{DateTime, Utc};

/// Whether a filter selects a row. `is_replayed` matters only for dead letters.
pub fn fits(row: &OutboxRow, is_replayed: bool, filter: &ListFilter, now: DateTime<Utc>) -> bool {
    let is_unresolved = is_unresolved(row);
    let has_state = match filter.state {
        StateFilter::Any => true,
        StateFilter::Live => row.finished_at.is_none(),
        StateFilter::Status(status) => row.status == status,
        StateFilter::Unresolved => is_unresolved,
        StateFilter::Replayable => is_unresolved && !is_replayed,
        StateFilter::Skipped => {
            row.status == Status::Dead && row.resolved_at.is_some() && row.operated.is_some()
        }
        StateFilter::Expired => is_expired(row, now),
        StateFilter::Backlog => {
            let is_scheduled = row.lease.is_none() && row.available_at > now && row.last_error.is_none();
            row.finished_at.is_none() && !is_scheduled
        }
        _ if row.finished_at.is_some() || row.lease.is_some() => false,
        StateFilter::Waiting => row.available_at <= now || row.last_error.is_none(),
        StateFilter::Retrying => row.available_at > now && row.last_error.is_some(),
        StateFilter::Scheduled => row.available_at > now && row.last_error.is_none(),
        StateFilter::Blocked => row.available_at <= now && row.turn_at > now,
        StateFilter::Ready => row.available_at <= now && row.turn_at <= now,
    };
    let envelope = &row.envelope;
    let died = if row.status == Status::Dead { row.finished_at } else { None };
    let is = |wanted: Option<&str>, found: Option<&str>| wanted.is_none_or(|wanted| found == Some(wanted));
    let handler = split_queue_name(&envelope.event_type).map(|(handler, _)| handler);
    let key = envelope.ordering_key.as_deref().map(|key| if handler.is_some() { key_of(key) } else { key });
    has_state
        && filter.handler.as_ref().is_none_or(|wanted| match handler {
            Some(own) => own == wanted,
            None => filter.handler_events.contains(&envelope.event_name()) && is_left_for(row, wanted),
        })
        && filter
            .error
            .as_ref()
            .is_none_or(|text| row.last_error.as_ref().is_some_and(|(_, error)| error.contains(text)))
        && filter.waits_for.as_ref().is_none_or(|wanted| waits_for(row, handler, wanted))
        && filter
            .failing_for
            .is_none_or(|age| row.failing_since.is_some_and(|since| since <= before(now, age)))
        && is(filter.event_type.as_deref(), Some(event_type_of(&envelope.event_type)))
        && filter.event_version.is_none_or(|version| envelope.event_version == version)
        && (!filter.failed || row.last_error.is_some())
        && (!filter.only_replays || row.replay > 0)
        && filter.class.is_none_or(|class| row.last_error.as_ref().is_some_and(|(last, _)| *last == class))
        && is(filter.ordering_key.as_deref(), key)
        && is(filter.aggregate_type.as_deref(), envelope.aggregate_type.as_deref())
        && is(filter.aggregate_id.as_deref(), envelope.aggregate_id.as_deref())
        && (filter.aggregate_ids.is_empty()
            || envelope.aggregate_id.as_ref().is_some_and(|id| filter.aggregate_ids.contains(id)))
        && filter.finished_since.is_none_or(|then| row.finished_at.is_some_and(|at| at >= then))
        && filter.header.as_ref().is_none_or(|header| header.matches(&envelope.headers))
        && filter.message_id.is_none_or(|id| envelope.message_id == id)
        && filter.correlation_id.as_deref().is_none_or(|correlation_id| {
            envelope.correlation_id.as_deref() == Some(correlation_id)
                || envelope.message_id.to_string() == correlation_id
        })
        && is(filter.claimed_by.as_deref(), row.lease.as_ref().map(|lease| &*lease.claimed_by))
        && filter.older_than.is_none_or(|age| row.created_at < before(now, age))
        && filter.newer_than.is_none_or(|age| row.created_at > before(now, age))
        && filter.dead_before.is_none_or(|then| died.is_some_and(|at| at < then))
        && filter.dead_since.is_none_or(|then| died.is_some_and(|at| at >= then))
        && filter.not_class.is_none_or(|class| row.last_error.as_ref().is_none_or(|(last, _)| *last != class))
}

/// Converts a row to the form that is listed for operators. `copies` are all rows with its message id (the original and
/// its replays), sorted by id.
pub fn listed(row: &OutboxRow, copies: &[&OutboxRow], contents: bool) -> ListedRow {
    let envelope = &row.envelope;
    let event = (envelope.event_type.to_string(), i32::from(envelope.event_version));
    let error = row.last_error.as_ref();
    let json = |value| serde_json::to_string(value).unwrap_or_default();
    ListedRow {
        aggregate_type: envelope.aggregate_type.clone(),
        aggregate_id: envelope.aggregate_id.clone(),
        aggregate_version: envelope.aggregate_version,
        ordering_key: envelope.ordering_key.clone(),
        correlation_id: envelope.correlation_id.clone(),
        causation_id: envelope.causation_id,
        status: row.status.as_str().to_owned(),
        attempts: row.attempts.cast_signed(),
        claims: row.claims,
        available_at: row.available_at,
        claimed_by: row.lease.as_ref().map(|lease| lease.claimed_by.clone()),
        lease_expires_at: row.lease.as_ref().map(|lease| lease.expires_at),
        occurred_at: envelope.occurred_at,
        finished_at: row.finished_at,
        resolved_at: row.resolved_at,
        give_up_at: row.give_up_at,
        handler_progress: (!row.progress.is_empty())
            .then(|| serde_json::to_string(&row.progress).unwrap_or_default()),
        error_class: error.map(|(class, _)| class.as_str().to_owned()),
        last_error: error.map(|(_, text)| text.clone()),
        failing_since: row.failing_since,
        replay: i16::try_from(row.replay).unwrap_or(i16::MAX),
        replay_of: copies.iter().find(|dead| dead.replay + 1 == row.replay).map(|dead| dead.id),
        replayed_as: copies.iter().find(|next| next.replay > row.replay).map(|next| next.id),
        operated_by: row.operated.as_ref().map(|operated| operated.by.clone()),
        operator_reason: row.operated.as_ref().and_then(|operated| operated.reason.clone()),
        contents: contents
            .then(|| RowContents { payload: envelope.payload.clone(), headers: json(&envelope.headers) }),
        ..ListedRow::pending(row.id, envelope.message_id, event, row.created_at)
    }
}

/// Whether a row of the outbox is unfinished or a dead letter, and doesn't list the handler as done.
fn is_left_for(row: &OutboxRow, handler: &str) -> bool {
    row.status != Status::Dispatched && row.progress.get(handler) != Some(&HandlerState::Done)
}

/// Whether a row matches a [`WaitsFor`] filter. `handler` is set if the row is a copy of an event for that handler.
fn waits_for(row: &OutboxRow, handler: Option<&str>, wanted: &WaitsFor) -> bool {
    match (wanted.mark(), handler) {
        (Some(mark), _) => row.last_error.as_ref().is_some_and(|(_, error)| error.ends_with(&mark)),
        (None, Some(handler)) => handler == wanted.handler,
        (None, None) => wanted.events.contains(&row.envelope.event_name()),
    }
}
