//! Aggregates rows into the monitoring signals: blocked keys, dead letters and failures.

use super::{HistoryEntry, is_unresolved};
use crate::{
    event::EventName,
    operate::{BlockCause, BlockedKey, EventSignals, HandlerFailures, outages::FailingRows},
    row::{ErrorClass, OutboxRow, RowId},
    store::{
        Control,
        delivery::{Table, event_type_of},
    },
};
use chrono::{DateTime, Utc};
use std::{cmp::Reverse, collections::BTreeSet};

/// Whether a row is a dead letter that blocks its ordering key. `proceed` are the event types whose dead letters don't.
pub fn blocks_key(row: &OutboxRow, proceed: &[&str]) -> bool {
    is_unresolved(row) && !proceed.contains(&event_type_of(&row.envelope.event_type))
}

/// Returns why the first unfinished row of a key blocks the key, or `None` if it doesn't.
pub fn wait_cause(first: &OutboxRow, control: &Control, now: DateTime<Utc>) -> Option<BlockCause> {
    if control.is_read(&first.envelope.event_name()) == Some(false) {
        return Some(BlockCause::Unroutable);
    }
    (first.lease.is_none() && first.available_at > now)
        .then_some(BlockCause::Backoff { until: first.available_at })
}

/// Returns why a dead letter blocks its ordering key. `copies` are its message's original row and replays.
pub fn dead_cause(copies: &[&OutboxRow]) -> BlockCause {
    if copies.iter().any(|row| row.finished_at.is_none()) { BlockCause::Replaying } else { BlockCause::Dead }
}

/// Describes the ordering key that a row blocks. `copies` are its message's original row and replays.
pub fn blocked_key(row: &OutboxRow, copies: &[&OutboxRow], cause: BlockCause, followers: u64) -> BlockedKey {
    BlockedKey {
        key: row.envelope.ordering_key.clone().unwrap_or_default(),
        head: row.id,
        newest: copies.last().map_or(row.id, |newest| newest.id),
        event: row.envelope.event_name(),
        cause,
        since: row.finished_at.unwrap_or(row.created_at),
        followers: followers.min(BlockedKey::MAX_FOLLOWERS),
    }
}

/// Adds an unresolved dead letter to the statistics of its event.
pub fn count_dead(event: &mut EventSignals, row: &OutboxRow) {
    let class = row.last_error.as_ref().map(|(class, _)| *class);
    event.add_dead(class.unwrap_or(ErrorClass::Unreadable), &row.progress, 1);
    event.dead_since = event.dead_since.into_iter().chain(row.finished_at).min();
    event.last_dead = event.last_dead.max(row.finished_at);
}

/// Adds an unfinished row to the statistics of its event if it has been failing for `EventSignals::FAILING_AFTER`.
pub fn count_failing(event: &mut EventSignals, row: &OutboxRow, now: DateTime<Utc>) {
    if let Some(since) = row.failing_since.filter(|since| *since + EventSignals::FAILING_AFTER <= now) {
        event.failing += 1;
        event.failing_since = event.failing_since.into_iter().chain([since]).min();
    }
}

/// Describes a failing row for the report on handler outages, or returns `None` if the row isn't failing. `keys` are
/// the blocked ordering keys of the outbox and deliveries tables.
pub fn failing_row(row: &OutboxRow, table: Table, keys: &[BlockedKey]) -> Option<FailingRows> {
    if row.finished_at.is_some() {
        return None;
    }
    let (class, error) = row.last_error.clone()?;
    let is_own =
        |key: &&BlockedKey| key.head == table.id(row.id) && matches!(key.cause, BlockCause::Backoff { .. });
    Some(FailingRows {
        rows: 1,
        behind: keys.iter().find(is_own).map_or(0, |key| key.followers),
        since: row.failing_since?,
        id: row.id,
        event: shown_event(row),
        is_unavailable: class == ErrorClass::Unavailable,
        error,
    })
}

/// Summarises, by handler, the recent failures of the unfinished rows of one table.
pub fn recent_failures<'a>(
    history: &[HistoryEntry],
    row: impl Fn(RowId) -> Option<&'a OutboxRow>,
    now: DateTime<Utc>,
) -> Vec<HandlerFailures> {
    let failure = |entry: &HistoryEntry| {
        let row =
            row(entry.id).filter(|row| row.finished_at.is_none() && !entry.failed.class.uses_no_attempt())?;
        let [since, last] = entry.failed_at;
        let failures = HandlerFailures {
            handler: entry.failed.handler.clone()?,
            events: 1,
            event: shown_event(row),
            class: entry.failed.class,
            error: entry.failed.error.clone(),
            since,
            last,
        };
        (last > now - HandlerFailures::RECENT).then_some((entry.id, failures))
    };
    let mut failures: Vec<_> = history.iter().filter_map(failure).collect();
    failures.sort_by_key(|(_, failures)| Reverse(failures.last));
    // An event can have failed with several errors.
    let mut known = BTreeSet::new();
    HandlerFailures::group(failures.into_iter().map(|(id, failures)| HandlerFailures {
        events: u64::from(known.insert((id, failures.handler.clone()))),
        ..failures
    }))
}

/// Returns the event name of a row, without any `@handler:` prefix.
fn shown_event(row: &OutboxRow) -> EventName {
    EventName::stored(event_type_of(&row.envelope.event_type).to_owned(), row.envelope.event_version)
}
