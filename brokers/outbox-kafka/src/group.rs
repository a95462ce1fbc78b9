//! Reads and writes the offsets of a consumer group without joining it, which would take partitions from its members.
//!
//! Kafka accepts such a write only while the group has no members.

use crate::{
    client::{Client, REQUEST_TIMEOUT},
    context::Callbacks,
    member::{Committed, Offsets, list, offsets, run_callbacks, source_error, to_commit},
    record::Partition,
};
use outbox_core::consume::SourceError;
use rdkafka::{
    Offset,
    consumer::{BaseConsumer, CommitMode, Consumer},
};

/// A short-lived client of a group. Its methods block.
pub(crate) struct Group {
    name: String,
    partitions: Vec<Partition>,
    client: BaseConsumer<Callbacks>,
}

impl Group {
    /// Runs `work` with a client for these partitions, on a thread that may block.
    pub(crate) async fn with<T: Send + 'static>(
        client: &Client,
        name: &str,
        partitions: &[Partition],
        work: impl FnOnce(&Self) -> Result<T, SourceError> + Send + 'static,
    ) -> Result<T, SourceError> {
        let (mut config, callbacks) = (client.consumer.clone(), client.callbacks.clone());
        let (name, partitions) = (name.to_owned(), partitions.to_vec());
        config.set("group.id", &name).remove("group.instance.id");
        let done = tokio::task::spawn_blocking(move || {
            let client = config.create_with_context(callbacks).map_err(source_error)?;
            run_callbacks(&client);
            work(&Self { name, partitions, client })
        });
        done.await.map_err(SourceError::unavailable)?
    }

    /// Fetches the group's offsets. Fails if one names another database.
    pub(crate) fn committed(&self, database: Option<u64>) -> Result<Committed, SourceError> {
        let found = self.client.committed_offsets(list(&self.partitions, Offset::Invalid)?, REQUEST_TIMEOUT);
        let committed = found.and_then(|list| Committed::of(&list)).map_err(source_error)?;
        committed.check_database(&self.name, database).map(|()| committed)
    }

    fn commit(&self, next: &Offsets, database: Option<u64>) -> Result<(), SourceError> {
        self.client.commit(&to_commit(next, database, "")?, CommitMode::Sync).map_err(source_error)
    }

    /// Writes the id of the database to all partitions, without changing where the group continues. So of two members with different
    /// databases that start together, only one stores messages.
    pub(crate) fn claim(&self, database: u64, stored: &Offsets) -> Result<(), SourceError> {
        let committed = self.committed(Some(database))?;
        if committed.databases.len() == self.partitions.len() {
            return Ok(());
        }
        let first =
            self.client.offsets_for_times(list(&self.partitions, Offset::Beginning)?, REQUEST_TIMEOUT);
        let mut next = first.and_then(|list| offsets(&list)).map_err(source_error)?;
        // A stored offset before the first message has to stay visible, so that the deleted messages are reported.
        for (partition, next) in &mut next {
            *next = (*next).min(stored.get(partition).copied().unwrap_or(u64::MAX));
        }
        next.extend(committed.offsets);
        next.retain(|partition, _| !committed.databases.contains_key(partition));
        // It fails if the group has members. Then each member writes the id to its own partitions.
        drop(self.commit(&next, Some(database)));
        self.committed(Some(database)).map(drop)
    }

    /// Sets the offsets of the partitions that have none.
    pub(crate) fn start_at(&self, mut next: Offsets, database: Option<u64>) -> Result<(), SourceError> {
        let committed = self.committed(database)?;
        next.retain(|partition, _| !committed.offsets.contains_key(partition));
        if next.is_empty() { Ok(()) } else { self.commit(&next, database) }
    }
}
