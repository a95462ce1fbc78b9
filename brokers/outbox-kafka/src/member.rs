//! The connections of a consumer group member, and its offset requests.

use crate::{
    client::{Client, REQUEST_TIMEOUT},
    context::Callbacks,
    record::{Partition, partition_name},
};
use outbox_core::consume::{Positions, SourceError, position_key};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, StreamConsumer},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(crate) type Offsets = BTreeMap<Partition, u64>;

/// The start of an offset's metadata that names the database of the group. Other metadata is ignored.
const DATABASE_PREFIX: &str = "outbox-database=";
/// The sign before the id of a database that had stored this offset, with all earlier messages, before the commit. With and without
/// the sign, the id parses as the same number.
const STORED: &str = "+";

/// The offsets of a consumer group.
#[derive(Default)]
pub(crate) struct Committed {
    pub(crate) offsets: Offsets,
    /// The id of the database that has stored a partition's messages, for the offsets that name one.
    pub(crate) databases: BTreeMap<Partition, u64>,
    /// The partitions whose offset has the sign [`STORED`].
    pub(crate) stored: BTreeSet<Partition>,
}

impl Committed {
    pub(crate) fn of(list: &TopicPartitionList) -> KafkaResult<Self> {
        let mut committed = Self { offsets: offsets(list)?, ..Self::default() };
        for element in list.elements() {
            let Some(id) = element.metadata().strip_prefix(DATABASE_PREFIX) else { continue };
            let partition = (element.topic().to_owned(), element.partition());
            committed.stored.extend(id.starts_with(STORED).then(|| partition.clone()));
            committed.databases.extend(id.parse().ok().map(|id| (partition, id)));
        }
        Ok(committed)
    }

    /// Fails if an offset names another database than `own`.
    pub(crate) fn check_database(&self, group: &str, own: Option<u64>) -> Result<(), SourceError> {
        let is_other = |id: u64| own.is_some_and(|own| own != id);
        let Some(((topic, number), _)) = self.databases.iter().find(|(_, id)| is_other(**id)) else {
            return Ok(());
        };
        Err(SourceError::rejected(format!(
            "the consumer group {group:?} has stored partition {number} of {topic:?} into another database, so each would get only \
             a part of the events; give each database its own group. If this database replaces the other, as after a restore, stop \
             all members and take the group over: `kafka-consumer-groups --group {group} --all-topics --reset-offsets --execute`, \
             with `--to-current`, or with `--to-datetime` to receive lost events again"
        )))
    }
}

pub(crate) struct Member {
    pub(crate) consumer: StreamConsumer<Callbacks>,
    /// A separate client that queries the first and last offsets of partitions. On the consumer's connections, each
    /// query would wait for the running fetch.
    inspector: BaseConsumer<Callbacks>,
}

impl Member {
    pub(crate) fn join(client: &Client, group: &str, topics: &[String]) -> KafkaResult<Self> {
        let mut config = client.consumer.clone();
        let inspector = config.remove("group.id").create_with_context(client.callbacks.clone())?;
        let consumer: StreamConsumer<_> =
            config.set("group.id", group).create_with_context(client.callbacks.for_member())?;
        consumer.subscribe(&topics.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok(Self { consumer, inspector })
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.consumer.client().fatal_error().is_some()
    }

    /// Whether partitions were assigned since the last [`take_assigned`](Self::take_assigned).
    pub(crate) fn has_assigned(&self) -> bool {
        !self.consumer.context().assigned.lock().is_empty()
    }

    pub(crate) fn take_assigned(&self) -> BTreeSet<Partition> {
        std::mem::take(&mut *self.consumer.context().assigned.lock())
    }

    /// Continues a partition at this offset, and discards its prefetched messages. Fails until the client has begun to fetch it.
    pub(crate) async fn seek(
        self: &Arc<Self>,
        partition: &Partition,
        offset: u64,
    ) -> Result<(), SourceError> {
        let (member, (topic, number)) = (self.clone(), partition.clone());
        let offset = Offset::Offset(offset.cast_signed());
        let seek = move || member.consumer.seek(&topic, number, offset, REQUEST_TIMEOUT);
        tokio::task::spawn_blocking(seek).await.map_err(SourceError::unavailable)?.map_err(source_error)
    }

    /// Returns the assigned partitions, and the read position of each partition that this member has started to read.
    /// Positions include transaction markers, which have offsets but are never delivered.
    pub(crate) fn positions(&self) -> Result<(Vec<Partition>, Offsets), SourceError> {
        let list = self.consumer.position().map_err(source_error)?;
        Ok((list.to_topic_map().into_keys().collect(), offsets(&list).map_err(source_error)?))
    }

    /// Fetches the consumer group's committed offsets for these partitions.
    pub(crate) async fn committed(
        self: &Arc<Self>,
        partitions: &[Partition],
    ) -> Result<Committed, SourceError> {
        let list = list(partitions, Offset::Invalid)?;
        self.request(list, |member, list| {
            Committed::of(&member.consumer.committed_offsets(list, REQUEST_TIMEOUT)?)
        })
        .await
    }

    /// Fetches each partition's offset at `bound`, [`Offset::Beginning`] or [`Offset::End`], with one request per
    /// broker.
    pub(crate) async fn bounds(
        self: &Arc<Self>,
        partitions: &[Partition],
        bound: Offset,
    ) -> Result<Offsets, SourceError> {
        self.request(list(partitions, bound)?, |member, list| {
            run_callbacks(&member.inspector);
            offsets(&member.inspector.offsets_for_times(list, REQUEST_TIMEOUT)?)
        })
        .await
    }

    /// Commits offsets that the database has stored.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        next: &Offsets,
        database: Option<u64>,
        mode: CommitMode,
    ) -> Result<(), SourceError> {
        self.request(to_commit(next, database, STORED)?, move |member, list| {
            member.consumer.commit(&list, mode)
        })
        .await
    }

