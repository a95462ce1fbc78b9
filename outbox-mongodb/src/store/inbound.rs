//! Stores messages that a consumer has received.

use super::{MongoStore, control, purge};
use crate::{
    db::{Db, Name, Result, Update},
    rows::{Reader, binary, ids, insert_events, of_messages, queues_of},
    setup::index,
};
use async_trait::async_trait;
use mongodb::bson::doc;
use outbox_core::{
    Envelope, EventName, MessageId, StoreError, StoreErrorKind,
    consume::{InboundStore, KnownEvents, PositionChange, Positions, Records},
    spi::{delivery::Table, store_rules::awaits_copy},
};
use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

const POSITION: &str = "position";

/// The maximum payload size of a received event. A document is limited to 16 MiB, and the remainder is
/// reserved for headers, errors and progress.
const MAX_PAYLOAD_BYTES: usize = 15 * 1024 * 1024;

#[async_trait]
impl InboundStore for MongoStore {
    async fn store_received(
        &self,
        subscription: &str,
        events: &[Envelope],
        positions: &PositionChange,
    ) -> Result<Option<u64>> {
        let invalid = events.iter().try_for_each(Envelope::check);
        invalid.map_err(|error| StoreError::new(StoreErrorKind::Other, error.to_string()))?;
        let keeps_records = self.shared.keeps_records.load(Relaxed);
        let store = |tx: Db| async move {
            if !move_positions(&tx, subscription, positions).await? {
                return Ok(None);
            }
            let mut known = KnownEvents::default();
            let mut replaceable = BTreeMap::new();
            let events = if keeps_records { add_records(&tx, events).await? } else { events.to_vec() };
            for stored in of_messages(&tx, Table::Outbox, KnownEvents::ids_of(&events)).await? {
                let Envelope { message_id, event_type, ordering_key, headers, .. } = &stored.row.envelope;
                known.add(*message_id, event_type, ordering_key.as_deref(), headers);
                if awaits_copy(&stored.row) {
                    known.allow_copy(stored.row.envelope.message_id);
                    replaceable.insert(stored.row.envelope.message_id, stored.id());
                }
            }
            let new = known.without_copies(&events);
            let replaced = ids(new.iter().filter_map(|event| replaceable.get(&event.message_id)).copied());
            tx.delete(Name::Rows(Table::Outbox), replaced, doc! {}).await?;
            let with_handler = new.iter().filter(|event| !event.is_unhandled()).count();
            insert_events(&tx, new).await.map(|_| Some(with_handler as u64))
        };
        self.db.transaction(store).await
    }

    fn keep_records(&self) {
        self.shared.keeps_records.store(true, Relaxed);
    }

    async fn positions(&self, subscription: &str) -> Result<Positions> {
        positions(&self.db, subscription).await
    }

    async fn position_names(&self) -> Result<Vec<String>> {
        let entries = self.db.query(Name::Control, control::of_kind(POSITION)).all().await?;
        let name =
            |entry: Reader<'_>| Some(format!("{}/{}", entry.text("subscription")?, entry.text("partition")?));
        Ok(entries.iter().map(Reader::new).filter_map(name).collect())
    }

    async fn has_purged(&self) -> Result<bool> {
        Ok(purge::deleted_until(&self.db).await?.is_some())
    }

    async fn max_payload_bytes(&self) -> Result<usize> {
        Ok(MAX_PAYLOAD_BYTES)
    }

    async fn unfinished_of(&self, stored: &EventName, limit: u32) -> Result<u32> {
        let table = Table::of_events(std::slice::from_ref(stored));
        let query = self.db.query(Name::Rows(table), doc! { "queue": { "$in": queues_of([stored]) } });
        let rows = query.index(index::QUEUE).limit(limit).count().await?;
        Ok(u32::try_from(rows).unwrap_or(limit).min(limit))
    }

    async fn unfinished(&self, limit: u32) -> Result<u32> {
        let mut rows = 0;
        for table in Table::ALL {
            rows += self
                .db
                .query(Name::Rows(table), doc! { "queue": { "$gt": "" } })
                .index(index::QUEUE)
                .limit(limit)
                .count()
                .await?;
        }
        Ok(u32::try_from(rows).unwrap_or(limit).min(limit))
    }
}

async fn positions(db: &Db, subscription: &str) -> Result<Positions> {
    let mut filter = control::of_kind(POSITION);
    filter.insert("subscription", subscription);
    let entries = db.query(Name::Control, filter).all().await?;
    // Positions are stored as strings, because a `u64` can exceed BSON's integers.
    let position = |entry: Reader<'_>| Some((entry.text("partition")?, entry.text("next")?.parse().ok()?));
    Ok(entries.iter().map(Reader::new).filter_map(position).collect())
}

/// Updates a subscription's partition positions by compare-and-swap. Returns `false` if a stored position
/// differs from the expected one.
async fn move_positions(tx: &Db, subscription: &str, change: &PositionChange) -> Result<bool> {
    if change.to.is_empty() {
        return Ok(true);
    }
    let stored = positions(tx, subscription).await?;
    if change.to.keys().any(|partition| stored.get(partition) != change.from.get(partition)) {
        return Ok(false);
    }
    let update = |(partition, next): (&String, &u64)| {
        let fields = doc! { "subscription": subscription, "partition": partition, "next": next.to_string() };
        Update::upsert(
            control::id(POSITION, &control::to_json(&[subscription, partition])),
            doc! { "$set": fields, "$inc": { "moves": 1_i64 } },
        )
    };
    tx.update(Name::Control, change.to.iter().map(update).collect()).await.map(|_| true)
}

/// Deduplicates events against the inbox: returns the events that have no record yet, and records them.
async fn add_records(tx: &Db, events: &[Envelope]) -> Result<Vec<Envelope>> {
    let ids: Vec<_> = Records::ids_of(events).into_iter().map(|id| binary(id.as_uuid())).collect();
    let stored = tx.query(Name::Inbox, doc! { "_id": { "$in": ids } }).all().await?;
    let stored =
        stored.iter().filter_map(|record| Reader::new(record).uuid("_id").map(MessageId::from)).collect();
    let (new, records) = Records { stored }.without_copies(events);
    let record = |id: MessageId| {
        Update::upsert(binary(id.as_uuid()), doc! { "$currentDate": { "received_at": true } })
    };
    tx.update(Name::Inbox, records.into_iter().map(record).collect()).await.map(|_| new)
}
