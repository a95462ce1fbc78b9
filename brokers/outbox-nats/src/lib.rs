#![doc = include_str!("../README.md")]

mod connection;
mod cursor;
mod message;
mod stored;
mod streams;
mod subscription;
mod tls;
mod wildcards;

pub use async_nats::ConnectOptions;
pub use subscription::Subscription;

use async_nats::{
    ServerAddr,
    jetstream::{ErrorCode, context::PublishErrorKind},
};
use connection::Connection;
use outbox_core::{
    SetupRisk,
    publish::{Order, Outgoing, PUBLISH_TIMEOUT, PublishError, Publisher},
    spi::Cached,
};
use std::{collections::BTreeSet, fmt, sync::Arc};
use tokio::time::timeout;

/// Publishes events to the streams of a NATS server, and receives them. Clones share the connection.
#[derive(Clone)]
pub struct Nats {
    /// The addresses without credentials, which are in `options`.
    servers: Arc<[ServerAddr]>,
    /// The hosts and ports, for errors and `Debug` output.
    names: Arc<str>,
    options: ConnectOptions,
    origin: tls::Origin,
    declares: bool,
    connection: Arc<Cached<Connection, String>>,
}

impl Nats {
    /// Creates a client of a server, or of several that are separated by commas: `nats://127.0.0.1:4222`. An address can
    /// have a login, which is used for all servers: `nats://user:password@host` or `nats://token@host`.
    ///
    /// It connects when it is first used, so a service can start while the server is down.
    ///
    /// # Errors
    ///
    /// If an address is invalid.
    pub fn new(servers: &str) -> Result<Self, PublishError> {
        Ok(Self { origin: tls::Origin::Library, ..Self::with_options(servers, ConnectOptions::new())? })
    }

    /// Creates a client like [`new`](Self::new), with options such as credentials and certificates. The options
    /// `event_callback`, `ping_interval` and `max_reconnects` are overridden.
    ///
    /// The options are those of async-nats. Any release of this crate can update async-nats, and so change them.
    ///
    /// If the application links `aws-lc-rs` and has installed no default rustls provider, the first connection installs
    /// `aws-lc-rs` as the default.
    ///
    /// # Errors
    ///
    /// If an address is invalid.
    pub fn with_options(servers: &str, options: ConnectOptions) -> Result<Self, PublishError> {
        // The parser's error could contain a part of the password.
        let invalid = || {
            PublishError::rejected(
                "an address of a NATS server is invalid; write each like nats://127.0.0.1:4222, and percent-encode its password",
            )
        };
        let parsed = connection::parse(servers).ok_or_else(invalid)?;
        let options = connection::with_login(options, &parsed);
        let servers: Arc<[ServerAddr]> =
            parsed.iter().map(connection::without_secrets).collect::<Option<_>>().ok_or_else(invalid)?;
        let names: Vec<_> =
            servers.iter().map(|server| format!("{}:{}", server.host(), server.port())).collect();
        let names = names.join(", ").into();
        Ok(Self {
            servers,
            names,
            options,
            origin: tls::Origin::Application,
            declares: false,
            connection: Arc::default(),
        })
    }

    /// Creates missing streams when a relay or a consumer starts: for the subject `orders.placed` a stream `orders` with the
    /// subjects `orders` and `orders.>`, stored in files on one server and without limits. In production, create streams
    /// with your own settings instead.
    #[must_use]
    pub fn declare(mut self) -> Self {
        self.declares = true;
        self
    }

    /// Subscribes a [`Consumer`](outbox_core::consume::Consumer) to all messages of a stream. `name` identifies the
    /// service: its instances share the name, and one of them receives at a time.
    pub fn subscribe(&self, name: &str, stream: &str) -> Subscription {
        // A message with malformed headers closes the connection, so don't share the connection with publications.
        let separate = Self { connection: Arc::default(), ..self.clone() };
        Subscription::new(separate, name, stream)
    }

