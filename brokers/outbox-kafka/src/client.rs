//! The client: its producers, and how messages are sent.

use crate::{
    context::{Callbacks, Tokens},
    partitions::Partitions,
    settings::Settings,
};
use outbox_core::publish::{Outgoing, PublishError};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig,
    admin::AdminClient,
    client::DefaultClientContext,
    config::FromClientConfigAndContext,
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{Header, OwnedHeaders},
    metadata::Metadata,
    producer::{FutureProducer, FutureRecord, Producer as _},
};
use std::{fmt, sync::Arc, time::Duration};

/// The timeout for metadata, offset and admin requests. It is shorter than the timeout of a relay's destination check,
/// so that the reported error includes the cause.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How long the client may try to send a message. It must match the fixed `message.timeout.ms` setting.
pub(crate) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The setting overrides for the producer that sends each message in its own batch.
const UNBATCHED_SETTINGS: [(&str, &str); 3] =
    [("batch.num.messages", "1"), ("linger.ms", "0"), ("message.timeout.ms", "4000")];

pub(crate) type Producer = FutureProducer<Callbacks>;
type Admin = AdminClient<DefaultClientContext>;

/// A lazily created producer. It is replaced after a fatal error, for example when the cluster has expired its producer
/// id.
struct LazyProducer {
    config: ClientConfig,
    callbacks: Callbacks,
    producer: Mutex<Option<Producer>>,
}

impl LazyProducer {
    fn get(&self) -> Result<Producer, KafkaError> {
        let mut slot = self.producer.lock();
        if let Some(producer) = slot.as_ref().filter(|producer| producer.client().fatal_error().is_none()) {
            return Ok(producer.clone());
        }
        let new = Producer::from_config_and_context(&self.config, self.callbacks.clone())?;
        Ok(slot.insert(new).clone())
    }
}

pub(crate) struct Client {
    batches: LazyProducer,
    /// The producer that sends each message in its own batch.
    unbatched: LazyProducer,
    /// The lazily created admin client. It is cached, because topics are checked repeatedly.
    admin: Mutex<Option<Arc<Admin>>>,
    partitions: Partitions,
    pub(crate) callbacks: Callbacks,
    /// The librdkafka settings with which consumers are created.
    pub(crate) consumer: ClientConfig,
}

impl Client {
    pub(crate) fn new(
        brokers: &str,
        settings: &[(&str, &str)],
        tokens: Option<Tokens>,
    ) -> Result<Self, PublishError> {
        let Settings { producer, consumer, partitioner } = Settings::new(brokers, settings)?;
        let callbacks = Callbacks::new(tokens);
        let slot = |last: &[(&str, &str)]| {
            let mut config = producer.clone();
            for (name, value) in last {
                config.set(*name, *value);
            }
            LazyProducer { config, callbacks: callbacks.clone(), producer: Mutex::default() }
        };
        let batches = slot(&[]);
        let unbatched = slot(&UNBATCHED_SETTINGS);
        let partitions = Partitions::new(partitioner);
        let client = Self { batches, unbatched, admin: Mutex::default(), partitions, callbacks, consumer };
        // Creating the producer validates the settings. It doesn't connect yet.
        drop(client.batches.get().map_err(publish_error)?);
        Ok(client)
    }

    /// Sends a message with the batching producer, and waits for Kafka's confirmation. The partition is computed from
    /// the message's key if the topic's partition count is cached; otherwise librdkafka chooses the partition.
    pub(crate) async fn send(&self, message: &Outgoing) -> Result<(), KafkaError> {
        let result = send(&self.batches.get()?, message, self.partitions.of(message)).await;
        // The topic was recreated with fewer partitions, so discard the cached count.
        if is_unknown_partition(&result) {
            self.partitions.set(&message.destination, 0);
        }
        result
    }

    pub(crate) async fn send_unbatched(&self, message: &Outgoing) -> Result<(), KafkaError> {
        let partition = self.partition(message).await?;
        let producer = self.unbatched.get()?;
        let result = send(&producer, message, partition).await;
        if !is_unknown_partition(&result) {
            return result;
        }
        fetch_metadata(&producer, &message.destination).await?;
        send(&producer, message, partition).await
    }

    /// Returns the partition for a message with a key. Fetches the topic's partition count unless it is cached.
    pub(crate) async fn partition(&self, message: &Outgoing) -> Result<Option<i32>, KafkaError> {
        if message.key.is_some() && self.partitions.of(message).is_none() {
            self.refresh(&message.destination).await?;
        }
        Ok(self.partitions.of(message))
    }

    /// Fetches a topic's metadata, and updates the cached partition count over which keys are hashed.
    async fn refresh(&self, topic: &str) -> Result<Metadata, KafkaError> {
        let metadata = fetch_metadata(&self.batches.get()?, topic).await?;
        self.partitions.set(topic, metadata.topics().first().map_or(0, |found| found.partitions().len()));
        Ok(metadata)
    }

    /// Fetches the cluster's brokers and the state of a topic, and updates the cached partition count.
    pub(crate) async fn metadata(&self, topic: &str) -> Result<Metadata, PublishError> {
        self.refresh(topic).await.map_err(|error| self.publish_error(error))
    }

