//! Describes publications, for documents and tools.

use crate::event::EventName;

/// What a publication sends, and where to. See [`Router::publications`](crate::Router::publications).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub struct PublicationDescriptor {
    /// The stable id of the publication.
    pub id: String,
    /// The events, sorted by name. Older versions are included, because they can still be stored.
    pub events: Vec<PublishedEvent>,
    /// Whether the payload is the whole CloudEvent.
    pub is_structured: bool,
    /// Whether [`Publication::key`](super::Publication::key) chooses the partitions.
    pub has_own_key: bool,
    /// Whether [`Publication::encode`](super::Publication::encode) changes the messages.
    pub is_encoded: bool,
    /// Whether the messages [reach no broker](super::Publisher::is_local).
    pub is_local: bool,
}

/// An event version that a publication sends. An older version that only an upcast function reads has no Rust
/// type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct PublishedEvent {
    /// The name and version of the event.
    pub event: EventName,
    /// The topic, exchange or subject. `None` if it is chosen for each message.
    pub destination: Option<String>,
}
