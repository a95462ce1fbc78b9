//! Hand-overs and the registry in memory.

use super::{MemoryStore, Tables};
use crate::{
    event::MessageId,
    row::{ClaimedRow, OutboxRow, Status},
    store::{
        ClaimReport, ClaimRequest, Ended, RegistryUpdate,
        delivery::{Table, queue_key, split_queue_name},
    },
    store_rules::{forbidden_call, is_expired, is_open, is_replaceable},
};
use chrono::{DateTime, Utc};
use std::collections::BTreeSet;

impl MemoryStore {
    /// Returns the deliveries, oldest first. Their event names include the handler id, and their ordering keys include
    /// a hash of that id.
    pub fn deliveries(&self) -> Vec<OutboxRow> {
        let public = |row: &OutboxRow| OutboxRow { id: Table::Deliveries.id(row.id), ..row.clone() };
        self.table(Table::Deliveries).rows.values().map(public).collect()
    }

    pub(super) fn open_keys(&self, keys: &BTreeSet<String>) -> BTreeSet<String> {
        let tables = self.table(Table::Deliveries);
        let open = tables.rows.values().filter(|row| is_open(row)).flat_map(|row| &row.envelope.ordering_key);
        open.filter(|key| keys.contains(*key)).cloned().collect()
    }

    pub(super) fn report(
        &self,
        request: &ClaimRequest<'_>,
        handlers: &[String],
        rows: &[ClaimedRow],
    ) -> ClaimReport {
        let now = self.now();
        let is_due = |row: &&OutboxRow| {
            row.status == Status::Pending
                && row.turn_at <= now
                && request.routes.contains(&row.envelope.event_name())
        };
        let has_rows = |is_ordered| {
            self.lock()
                .rows
                .values()
                .filter(is_due)
                .any(|row| row.envelope.ordering_key.is_some() == is_ordered)
        };
        let keys = rows.iter().flat_map(|row| &row.envelope.ordering_key);
        let keys = keys.flat_map(|key| handlers.iter().map(|handler| queue_key(handler, key))).collect();
        ClaimReport {
            has_unordered_rows: has_rows(false),
            has_ordered_rows: has_rows(true),
            open_queue_keys: self.open_keys(&keys),
        }
    }

    pub(super) fn change_registry(&self, update: &RegistryUpdate<'_>) -> u64 {
        let now = self.now();
        let mut outbox = self.lock();
        let mut deliveries = self.table(Table::Deliveries);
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
        outbox.registry = control.registry;
        outbox.queues = control.queues;
        deleted
    }
}

impl Tables {
    /// Assigns a new message id to the deliveries of a different event that has the same message id as `row`. Returns
    /// the new id and the handlers of those deliveries, or `None` without a collision.
    pub(super) fn reassign_colliding_id(&mut self, row: &OutboxRow) -> Option<(MessageId, Vec<String>)> {
        let new_id = MessageId::new();
        let mut handlers = Vec::new();
        for OutboxRow { envelope, .. } in self.rows.values_mut() {
            if envelope.message_id == row.envelope.message_id
                && envelope.occurred_at != row.envelope.occurred_at
            {
                envelope.message_id = new_id;
                handlers
                    .extend(split_queue_name(&envelope.event_type).map(|(handler, _)| handler.to_owned()));
            }
        }
        (!handlers.is_empty()).then_some((new_id, handlers))
    }

    /// Copies the recorded calls of the message `from` to its new id `to`. Each of `handlers` without such
    /// a record then needs an operator's consent for the call of its step.
    pub(super) fn copy_effects(
        &mut self,
        from: MessageId,
        (to, handlers): (MessageId, Vec<String>),
        now: DateTime<Utc>,
    ) {
        let effects = self.effects.iter().filter(|((id, _), _)| *id == from);
        let copies: Vec<_> = effects
            .map(|((_, handler), effect)| ((to, handler.clone()), effect.clone().for_new_id()))
            .collect();
        self.effects.extend(copies);
        for handler in handlers {
            self.forbid_call(to, &handler, now);
        }
    }

    /// Records that the step of `handler` for `message` needs an operator's consent. Does nothing if a call
    /// is already recorded.
    pub(super) fn forbid_call(&mut self, message: MessageId, handler: &str, now: DateTime<Utc>) {
        self.effects.entry((message, handler.to_owned())).or_insert(forbidden_call(handler, now));
    }

    /// Stores a delivery, unless its queue already has the message.
    pub(super) fn add_delivery(&mut self, delivery: OutboxRow) {
        let delivered = self.of_message(&delivery.envelope).find(|old| is_replaceable(old)).map(|old| old.id);
        self.delete_with_history(delivered.as_slice());
        if self.of_message(&delivery.envelope).next().is_none() {
            self.insert(delivery);
        }
    }

    fn delete_ended(&mut self, ended: &[Ended], now: DateTime<Utc>) -> u64 {
        let has_ended = |row: &&OutboxRow| {
            is_open(row)
                && (row.lease.is_none() || is_expired(row, now))
                && ended.iter().any(|ended| ended.contains(&row.envelope.event_name()))
        };
        let rows = self.rows.values().filter(has_ended).take(RegistryUpdate::MAX_DELETED as usize);
        let deleted = self.delete_with_history(&rows.map(|row| row.id).collect::<Vec<_>>());
        for key in deleted.iter().flat_map(|row| &row.envelope.ordering_key) {
            self.give_turn(key, now);
        }
        deleted.len() as u64
    }
}
