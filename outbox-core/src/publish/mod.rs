//! Publishing events to message brokers.
//!
//! A [`Publication`] defines which events are published and where to. A [`Publisher`] sends one message and
//! waits for the broker's confirmation; each broker has its own crate for it.

pub(crate) mod cached;
mod checks;
pub(crate) mod cloud_event;
mod descriptor;
pub(crate) mod dial;
mod message;
mod publication;
pub(crate) mod rabbitmq;
#[cfg(feature = "tls")]
pub(crate) mod tls;

pub(crate) use checks::CHECK_TIMEOUT;
pub use descriptor::{PublicationDescriptor, PublishedEvent};
pub(crate) use message::attribute_name;
pub use message::{HEADERS_ATTRIBUTE, Outgoing, PACKED_HEADERS};
pub(crate) use publication::AnyPublication;
pub use publication::Publication;

use crate::risk::SetupRisk;
use std::{collections::BTreeSet, error::Error, fmt, sync::Arc, time::Duration};

/// The timeout for publishing a message. A publisher must return within this time, and must not send the
/// message afterwards.
pub const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends messages to a broker.
///
/// A relay calls [`publish`](Self::publish) for many messages concurrently, so they share the client's
/// connection and its round trips. Messages with the same ordering key are the exception: the next one is
/// published only after the one before it was confirmed, unless the publisher
/// [`keeps_order`](Self::keeps_order). So a publisher can send messages in any order, and needs no batches of
/// its own.
///
/// A message can be published several times, always with the same [`message_id`](Outgoing::message_id).
///
/// This publisher stores each message as a file, in a directory for each destination:
///
/// ```
/// # mod outbox_seaorm { pub use outbox_core::*; pub mod errors { pub use outbox_core::SetupRisk; } }
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-publisher.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{
///     Router,
///     errors::SetupRisk,
///     publish::{Outgoing, Publication, PublishError, Publisher},
/// };
/// use std::{fs, io, io::Write, path::{Path, PathBuf}};
///
/// struct Spool(PathBuf);
///
/// /// Returns when the file is on the disk. A repeated message replaces its own file.
/// fn store(directory: &Path, message: &Outgoing) -> io::Result<()> {
///     let path = directory.join(message.message_id.to_string());
///     let mut file = fs::File::create(path.with_extension("tmp"))?;
///     file.write_all(&message.payload)?;
///     file.sync_all()?;
///     fs::rename(path.with_extension("tmp"), path.with_extension("json"))?;
///     fs::File::open(directory)?.sync_all()
/// }
///
/// impl Publisher for Spool {
///     async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
///         if !self.is_valid_destination(&message.destination) {
///             return Err(PublishError::rejected("the destination isn't the name of a directory"));
///         }
///         let directory = self.0.join(&message.destination);
///         let stored = tokio::task::spawn_blocking(move || store(&directory, &message)).await;
///         stored.map_err(PublishError::unavailable)?.map_err(|error| match error.kind() {
///             io::ErrorKind::NotFound => PublishError::no_destination(error),
///             _ => PublishError::unavailable(error), // such as a full disk: all messages wait
///         })
///     }
///
///     async fn check(&self, _destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
///         Ok(Vec::new()) // a missing directory loses nothing, because `publish` fails
///     }
///
///     fn is_valid_destination(&self, name: &str) -> bool {
///         !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
///     }
/// }
///
/// # fn main() {
/// let publication = Publication::new("spool.orders", Spool("/var/spool/shop".into()));
/// assert!(Router::builder().publish(publication.event::<OrderPlaced>().to("orders")).build().is_ok());
/// # }
/// ```
pub trait Publisher: Send + Sync + 'static {
    /// Sends a message and waits until the broker confirms that it has stored it. A duplicate that the broker
    /// recognises is a success.
    ///
    /// Returns within [`PUBLISH_TIMEOUT`]. If the broker hasn't confirmed the message by then, discard it. A message that
    /// stays in a buffer of the client would be sent long after the relay has published it again.
    ///
    /// # Errors
    ///
    /// Anything but a confirmation.
    fn publish(&self, message: Outgoing) -> impl Future<Output = Result<(), PublishError>> + Send;

    /// Whether [`publish_in_order`](Self::publish_in_order) can be used now. Default: no.
    fn keeps_order(&self) -> bool {
        false
    }

    /// Sends messages with the same key and destination, without waiting for each confirmation. Returns how many are confirmed,
    /// counted from the first. The relay passes the others to [`publish`](Self::publish), which reports what is wrong.
    ///
    /// Implement it only if the broker guarantees that it stores no message without all those before it. The
    /// timeout of `publish` applies, even if the future is dropped.
    fn publish_in_order(&self, _messages: Vec<Outgoing>) -> impl Future<Output = usize> + Send {
        std::future::ready(0)
    }

    /// Checks for destinations that are missing or could lose messages. A relay calls it when it starts,
    /// before the first message to a destination, and every ten seconds while it publishes there. Messages
    /// wait while there is a risk that the router doesn't [accept](crate::RouterBuilder::accept_risk).
    ///
    /// Return all risks of a destination, each kind with its own code, so that an accepted risk hides no other. The subject is
    /// the topic, stream, queue or bus. Make the risk of a missing destination [fatal](SetupRisk::fatal).
    ///
    /// # Errors
    ///
    /// The broker can't be queried. The relay then logs a warning and starts, and messages wait for a
    /// successful check. After [`PublishError::Rejected`], messages are published without the check. So if the login
    /// lacks the permission for it, return that error only if no confirmed message can be lost, and otherwise a risk.
    fn check(
        &self,
        destinations: &[String],
    ) -> impl Future<Output = Result<Vec<SetupRisk>, PublishError>> + Send;

    /// Returns the order in which consumers get the messages of one key that go to these destinations. A start fails unless they
    /// stay in order. The list is empty if destinations are chosen for each message. Default: each destination has its own order.
    ///
    /// # Errors
    ///
    /// The broker can't be queried. The process then starts, and the publication waits until a call has succeeded. After
    /// [`PublishError::Rejected`], messages are published without this check.
    fn order_of(&self, destinations: &[String]) -> impl Future<Output = Result<Order, PublishError>> + Send {
        std::future::ready(Ok(Order::of_each(destinations)))
    }

    /// Whether a destination can have this name. If not, [`publish`](Self::publish) is called without a check, and has to
    /// reject the message, so that it doesn't wait forever.
    fn is_valid_destination(&self, _name: &str) -> bool {
        true
    }

    /// Whether [`publish`](Self::publish) would fail if the destination really had this risk. If so, the relay sends
    /// messages despite the risk, because the broker can have a route that [`check`](Self::check) can't see.
    fn is_found_by_publishing(&self, _risk: &SetupRisk) -> bool {
        false
    }

    /// Whether the messages go to the service's own tables instead of a broker, as the requests of webhooks do. An AsyncAPI
    /// document leaves such a publication out. Default: no.
    fn is_local(&self) -> bool {
        false
    }
}

