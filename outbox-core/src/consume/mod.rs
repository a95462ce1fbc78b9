//! Receiving events from message brokers.
//!
//! A [`Consumer`] receives messages from a [`Source`], stores them in a second set of outbox tables and acknowledges
//! them. A relay on these tables runs the handlers. So received events have the same retries, dead letters, order and
//! tools as the service's own.
//!
//! Each broker has its own crate with a source. [`Received`] turns a message into an event.

mod consumer;
mod format;
mod handled;
mod identity;
mod jump;
mod offsets;
mod received;
mod receiver;
pub(crate) mod row_writer;
mod store;
mod text;
mod unhandled;
mod unreadable;

pub use crate::risk::AcceptedRisks;
pub use consumer::{Consumer, ConsumerError};
pub use format::FormatError;
pub use identity::{KnownEvents, Records};
pub use jump::Jump;
pub use offsets::position_key;
pub use received::{Bytes, Position, Received};
pub(crate) use receiver::Build;
pub use store::{InboundStore, PositionChange};
pub use text::bytes_as_text;

use crate::publish::PublishError;
use std::{collections::BTreeSet, error::Error, fmt, time::Duration};

/// Where a subscription continues: the next offset of each partition.
pub type Positions = std::collections::BTreeMap<String, u64>;

/// A source ends a batch when its messages have this many [bytes](Received::size), so that memory is bounded.
pub const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// A subscription to a message broker.
///
/// A consumer calls these methods one after the other: [`connect`](Self::connect) first, then
/// [`receive`](Self::receive) and [`acknowledge`](Self::acknowledge) in turns. After an error it connects again.
///
/// This source reads a list in memory. Like a broker, it repeats the messages that weren't acknowledged:
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::consume::{Positions, Received, Source, SourceError};
///
/// struct Replay {
///     /// CloudEvents as JSON.
///     lines: Vec<String>,
///     received: usize,
///     acknowledged: usize,
/// }
///
/// impl Source for Replay {
///     fn name(&self) -> &str {
///         "replay"
///     }
///
///     async fn connect(&mut self, _: &Positions) -> Result<(), SourceError> {
///         self.received = self.acknowledged;
///         Ok(())
///     }
///
///     async fn receive(&mut self, limit: usize) -> Result<Vec<Received>, SourceError> {
///         if self.received == self.lines.len() {
///             std::future::pending::<()>().await; // wait for messages, instead of returning none
///         }
///         let message = |line: &String| {
///             let mut message = Received::new("replay", line.as_bytes());
///             message.headers.insert("content-type".into(), "application/cloudevents+json".into());
///             message
///         };
///         let messages: Vec<_> = self.lines[self.received..].iter().take(limit).map(message).collect();
///         self.received += messages.len();
///         Ok(messages)
///     }
///
///     async fn acknowledge(&mut self) -> Result<(), SourceError> {
///         self.acknowledged = self.received;
///         Ok(())
///     }
///
///     async fn behind(&mut self) -> Result<u64, SourceError> {
///         Ok((self.lines.len() - self.received) as u64)
///     }
/// }
/// ```
pub trait Source: Send + 'static {
    /// The stable name of the subscription, such as that of its consumer group.
    fn name(&self) -> &str;

    /// The name that the subscription had before. If the present name has no stored positions, it gets those of the former one.
    fn former_name(&self) -> Option<&str> {
        None
    }

    /// Lets a broker that keeps the offsets continue where the [former name](Self::former_name) has stopped. The consumer calls it
    /// with that name's stored positions, before it copies them.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    fn copy_offsets(&mut self, _former: &Positions) -> impl Future<Output = Result<(), SourceError>> + Send {
        async { Ok(()) }
    }

    /// Returns those of `partitions` that this subscription would read from their beginning if it had no stored positions. The
    /// consumer passes those of all subscriptions, to refuse one that would repeat the events of another.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    fn starting_over(
        &mut self,
        _partitions: BTreeSet<String>,
    ) -> impl Future<Output = Result<BTreeSet<String>, SourceError>> + Send {
        async { Ok(BTreeSet::new()) }
    }

    /// Sets the random id of the consumer's tables, before each [`connect`](Self::connect). It is called only if the
    /// [broker keeps the offsets](Self::broker_keeps_offsets), so that the source can detect an instance with other tables.
    fn set_database(&mut self, _id: u64) {}

    /// Sets the risks that the consumer's router accepts, before the first [`connect`](Self::connect). A source whose queue or stream
    /// can lose messages [judges](AcceptedRisks::judge) its risks in `connect`, and passes the error to [`SourceError::rejected`].
    fn set_accepted_risks(&mut self, _accepted: AcceptedRisks) {}

    /// Connects, and continues after the last acknowledged message, or at the stored positions. Messages that
    /// are received again are ignored.
    ///
    /// # Errors
    ///
    /// [`SourceError::Rejected`] if a later attempt can't succeed. When the consumer starts, it returns this error.
    fn connect(&mut self, positions: &Positions) -> impl Future<Output = Result<(), SourceError>> + Send;

    /// Waits for messages, and returns at most `limit` of them: those that have arrived. Messages of a partition are in
    /// the order of their offsets. See also [`BATCH_BYTES`].
    ///
    /// # Errors
    ///
    /// The connection is lost.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no message may be lost: the next call returns it.
    fn receive(&mut self, limit: usize) -> impl Future<Output = Result<Vec<Received>, SourceError>> + Send;

    /// Returns the next offset of each partition. The consumer stores the offsets in one transaction with the messages, and passes
    /// them to [`connect`](Self::connect). If the stored offsets have changed meanwhile, because of another instance or a restore,
    /// this instance stores nothing, and connects again.
    ///
    /// If the [broker keeps the offsets](Self::broker_keeps_offsets), only offsets that have moved without a message are needed.
    fn positions(&self) -> Positions {
        Positions::new()
    }

    /// Whether the broker keeps the offsets of this subscription. The consumer then stores the offsets of messages with them, passes
    /// them to [`connect`](Self::connect) under their [`position_key`], and reports a partition that rewinds to an earlier offset.
    fn broker_keeps_offsets(&self) -> bool {
        false
    }

    /// Whether the broker delivers the messages of a key in their order. If not, the consumer warns at the first event with an
    /// ordering key. Default: yes.
    fn keeps_order(&self) -> bool {
        true
    }

    /// How long the broker keeps a message, if it deletes older ones and has no offsets that would show a gap. The consumer reports
    /// when it has been that far behind.
    fn retention(&self) -> Option<Duration> {
        None
    }

    /// Takes the offset jumps since the last call: gaps of missed messages, and rewound partitions. Each is
    /// stored as a dead letter before the next [`acknowledge`](Self::acknowledge).
    fn take_jumps(&mut self) -> Vec<Jump> {
        Vec::new()
    }

    /// Acknowledges all messages that were received since the last call. The consumer calls it after storing
    /// them.
    ///
    /// # Errors
    ///
    /// The connection is lost. The broker then delivers the messages again.
    fn acknowledge(&mut self) -> impl Future<Output = Result<(), SourceError>> + Send;

    /// Ends the subscription, so that another instance can take over immediately.
    fn disconnect(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Whether the broker can report how many messages wait there. If not, the consumer doesn't call
    /// [`behind`](Self::behind), and reports no number. Default: yes.
    fn knows_backlog(&self) -> bool {
        true
    }

    /// The number of messages that the broker has for this subscription and that weren't received yet.
    ///
    /// # Errors
    ///
    /// The connection is lost.
    fn behind(&mut self) -> impl Future<Output = Result<u64, SourceError>> + Send;
}

