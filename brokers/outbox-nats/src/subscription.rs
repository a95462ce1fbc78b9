//! Receives the messages of a stream.
//!
//! The position in the stream is stored with the messages, in the consumer's database. So the server needs no durable
//! consumer, and a message is neither lost nor repeated when an instance stops between storing and acknowledging.

use crate::{
    Nats,
    connection::Connection,
    cursor::{Cursor, nanoseconds},
    stored::{self, StreamMessage},
    streams::{default_config, risk_of_reading},
};
use async_nats::{
    datetime,
    jetstream::{
        ErrorCode,
        consumer::{AckPolicy, DeliverPolicy, PullConsumer, pull},
        context::{CreateStreamErrorKind, GetStreamErrorKind},
        stream::{ConsumerErrorKind, Stream},
    },
};
use futures_util::{FutureExt, StreamExt};
use outbox_core::consume::{
    AcceptedRisks, BATCH_BYTES, Jump, Position, Positions, Received, Source, SourceError,
};
use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

/// The maximum number of messages in one pull request.
const MAX_PULL_MESSAGES: usize = 500;
/// The heartbeat interval of pull requests. The client detects a lost JetStream consumer after two intervals.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
/// How long a JetStream consumer can go without a pull request before the server deletes it.
const INACTIVE_THRESHOLD: Duration = Duration::from_secs(30);
/// The timeout for deleting the JetStream consumer on disconnect. It is short, because the consumer's server may be
/// down.
const DELETE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of consecutive receive failures after which messages are fetched individually. The likely cause is then a
/// message that the client can't parse.
const FETCH_AFTER_FAILURES: u32 = 2;

/// A subscription to a stream; see [`Nats::subscribe`].
pub struct Subscription {
    nats: Nats,
    name: String,
    former_name: Option<String>,
    stream: String,
    accepted: AcceptedRisks,
    open: Option<Box<Open>>,
    /// The number of receive failures since the last received message.
    failures: u32,
}

struct Open {
    connection: Arc<Connection>,
    stream: Stream,
    cursor: Cursor,
    start: Start,
    /// Individually fetched messages, which are returned before any that the JetStream consumer delivers.
    fetched: VecDeque<StreamMessage>,
    /// The name of the ephemeral JetStream consumer.
    consumer: String,
    messages: pull::Stream,
    /// The number of messages that the JetStream consumer has delivered.
    deliveries: u64,
    /// Whether the JetStream consumer last reported further pending messages.
    has_more: bool,
    /// One past the stream's last sequence number, as read before the JetStream consumer was created.
    end: u64,
    /// An error that occurred after part of a batch had arrived. The next `receive` call returns it.
    failure: Option<SourceError>,
    /// Whether the last wait for messages ended without one.
    is_idle: bool,
}

/// Where in the stream a subscription started reading when it connected.
#[derive(Clone, Copy, PartialEq)]
enum Start {
    /// Reading started at the last received message, to verify that the stream still has that same message.
    Anchor,
    /// Reading started at the sequence number of the last received message, but found a different message: the stream
    /// was restored.
    Replaced,
    /// Reading started at the first message that is newer than all received messages.
    Time,
}

impl Subscription {
    pub(crate) fn new(nats: Nats, name: &str, stream: &str) -> Self {
        Self {
            nats,
            name: name.to_owned(),
            former_name: None,
            stream: stream.to_owned(),
            accepted: AcceptedRisks::default(),
            open: None,
            failures: 0,
        }
    }

    /// Names the subscription before a rename, so that it continues where that one has stopped. Without this, it begins with the
    /// oldest message, which is refused once rows were purged. It has no effect if the new name has already been used.
    #[must_use]
    pub fn formerly(mut self, name: &str) -> Self {
        self.former_name = Some(name.to_owned());
        self
    }

    fn open(&mut self) -> Result<&mut Open, SourceError> {
        self.open.as_deref_mut().ok_or_else(|| SourceError::unavailable("not connected"))
    }

    /// Finds or creates the stream, and rejects one that would lose messages.
    async fn find(&self, connection: &Connection) -> Result<Stream, SourceError> {
        if self.nats.declares {
            let created = connection.context().get_or_create_stream(default_config(&self.stream)).await;
            created.map_err(|error| {
                let text = format!("the stream {:?} can't be created: {error}", self.stream);
                match error.kind() {
                    CreateStreamErrorKind::JetStream(_) => SourceError::rejected(text),
                    _ => SourceError::unavailable(text),
                }
            })?;
        }
        let stream = find(connection, &self.stream).await?;
        let risk = risk_of_reading(&stream.cached_info().config);
        self.accepted.judge(risk.iter()).map(|()| stream).map_err(SourceError::rejected)
    }
}