    /// Converts a client error. Timeouts and transport errors carry no cause, so the last connection error is added.
    pub(crate) fn publish_error(&self, error: KafkaError) -> PublishError {
        match error {
            KafkaError::MetadataFetch(Code::BrokerTransportFailure | Code::OperationTimedOut)
            | KafkaError::MessageProduction(Code::MessageTimedOut) => {
                let reason = self.callbacks.take_error().unwrap_or_else(|| "no answer in time".to_owned());
                let brokers = self.batches.config.get("bootstrap.servers").unwrap_or_default();
                PublishError::unavailable(format!("can't reach Apache Kafka at {brokers}: {reason}"))
            }
            error => publish_error(error),
        }
    }

    /// Returns a copy of the batching producer's settings.
    pub(crate) fn config(&self) -> ClientConfig {
        self.batches.config.clone()
    }

    pub(crate) fn admin(&self) -> Result<Arc<Admin>, PublishError> {
        // The admin client of rdkafka never calls the token callback.
        if self.callbacks.tokens.is_some() {
            return Err(PublishError::rejected(
                "a client with `with_tokens` can't create topics; create them yourself",
            ));
        }
        let mut admin = self.admin.lock();
        match &*admin {
            Some(admin) => Ok(admin.clone()),
            None => Ok(admin.insert(Arc::new(self.batches.config.create().map_err(publish_error)?)).clone()),
        }
    }
}

/// Fetches a topic's metadata on a blocking thread. This also refreshes the producer's own list of partitions.
pub(crate) async fn fetch_metadata(producer: &Producer, topic: &str) -> Result<Metadata, KafkaError> {
    let producer = producer.clone();
    let topic = topic.to_owned();
    let fetch = move || producer.client().fetch_metadata(Some(&topic), REQUEST_TIMEOUT);
    tokio::task::spawn_blocking(fetch).await.unwrap_or(Err(KafkaError::Canceled))
}

async fn send(producer: &Producer, message: &Outgoing, partition: Option<i32>) -> Result<(), KafkaError> {
    producer.send(record(message, partition), Duration::ZERO).await.map(drop).map_err(|(error, _)| error)
}

pub(crate) fn record(message: &Outgoing, partition: Option<i32>) -> FutureRecord<'_, String, Vec<u8>> {
    let mut headers =
        OwnedHeaders::new().insert(Header { key: "content-type", value: Some(message.content_type) });
    for (name, value) in &message.attributes {
        headers = headers.insert(Header { key: &format!("ce_{name}"), value: Some(value) });
    }
    // The client truncates a header name at the first NUL.
    let is_carried = |name: &str, _: &str| !name.contains('\0');
    for (key, value) in
        message.portable_headers(is_carried).iter().filter(|(name, value)| is_carried(name, value))
    {
        headers = headers.insert(Header { key, value: Some(value) });
    }
    let mut record = FutureRecord::to(&message.destination).payload(&message.payload).headers(headers);
    record.key = message.key.as_ref();
    record.partition = partition;
    record
}

pub(crate) fn is_too_large(result: &Result<(), KafkaError>) -> bool {
    matches!(
        result,
        Err(KafkaError::MessageProduction(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge))
    )
}

/// Returns whether a send failed because its partition isn't in the producer's metadata.
pub(crate) fn is_unknown_partition<T>(result: &Result<T, KafkaError>) -> bool {
    matches!(result, Err(KafkaError::MessageProduction(Code::UnknownPartition)))
}

/// Returns the error for a topic that the login may not write to. It counts as a missing destination, because an
/// operator can grant the permission and other topics can work meanwhile.
pub(crate) fn denied(topic: &str) -> PublishError {
    PublishError::no_destination(format!(
        "this login may not use topic {topic:?}; allow it `Write` on the topic"
    ))
}

/// Returns the size of a message's record in bytes, without Kafka's own small overhead.
pub(crate) fn size(message: &Outgoing) -> usize {
    let headers: usize = message.prefixed_headers("ce_").map(|(name, value)| name.len() + value.len()).sum();
    message.payload.len() + message.key.as_ref().map_or(0, String::len) + headers
}

pub(crate) fn publish_error(error: KafkaError) -> PublishError {
    match error {
        // Use only the description: the full error includes the setting's value, which can be a password.
        KafkaError::ClientConfig(_, description, _, _) => PublishError::rejected(description),
        KafkaError::ClientCreation(_)
        | KafkaError::Nul(_)
        | KafkaError::MessageProduction(Code::InvalidTopic | Code::InvalidRecord) => {
            PublishError::rejected(error)
        }
        KafkaError::MessageProduction(Code::UnknownTopic | Code::UnknownTopicOrPartition) => {
            PublishError::no_destination(error)
        }
        _ => PublishError::unavailable(error),
    }
}

/// Omits the settings, because they contain passwords.
impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let brokers = self.batches.config.get("bootstrap.servers");
        f.debug_struct("Client").field("brokers", &brokers).finish_non_exhaustive()
    }
}
