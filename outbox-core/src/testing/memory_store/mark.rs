//! Writes the results of rows in memory.

use super::MemoryStore;
use crate::{
    row::{OutboxRow, Transition},
    store::{
        Mark, MarkReport,
        delivery::{MarkedRow, Table, by_token, writable_marks},
    },
    store_rules::{apply, is_deleted_by, owed_deliveries},
};
use chrono::{DateTime, Utc};

impl MemoryStore {
    pub(super) fn write_marks(&self, table: Table, marks: &[Mark], now: DateTime<Utc>) -> MarkReport {
        let queues = self.lock().queues.clone();
        let mut tables = self.table(table);
        let mut lost = 0;
        for (token, marks) in by_token(marks) {
            let state = |row: &OutboxRow| MarkedRow {
                key: row.envelope.ordering_key.clone(),
                is_leased: row.lease.as_ref().is_some_and(|lease| lease.token == token),
            };
            let (writable, dropped) = writable_marks(&marks, |id| tables.rows.get(&id).map(state), &queues);
            lost += dropped;
            for Mark { id, transition, is_replay, .. } in writable {
                let Some(row) = tables.rows.get_mut(&id) else { continue };
                let message = row.envelope.message_id;
                let mut new_id = None;
                for delivery in owed_deliveries(row, &transition, now) {
                    let mut deliveries = self.table(Table::Deliveries);
                    new_id = new_id.or(deliveries.reassign_colliding_id(row));
                    deliveries.add_delivery(delivery);
                }
                let is_deleted = is_deleted_by(row, &transition);
                let failed = apply(row, &transition, now);
                if let Some(new_id) = new_id {
                    tables.copy_effects(message, new_id, now);
                }
                if matches!(transition.of_row(), Transition::Dispatched | Transition::Deleted) && is_replay {
                    tables.resolve_earlier(id, now);
                }
                if is_deleted {
                    tables.rows.remove(&id);
                    tables.deleted_until = tables.deleted_until.max(Some(now));
                }
                tables.record(failed);
            }
        }
        MarkReport { marked: marks.len() as u64 - lost, lost }
    }
}
