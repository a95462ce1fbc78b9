//! Deletes the messages of an erasure in memory.

use super::MemoryStore;
use crate::{event::MessageId, operate::Erase, store::delivery::Table, store_rules::listed};
use std::collections::BTreeSet;

impl MemoryStore {
    pub(super) fn erase_rows(&self, request: &Erase<'_>, messages: &[MessageId]) -> u64 {
        let now = self.now();
        let mut tables = Table::ALL.map(|table| self.table(table));
        let rows = Table::ALL.into_iter().flat_map(|table| {
            let rows = tables[table as usize].rows.values();
            let rows = rows.filter(|row| messages.contains(&row.envelope.message_id));
            rows.map(move |row| (table, listed(row, &[], true)))
        });
        let mut erased = BTreeSet::new();
        for (table, row) in request.erasable(rows.collect(), now) {
            let table = &mut tables[table as usize];
            table.rows.remove(&row.id);
            table.history.retain(|entry| entry.id != row.id);
            erased.insert(row.message_id);
            if let Some(key) = &row.ordering_key {
                table.give_turn(key, now);
            }
        }
        tables[Table::Outbox as usize].effects.retain(|(message, _), _| !erased.contains(message));
        erased.len() as u64
    }
}
