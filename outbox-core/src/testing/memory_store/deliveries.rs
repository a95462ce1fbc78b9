//! Hand-overs, the registry and catch-ups in memory.

use super::{MemoryStore, Tables, is_expired, is_open};
use crate::{
    operate::{CatchUpStep, PastDelivery, PastRow},
    row::{OperatorAction, OutboxRow, RowId, Status},
    store::{
        Ended, RegistryUpdate,
        delivery::{Table, queue_key, queue_name},
    },
};
use chrono::{DateTime, Utc};
use std::collections::BTreeSet;

impl MemoryStore {
    /// The deliveries, with their stored names and keys, in the order in which they were stored.
    pub fn deliveries(&self) -> Vec<OutboxRow> {
        let public = |row: &OutboxRow| OutboxRow { id: Table::Deliveries.id(row.id), ..row.clone() };
        self.table(Table::Deliveries).rows.values().map(public).collect()
    }

    pub(super) fn change_registry(&self, update: &RegistryUpdate<'_>) -> u64 {
        let now = self.at(update.now);
        let (mut outbox, mut deliveries) = (self.lock(), self.table(Table::Deliveries));
        let mut control = outbox.control(now);
        (update.change)(&mut control);
        let deleted = deliveries.delete_ended(&control.ended(), now);
        for handler in control.idle_queues() {
            let all = Ended::all_of(&handler);
            if !deliveries.rows.values().any(|row| is_open(row) && all.contains(&row.envelope.event_name())) {
                control.queues.remove(&handler);
            }
        }
        let is_same = control.registry.has_rules_of(&outbox.registry) && control.queues == outbox.queues;
        outbox.relays_version += u64::from(!is_same);
        outbox.fence = control.next_fence();
        (outbox.registry, outbox.queues) = (control.registry, control.queues);
        deleted
    }

    /// Returns whether there may be more rows.
    pub(super) fn catch_up_part(&self, step: &mut CatchUpStep<'_>) -> bool {
        let now = self.at(step.now);
        let (outbox, mut deliveries) = (self.lock(), self.table(Table::Deliveries));
        let handler = step.request.handler;
        let firsts = outbox.rows.values().filter(|row| row.replay == 0 && Some(row.id) > step.after);
        let rows: Vec<_> = firsts.take(CatchUpStep::ROWS as usize).map(|row| outbox.past(row)).collect();
        let leased = outbox.rows.values().filter(|row| row.lease.is_some());
        let busy: BTreeSet<_> = leased.filter_map(|row| row.envelope.ordering_key.clone()).collect();
        let is_copy = |copy: &OutboxRow, row: &OutboxRow| {
            copy.envelope.message_id == row.envelope.message_id
                && copy.envelope.event_type == queue_name(handler, &row.envelope.event_type)
        };
        let delivery = |id| {
            let newest = deliveries.rows.values().rfind(|copy| is_copy(copy, &outbox.rows[&id]))?;
            Some(PastDelivery::of(
                newest.lease.is_some(),
                newest.resolved_at.is_some(),
                newest.operated.is_some(),
                newest.last_error.as_ref().map(|(class, _)| *class),
            ))
        };
        let chosen = step.choose(&rows, &busy, delivery);
        for row in chosen.iter().filter(|_| !step.request.dry_run).map(|id| &outbox.rows[id]) {
            deliveries.rows.retain(|_, copy| !is_copy(copy, row));
            let operated =
                Some(OperatorAction { by: step.by.to_owned(), reason: step.reason.map(str::to_owned) });
            deliveries.add_delivery(handler, &OutboxRow { give_up_at: None, ..row.clone() }, operated, now);
        }
        step.after = rows.last().map(|row| row.id).or(step.after);
        rows.len() == CatchUpStep::ROWS as usize
    }
}

impl Tables {
    /// Copies a row of the outbox for a handler, unless that has a delivery of the message.
    pub(super) fn add_delivery(
        &mut self,
        handler: &str,
        row: &OutboxRow,
        operated: Option<OperatorAction>,
        now: DateTime<Utc>,
    ) {
        let mut envelope = row.envelope.clone();
        envelope.event_type = queue_name(handler, &envelope.event_type).into();
        envelope.ordering_key = envelope.ordering_key.map(|key| queue_key(handler, &key));
        if self.of_message(&envelope).next().is_none() {
            let OutboxRow { claims, created_at, give_up_at, .. } = *row;
            self.insert(|id| OutboxRow {
                claims,
                created_at,
                give_up_at,
                operated,
                ..OutboxRow::pending(id, envelope, now)
            });
        }
    }

    fn delete_ended(&mut self, ended: &[Ended], now: DateTime<Utc>) -> u64 {
        let has_ended = |_: &RowId, row: &mut OutboxRow| {
            is_open(row)
                && (row.lease.is_none() || is_expired(row, now))
                && ended.iter().any(|ended| ended.contains(&row.envelope.event_name()))
        };
        let deleted: Vec<_> =
            self.rows.extract_if(.., has_ended).take(RegistryUpdate::MAX_DELETED as usize).collect();
        for key in deleted.iter().flat_map(|(_, row)| &row.envelope.ordering_key) {
            self.give_turn(key, now);
        }
        deleted.len() as u64
    }

    fn past(&self, row: &OutboxRow) -> PastRow {
        let newest = self.of_message(&row.envelope).next_back().unwrap_or(row);
        PastRow {
            id: row.id,
            event: row.envelope.event_name(),
            key: row.envelope.ordering_key.clone(),
            finished_at: if row.status == Status::Dead { row.resolved_at } else { row.finished_at },
            is_dispatched: newest.status == Status::Dispatched,
            progress: newest.progress.clone(),
            is_leased: row.lease.is_some(),
        }
    }
}
