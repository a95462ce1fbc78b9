//! Writes the results of rows in memory.

use super::{HistoryEntry, MemoryStore, delta, finish};
use crate::{
    row::{
        AttemptOutcome, ErrorClass, FailedAttempt, HandlerState, LeaseToken, OutboxRow, Status, TOO_LATE,
        Transition,
    },
    store::{
        Mark, MarkReport,
        delivery::{MarkedRow, Table, writable_marks},
    },
};
use chrono::{DateTime, Utc};
use std::collections::BTreeMap;

impl MemoryStore {
    pub(super) fn write_marks(&self, table: Table, marks: &[Mark], now: DateTime<Utc>) -> MarkReport {
        let mut claims: BTreeMap<LeaseToken, Vec<&Mark>> = BTreeMap::new();
        for mark in marks {
            claims.entry(mark.token).or_default().push(mark);
        }
        let queues = self.lock().queues.clone();
        let (mut tables, mut lost) = (self.table(table), 0);
        for (token, marks) in claims {
            let state = |row: &OutboxRow| MarkedRow {
                key: row.envelope.ordering_key.clone(),
                is_leased: row.lease.as_ref().is_some_and(|lease| lease.token == token),
            };
            let (writable, dropped) = writable_marks(&marks, |id| tables.rows.get(&id).map(state), &queues);
            lost += dropped;
            for Mark { id, transition, is_replay, .. } in writable {
                let Some(row) = tables.rows.get_mut(&id) else { continue };
                let (message, mut new_id) = (row.envelope.message_id, None);
                let is_owed = |handler: &&String| row.progress.get(*handler) != Some(&HandlerState::Done);
                for handler in transition.handed_over().iter().filter(is_owed) {
                    let mut deliveries = self.table(Table::Deliveries);
                    new_id = new_id.or(deliveries.free_id(row));
                    deliveries.add_delivery(handler, row, None, now);
                    if let Some(error) = transition.uncertain(handler) {
                        deliveries.set_uncertain(handler, row, error);
                    }
                }
                let failed = apply(row, &transition, now);
                if let Some(new_id) = new_id {
                    tables.copy_effects(message, new_id, now);
                }
                if matches!(transition.of_row(), Transition::Dispatched | Transition::Deleted) && is_replay {
                    tables.resolve_earlier(id, now);
                }
                if *transition.of_row() == Transition::Deleted {
                    tables.rows.remove(&id);
                    tables.deleted_until = tables.deleted_until.max(Some(now));
                }
                tables.record(failed);
            }
        }
        MarkReport { marked: marks.len() as u64 - lost, lost }
    }
}

/// Applies a transition. Returns the new entries of the history.
pub(super) fn apply(row: &mut OutboxRow, transition: &Transition, now: DateTime<Utc>) -> Vec<HistoryEntry> {
    let relay = row.lease.take().map(|lease| lease.claimed_by).unwrap_or_default();
    let (id, attempt) = (row.id, row.attempts);
    let failed = match transition.of_row() {
        Transition::HandOver { .. } | Transition::Uncertain { .. } => &[][..],
        Transition::Dispatched | Transition::Deleted => {
            finish(row, Status::Dispatched, now);
            (row.last_error, row.failing_since) = (None, None);
            &[]
        }
        Transition::Release => {
            row.status = Status::Pending;
            row.attempts = row.attempts.saturating_sub(1);
            &[]
        }
        Transition::Retry { delay, outcome } => {
            row.status = Status::Pending;
            row.available_at = now + delta(*delay);
            (row.turn_at, row.crashes) = (row.available_at, 0);
            store_outcome(row, outcome, now)
        }
        Transition::Wait { delay, outcome } => {
            row.status = Status::Pending;
            row.attempts = row.attempts.saturating_sub(1);
            row.available_at = now + delta(*delay);
            (row.turn_at, row.crashes) = (row.available_at, 0);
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