    async fn request<T: Default + Send + 'static>(
        self: &Arc<Self>,
        list: TopicPartitionList,
        request: impl FnOnce(&Self, TopicPartitionList) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, SourceError> {
        if list.count() == 0 {
            return Ok(T::default());
        }
        let member = self.clone();
        let response = tokio::task::spawn_blocking(move || request(&member, list));
        response.await.map_err(SourceError::unavailable)?.map_err(source_error)
    }
}

/// Runs the pending error and token callbacks of a client that has no partitions.
pub(crate) fn run_callbacks(client: &BaseConsumer<Callbacks>) {
    while client.poll(Duration::from_millis(2)).is_some() {}
}

pub(crate) fn list(partitions: &[Partition], offset: Offset) -> Result<TopicPartitionList, SourceError> {
    let offsets = partitions.iter().map(|partition| (partition.clone(), offset)).collect();
    TopicPartitionList::from_topic_map(&offsets).map_err(source_error)
}

/// Returns the offsets that the database has for these partitions of a group.
pub(crate) fn stored_offsets(group: &str, partitions: &[Partition], positions: &Positions) -> Offsets {
    let stored = |partition: &Partition| {
        let key = position_key(group, &partition_name(&partition.0, partition.1));
        Some((partition.clone(), *positions.get(&key)?))
    };
    partitions.iter().filter_map(stored).collect()
}

/// Lists offsets with the id of the database in their metadata, after a sign that is empty or [`STORED`].
pub(crate) fn to_commit(
    next: &Offsets,
    database: Option<u64>,
    sign: &str,
) -> Result<TopicPartitionList, SourceError> {
    let mut list = TopicPartitionList::new();
    for ((topic, number), next) in next {
        let mut element = list.add_partition(topic, *number);
        element.set_offset(Offset::Offset(next.cast_signed())).map_err(source_error)?;
        if let Some(id) = database {
            element.set_metadata(format!("{DATABASE_PREFIX}{sign}{id}"));
        }
    }
    Ok(list)
}

/// Converts a partition list into a map of offsets, skipping partitions that have no offset or no longer exist.
pub(crate) fn offsets(list: &TopicPartitionList) -> KafkaResult<Offsets> {
    let mut offsets = Offsets::new();
    for element in list.elements() {
        match (element.error(), element.offset()) {
            (Ok(()), Offset::Offset(offset)) => {
                offsets.insert((element.topic().to_owned(), element.partition()), offset.cast_unsigned());
            }
            (
                Ok(())
                | Err(KafkaError::OffsetFetch(
                    Code::UnknownPartition | Code::UnknownTopicOrPartition | Code::UnknownTopicId,
                )),
                _,
            ) => {}
            (Err(error), _) => return Err(error),
        }
    }
    Ok(offsets)
}

pub(crate) fn source_error(error: KafkaError) -> SourceError {
    match error.rdkafka_error_code() {
        Some(Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed | Code::InvalidGroupId) => {
            SourceError::rejected(error)
        }
        _ => SourceError::unavailable(error),
    }
}
