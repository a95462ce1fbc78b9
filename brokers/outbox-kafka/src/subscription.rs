//! Receives the messages of topics.
//!
//! When a topic is deleted and recreated, a running client continues at its old offsets. But Kafka deletes all groups'
//! committed offsets along with the topic. So a subscription fetches the committed offsets before it returns or commits
//! messages. If they are gone, it rejoins the group and starts at the oldest message.
//!
//! The metadata of each offset has the id of the consumer's database. A subscription that finds another id leaves the group.
//!
//! A member commits an offset only after the database has stored it, and marks it so. If the database is behind a marked offset, it
//! was restored or has failed over, and the partition goes back to the database's offset. An offset without the mark stands, because
//! an operator may have reset it. A partition never skips ahead to the database's offset, because Kafka may have been restored.

use crate::{
    Kafka,
    client::publish_error,
    group::Group,
    member::{Committed, Member, Offsets, source_error, stored_offsets},
    record::{Partition, partition_name, read},
    topics,
};
use futures_util::FutureExt;
use outbox_core::consume::{BATCH_BYTES, Jump, Positions, Received, Source, SourceError};
use rdkafka::{
    Message, Offset,
    consumer::CommitMode,
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use std::{collections::BTreeSet, fmt, future::poll_fn, pin::pin, sync::Arc, task::Poll};

/// A member of a consumer group; see [`Kafka::subscribe`](crate::Kafka::subscribe).
pub struct Subscription {
    kafka: Kafka,
    group: String,
    former_name: Option<String>,
    /// The id of the consumer's database.
    database: Option<u64>,
    topics: Vec<String>,
    /// All partitions of the topics, as of the last attempt to connect.
    partitions: Vec<Partition>,
    member: Option<Arc<Member>>,
    progress: Progress,
}

/// The offsets and buffered messages of a subscription since it last joined its consumer group.
#[derive(Default)]
struct Progress {
    /// The next offset to read in each partition, as stored in the consumer's database. These offsets reveal missed
    /// messages even after the consumer group's offsets in Kafka have expired.
    stored: Offsets,
    /// Received messages, with their partitions and offsets, that haven't been checked for missing offsets and passed
    /// to the consumer yet.
    buffered: Vec<(Partition, u64, Received)>,
    /// The next offset of each partition, following the messages that were returned to the consumer.
    next: Offsets,
    /// The next offsets that haven't been committed to the group yet.
    uncommitted: Offsets,
    /// The partitions for which the group has had a committed offset.
    known: BTreeSet<Partition>,
    /// Whether a committed offset has disappeared or names another database, so that the subscription must leave the group.
    is_stale: bool,
    /// Whether the last wait for messages ended without one.
    is_idle: bool,
    jumps: Vec<Jump>,
}

impl Progress {
    /// Returns the offset at which a partition should continue, or `None` if the group has never read the partition.
    ///
    /// The database is ahead of the group if a consumer has stopped between storing messages and committing their offsets.
    fn expected(&self, partition: &Partition, committed: &Offsets) -> Option<u64> {
        self.next.get(partition).or(self.stored.get(partition).max(committed.get(partition))).copied()
    }

    fn move_to(&mut self, partition: Partition, next: u64) {
        self.next.insert(partition.clone(), next);
        self.uncommitted.insert(partition, next);
    }
}

impl Subscription {
    pub(crate) fn new(kafka: Kafka, group: &str, topics: Vec<String>) -> Self {
        Self {
            kafka,
            group: group.to_owned(),
            former_name: None,
            database: None,
            topics,
            partitions: Vec::new(),
            member: None,
            progress: Progress::default(),
        }
    }

    /// Names the consumer group before a rename, so that it continues where that one has stopped. Without this, it begins with the
    /// oldest message, which is refused once rows were purged. It has no effect if the new name has already been used.
    #[must_use]
    pub fn formerly(mut self, name: &str) -> Self {
        self.former_name = Some(name.to_owned());
        self
    }

    fn member(&self) -> Result<Arc<Member>, SourceError> {
        self.member.clone().ok_or_else(|| SourceError::unavailable("not connected"))
    }

    /// Fetches the group's committed offsets. Fails if an offset that existed earlier has disappeared, or names another database.
    async fn committed(&mut self, partitions: &[Partition]) -> Result<Committed, SourceError> {
        let committed = self.member()?.committed(partitions).await?;
        committed
            .check_database(&self.group, self.database)
            .inspect_err(|_| self.progress.is_stale = true)?;
        let is_lost = |partition: &&Partition| {
            self.progress.known.contains(partition) && !committed.offsets.contains_key(partition)
        };
        if let Some((topic, _)) = partitions.iter().find(is_lost) {
            self.progress.is_stale = true;
            let error = format!("topic {topic:?} or its offsets were deleted; it is read from its beginning");
            return Err(SourceError::unavailable(error));
        }
        self.progress.known.extend(committed.offsets.keys().cloned());
        Ok(committed)
    }

    /// Whether the stored positions have to be read before anything is received or committed.
    fn needs_positions(&self) -> bool {
        self.database.is_some() && self.member.as_ref().is_some_and(|member| member.has_assigned())
    }

    /// Moves each assigned partition back to the first message that the database lacks.
    async fn resume(&mut self, assigned: &[Partition]) -> Result<(), SourceError> {
        let member = self.member()?;
        let new = member.take_assigned();
        self.progress.next.retain(|partition, _| assigned.contains(partition) && !new.contains(partition));
        self.progress.buffered.retain(|(partition, ..)| assigned.contains(partition));
        self.progress.uncommitted.clear();
        self.progress.jumps.clear();
        let Committed { offsets: committed, stored: marked, .. } = self.committed(assigned).await?;
        let progress = &mut self.progress;
        let is_new = |partition: &&Partition| {
            !progress.stored.contains_key(partition) || !committed.contains_key(partition)
        };
        let first = member.bounds(&distinct(assigned.iter().filter(is_new)), Offset::Beginning).await?;
        for partition in assigned {
            let [first, stored, committed] =
                [&first, &progress.stored, &committed].map(|all| all.get(partition).copied());
            let Some(present) = progress.next.get(partition).copied().or(committed).or(first) else {
                continue;
            };
            let reached = if marked.contains(partition) { stored } else { stored.max(committed) };
            let start = reached.or(first).map_or(present, |reached| reached.min(present));
            if start < present {
                member.seek(partition, start).await?;
                progress.buffered.retain(|(of, ..)| of != partition);
            }
            if Some(start) < committed {
                let text = "the database lacks messages that the group had stored; they are received again";
                tracing::warn!(group = self.group, ?partition, from = start, to = committed, "{text}");
            }
            // A stored offset that is ahead stays until messages arrive, so that the consumer can report repeats.
            if stored <= Some(start) {
                progress.move_to(partition.clone(), start);
            }
        }
        Ok(())
    }

    /// Waits for a message or an assignment. Buffers the message along with any others that are ready, up to `limit`.
    async fn wait(&mut self, limit: usize) -> Result<(), SourceError> {
        let member = self.member()?;
        // The client runs the callback of an assignment during a poll, and then wakes the task.
        let mut first = pin!(member.consumer.recv());
        let mut next = poll_fn(|cx| {
            if self.needs_positions() { Poll::Ready(None) } else { first.as_mut().poll(cx).map(Some) }
        })
        .await;
        let buffered = &mut self.progress.buffered;
        let mut bytes = 0;
        let mut failed = None;
        while let Some(result) = next {
            match result {
                Ok(message) => {
                    let partition = (message.topic().to_owned(), message.partition());
                    let received = read(&message);
                    bytes += received.size();
                    buffered.push((partition, message.offset().cast_unsigned(), received));
                }
                // A fatal error is reported forever, so the loop wouldn't end.
                Err(error) if member.is_broken() => return Err(source_error(error)),
                // Keep draining: the client queues an error for each connection attempt, thousands after an outage.
                Err(error) => failed = Some(error),
            }
            let has_capacity = buffered.len() < limit && bytes < BATCH_BYTES;
            next = has_capacity.then(|| member.consumer.recv().now_or_never()).flatten();
        }
        match failed {
            Some(error) if buffered.is_empty() => Err(source_error(error)),
            _ => Ok(()),
        }
    }

    /// Advances the read offsets past the first `count` buffered messages. Records each range of earlier offsets that
    /// Kafka deleted unread.
    async fn check_buffered(&mut self, count: usize) -> Result<(), SourceError> {
        let partitions = distinct(self.progress.buffered[..count].iter().map(|(partition, ..)| partition));
        let committed = self.committed(&partitions).await?.offsets;
        let mut next = Offsets::new();
        let mut gaps = Vec::new();
        for (partition, offset, _) in &self.progress.buffered[..count] {
            let expected = next.insert(partition.clone(), offset + 1);
            let expected = expected.or_else(|| self.progress.expected(partition, &committed));
            gaps.extend(expected.filter(|from| from < offset).map(|from| (partition.clone(), from, *offset)));
        }
        // Transactions and compaction leave gaps too. Only a gap before the start of the log means deleted messages.
        let partitions = distinct(gaps.iter().map(|(partition, ..)| partition));
        let first = self.member()?.bounds(&partitions, Offset::Beginning).await?;
        for (partition, from, to) in gaps {
            self.record_missed(&partition, from, first.get(&partition).map_or(0, |first| to.min(*first)));
        }
        for (partition, next) in next {
            self.progress.move_to(partition, next);
        }
        Ok(())
    }

    fn record_missed(&mut self, (topic, number): &Partition, from: u64, to: u64) {
        if from < to {
            self.progress.jumps.push(Jump::new(partition_name(topic, *number), from, to));
        }
    }

    /// Finds the partitions of all subscribed topics. Kafka itself reports a missing topic only later, and without its name.
    async fn find_partitions(&mut self) -> Result<(), SourceError> {
        if self.kafka.declares {
            topics::create(&self.kafka.client, &self.topics).await?;
        }
        let mut partitions = BTreeSet::new();
        for topic in &self.topics {
            let metadata = self.kafka.client.metadata(topic).await?;
            let found = metadata.topics().iter().find(|found| found.name() == topic);
            match found.map(|found| found.error().map(Code::from)) {
                Some(None) => {
                    let all = found.iter().flat_map(|found| found.partitions());
                    partitions.extend(all.map(|partition| (topic.clone(), partition.id())));
                }
                None | Some(Some(Code::UnknownTopic | Code::UnknownTopicOrPartition)) => {
                    return Err(SourceError::rejected(format!("topic {topic:?} doesn't exist; create it")));
                }
                Some(Some(code)) => return Err(SourceError::unavailable(format!("topic {topic:?}: {code}"))),
            }
        }
        self.partitions = Vec::from_iter(partitions);
        Ok(())
    }

    /// Fetches the offsets that a group has for the subscribed topics, without joining it.
    async fn offsets_of(&self, group: &str) -> Result<Committed, SourceError> {
        let database = self.database;
        let fetch = move |group: &Group| group.committed(database);
        Group::with(&self.kafka.client, group, &self.partitions, fetch).await
    }
}

impl Source for Subscription {
    fn name(&self) -> &str {
        &self.group
    }

    fn former_name(&self) -> Option<&str> {
        self.former_name.as_deref()
    }

    async fn copy_offsets(&mut self, stored: &Positions) -> Result<(), SourceError> {
        let Some(former) = self.former_name.clone() else { return Ok(()) };
        self.find_partitions().await?;
        let mut next = stored_offsets(&former, &self.partitions, stored);
        let committed = self.offsets_of(&former).await?;
        // A marked offset is ahead only if the database has lost messages. Otherwise either can lag behind the other.
        for (partition, offset) in committed.offsets {
            if !committed.stored.contains(&partition) && next.get(&partition) < Some(&offset) {
                next.insert(partition, offset);
            }
        }
        let database = self.database;
        let copy = move |group: &Group| group.start_at(next, database);
        Group::with(&self.kafka.client, &self.group, &self.partitions, copy).await
    }

    async fn starting_over(&mut self, partitions: BTreeSet<String>) -> Result<BTreeSet<String>, SourceError> {
        self.find_partitions().await?;
        let committed = self.offsets_of(&self.group).await?.offsets;
        // A partition that was added to a topic which the group already reads is no new beginning.
        let unread =
            self.partitions.iter().filter(|(topic, _)| committed.keys().all(|(read, _)| read != topic));
        let names = unread.map(|(topic, number)| partition_name(topic, *number));
        Ok(names.filter(|name| partitions.contains(name)).collect())
    }

    fn set_database(&mut self, id: u64) {
        self.database = Some(id);
    }

    async fn connect(&mut self, positions: &Positions) -> Result<(), SourceError> {
        // Keep the member if possible. The client reconnects by itself, and a new member would have to wait until the
        // old one has expired.
        if self.progress.is_stale || self.member.as_ref().is_some_and(|member| member.is_broken()) {
            self.disconnect().await;
        }
        self.find_partitions().await?;
        if self.member.is_none() {
            if let Some(database) = self.database {
                let stored = stored_offsets(&self.group, &self.partitions, positions);
                let claim = move |group: &Group| group.claim(database, &stored);
                Group::with(&self.kafka.client, &self.group, &self.partitions, claim).await?;
            }
            let member = Member::join(&self.kafka.client, &self.group, &self.topics);
            self.member = Some(Arc::new(member.map_err(|error| match error {
                KafkaError::Subscription(_) => SourceError::rejected(error),
                error => publish_error(error).into(),
            })?));
            self.progress = Progress::default();
            tracing::info!(group = self.group, "waiting for partitions");
        }
        let (assigned, _) = self.member()?.positions()?;
        self.progress.stored =
            stored_offsets(&self.group, &[&*self.partitions, &assigned].concat(), positions);
        if self.database.is_some() { self.resume(&assigned).await } else { Ok(()) }
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        if self.progress.buffered.is_empty() {
            self.progress.is_idle = true;
            self.wait(limit).await?;
            self.progress.is_idle = false;
        }
        if self.needs_positions() {
            return Err(SourceError::Moved);
        }
        let count = limit.min(self.progress.buffered.len());
        self.check_buffered(count).await?;
        Ok(self.progress.buffered.drain(..count).map(|(.., message)| message).collect())
    }

    fn positions(&self) -> Positions {
        let offsets = self.progress.uncommitted.iter();
        offsets.map(|((topic, number), next)| (partition_name(topic, *number), *next)).collect()
    }

    fn broker_keeps_offsets(&self) -> bool {
        true
    }

    fn take_jumps(&mut self) -> Vec<Jump> {
        std::mem::take(&mut self.progress.jumps)
    }

    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        let partitions = distinct(self.progress.uncommitted.keys());
        let committed = self.committed(&partitions).await?.offsets;
        let next = std::mem::take(&mut self.progress.uncommitted);
        // Commit a partition's first offset synchronously, because only the loss of a known offset can be detected.
        let mode = if committed.len() == partitions.len() { CommitMode::Async } else { CommitMode::Sync };
        // If the commit fails, `behind` retries it. At worst, the messages are redelivered and deduplicated.
        if self.member()?.commit(&next, self.database, mode).await.is_ok() && matches!(mode, CommitMode::Sync)
        {
            self.committed(&partitions).await?;
        }
        Ok(())
    }

    async fn disconnect(&mut self) {
        if let Some(member) = self.member.take() {
            // Dropping the member blocks until it has left the group.
            drop(tokio::task::spawn_blocking(move || drop(member)).await);
        }
    }

    /// Returns the consumer lag of the assigned partitions. Also advances offsets past a transaction marker or past deleted messages,
    /// for the consumer to store and acknowledge.
    async fn behind(&mut self) -> Result<u64, SourceError> {
        if self.needs_positions() {
            return Err(SourceError::Moved);
        }
        let member = self.member()?;
        let (partitions, read) = member.positions()?;
        let all = distinct(self.partitions.iter().chain(&partitions));
        let Committed { offsets: committed, databases, .. } = self.committed(&all).await?;
        let first = member.bounds(&partitions, Offset::Beginning).await?;
        let is_settled = self.progress.buffered.is_empty() && self.progress.uncommitted.is_empty();
        let mut behind = 0;
        for (partition, end) in member.bounds(&partitions, Offset::End).await? {
            let first = first.get(&partition).copied().unwrap_or_default();
            let reached = self.progress.next.get(&partition).or(committed.get(&partition));
            let reached = read.get(&partition).max(reached).copied();
            let next = reached.unwrap_or_default().max(first);
            behind += end.saturating_sub(next);
            // Deleted messages can still be in the client's buffer.
            let is_certain = self.progress.is_idle || reached >= Some(first);
            let lacks_id = self.database.is_some() && !databases.contains_key(&partition);
            if is_settled
                && is_certain
                && next <= end
                && (lacks_id || Some(&next) != committed.get(&partition))
            {
                let expected = self.progress.expected(&partition, &committed).max(reached);
                self.record_missed(&partition, expected.unwrap_or(first), first);
                self.progress.move_to(partition, next);
            }
        }
        Ok(behind)
    }
}

fn distinct<'a>(partitions: impl Iterator<Item = &'a Partition>) -> Vec<Partition> {
    partitions.collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("group", &self.group)
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}
