#![doc = include_str!("../README.md")]

mod connection;
mod exchanges;
mod link;
mod properties;
mod queues;
mod returns;
mod servers;
mod subscription;
mod tls;

pub use subscription::Subscription;

use connection::{Connection, Route, exceeded_size_limit, soft_error};
use lapin::{
    Confirmation, ErrorKind, options::BasicPublishOptions, protocol::AMQPSoftError, types::ShortString,
};
use outbox_core::{
    SetupRisk,
    publish::{Outgoing, PUBLISH_TIMEOUT, PublishError, Publisher},
};
use servers::Servers;
use std::{sync::Arc, time::Duration};

/// The timeout for publishing one message. It is shorter than the relay's timeout.
const MESSAGE_TIMEOUT: Duration = PUBLISH_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// Publishes events to the exchanges of a RabbitMQ server, and receives them from its queues. Clones share the
/// connection.
#[derive(Clone, Debug)]
pub struct RabbitMq {
    connection: Arc<Connection>,
    declares: bool,
}

impl RabbitMq {
    /// Creates a client of the server at an address such as `amqp://user:password@127.0.0.1:5672/vhost`. For a cluster, give
    /// several addresses with commas between them.
    ///
    /// It connects when it is first used, so a service can start while the server is down.
    ///
    /// # Errors
    ///
    /// If the address is invalid.
    pub fn new(url: &str) -> Result<Self, PublishError> {
        Ok(Self { connection: Arc::new(Connection::new(Servers::new(url)?)), declares: false })
    }

    /// Adds certificate authorities to trust for `amqps://`, in addition to the system's. `pem` is the content of a PEM
    /// file.
    #[must_use]
    pub fn trust(self, pem: &str) -> Self {
        self.with_servers(|servers| servers.authorities = Some(pem.to_owned()))
    }

    /// Sets the client certificate for mutual TLS. Both arguments are the contents of PEM files, and the key is in PKCS
    /// #8. To log in with the certificate, add `?auth_mechanism=external` to the address.
    #[must_use]
    pub fn client_certificate(self, certificate: &str, key: &str) -> Self {
        self.with_servers(|servers| servers.identity = Some((certificate.to_owned(), key.to_owned())))
    }

    fn with_servers(self, change: impl FnOnce(&mut Servers)) -> Self {
        let mut servers = self.connection.servers.clone();
        change(&mut servers);
        Self { connection: Arc::new(Connection::new(servers)), ..self }
    }

    /// Creates missing exchanges when a relay starts: durable topic exchanges. Events wait in the outbox until a queue is
    /// bound for them. In production, create exchanges with your own settings instead.
    #[must_use]
    pub fn declare(mut self) -> Self {
        self.declares = true;
        self
    }

    /// Subscribes a [`Consumer`](outbox_core::consume::Consumer) to a queue. One instance of the service at a time
    /// receives messages and stores them in the database; all instances run handlers for the stored messages.
    pub fn subscribe(&self, queue: &str) -> Subscription {
        Subscription::new(self.connection.servers.clone(), queue)
    }

    /// Publishes a message, and resends it until the server reports a result for this particular message. RabbitMQ
    /// closes a channel after an error, which leaves the other messages on that channel without a result.
    async fn publish_until_settled(&self, message: &Outgoing) -> Result<(), PublishError> {
        let exchange = short_string("exchange", &message.destination)?;
        let routing_key = short_string("routing key", &message.event.name)?;
        let properties = properties::write(message)?;
        let options = BasicPublishOptions { mandatory: true, immediate: false };
        loop {
            let route = self.connection.route(&message.destination, &message.event.name).await?;
            let Route { channel, returns } = &*route;
            let mut ticket = returns.ticket(message.message_id);
            let exchange = exchange.clone();
            let routing_key = routing_key.clone();
            let payload = &*message.payload;
            let sent = channel.basic_publish(exchange, routing_key, options, payload, properties.clone());
            let confirmation = match sent.await {
                Ok(confirm) => {
                    ticket.mark_sent();
                    confirm.await
                }
                Err(error) => Err(error),
            };
            match confirmation {
                Ok(confirmation) => {
                    if let Some(is_returned) = ticket.was_returned(&confirmation).await {
                        return confirmed(&confirmation, is_returned, message);
                    }
                }
                Err(error) => match exceeded_size_limit(&error) {
                    Some(limit) if payload.len() > limit => {
                        return Err(PublishError::too_large(payload.len(), limit));
                    }
                    // Another message closed the channel.
                    Some(_) => {}
                    None if matches!(error.kind(), ErrorKind::InvalidChannelState(..)) => {}
                    None if soft_error(&error) == Some(&AMQPSoftError::NOTFOUND) => {
                        return Err(PublishError::no_destination(error));
                    }
                    None => return Err(PublishError::unavailable(error)),
                },
            }
        }
    }
}

impl Publisher for RabbitMq {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        let published = tokio::time::timeout(MESSAGE_TIMEOUT, self.publish_until_settled(&message)).await;
        published.unwrap_or_else(|_| Err(PublishError::unavailable("the server doesn't confirm messages")))
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        let mut risks = Vec::new();
        for exchange in destinations {
            risks.extend(exchanges::risk(&self.connection, exchange, self.declares).await?);
        }
        Ok(risks)
    }
}

fn confirmed(confirmation: &Confirmation, is_returned: bool, message: &Outgoing) -> Result<(), PublishError> {
    let Outgoing { destination, event, .. } = message;
    let text = |problem| format!("{problem} (exchange {destination:?}, routing key {:?})", event.name);
    Err(match confirmation {
        _ if is_returned => PublishError::no_destination(text("no queue is bound for this message")),
        Confirmation::Ack(_) => return Ok(()),
        Confirmation::Nack(_) => {
            PublishError::unavailable(text("a queue is full, or can't store the message"))
        }
        Confirmation::NotRequested => {
            PublishError::unavailable(text("the channel has no publisher confirms"))
        }
    })
}

/// Converts `name` to an AMQP short string, which has at most 255 bytes and no NUL. `what` describes the name in
/// errors.
fn short_string(what: &str, name: &str) -> Result<ShortString, PublishError> {
    if name.contains('\0') {
        return Err(PublishError::rejected(format!("{what} {name:?} contains NUL; remove it")));
    }
    ShortString::try_new(name).map_err(|_| {
        PublishError::rejected(format!("{what} {name:?} has {} bytes, and RabbitMQ accepts 255", name.len()))
    })
}
