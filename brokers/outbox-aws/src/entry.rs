//! A message in the form that the three services accept: text, with a few attributes for filters.

use crate::fault::Fault;
use outbox_core::{
    MessageId,
    publish::{Outgoing, PACKED_HEADERS},
};

/// SQS accepts no more, and SNS drops a message with more on its way to a queue.
const MAX_ATTRIBUTES: usize = 10;

/// Begins the group of an event without an ordering key, because FIFO needs one.
pub(crate) const UNORDERED: &str = "unordered:";

/// One message of a batch.
pub(crate) struct Entry {
    pub(crate) body: String,
    pub(crate) attributes: Vec<(String, String)>,
    /// Name and version of the event.
    pub(crate) event: String,
    /// The ids that FIFO needs.
    pub(crate) group: String,
    pub(crate) deduplication_id: String,
    pub(crate) has_key: bool,
    pub(crate) payload_bytes: usize,
}

impl Entry {
    pub(crate) fn of(message: &Outgoing) -> Result<Self, Fault> {
        let (event, mut attributes) = (message.event.to_string(), Vec::new());
        let body = if let Some(json) = message.whole_event() {
            attributes.push(("content-type".to_owned(), "application/cloudevents+json".to_owned()));
            attributes.push(("ce-type".to_owned(), event.clone()));
            // JSON allows these two in strings, and SQS doesn't.
            json.replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff")
        } else {
            String::from_utf8(message.payload.clone())
                .map_err(|_| Fault::invalid("the message isn't text"))?
        };
        let copies = message.headers.iter().filter(|(name, value)| is_attribute(name, value));
        attributes.extend(
            copies.take(MAX_ATTRIBUTES - attributes.len()).map(|(name, value)| (name.clone(), value.clone())),
        );
        let group = match &message.key {
            None => format!("{UNORDERED}{}", message.message_id),
            Some(key)
                if (1..=128).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic()) =>
            {
                key.clone()
            }
            Some(key) => MessageId::from_name(key).to_string(),
        };
        let (deduplication_id, has_key) = (message.deduplication_id().to_string(), message.key.is_some());
        Ok(Self {
            body,
            attributes,
            event,
            group,
            deduplication_id,
            has_key,
            payload_bytes: message.payload.len(),
        })
    }

    /// Its size for SQS and SNS, which count the type of each attribute too.
    pub(crate) fn bytes(&self) -> usize {
        let attributes =
            self.attributes.iter().map(|(name, value)| name.len() + "String".len() + value.len());
        self.body.len() + attributes.sum::<usize>()
    }
}

/// Whether a header can be repeated as an attribute, without being taken for a part of the event.
fn is_attribute(name: &str, value: &str) -> bool {
    let taken = ["amazon.", "aws.", "ce-", "ce_", "cloudevents", "content-type", PACKED_HEADERS];
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    };
    name.len() <= 256
        && name.split('.').all(is_word)
        && !taken.iter().any(|start| name.to_ascii_lowercase().starts_with(start))
        && value.len() <= 256
        && !value.trim().is_empty()
        && !value.contains(|c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
}