    async fn connection(&self) -> Result<Arc<Connection>, PublishError> {
        let open = async {
            let options = tls::with_provider(self.options.clone(), self.origin, &self.servers).await?;
            // Boxed, because this future is large and most messages reuse the connection.
            Box::pin(Connection::open(&self.servers, &self.names, options)).await
        };
        self.connection.get(Connection::is_open, open).await.map_err(PublishError::unavailable)
    }

    async fn send(&self, message: Outgoing) -> Result<(), PublishError> {
        let subject = message.destination.clone();
        if !message::is_subject(&subject) {
            return Err(PublishError::rejected(format!(
                "{subject:?} isn't a valid subject; correct the publication"
            )));
        }
        let connection = self.connection().await?;
        let bytes = message.payload.len();
        let confirmed = async {
            connection.context().send_publish(subject.clone(), message::encode(message)).await?.await
        };
        let Some(response) = connection.while_open(confirmed).await else {
            return Err(PublishError::unavailable("the connection to NATS was lost before the confirmation"));
        };
        let error = match response {
            // A cluster returns sequence 0 for a duplicate of a message that it hasn't stored yet, or has rejected.
            Ok(confirmation) if confirmation.sequence == 0 => {
                return Err(PublishError::unavailable("NATS knows the message, but hasn't stored it yet"));
            }
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        Err(match error.kind() {
            PublishErrorKind::MaxPayloadExceeded => {
                PublishError::too_large(bytes, connection.context().client().max_payload())
            }
            PublishErrorKind::StreamNotFound => {
                let text = format!("no stream stores the subject {subject:?}; create one");
                // JetStream returns the same error while it is starting.
                if streams::is_missing(connection.context(), &subject).await {
                    PublishError::no_destination(text)
                } else {
                    PublishError::unavailable(text)
                }
            }
            _ => match message::jetstream_error(&error) {
                Some(response)
                    if [
                        ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM,
                        ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM,
                    ]
                    .contains(&response.error_code()) =>
                {
                    PublishError::rejected(format!("{response}; the message has {bytes} bytes"))
                }
                _ => PublishError::unavailable(connection.explain(&error)),
            },
        })
    }
}

impl Publisher for Nats {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        let timed_out = |_| Err(PublishError::unavailable("NATS didn't confirm the message in time"));
        timeout(PUBLISH_TIMEOUT, self.send(message)).await.unwrap_or_else(timed_out)
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        let connection = self.connection().await?;
        let (mut risks, mut missing) = (Vec::new(), Vec::new());
        for subject in destinations {
            match streams::check(&connection, subject, self.declares).await {
                Ok(Some(found)) => risks.extend(found),
                Ok(None) => missing.push(&**subject),
                Err(PublishError::Rejected(denial)) => risks.push(streams::unchecked(subject, &denial)),
                Err(error) => return Err(error),
            }
        }
        risks.extend(missing.iter().map(|subject| streams::without_stream(subject, &missing)));
        Ok(risks)
    }

    /// Returns the streams of the subjects, because a stream keeps the order across its subjects.
    async fn order_of(&self, subjects: &[String]) -> Result<Order, PublishError> {
        if subjects.len() < 2 {
            return Ok(Order::KEPT);
        }
        let connection = self.connection().await?;
        let mut names = BTreeSet::new();
        for subject in subjects {
            names.extend(streams::name_of(&connection, subject, self.declares).await?);
        }
        Ok(Order::Within(names))
    }

    fn is_valid_destination(&self, name: &str) -> bool {
        message::is_subject(name)
    }

    /// Returns whether only a publish attempt can confirm a risk. This holds for a missing stream or
    /// missing JetStream, because the subject may be mapped to another subject, or imported from another account.
    fn is_found_by_publishing(&self, risk: &SetupRisk) -> bool {
        risk.code() == streams::MISSING
    }
}

/// Omits credentials.
impl fmt::Debug for Nats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Nats").field("servers", &self.names).finish_non_exhaustive()
    }
}
