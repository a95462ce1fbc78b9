//! Compares the stored positions with what the consumer has received, to notice a database or a broker that has gone back.

use super::{ReceiveEnd, Receiver};
use crate::{
    consume::{
        InboundStore, Positions, Received, Source, SourceError,
        offsets::{EXACT, position_key, stored_name},
    },
    origin::log,
};
use tokio::sync::watch;

impl<C: Source, S: InboundStore + Clone> Receiver<C, S> {
    pub(super) async fn read_positions(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<Positions, ReceiveEnd> {
        let (store, name) = (self.store.clone(), stored_name(&self.source, self.source.name()));
        self.retry_store(stop, "read positions", || store.positions(&name)).await
    }

    /// Fails if the database has lost a position, so that the source connects again and repeats the lost messages. The next batch
    /// would reveal that too, but only for its own partitions. A pool replaces broken connections unnoticed, so this is periodic.
    pub(super) async fn check_positions(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(), ReceiveEnd> {
        if !self.source.broker_keeps_offsets() && self.source.positions().is_empty() {
            return Ok(());
        }
        let stored = self.read_positions(stop).await?;
        if self.positions.iter().all(|(name, known)| stored.get(name) >= Some(known)) {
            return Ok(());
        }
        log!(
            warn,
            subscription = self.source.name(),
            "a stored position has gone back; receiving continues there"
        );
        Err(SourceError::Moved.into())
    }

    /// Gives the offsets of partitions the names under which they are stored.
    pub(super) fn as_stored(&self, offsets: Positions) -> Positions {
        if !self.source.broker_keeps_offsets() {
            return offsets;
        }
        let name = |partition: &str| format!("{}{EXACT}", position_key(self.source.name(), partition));
        offsets.into_iter().map(|(partition, next)| (name(&partition), next)).collect()
    }

    /// Returns the message's partition and that partition's next expected offset, if the message's offset was received before.
    pub(super) fn already_seen<'a>(&self, message: &'a Received) -> Option<(&'a str, u64)> {
        let position = message.position.as_ref()?;
        let next = *self.seen.get(&position_key(self.source.name(), &position.partition))?;
        (position.offset < next).then_some((&position.partition, next))
    }
}