impl Open {
    async fn new(
        connection: Arc<Connection>,
        stream: Stream,
        mut cursor: Cursor,
        is_replaced: bool,
        is_stuck: bool,
    ) -> Result<Self, SourceError> {
        let info = stream.cached_info();
        let end = info.state.last_sequence + 1;
        let is_all_new = info.state.messages == 0 || nanoseconds(info.state.first_timestamp) > cursor.time;
        let (start, first, mut policy) = if is_all_new {
            (Start::Time, 1, DeliverPolicy::All)
        } else if is_replaced || end < cursor.next {
            let start_time =
                datetime::from_nanos(i128::from(cursor.time) + 1).map_err(SourceError::unavailable)?;
            (Start::Time, 1, DeliverPolicy::ByStartTime { start_time })
        } else {
            let start_sequence = cursor.next.saturating_sub(1).max(1);
            (Start::Anchor, start_sequence, DeliverPolicy::ByStartSequence { start_sequence })
        };
        let mut fetched = VecDeque::new();
        if is_stuck {
            let is_wanted = |stored: &StreamMessage| {
                start == Start::Anchor || !cursor.has_received(stored.sequence, stored.time)
            };
            fetched = stored::fetch(&connection, &info.config.name, first, is_wanted).await?;
        }
        if let Some(last) = fetched.back() {
            policy = DeliverPolicy::ByStartSequence { start_sequence: last.sequence + 1 };
        }
        let consumer = create_consumer(&connection, &stream, policy).await?;
        // The server doesn't deliver a message that exceeds the byte limit of the pull request.
        let bytes = BATCH_BYTES + connection.context().client().max_payload();
        let pull = consumer.stream().max_messages_per_batch(MAX_PULL_MESSAGES).max_bytes_per_batch(bytes);
        let messages =
            pull.heartbeat(HEARTBEAT_INTERVAL).messages().await.map_err(SourceError::unavailable)?;
        let has_more = consumer.cached_info().num_pending > 0;
        let consumer = consumer.cached_info().name.clone();
        if !has_more && fetched.is_empty() {
            cursor.skip_to(end);
        }
        let deliveries = 0;
        let failure = None;
        let is_idle = false;
        Ok(Self {
            connection,
            stream,
            cursor,
            start,
            fetched,
            consumer,
            messages,
            deliveries,
            has_more,
            end,
            failure,
            is_idle,
        })
    }

    async fn next_stored(&mut self) -> Result<StreamMessage, SourceError> {
        if let Some(stored) = self.fetched.pop_front() {
            return Ok(stored);
        }
        let message = self.connection.api_request("CONSUMER.MSG.NEXT", self.messages.next()).await?;
        let message = message.ok_or_else(|| SourceError::unavailable("the stream has ended"))?;
        let message = message.map_err(SourceError::unavailable)?;
        let info = message.info().map_err(SourceError::unavailable)?;
        if info.consumer_sequence != self.deliveries + 1 {
            return Err(SourceError::unavailable("a delivery didn't arrive, and is requested again"));
        }
        self.deliveries = info.consumer_sequence;
        self.has_more = info.pending > 0;
        Ok(StreamMessage::of(&message, info.stream_sequence, nanoseconds(info.published)))
    }

    /// Waits for the next message that hasn't been received before. Cancel safe.
    async fn next(&mut self) -> Result<Received, SourceError> {
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        loop {
            let StreamMessage { sequence, time, message } = self.next_stored().await?;
            let is_new = !self.cursor.has_received(sequence, time);
            if is_new && sequence < self.cursor.next && self.start != Start::Time {
                self.start = Start::Replaced;
                return Err(SourceError::unavailable(
                    "the stream was restored, and is read from an earlier position",
                ));
            }
            if is_new {
                self.cursor.advance_past(sequence, time);
            }
            if !self.has_more && self.fetched.is_empty() {
                self.cursor.skip_to(self.end);
            }
            if is_new && let Some(mut message) = message {
                message.position =
                    Some(Position { partition: self.cursor.partition.clone(), offset: sequence });
                return Ok(message);
            }
        }
    }
}

impl Source for Subscription {
    fn name(&self) -> &str {
        &self.name
    }

    fn former_name(&self) -> Option<&str> {
        self.former_name.as_deref()
    }

