//! Converts an SQS message into a `Received`, unwrapping SNS and EventBridge envelopes.

use crate::{batches::is_fifo, entry::UNORDERED_GROUP_PREFIX};
use aws_sdk_sqs::types::{Message, MessageSystemAttributeName as System};
use outbox_core::consume::{Received, bytes_as_text};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The envelope that SNS sends to a subscription without raw message delivery.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Notification {
    r#type: String,
    #[serde(rename = "TopicArn")]
    _topic: String,
    message_id: String,
    message: String,
    #[serde(default)]
    message_attributes: BTreeMap<String, Attribute>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Attribute {
    value: String,
}

/// The envelope that EventBridge sends to a target.
#[derive(Deserialize)]
struct BusEvent {
    id: String,
    source: String,
    #[serde(rename = "detail-type")]
    detail_type: String,
    time: String,
    detail: Box<RawValue>,
}

#[derive(Deserialize)]
struct CloudEvent {
    #[serde(rename = "specversion")]
    _version: String,
}

/// Deserializes `text` only if it is a JSON object. Serde alone would also accept an array for a struct.
fn object<'a, T: Deserialize<'a>>(text: &'a str) -> Option<T> {
    if text.trim_start().starts_with('{') { serde_json::from_str(text).ok() } else { None }
}

pub(super) fn read(queue: &str, message: Message) -> Received {
    let mut body = message.body.unwrap_or_default();
    let mut id = message.message_id.unwrap_or_default();
    let attributes = message.message_attributes.into_iter().flatten().map(|(name, value)| {
        (
            name,
            value
                .string_value
                .or(value.binary_value.map(|bytes| bytes_as_text(bytes.as_ref())))
                .unwrap_or_default(),
        )
    });
    let mut headers: BTreeMap<_, _> = attributes.collect();
    if let Some(outer) = object::<Notification>(&body).filter(|outer| outer.r#type == "Notification") {
        headers.extend(outer.message_attributes.into_iter().map(|(name, attribute)| (name, attribute.value)));
        body = outer.message;
        id = outer.message_id;
    }
    if let Some(BusEvent { id: own, source, detail_type, time, detail }) = object(&body) {
        if object::<CloudEvent>(detail.get()).is_none() {
            let attributes =
                [("ce-id", own.clone()), ("ce-source", source), ("ce-type", detail_type), ("ce-time", time)];
            headers.extend(attributes.map(|(name, value)| (name.to_owned(), value)));
        }
        detail.get().clone_into(&mut body);
        id = own;
    }
    // The id from AWS is the fallback for a message without an id of its own.
    headers.entry("message-id".to_owned()).or_insert(id);
    let mut received = Received::new(queue, body);
    let mut system = message.attributes.unwrap_or_default();
    received.headers = headers;
    received.redelivered = system.get(&System::ApproximateReceiveCount).is_some_and(|count| count != "1");
    // In a standard queue, the group id identifies a tenant and implies no order.
    received.key = system
        .remove(&System::MessageGroupId)
        .filter(|group| is_fifo(queue) && !group.starts_with(UNORDERED_GROUP_PREFIX));
    system
        .get(&System::SentTimestamp)
        .and_then(|sent| sent.parse().ok())
        .into_iter()
        .fold(received, Received::published)
}
