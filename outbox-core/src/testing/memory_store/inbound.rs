//! Received messages in memory.

use super::MemoryStore;
use crate::{
    consume::{InboundStore, KnownEvents, PositionChange, Positions, Records},
    event::EventName,
    raise::Envelope,
    store::{StoreError, StoreErrorKind, delivery::Table},
    store_rules::{awaits_copy, new_row},
};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};

#[async_trait]
impl InboundStore for MemoryStore {
    async fn store_received(
        &self,
        subscription: &str,
        events: &[Envelope],
        positions: &PositionChange,
    ) -> Result<Option<u64>, StoreError> {
        let invalid = events.iter().try_for_each(Envelope::check);
        invalid.map_err(|error| StoreError::new(StoreErrorKind::Other, error.to_string()))?;
        let now = self.now();
        let mut tables = self.lock();
        let mut stored = 0;
        let current = tables.positions.entry(subscription.to_owned()).or_default();
        if positions.to.keys().any(|partition| current.get(partition) != positions.from.get(partition)) {
            return Ok(None);
        }
        current.extend(positions.to.clone());
        let mut events = events.to_vec();
        if let Some(kept) = &mut tables.records {
            let stored = Records::ids_of(&events).into_iter().filter(|id| kept.contains(id)).collect();
            let (new, records) = Records { stored }.without_copies(&events);
            kept.extend(records);
            events = new;
        }
        let ids = BTreeSet::from_iter(KnownEvents::ids_of(&events));
        let mut replaceable = BTreeMap::new();
        let mut known = KnownEvents::default();
        for row in tables.rows.values().filter(|row| ids.contains(&row.envelope.message_id)) {
            let Envelope { message_id, event_type, ordering_key, headers, .. } = &row.envelope;
            known.add(*message_id, event_type, ordering_key.as_deref(), headers);
            if awaits_copy(row) {
                known.allow_copy(row.envelope.message_id);
                replaceable.insert(row.envelope.message_id, row.id);
            }
        }
        for event in known.without_copies(&events) {
            if let Some(old) = replaceable.get(&event.message_id) {
                tables.rows.remove(old);
            }
            stored += u64::from(!event.is_unhandled());
            tables.insert(new_row(event, now));
        }
        Ok(Some(stored))
    }

    fn keep_records(&self) {
        self.lock().records.get_or_insert_default();
    }

    async fn positions(&self, subscription: &str) -> Result<Positions, StoreError> {
        Ok(self.lock().positions.get(subscription).cloned().unwrap_or_default())
    }

    async fn position_names(&self) -> Result<Vec<String>, StoreError> {
        let mut names = Vec::new();
        for (subscription, positions) in &self.lock().positions {
            names.extend(positions.keys().map(|partition| format!("{subscription}/{partition}")));
        }
        Ok(names)
    }

    async fn has_purged(&self) -> Result<bool, StoreError> {
        Ok(self.lock().deleted_until.is_some())
    }

    async fn unfinished_of(&self, stored: &EventName, limit: u32) -> Result<u32, StoreError> {
        let table = Table::of_events(std::slice::from_ref(stored));
        let rows = self
            .table(table)
            .rows
            .values()
            .filter(|row| row.finished_at.is_none() && row.envelope.event_name() == *stored)
            .count();
        Ok(u32::try_from(rows).unwrap_or(limit).min(limit))
    }

    async fn unfinished(&self, limit: u32) -> Result<u32, StoreError> {
        let count = |table| self.table(table).rows.values().filter(|row| row.finished_at.is_none()).count();
        let unfinished: usize = Table::ALL.into_iter().map(count).sum();
        Ok(u32::try_from(unfinished).unwrap_or(limit).min(limit))
    }

    async fn max_payload_bytes(&self) -> Result<usize, StoreError> {
        Ok(usize::MAX)
    }
}