    async fn starting_over(
        &mut self,
        mut partitions: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, SourceError> {
        partitions.retain(|partition| Cursor::is_key_of(&self.stream, partition));
        Ok(partitions)
    }

    fn set_accepted_risks(&mut self, accepted: AcceptedRisks) {
        self.accepted = accepted;
    }

    async fn connect(&mut self, positions: &Positions) -> Result<(), SourceError> {
        let is_replaced = self.open.as_ref().is_some_and(|open| open.start == Start::Replaced);
        self.disconnect().await;
        let connection = self.nats.connection().await?;
        let stream = self.find(&connection).await?;
        let cursor = Cursor::new(stream.cached_info(), positions);
        let is_stuck = self.failures >= FETCH_AFTER_FAILURES;
        // The login may lack permission to fetch individual messages, so return to normal delivery after an error.
        let open = Box::pin(Open::new(connection, stream, cursor, is_replaced, is_stuck))
            .await
            .inspect_err(|_| self.failures = 0)?;
        self.open = Some(Box::new(open));
        Ok(())
    }

    async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
        self.open()?.is_idle = true;
        let first = self.open()?.next().await;
        let is_replaced = self.open()?.start == Start::Replaced;
        self.failures = if first.is_ok() { 0 } else { self.failures + u32::from(!is_replaced) };
        let first = first?;
        let open = self.open()?;
        open.is_idle = false;
        let mut bytes = first.size();
        let mut received = vec![first];
        while received.len() < limit && bytes < BATCH_BYTES && open.failure.is_none() {
            match open.next().now_or_never() {
                Some(Ok(message)) => {
                    bytes += message.size();
                    received.push(message);
                }
                Some(Err(error)) => open.failure = Some(error),
                None => break,
            }
        }
        Ok(received)
    }

    fn positions(&self) -> Positions {
        self.open.as_ref().map_or_default(|open| open.cursor.positions())
    }

    fn take_jumps(&mut self) -> Vec<Jump> {
        self.open.as_mut().map_or_default(|open| std::mem::take(&mut open.cursor.jumps))
    }

    /// Does nothing, because the position in the consumer's database replaces acknowledgements.
    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    async fn disconnect(&mut self) {
        if let Some(Open { connection, stream, consumer, .. }) = self.open.take().map(|open| *open) {
            // An abandoned consumer would count against `max_consumers` until it expires.
            let delete = connection.api_request("CONSUMER.DELETE", stream.delete_consumer(&consumer));
            drop(tokio::time::timeout(DELETE_TIMEOUT, delete).await);
        }
    }

    async fn behind(&mut self) -> Result<u64, SourceError> {
        let Open { connection, stream, cursor, is_idle, .. } = self.open()?;
        let info = connection.api_request("STREAM.INFO", stream.get_info()).await?;
        let state = info.map_err(SourceError::unavailable)?.state;
        // Skip deleted messages only when idle, because they could otherwise still be in flight.
        if *is_idle {
            cursor.skip_to(state.first_sequence);
        }
        Ok((state.last_sequence + 1).saturating_sub(cursor.next).min(state.messages))
    }
}

/// Creates an ephemeral pull consumer. The client's ordered consumer is unsuitable, because it would resume at its old
/// sequence number in a recreated stream.
async fn create_consumer(
    connection: &Connection,
    stream: &Stream,
    deliver_policy: DeliverPolicy,
) -> Result<PullConsumer, SourceError> {
    let create = |config| connection.api_request("CONSUMER.CREATE", stream.create_consumer(config));
    let plain = pull::Config {
        deliver_policy,
        ack_policy: AckPolicy::None,
        memory_storage: true,
        ..pull::Config::default()
    };
    let created = match create(pull::Config {
        inactive_threshold: INACTIVE_THRESHOLD,
        num_replicas: 1,
        ..plain.clone()
    })
    .await?
    {
        // The stream's `consumer_limits` can forbid these two settings, so retry without them.
        Err(error) if matches!(error.kind(), ConsumerErrorKind::JetStream(_)) => create(plain).await?,
        created => created,
    };
    created.map_err(|error| match error.kind() {
        ConsumerErrorKind::JetStream(response)
            if response.error_code() == ErrorCode::MAXIMUM_CONSUMERS_LIMIT =>
        {
            SourceError::unavailable(format!(
                "{response}; raise `max_consumers`, each instance of the service needs one"
            ))
        }
        _ => SourceError::unavailable(error),
    })
}

async fn find(connection: &Connection, name: &str) -> Result<Stream, SourceError> {
    let error = match connection.api_request("STREAM.INFO", connection.context().get_stream(name)).await? {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };
    Err(match error.kind() {
        GetStreamErrorKind::JetStream(response) if response.error_code() == ErrorCode::STREAM_NOT_FOUND => {
            SourceError::rejected(format!("stream {name:?} doesn't exist; create it"))
        }
        GetStreamErrorKind::EmptyName | GetStreamErrorKind::InvalidStreamName => {
            SourceError::rejected(format!("{name:?} isn't a valid name of a stream"))
        }
        _ => SourceError::unavailable(connection.explain(&error)),
    })
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("name", &self.name)
            .field("stream", &self.stream)
            .finish_non_exhaustive()
    }
}
