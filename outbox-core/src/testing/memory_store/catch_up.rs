//! The steps of catch-ups in memory.

use super::MemoryStore;
use crate::{
    row::{HandlerState, OutboxRow},
    store::{
        catch_up::{Job, Reached, STILL_UNCERTAIN, Step},
        delivery::{Table, event_type_of, queue_key, queue_name},
    },
    store_rules::{is_open, is_unhandled, new_delivery, operated, past, past_row, set_uncertain},
};
use std::collections::BTreeSet;

impl MemoryStore {
    pub(super) fn run_catch_up_step(&self, step: &mut Step) {
        let now = self.now();
        let mut outbox = self.lock();
        let mut deliveries = self.table(Table::Deliveries);
        let Job { id, token, handler, by, reason, after, header, .. } = step.job.clone();
        if step.is_stored && outbox.catch_ups.get(&id).is_none_or(|stored| stored.token != token) {
            step.reached = Reached::TakenOver;
            return;
        }
        let has_header =
            |row: &OutboxRow| header.as_ref().is_none_or(|header| header.matches(&row.envelope.headers));
        let firsts = outbox.rows.values().filter(|row| row.replay == 0 && Some(row.id.0) > after);
        let rows: Vec<_> = firsts
            .take(step.rows as usize)
            .map(|row| {
                past_row(row, outbox.of_message(&row.envelope).next_back().unwrap_or(row), has_header(row))
            })
            .collect();
        let leased = outbox.rows.values().filter(|row| row.lease.is_some());
        let busy: BTreeSet<_> = leased.filter_map(|row| row.envelope.ordering_key.clone()).collect();
        let is_copy = |copy: &OutboxRow, row: &OutboxRow| {
            (copy.envelope.message_id, copy.envelope.occurred_at)
                == (row.envelope.message_id, row.envelope.occurred_at)
                && copy.envelope.event_type == queue_name(&handler, &row.envelope.event_type)
        };
        let delivery = |id| deliveries.rows.values().rfind(|copy| is_copy(copy, &outbox.rows[&id])).map(past);
        let is_selected = |copy: &OutboxRow| {
            step.job.selects(event_type_of(&copy.envelope.event_type), &copy.envelope.headers)
        };
        let others = deliveries.rows.values().filter(|copy| is_open(copy) && !is_selected(copy));
        let others: BTreeSet<_> = others.filter_map(|copy| copy.envelope.ordering_key.as_ref()).collect();
        let keys = rows.iter().filter_map(|row| row.key.clone());
        let mixed = keys.filter(|key| others.contains(&queue_key(&handler, key))).collect();
        let chosen = step.choose(&rows, &busy, &mixed, outbox.deleted_until, delivery);
        let to_copy = if step.dry_run { &[][..] } else { &chosen[..] };
        for id in to_copy {
            if let Some(row) = outbox.rows.get_mut(id).filter(|row| is_unhandled(row)) {
                row.progress.insert(handler.clone(), HandlerState::Done);
            }
            let mut row = OutboxRow { give_up_at: None, ..outbox.rows[id].clone() };
            let replaced: Vec<_> = deliveries.rows.values().filter(|copy| is_copy(copy, &row)).collect();
            let copies = outbox.of_message(&row.envelope).chain(replaced.iter().copied());
            row.claims = copies.map(|copy| copy.claims).fold(0, i64::max);
            let replaced: Vec<_> = replaced.iter().map(|copy| copy.id).collect();
            deliveries.rows.retain(|id, _| !replaced.contains(id));
            if let Some(new_id) = deliveries.reassign_colliding_id(&row) {
                outbox.copy_effects(row.envelope.message_id, new_id, now);
            }
            let mut delivery = new_delivery(&handler, &row, Some(operated(&by, reason.as_deref())), now);
            if step.uncertain.contains(id) {
                set_uncertain(&mut delivery, &handler, STILL_UNCERTAIN);
            }
            deliveries.add_delivery(delivery);
            let new = deliveries.rows.keys().next_back().copied().unwrap_or(*id);
            for entry in deliveries.history.iter_mut().filter(|entry| replaced.contains(&entry.id)) {
                entry.id = new;
            }
            // A delivery of an earlier step can have lost its turn behind the one that is now replaced.
            if let Some(key) = &row.envelope.ordering_key {
                deliveries.give_turn(&queue_key(&handler, key), now);
            }
        }
        step.advance(&rows);
        outbox.catch_ups.remove(&id);
        if step.is_stored {
            step.job.stored_at = now;
            outbox.catch_ups.insert(id, step.job.clone());
        }
    }
}
