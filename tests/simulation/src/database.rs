//! The tables of a run: in memory, or in a real database.

use crate::scenario::Side;
use chrono::{DateTime, Utc};
use outbox_core::{Envelope, OutboxOperator, consume::InboundStore, testing::MemoryStore};

/// Two empty sets of tables.
pub trait Database: Send + Sync + 'static {
    /// The store of one set.
    type Store: InboundStore + OutboxOperator;

    /// Returns the store of a set.
    fn store(&self, side: Side) -> &Self::Store;

    /// Saves events to the outbox in one transaction.
    fn save(&self, events: &[Envelope]) -> impl Future<Output = ()> + Send;

    /// Runs a call of a store. It must not wait for I/O on the current runtime, whose clock would jump meanwhile.
    fn complete<T: Send>(&self, call: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send;

    /// The time at which the run begins, if virtual time has to replace the database's clock.
    fn epoch(&self) -> Option<DateTime<Utc>>;

    /// The store of a set, if it is in memory. Only then do handlers commit their progress.
    fn memory(&self, _side: Side) -> Option<&MemoryStore> {
        None
    }
}

#[derive(Default)]
pub(crate) struct InMemory([MemoryStore; 2]);

impl Database for InMemory {
    type Store = MemoryStore;

    fn store(&self, side: Side) -> &MemoryStore {
        &self.0[side as usize]
    }

    async fn save(&self, events: &[Envelope]) {
        self.store(Side::Outbox).append_envelopes(events).expect("the events are valid");
    }

    fn complete<T: Send>(&self, call: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send {
        call
    }

    fn epoch(&self) -> Option<DateTime<Utc>> {
        None
    }

    fn memory(&self, side: Side) -> Option<&MemoryStore> {
        Some(self.store(side))
    }
}
