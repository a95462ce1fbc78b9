//! The client: its settings, and how messages are sent.

use crate::context::{Callbacks, Tokens};
use outbox_core::publish::{Outgoing, PublishError};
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
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Time limit of questions to the cluster. Shorter than that of a relay's check, so that its error has the reason.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(8);

/// How long the client may try to send a message. The same is in `FIXED`.
pub(crate) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Settings that the promises of this crate depend on.
const FIXED: [(&str, &str); 5] = [
    // Retries inside the client create no duplicates.
    ("enable.idempotence", "true"),
    // A confirmed message is on all replicas that are in sync.
    ("acks", "all"),
    // A publisher must answer within 20 seconds, and send nothing after that. A message can be sent twice, see `SOLO`.
    ("message.timeout.ms", "15000"),
    // Topics are created only on request.
    ("allow.auto.create.topics", "false"),
    // The topic's limit decides. A client that rejects messages earlier would need the same change.
    ("message.max.bytes", "100000000"),
];

/// Other names of these settings.
const ALIASES: [&str; 2] = ["request.required.acks", "delivery.timeout.ms"];

/// Settings of the producer whose batches have one message.
const SOLO: [(&str, &str); 2] = [("batch.num.messages", "1"), ("message.timeout.ms", "4000")];

/// Settings that the application can change.
const DEFAULTS: [(&str, &str); 4] = [
    // The same partition as clients in Java and Debezium choose.
    ("partitioner", "murmur2_random"),
    // Messages that are sent together still form batches, because the next batch fills while one is on its way.
    ("linger.ms", "0"),
    // Notice soon that the cluster is back.
    ("reconnect.backoff.max.ms", "1000"),
    // Report a missing topic soon.
    ("topic.metadata.propagation.max.ms", "2000"),
];

/// The settings with addresses, which librdkafka logs.
const BROKER_LISTS: [&str; 2] = ["bootstrap.servers", "metadata.broker.list"];

/// After this time, a member of a consumer group that has crashed loses its partitions to the others. The application can
/// change it; the client's own default is 45 seconds.
const SESSION_TIMEOUT: (&str, &str) = ("session.timeout.ms", "10000");

pub(crate) type Producer = FutureProducer<Callbacks>;
type Admin = AdminClient<DefaultClientContext>;

/// A producer that connects when it's needed, and is replaced after a fatal error, for example when the cluster has
/// forgotten its id.
struct Slot {
    config: ClientConfig,
    callbacks: Callbacks,
    producer: Mutex<Option<Producer>>,
}

impl Slot {
    fn get(&self) -> Result<Producer, KafkaError> {
        let mut slot = lock(&self.producer);
        if let Some(producer) = slot.as_ref().filter(|producer| producer.client().fatal_error().is_none()) {
            return Ok(producer.clone());
        }
        let new = Producer::from_config_and_context(&self.config, self.callbacks.clone())?;
        Ok(slot.insert(new).clone())
    }
}

pub(crate) struct Client {
    batches: Slot,
    /// Sends each message in its own batch.
    solo: Slot,
    /// Kept, because topics are checked again and again.
    admin: Mutex<Option<Arc<Admin>>>,
    pub(crate) callbacks: Callbacks,
    /// The settings of a consumer. Those that are only for producers have no effect.
    pub(crate) consumer: ClientConfig,
}

impl Client {
    pub(crate) fn new(
        brokers: &str,
        settings: &[(&str, &str)],
        tokens: Option<Tokens>,
    ) -> Result<Self, PublishError> {
        let is_fixed = |name: &str| FIXED.iter().any(|(fixed, _)| *fixed == name) || ALIASES.contains(&name);
        if let Some((name, _)) = settings.iter().find(|(name, _)| is_fixed(name)) {
            let error =
                format!("the setting {name:?} can't be changed, because messages could be lost; remove it");
            return Err(PublishError::rejected(error));
        }
        let mut lists = settings
            .iter()
            .filter(|(name, _)| BROKER_LISTS.contains(name))
            .map(|(_, list)| *list)
            .chain([brokers]);
        if lists.any(|list| {
            list.contains(['@', '='])
                || list.split(',').any(|broker| outbox_core::spi::without_login(broker.trim()).is_none())
        }) {
            return Err(PublishError::rejected(
                "this isn't a list of brokers; write them as \"host:9092,host:9092\", and a login as the settings `sasl.username` and `sasl.password`",
            ));
        }
        let has_scheme =
            |broker: &str| broker.split_once("://").is_some_and(|(scheme, _)| !is_protocol(scheme));
        if brokers.split(',').any(|broker| broker.trim().is_empty() || has_scheme(broker.trim())) {
            let error = format!("{brokers:?} isn't a list of brokers; write them as \"host:9092,host:9092\"");
            return Err(PublishError::rejected(error));
        }
        let callbacks = Callbacks::new(tokens);
        let slot = |last: &[(&str, &str)]| {
            let mut config = ClientConfig::new();
            config.set("bootstrap.servers", brokers);
            for (name, value) in DEFAULTS.iter().chain(settings).chain(&FIXED).chain(last) {
                config.set(*name, *value);
            }
            Slot { config, callbacks: callbacks.clone(), producer: Mutex::default() }
        };
        let mut consumer = ClientConfig::new();
        for (name, value) in [("bootstrap.servers", brokers), SESSION_TIMEOUT].iter().chain(settings) {
            consumer.set(*name, *value);
        }
        let client =
            Self { batches: slot(&[]), solo: slot(&SOLO), admin: Mutex::default(), callbacks, consumer };
        // This reports invalid settings. It doesn't connect yet.
        drop(client.batches.get().map_err(publish_error)?);
        Ok(client)
    }

