#![doc = include_str!("../README.md")]

mod client;
mod context;
mod group;
mod in_order;
mod member;
mod partitions;
mod record;
mod settings;
mod subscription;
mod topics;

pub use context::Token;
pub use subscription::Subscription;

use client::{Client, is_too_large};
use in_order::InOrder;
use outbox_core::{
    SetupRisk,
    publish::{Outgoing, PublishError, Publisher},
};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use std::{error::Error, sync::Arc};

/// Publishes events to the topics of an Apache Kafka cluster, and receives them. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Kafka {
    client: Arc<Client>,
    in_order: Arc<InOrder>,
    declares: bool,
}

impl Kafka {
    /// Creates a client of a cluster, by the address of one or more brokers: `127.0.0.1:9092,127.0.0.1:9093`.
    ///
    /// It connects when it is first used, so a service can start while the cluster is down.
    ///
    /// # Errors
    ///
    /// If the client can't be created.
    pub fn new(brokers: &str) -> Result<Self, PublishError> {
        Self::with_settings(brokers, &[])
    }

    /// Creates a client like [`new`](Self::new), with additional [librdkafka] settings, for example for authentication.
    ///
    /// [librdkafka]: https://github.com/confluentinc/librdkafka/blob/master/CONFIGURATION.md
    ///
    /// # Errors
    ///
    /// If a setting is unknown or invalid, or could lose messages or their order.
    pub fn with_settings(brokers: &str, settings: &[(&str, &str)]) -> Result<Self, PublishError> {
        Client::new(brokers, settings, None).map(Self::of)
    }

    fn of(client: Client) -> Self {
        let in_order = Arc::new(InOrder::new(client.config(), client.callbacks.clone()));
        Self { client: Arc::new(client), in_order, declares: false }
    }

    /// Creates a client like [`with_settings`](Self::with_settings) that authenticates with tokens (`OAUTHBEARER`),
    /// such as those of OIDC or Amazon MSK. It needs the feature `tls`, and `security.protocol` defaults to `SASL_SSL`.
    ///
    /// Each connection calls `token` when it starts, before its token expires, and ten seconds after an error. The call can
    /// come from a task of Tokio, so return a token that you keep up to date elsewhere.
    ///
    /// Such a client can't create topics or read their settings. So the only risk of loss that it detects is a topic
    /// with a single replica.
    ///
    /// # Errors
    ///
    /// If a setting is unknown or invalid, or could lose messages or their order.
    pub fn with_tokens(
        brokers: &str,
        settings: &[(&str, &str)],
        token: impl Fn() -> Result<Token, Box<dyn Error + Send + Sync>> + Send + Sync + 'static,
    ) -> Result<Self, PublishError> {
        let settings =
            [&[("security.protocol", "SASL_SSL"), ("sasl.mechanism", "OAUTHBEARER")], settings].concat();
        Client::new(brokers, &settings, Some(Arc::new(token))).map(Self::of)
    }

    /// Creates missing topics when a relay or a consumer starts, with the cluster's default for partitions and replicas.
    /// In production, create them yourself: when the number of partitions changes later, events of a key can arrive out of
    /// order.
    #[must_use]
    pub fn declare(mut self) -> Self {
        self.declares = true;
        self
    }

    /// Subscribes a [`Consumer`](outbox_core::consume::Consumer) to topics. `group` is the consumer group: its members share
    /// the partitions. A new group begins with the oldest messages.
    pub fn subscribe<T: Into<String>>(
        &self,
        group: &str,
        topics: impl IntoIterator<Item = T>,
    ) -> Subscription {
        let topics = topics.into_iter().map(Into::into).collect();
        Subscription::new(self.clone(), group, topics)
    }
}

impl Publisher for Kafka {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        let first = self.client.send(&message).await;
        // Kafka rejects a whole batch if one of its messages is too large, so try this message without the others.
        let result = if is_too_large(&first) { self.client.send_unbatched(&message).await } else { first };
        if is_too_large(&result) {
            let limit = topics::max_message_bytes(&self.client, &message.destination).await?;
            return Err(PublishError::too_large(client::size(&message), limit));
        }
        if result == Err(KafkaError::MessageProduction(RDKafkaErrorCode::TopicAuthorizationFailed)) {
            return Err(client::denied(&message.destination));
        }
        result.map_err(|error| match self.client.publish_error(error) {
            PublishError::NoDestination(_) => PublishError::no_destination(format!(
                "topic {:?} doesn't exist; create it",
                message.destination
            )),
            error => error,
        })
    }

    fn keeps_order(&self) -> bool {
        self.in_order.is_available()
    }

    async fn publish_in_order(&self, messages: Vec<Outgoing>) -> usize {
        self.in_order.send(&self.client, &messages).await
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        if self.declares {
            topics::create(&self.client, destinations).await?;
        }
        topics::risks(&self.client, destinations).await
    }

    fn is_valid_destination(&self, name: &str) -> bool {
        topics::is_name(name)
    }
}
