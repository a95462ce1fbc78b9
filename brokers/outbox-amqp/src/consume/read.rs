//! Reads a message of any producer.

use chrono::{DateTime, SecondsFormat};
use fe2o3_amqp::types::{
    messaging::{Body, Message, MessageId, Properties, annotations::OwnedKey},
    primitives::{SimpleValue, Value},
};
use outbox_core::consume::{Position, Received, bytes_as_text};
use serde_amqp::lazy::LazyValue;

/// Begins a group that doesn't stand for one ordering key.
pub(crate) const SHARED_GROUP: &str = "outbox:";

/// The values in a body aren't decoded, so it doesn't matter how deeply they are nested.
pub(super) type AnyBody = Body<LazyValue>;

pub(super) fn message(queue: &str, message: Message<AnyBody>) -> Received {
    let mut received = Received::new(queue, payload(message.body));
    let headers = message.application_properties.into_iter().flat_map(|properties| properties.0);
    received.headers = headers.map(|(name, value)| (name, text(value))).collect();
    let Properties {
        message_id,
        subject,
        reply_to,
        correlation_id,
        content_type,
        creation_time,
        group_id,
        ..
    } = message.properties.unwrap_or_default();
    for (name, value) in [("subject", subject), ("reply-to", reply_to)] {
        if let Some(value) = value {
            received.headers.entry(name.to_owned()).or_insert(value);
        }
    }
    // These two decide how the message is read and recognised, even if a header has the same name.
    let (id, content_type) = (message_id.map(id_as_text), content_type.map(|symbol| symbol.0));
    for (name, value) in [("message-id", id), ("content-type", content_type)] {
        // Qpid Proton writes the text "None" for a missing content type.
        received.headers.extend(value.filter(|value| value != "None").map(|value| (name.to_owned(), value)));
    }
    received.correlation_id = correlation_id.map(id_as_text).filter(|id| !id.is_empty());
    received.key = group_id.filter(|group| !group.is_empty() && !group.starts_with(SHARED_GROUP));
    let annotations = message.message_annotations.unwrap_or_default();
    let annotation = |name: &str| annotations.get(&OwnedKey::from(name));
    if let Some(Value::Long(number)) = annotation("x-opt-sequence-number") {
        received.position = Some(Position { partition: queue.to_owned(), offset: number.cast_unsigned() });
    }
    let stored =
        if let Some(Value::Timestamp(time)) = annotation("x-opt-enqueued-time") { Some(time) } else { None };
    let published =
        stored.or(creation_time.as_ref()).map(|time| time.milliseconds()).filter(|millis| *millis != 0);
    published.into_iter().fold(received, Received::published)
}

/// Stands for a message that the client can't decode, and of which it gives us no bytes. It becomes a dead letter.
pub(super) fn undecodable(queue: &str) -> Received {
    let text = "The properties of this message aren't valid AMQP 1.0, so its body couldn't be read. \
        It was rejected; look for it among the dead letters of the broker.";
    Received::new(queue, text)
}

fn payload(body: AnyBody) -> Vec<u8> {
    match body {
        Body::Data(sections) => {
            sections.into_iter().map(|data| data.0.into_vec()).collect::<Vec<_>>().concat()
        }
        // A text message of JMS has a string. Other values stay encoded, for `Consumer::read_with`.
        Body::Value(value) => match value.0.as_slice() {
            [0xa0 | 0xa1, _, bytes @ ..] | [0xb0 | 0xb1, _, _, _, _, bytes @ ..] => bytes.to_vec(),
            [0x40] => Vec::new(),
            encoded => encoded.to_vec(),
        },
        Body::Sequence(sections) => {
            sections.into_iter().flat_map(|section| section.0).flat_map(Vec::from).collect()
        }
        Body::Empty => Vec::new(),
    }
}

fn text(value: SimpleValue) -> String {
    value_as_text(value.into())
}

fn id_as_text(id: MessageId) -> String {
    match id {
        MessageId::Ulong(number) => number.to_string(),
        MessageId::Uuid(id) => value_as_text(Value::Uuid(id)),
        MessageId::Binary(bytes) => bytes_as_text(&bytes),
        MessageId::String(text) => text,
    }
}

fn value_as_text(value: Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text,
        Value::Symbol(symbol) => symbol.0,
        Value::Char(character) => character.to_string(),
        Value::Binary(bytes) => bytes_as_text(&bytes),
        // The SDKs of CloudEvents send the attribute `time` like this.
        Value::Timestamp(time) => DateTime::from_timestamp_millis(time.milliseconds()).map_or_else(
            || time.milliseconds().to_string(),
            |time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true),
        ),
        // Microsoft's clients send URLs and durations like this.
        Value::Described(described) => value_as_text(described.value),
        other => other.to_string(),
    }
}
