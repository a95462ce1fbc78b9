#![doc = include_str!("../README.md")]

mod broker;
mod connection;
mod consume;
mod fault;
mod publish;
mod service_bus;
mod wire;

pub use consume::Subscription;
pub use service_bus::Token;

use broker::{Broker, Product};
use outbox_core::{
    SetupRisk,
    publish::{Outgoing, PublishError, Publisher},
};
use publish::{Destinations, Senders};
use service_bus::Credential;
use std::{error::Error, fmt, sync::Arc};

/// A client that publishes events to an AMQP 1.0 broker, and receives them from it. Clones share the connection.
///
/// It connects when it is first used, so a service can start while the broker is down.
#[derive(Clone)]
pub struct Amqp {
    senders: Arc<Senders>,
}

impl Amqp {
    /// Creates a client of Azure Service Bus from a connection string, such as
    /// `Endpoint=sb://NAME.servicebus.windows.net/;SharedAccessKeyName=…;SharedAccessKey=…`.
    ///
    /// # Errors
    ///
    /// If the connection string is malformed. The error shows no part of it.
    pub fn service_bus(connection_string: &str) -> Result<Self, PublishError> {
        Broker::service_bus(connection_string, None).map(Self::new)
    }

    /// Creates a client of Azure Service Bus that logs in with Microsoft Entra ID. `namespace` is a host such as
    /// `NAME.servicebus.windows.net`, or a connection string without a key.
    ///
    /// `token` returns a token for [`Token::SCOPE`]. It is called again after half of the token's lifetime. Each call
    /// runs in its own task, for up to two minutes. If calls fail or panic, the last token stays in use until it is
    /// about to expire, and then events wait.
    ///
    /// # Errors
    ///
    /// If the namespace is malformed.
    pub fn service_bus_with_token<F, E>(
        namespace: &str,
        token: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, PublishError>
    where
        F: Future<Output = Result<Token, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        Broker::service_bus(namespace, Some(Credential::from_function(token))).map(Self::new)
    }

    /// Creates a client of Apache Artemis at an address such as `amqp://user:password@127.0.0.1:5672`. For a primary and its
    /// backup, give both addresses with a comma between them.
    ///
    /// # Errors
    ///
    /// If an address is malformed.
    pub fn artemis(url: &str) -> Result<Self, PublishError> {
        Broker::at(Product::Artemis, url).map(Self::new)
    }

    /// Creates a client of RabbitMQ 4 at an address such as `amqp://user:password@127.0.0.1:5672/vhost`. For a cluster, give
    /// several addresses with commas between them.
    ///
    /// # Errors
    ///
    /// If an address is malformed.
    pub fn rabbitmq(url: &str) -> Result<Self, PublishError> {
        Broker::at(Product::RabbitMq, url).map(Self::new)
    }

    fn new(broker: Broker) -> Self {
        Self { senders: Arc::new(Senders::new(broker, Destinations::default())) }
    }

    /// Declares that a destination is a queue. Service Bus needs this, because a sender can't distinguish a queue from
    /// a topic, and a topic can drop messages. On other brokers, each destination is a queue by default.
    #[must_use]
    pub fn queue(self, name: &str) -> Self {
        self.with(|_, destinations| destinations.add_queue(name))
    }

    /// Declares that a destination is a Service Bus topic or an Artemis multicast address. Its events wait in the
    /// outbox while `subscription` doesn't exist, because the broker would accept and drop them. The login needs
    /// permission to receive from the subscription. Call this method once for each subscription that must exist.
    #[must_use]
    pub fn topic(self, name: &str, subscription: &str) -> Self {
        self.with(|_, destinations| destinations.add_topic(name, subscription))
    }

    /// On Artemis, allows publishing to any address that wasn't declared with [`queue`](Self::queue) or [`topic`](Self::topic),
    /// not only to a queue. **An event for an address without a queue then counts as published, and is lost.**
    ///
    /// This isn't a risk with a code, because it changes the link that the client requests, and Artemis then doesn't show what the
    /// address is. It has no effect on other brokers.
    #[must_use]
    pub fn accept_loss(self) -> Self {
        self.with(|_, destinations| destinations.accepts_loss = true)
    }

    /// Hashes the ordering keys over `sessions` Service Bus sessions or Artemis message groups, instead of giving each
    /// key its own. Consumers of many keys then need far fewer requests. Change the number only while the destination
    /// is empty, or the events of a key can arrive out of order.
    #[must_use]
    pub fn fold_keys(self, sessions: u16) -> Self {
        self.with(|_, destinations| destinations.sessions = Some(sessions.max(1)))
    }

    /// Sets the maximum message size. An event with a larger message becomes a dead letter. By default, only the
    /// broker's limit applies, and Artemis has none.
    #[must_use]
    pub fn max_message_bytes(self, bytes: u32) -> Self {
        self.with(|_, destinations| destinations.max_message_bytes = bytes.max(1).into())
    }

    /// Adds certificate authorities that TLS trusts, besides the system's. `pem` is the content of a PEM file.
    #[must_use]
    pub fn trust(self, pem: &str) -> Self {
        self.with(|broker, _| broker.authorities = Some(pem.to_owned()))
    }

    fn with(self, change: impl FnOnce(&mut Broker, &mut Destinations)) -> Self {
        let mut broker = self.senders.broker.clone();
        let mut destinations = self.senders.destinations.clone();
        change(&mut broker, &mut destinations);
        Self { senders: Arc::new(Senders::new(broker, destinations)) }
    }

    /// Subscribes a [`Consumer`](outbox_core::consume::Consumer) to a queue.
    pub fn subscribe(&self, queue: &str) -> Subscription {
        Subscription::new(self.senders.broker.clone(), self.senders.broker.queue(queue))
    }

    /// Subscribes a [`Consumer`](outbox_core::consume::Consumer) to a subscription of a [topic](Self::topic).
    pub fn subscribe_to_topic(&self, topic: &str, subscription: &str) -> Subscription {
        Subscription::new(self.senders.broker.clone(), self.senders.broker.subscription(topic, subscription))
    }
}

impl Publisher for Amqp {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        Ok(publish::one(&self.senders, message).await?)
    }

    fn keeps_order(&self) -> bool {
        self.senders.broker.product == Product::ServiceBus
    }

    async fn publish_in_order(&self, messages: Vec<Outgoing>) -> usize {
        if self.keeps_order() { publish::in_batches(&self.senders, messages).await } else { 0 }
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        publish::risks(&self.senders, destinations).await
    }

    fn is_valid_destination(&self, name: &str) -> bool {
        self.senders.broker.check_name(name).is_ok()
    }
}

/// Omits passwords and keys.
impl fmt::Debug for Amqp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Broker { product, addresses, .. } = &self.senders.broker;
        let addresses: Vec<_> = addresses.iter().map(|address| &address.display_name).collect();
        f.debug_struct("Amqp").field("product", product).field("addresses", &addresses).finish()
    }
}