type SourceCause = Box<dyn Error + Send + Sync>;

/// Why messages can't be received. The text must not contain a payload.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// The subscription doesn't exist or isn't allowed. It has to be corrected.
    #[error("the broker rejects the subscription: {0}")]
    Rejected(SourceCause),
    /// The broker can't be reached, or the connection was lost.
    #[error("the broker is unavailable: {0}")]
    Unavailable(SourceCause),
    /// Another consumer instance is receiving, and the broker allows only one. This instance waits to take over.
    #[error("another instance is receiving")]
    Standby,
    /// The stored positions may have changed, as after an assignment of partitions. The consumer reads them and connects again,
    /// without reporting a failure.
    #[error("the stored positions may have changed")]
    Moved,
}

impl SourceError {
    /// Creates a [`Rejected`](Self::Rejected) error.
    pub fn rejected(error: impl Into<SourceCause>) -> Self {
        Self::Rejected(error.into())
    }

    /// Creates an [`Unavailable`](Self::Unavailable) error.
    pub fn unavailable(error: impl Into<SourceCause>) -> Self {
        Self::Unavailable(error.into())
    }
}

/// Converts a publisher's error, for brokers whose publisher and source share the code that connects.
impl From<PublishError> for SourceError {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Rejected(error) => Self::Rejected(error),
            PublishError::Unavailable(error) | PublishError::NoDestination(error) => Self::Unavailable(error),
        }
    }
}

/// Delegates to `Display`, because `main` prints a returned error with `Debug`.
impl fmt::Debug for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
