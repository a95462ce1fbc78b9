//! Finds the messages that a program sends, in any spelling that AsyncAPI 3 allows.

use super::{
    message::ENCODED,
    references::{MAX_CHAIN, resolved},
    schema::{from_asyncapi, without_format},
};
use crate::canonical::canonicalize;
use outbox_core::EventName;
use serde_json::Value;

const STRUCTURED: &str = "structured";

/// The names of the header with the type of a CloudEvent.
const TYPE_HEADERS: [&str; 4] = ["ce_type", "ce-type", "cloudEvents_type", "cloudEvents:type"];

/// A message that a program sends, as its document describes it.
#[derive(Clone, Debug)]
pub(super) struct Sent<'a> {
    pub(super) event: EventName,
    /// The topic, exchange or subject. `None` if it is chosen for each message.
    channel: Option<&'a str>,
    protocol: &'a str,
    /// [`STRUCTURED`] or `encoded`. `None` if the payload is the event.
    form: Option<&'static str>,
    payload: Option<&'a Value>,
    document: &'a Value,
}

/// A schema in canonical form, or why it can't be read.
pub(super) type Schema = Result<Value, String>;

impl<'a> Sent<'a> {
    fn of(key: &str, message: &'a Value, channel: &'a Value, document: &'a Value) -> Self {
        // The message's own members win, and then the later traits. Those behind a URL are usually common headers.
        let traits = message["traits"].as_array().into_iter().flatten().rev();
        let layers: Vec<_> =
            [message].into_iter().chain(traits.filter_map(|own| resolved(own, document).ok())).collect();
        let text = |name: &str| layers.iter().find_map(|layer| layer[name].as_str());
        let content_type =
            text("contentType").or(document["defaultContentType"].as_str()).unwrap_or_default();
        let is_structured = content_type.to_ascii_lowercase().contains("cloudevents");
        let form =
            if message[ENCODED] == true { Some("encoded") } else { is_structured.then_some(STRUCTURED) };
        let constant = |schema: &'a Value, name: &str| {
            let mut values =
                members(schema, name, document, 0).into_iter().filter_map(|own| resolved(own, document).ok());
            values.find_map(|own| {
                own["const"].as_str().or(own["enum"][0].as_str().filter(|_| own["enum"][1].is_null()))
            })
        };
        let in_headers = || {
            layers
                .iter()
                .find_map(|layer| TYPE_HEADERS.iter().find_map(|name| constant(&layer["headers"], name)))
        };
        let declared = if is_structured { constant(&message["payload"], "type") } else { in_headers() };
        let versioned = text("name").filter(|name| name.parse::<EventName>().is_ok());
        let name = versioned.or(declared).or(text("name")).unwrap_or(key);
        // Types without a version count as version 1, as for consumers.
        let event = name.parse().unwrap_or_else(|_| EventName::stored(name.to_owned(), 1));
        let server = entries(&document["servers"]).find_map(|(_, server)| resolved(server, document).ok());
        let protocol = server.and_then(|server| server["protocol"].as_str()).unwrap_or("any protocol");
        Self {
            event,
            channel: channel["address"].as_str(),
            protocol,
            form,
            payload: message.get("payload"),
            document,
        }
    }

    /// The schema of the payload, if it has one.
    pub(super) fn payload(&self) -> Option<Schema> {
        Some(from_asyncapi(self.payload?, self.payload?, self.document).map(|schema| canonicalize(&schema)))
    }

    /// The schema of the event, if the payload contains it. A structured message has it in `data`.
    pub(super) fn data(&self) -> Option<Schema> {
        if self.form != Some(STRUCTURED) {
            return self.payload().filter(|_| self.form.is_none());
        }
        let mut parts: Vec<_> =
            members(self.payload?, "data", self.document, 0).into_iter().cloned().collect();
        let data = match parts.len() {
            0 => {
                return self
                    .payload()
                    .map(|payload| payload.and(Err("its CloudEvent has no member `data`".to_owned())));
            }
            1 => parts.remove(0),
            _ => serde_json::json!({ "allOf": parts }),
        };
        Some(from_asyncapi(&data, self.payload?, self.document).map(|schema| canonicalize(&schema)))
    }

    pub(super) fn is_same(&self, other: &Sent<'_>) -> bool {
        (&self.event, self.channel, self.protocol, self.form)
            == (&other.event, other.channel, other.protocol, other.form)
    }

    pub(super) fn place(&self) -> String {
        let channel =
            self.channel.map_or_else(|| "chosen destinations".to_owned(), |name| format!("{name:?}"));
        let form = self.form.map(|form| format!(", {form}")).unwrap_or_default();
        format!("{channel} ({}{form})", self.protocol)
    }
}

/// The schemas that an object has for one of its members: its own, and those of the parts in `allOf`.
fn members<'a>(schema: &'a Value, name: &str, document: &'a Value, depth: usize) -> Vec<&'a Value> {
    let Some(schema) = resolved(schema, document).ok().filter(|_| depth < MAX_CHAIN) else {
        return Vec::new();
    };
    let inner = without_format(schema).ok().filter(|inner| !std::ptr::eq(*inner, schema));
    let parts = schema["allOf"].as_array().into_iter().flatten().chain(inner);
    let own = schema["properties"].get(name);
    own.into_iter().chain(parts.flat_map(|part| members(part, name, document, depth + 1))).collect()
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// All messages that operations send, also as replies. An error stands for those that can't be read.
pub(super) fn sent(document: &Value) -> Vec<Result<Sent<'_>, String>> {
    let of_operation = |operation| {
        let operation = resolved(operation, document)?;
        let sender =
            if operation["action"] == "send" { operation } else { resolved(&operation["reply"], document)? };
        let channel = resolved(&sender["channel"], document)?;
        // Without a list, it sends all messages of its channel.
        let messages: Vec<_> = match sender["messages"].as_array() {
            Some(listed) => listed.iter().map(|message| (key(message), message)).collect(),
            None => entries(&channel["messages"]).map(|(key, message)| (&**key, message)).collect(),
        };
        let read = |(key, message)| Ok(Sent::of(key, resolved(message, document)?, channel, document));
        Ok::<Vec<_>, String>(messages.into_iter().map(read).collect())
    };
    let operations = entries(&document["operations"]).map(|(_, operation)| of_operation(operation));
    operations.flat_map(|messages| messages.unwrap_or_else(|reason| vec![Err(reason)])).collect()
}

/// The key of a message in its channel.
fn key(reference: &Value) -> &str {
    reference["$ref"].as_str().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
}
