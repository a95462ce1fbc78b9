//! A message from a broker.

use crate::{event::MessageId, publish::Outgoing};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::{DateTime, Datelike, Utc};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// A message from a broker, as it was received.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Received {
    /// The topic, subject or exchange to which the message was published.
    pub topic: String,
    /// The message's position in the broker's log. `None` for brokers without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// The message's partition key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// All headers of the message.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The correlation id, if the broker has a field for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
    /// When the message was published, if the broker records that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published_at: Option<DateTime<Utc>>,
    /// Whether the broker may have delivered the message before. A source needn't set it for a message with a position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub redelivered: bool,
    /// The payload.
    pub payload: Bytes,
}

/// The position of a message in a broker's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The partition, unique within the subscription: `orders/3`.
    pub partition: String,
    /// The message's offset in its partition. Later messages have larger offsets.
    pub offset: u64,
}

impl Received {
    /// Creates a message without key and headers.
    pub fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        let topic = topic.into();
        let payload = Bytes(payload.into());
        Self {
            topic,
            position: None,
            key: None,
            headers: BTreeMap::new(),
            correlation_id: None,
            published_at: None,
            redelivered: false,
            payload,
        }
    }

    /// Sets when the message was published, in milliseconds since 1970. Ignores a time that not every
    /// database can store, because some producers send another unit.
    #[must_use]
    pub fn published(mut self, milliseconds: i64) -> Self {
        self.published_at = DateTime::from_timestamp_millis(milliseconds).filter(is_storable);
        self
    }

    /// Returns a copy with another payload, for example without the prefix of a schema registry.
    ///
    /// ```
    /// # use outbox_core::consume::*;
    /// # fn f<C: Source, S: InboundStore + Clone>(consumer: Consumer<C, S>) -> Consumer<C, S> {
    /// // Confluent's registry puts a zero byte and the id of the schema before the payload.
    /// consumer.read_with(|message| message.with_payload(&message.payload[5..]).event().map(Some))
    /// # }
    /// ```
    #[must_use]
    pub fn with_payload(&self, payload: impl Into<Vec<u8>>) -> Self {
        Self { payload: Bytes(payload.into()), ..self.clone() }
    }

    /// Returns the total size of the payload, key and headers, in bytes.
    pub fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.payload.len() + self.key.as_ref().map_or(0, String::len) + headers
    }

    /// Returns the value of a header, ignoring the ASCII case of its name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| &**value)
    }

    /// Returns the header `message-id` of a message without a position. It is then all that can reveal a redelivery.
    pub(super) fn id_without_position(&self) -> Option<&str> {
        self.header("message-id").filter(|id| !id.is_empty() && self.position.is_none())
    }

    /// Derives an id for a message that has none. With a position, the id is stable across redeliveries.
    /// Without a position it is always new, because equal messages needn't be duplicates.
    pub(super) fn derived_id(&self) -> MessageId {
        let Some(Position { partition, offset }) = &self.position else { return MessageId::new() };
        // Positions repeat when a topic is created again.
        let published = self.published_at.map(|time| time.timestamp_millis().to_string());
        id_of(&[&self.topic, partition, &offset.to_string(), &published.unwrap_or_default()])
    }
}

/// Converts a message to what a consumer would receive, for publishers without a broker.
impl From<&Outgoing> for Received {
    fn from(message: &Outgoing) -> Self {
        let mut received = Self::new(&*message.destination, &*message.payload);
        received.key.clone_from(&message.key);
        received.headers = message.portable_headers(|_, _| true);
        let attributes = message.attributes.iter().map(|(name, value)| (format!("ce_{name}"), value.clone()));
        received.headers.extend(attributes);
        received.headers.insert("content-type".to_owned(), message.content_type.to_owned());
        received
    }
}

/// Omits the payload, which can be sensitive.
impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Received")
            .field("topic", &self.topic)
            .field("position", &self.position)
            .field("key", &self.key)
            .field("payload", &self.payload)
            .finish_non_exhaustive()
    }
}

/// The payload of a received message.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "StoredBytes", try_from = "StoredBytes")]
pub struct Bytes(Vec<u8>);

impl std::ops::Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Shows only the length, because the content can be sensitive.
impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The serialized form of a payload: text where possible, so that operators can read it, and otherwise
/// Base64.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum StoredBytes {
    Text(String),
    Base64(String),
}

impl From<Bytes> for StoredBytes {
    fn from(bytes: Bytes) -> Self {
        match String::from_utf8(bytes.0) {
            // JSON needs six bytes to escape each control character.
            Ok(text) if text.contains(|c: char| c < ' ' && !c.is_ascii_whitespace()) => {
                Self::Base64(BASE64_STANDARD.encode(text))
            }
            Ok(text) => Self::Text(text),
            Err(error) => Self::Base64(BASE64_STANDARD.encode(error.as_bytes())),
        }
    }
}

impl TryFrom<StoredBytes> for Bytes {
    type Error = base64::DecodeError;

    fn try_from(stored: StoredBytes) -> Result<Self, Self::Error> {
        match stored {
            StoredBytes::Text(text) => Ok(Self(text.into_bytes())),
            StoredBytes::Base64(text) => BASE64_STANDARD.decode(text).map(Self),
        }
    }
}

/// Whether every database can store a time.
pub(super) fn is_storable(time: &DateTime<Utc>) -> bool {
    (1_000..=9_999).contains(&time.year())
}

/// Derives a deterministic message id from these strings.
pub(super) fn id_of(texts: &[&str]) -> MessageId {
    MessageId::from_name(&texts.join("\0"))
}