impl<P: Publisher> Publisher for Arc<P> {
    async fn publish(&self, message: Outgoing) -> Result<(), PublishError> {
        P::publish(self, message).await
    }

    fn keeps_order(&self) -> bool {
        P::keeps_order(self)
    }

    async fn publish_in_order(&self, messages: Vec<Outgoing>) -> usize {
        P::publish_in_order(self, messages).await
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        P::check(self, destinations).await
    }

    async fn order_of(&self, destinations: &[String]) -> Result<Order, PublishError> {
        P::order_of(self, destinations).await
    }

    fn is_valid_destination(&self, name: &str) -> bool {
        P::is_valid_destination(self, name)
    }

    fn is_found_by_publishing(&self, risk: &SetupRisk) -> bool {
        P::is_found_by_publishing(self, risk)
    }

    fn is_local(&self) -> bool {
        P::is_local(self)
    }
}

/// The order that a broker keeps among the messages of one key. See [`Publisher::order_of`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Order {
    /// The messages stay in order within each of these topics, queues or streams, but not between them.
    Within(BTreeSet<String>),
    /// The messages can arrive in any order. The text gives the reason and the remedy, and follows "because".
    Lost(String),
}

impl Order {
    /// The messages stay in order, whatever their destinations.
    pub const KEPT: Self = Self::Within(BTreeSet::new());

    /// Returns the order of a broker in which each destination has its own.
    pub fn of_each(destinations: &[String]) -> Self {
        Self::Within(destinations.iter().cloned().collect())
    }
}

type PublishCause = Box<dyn Error + Send + Sync>;

/// Why a message wasn't published. The text must not contain the payload.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The broker will never accept this message, for example because it is too large. It becomes a dead
    /// letter immediately. The clients of brokers also return it for an invalid address or setting.
    #[error("{0}")]
    Rejected(PublishCause),
    /// The broker can't be reached, is full or busy, or didn't answer in time. It may have stored the message. The message
    /// is published again later, and no attempt is used. Meanwhile, its destination gets only occasional probes.
    #[error("the broker is unavailable: {0}")]
    Unavailable(PublishCause),
    /// The broker works, but has no topic, stream or queue for this message. The message is published again later, and no
    /// attempt is used. Messages of other keys don't wait.
    #[error("the broker has no place for the message: {0}")]
    NoDestination(PublishCause),
}

/// Delegates to `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PublishError {
    /// Creates a [`Rejected`](Self::Rejected) error.
    pub fn rejected(error: impl Into<PublishCause>) -> Self {
        Self::Rejected(error.into())
    }

    /// Creates an [`Unavailable`](Self::Unavailable) error.
    pub fn unavailable(error: impl Into<PublishCause>) -> Self {
        Self::Unavailable(error.into())
    }

    /// Creates a [`NoDestination`](Self::NoDestination) error.
    pub fn no_destination(error: impl Into<PublishCause>) -> Self {
        Self::NoDestination(error.into())
    }

    /// Creates the error for a message that is larger than the broker accepts.
    pub fn too_large(bytes: usize, limit: usize) -> Self {
        Self::rejected(format!(
            "the message has {bytes} bytes, and the broker accepts {limit}; raise the broker's limit"
        ))
    }
}
