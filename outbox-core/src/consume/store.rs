//! What a consumer needs from a database.

use super::Positions;
use crate::{
    event::{EventName, UNREADABLE_MESSAGE},
    raise::Envelope,
    store::{OutboxStore, StoreError},
};
use async_trait::async_trait;

/// The partition offsets of a subscription before and after a batch of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PositionChange {
    /// The partition offsets that the database is expected to hold before the batch. A new partition has no entry.
    pub from: Positions,
    /// The partition offsets to store with the batch. Partitions without an entry keep their offsets.
    pub to: Positions,
}

/// The storage side of a consumer: tables like those of an outbox, for received events. Clones share the connection.
#[async_trait]
pub trait InboundStore: OutboxStore {
    /// Stores events and positions in one transaction. Skips [duplicates](super::KnownEvents), and returns
    /// the number of new events that have a handler.
    ///
    /// An event without a handler is stored as dispatched and resolved. A copy with a handler replaces that row, unless its progress
    /// shows that a catch-up has delivered it.
    ///
    /// Returns `None` and stores nothing if a stored position isn't the expected one. Then another instance has received the
    /// messages.
    ///
    /// # Errors
    ///
    /// The database's error. Then nothing is stored.
    async fn store_received(
        &self,
        subscription: &str,
        events: &[Envelope],
        positions: &PositionChange,
    ) -> Result<Option<u64>, StoreError>;

    /// Makes this store and its clones keep [deduplication records](super::Records) of received events, for
    /// when rows are deleted on dispatch. A purge of the history deletes old records. Without them, a store
    /// recognises a duplicate only while it has the row.
    fn keep_records(&self);

    /// Reads the stored next offset of each partition of `subscription`.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn positions(&self, subscription: &str) -> Result<Positions, StoreError>;

    /// Lists the stored positions of all subscriptions, each as `SUBSCRIPTION/PARTITION`.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn position_names(&self) -> Result<Vec<String>, StoreError>;

    /// Whether dispatched rows may have been deleted, so that they no longer reveal duplicates.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn has_purged(&self) -> Result<bool, StoreError>;

    /// The size of the largest payload that the database accepts.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn max_payload_bytes(&self) -> Result<usize, StoreError>;

    /// Counts unfinished rows, up to a limit.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn unfinished(&self, limit: u32) -> Result<u32, StoreError>;

    /// Counts the unfinished rows with one stored name, which can be that of a handler's deliveries, up to a limit.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn unfinished_of(&self, stored: &EventName, limit: u32) -> Result<u32, StoreError>;
}

/// Counts the rows that `max_unfinished` limits. A handler that has never run may never start, so its rows don't count.
/// Nor do unreadable messages, which wait behind a dead letter and must not hold up readable ones.
pub(super) async fn backlog(store: &dyn InboundStore, limit: u32) -> Result<u32, StoreError> {
    let all = store.unfinished(limit).await?;
    if all < limit {
        return Ok(all);
    }
    let control = store.control().await?;
    let is_exempt = |event: &EventName| {
        control.awaits_first_run(event) || event.name.starts_with(UNREADABLE_MESSAGE.event_type)
    };
    let events = store.unfinished_events().await?;
    if !events.iter().any(is_exempt) {
        return Ok(all);
    }
    let mut rows = 0;
    for event in events {
        if rows < limit && !is_exempt(&event) {
            rows += store.unfinished_of(&event, limit - rows).await?;
        }
    }
    Ok(rows)
}
