//! Deletes the events of an aggregate in memory.

use super::MemoryStore;
use crate::{
    event::MessageId, operate::Erase, row::OutboxRow, store::delivery::Table, store_rules::is_expired,
};
use std::collections::BTreeSet;

impl MemoryStore {
    pub(super) fn erase_unclaimed(&self, request: &Erase<'_>, messages: &[MessageId]) -> u64 {
        let now = self.at(request.now);
        let mut tables = Table::ALL.map(|table| self.table(table));
        let is_own = |OutboxRow { envelope, .. }: &OutboxRow| {
            envelope.aggregate_type.as_deref() == Some(request.aggregate_type)
                && envelope.aggregate_id.as_deref() == Some(request.aggregate_id)
                && messages.contains(&envelope.message_id)
        };
        let rows = tables.iter().flat_map(|table| table.rows.values()).filter(|row| is_own(row));
        let held = rows.filter(|row| row.lease.is_some() && !is_expired(row, now));
        let held: BTreeSet<_> = held.map(|row| row.envelope.message_id).collect();
        let mut erased = BTreeSet::new();
        for table in &mut tables {
            let is_free =
                |_: &_, row: &mut OutboxRow| is_own(row) && !held.contains(&row.envelope.message_id);
            for (id, row) in table.rows.extract_if(.., is_free).collect::<Vec<_>>() {
                table.history.retain(|entry| entry.id != id);
                erased.insert(row.envelope.message_id);
                if let Some(key) = &row.envelope.ordering_key {
                    table.give_turn(key, now);
                }
            }
        }
        tables[Table::Outbox as usize].effects.retain(|(message, _), _| !erased.contains(message));
        erased.len() as u64
    }
}