    pub(crate) async fn send(&self, message: &Outgoing) -> Result<(), KafkaError> {
        send(&self.batches.get()?, message).await
    }

    pub(crate) async fn send_alone(&self, message: &Outgoing) -> Result<(), KafkaError> {
        send(&self.solo.get()?, message).await
    }

    /// The brokers of the cluster, and the state of a topic.
    pub(crate) async fn metadata(&self, topic: &str) -> Result<Metadata, PublishError> {
        let (producer, topic) = (self.batches.get().map_err(publish_error)?, topic.to_owned());
        let fetch = move || producer.client().fetch_metadata(Some(&topic), TIMEOUT);
        let metadata = tokio::task::spawn_blocking(fetch).await.map_err(PublishError::unavailable)?;
        metadata.map_err(|error| self.publish_error(error))
    }

    /// Adds the reason to errors that have none.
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

    /// The settings of a producer.
    pub(crate) fn config(&self) -> ClientConfig {
        self.batches.config.clone()
    }

    pub(crate) fn admin(&self) -> Result<Arc<Admin>, PublishError> {
        // The admin client of rdkafka never asks for a token.
        if self.callbacks.tokens.is_some() {
            return Err(PublishError::rejected(
                "a client with `with_tokens` can't create topics; create them yourself",
            ));
        }
        let mut admin = lock(&self.admin);
        match &*admin {
            Some(admin) => Ok(admin.clone()),
            None => Ok(admin.insert(Arc::new(self.batches.config.create().map_err(publish_error)?)).clone()),
        }
    }
}

/// The client accepts an address such as `SSL://host:9093`, and ignores one with another scheme.
fn is_protocol(scheme: &str) -> bool {
    ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

async fn send(producer: &Producer, message: &Outgoing) -> Result<(), KafkaError> {
    producer.send(record(message), Duration::ZERO).await.map(drop).map_err(|(error, _)| error)
}

pub(crate) fn record(message: &Outgoing) -> FutureRecord<'_, String, Vec<u8>> {
    let mut headers =
        OwnedHeaders::new().insert(Header { key: "content-type", value: Some(message.content_type) });
    for (name, value) in &message.attributes {
        headers = headers.insert(Header { key: &format!("ce_{name}"), value: Some(value) });
    }
    // The client reads a name only up to a NUL.
    let is_carried = |name: &str, _: &str| !name.contains('\0');
    for (key, value) in
        message.portable_headers(is_carried).iter().filter(|(name, value)| is_carried(name, value))
    {
        headers = headers.insert(Header { key, value: Some(value) });
    }
    let mut record = FutureRecord::to(&message.destination).payload(&message.payload).headers(headers);
    record.key = message.key.as_ref();
    record
}

pub(crate) fn is_too_large(result: &Result<(), KafkaError>) -> bool {
    matches!(
        result,
        Err(KafkaError::MessageProduction(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge))
    )
}

/// The size of a record without the few bytes that Kafka adds.
pub(crate) fn size(message: &Outgoing) -> usize {
    let headers: usize = message.prefixed_headers("ce_").map(|(name, value)| name.len() + value.len()).sum();
    message.payload.len() + message.key.as_ref().map_or(0, String::len) + headers
}

pub(crate) fn publish_error(error: KafkaError) -> PublishError {
    match error {
        // Its text has the value as well, which can be a password.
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

/// The values are replaced as a whole, so they are valid even after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Shows no settings, because they contain passwords.
impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let brokers = self.batches.config.get("bootstrap.servers");
        f.debug_struct("Client").field("brokers", &brokers).finish_non_exhaustive()
    }
}
