//! What a consumer needs from a database.

use super::Positions;
use crate::{
    raise::Envelope,
    store::{OutboxStore, StoreError},
};
use std::future::Future;

/// The positions of a subscription before and behind a batch of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PositionChange {
    /// The stored positions. A new partition has none.
    pub from: Positions,
    /// The next positions. Other partitions stay where they are.
    pub to: Positions,
}

/// The storage side of a consumer: tables like those of an outbox, for received events. Clones share the connection.
pub trait InboundStore: OutboxStore + Clone {
    /// Stores events and positions in one transaction. Leaves out [copies](super::KnownEvents), and returns the
    /// number of the others.
    ///
    /// Returns `None` and stores nothing if a stored position isn't the expected one. Then another instance has received the
    /// messages.
    ///
    /// # Errors
    ///
    /// The database's error. Then nothing is stored.
    fn store_received(
        &self,
        subscription: &str,
        events: &[Envelope],
        positions: &PositionChange,
    ) -> impl Future<Output = Result<Option<u64>, StoreError>> + Send;

    /// Makes this store and its clones keep [records](super::Records) of received events, because their rows are deleted at
    /// once. A purge of the history deletes old ones. Without them, a store recognises a copy only while it has the row.
    fn keep_records(&self) {}

    /// Reads the stored positions.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn positions(&self, subscription: &str) -> impl Future<Output = Result<Positions, StoreError>> + Send;

    /// The size of the largest payload that the database accepts.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn max_payload_bytes(&self) -> impl Future<Output = Result<usize, StoreError>> + Send {
        async { Ok(usize::MAX) }
    }

    /// Counts unfinished rows, up to a limit.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn unfinished(&self, limit: u32) -> impl Future<Output = Result<u32, StoreError>> + Send;
}
