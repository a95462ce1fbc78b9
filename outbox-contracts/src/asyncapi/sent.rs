//! Finds the messages that a program sends, in any spelling that AsyncAPI 3 allows.

use super::{
    message::ENCODED,
    references::resolved,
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
    content_type: &'a str,
    /// The payload's encoding: [`STRUCTURED`] or `encoded`. `None` if the payload is the plain event.
    form: Option<&'static str>,
    payload: Option<&'a Value>,
    document: &'a Value,
}

/// A JSON Schema that is normalized for comparison, or the reason why the schema can't be read.
pub(super) type Schema = Result<Value, String>;

impl<'a> Sent<'a> {
    /// Parses an AsyncAPI message into one entry for each event type that it can carry.
    fn of(
        key: &str,
        message: &'a Value,
        channel: &'a Value,
        document: &'a Value,
    ) -> Result<Vec<Self>, String> {
        // The message's own members win, and then the later traits.
        let traits =
            || message["traits"].as_array().into_iter().flatten().rev().map(|own| resolved(own, document));
        let layers: Vec<_> = [message].into_iter().chain(traits().flatten()).collect();
        let text = |name: &str| layers.iter().find_map(|layer| layer[name].as_str());
        let content_type =
            text("contentType").or(document["defaultContentType"].as_str()).unwrap_or("application/json");
        let is_structured = content_type.to_ascii_lowercase().contains("cloudevents");
        let form =
            if message[ENCODED] == true { Some("encoded") } else { is_structured.then_some(STRUCTURED) };
        let server = entries(&document["servers"]).find_map(|(_, server)| resolved(server, document).ok());
        let protocol = server.and_then(|server| server["protocol"].as_str()).unwrap_or("any protocol");
        let whole = message.get("payload");
        let cloud_event = if is_structured { whole } else { None };
        let alternatives = cloud_event.and_then(|payload| {
            parts(payload, document)
                .into_iter()
                .find_map(|part| part["oneOf"].as_array().or(part["anyOf"].as_array()))
        });
        let mut sent = Vec::new();
        for payload in alternatives.map_or_else(|| vec![whole], |all| all.iter().map(Some).collect()) {
            let in_headers = layers
                .iter()
                .flat_map(|layer| TYPE_HEADERS.map(|name| values(&layer["headers"], name, document)));
            let cloud_events = if is_structured { [payload, whole] } else { [None, None] };
            let in_payload = cloud_events.into_iter().flatten().map(|own| values(own, "type", document));
            // Consumers go by the type, not by the name. A trait that can't be read may have either.
            let names = match (in_payload.chain(in_headers).find(|types| !types.is_empty()), text("name")) {
                (Some(types), _) => types,
                (None, Some(name)) => vec![name],
                (None, None) => traits().find_map(Result::err).map_or(Ok(vec![key]), Err)?,
            };
            for name in names {
                // Types without a version count as version 1, as for consumers.
                let event = name.parse().unwrap_or_else(|_| EventName::stored(name.to_owned(), 1));
                sent.push(Self {
                    event,
                    channel: channel["address"].as_str(),
                    protocol,
                    content_type,
                    form,
                    payload,
                    document,
                });
            }
        }
        Ok(sent)
    }

    /// The schema of the payload, if it has one.
    pub(super) fn payload(&self) -> Option<Schema> {
        Some(from_asyncapi(self.payload?, self.payload?, self.document).map(|schema| canonicalize(&schema)))
    }

    /// Returns the schema of the event itself, if the payload contains the event. In CloudEvents structured mode, the
    /// event is the payload's `data` field.
    pub(super) fn data(&self) -> Option<Schema> {
        if !self.content_type.to_ascii_lowercase().contains("json") {
            return Some(Err(format!(
                "its content type is {:?}, and only JSON can be checked",
                self.content_type
            )));
        }
        if self.form != Some(STRUCTURED) {
            return if self.form.is_none() { self.payload() } else { None };
        }
        let mut found: Vec<_> = members(self.payload?, "data", self.document).into_iter().cloned().collect();
        let data = match found.len() {
            0 => {
                return self
                    .payload()
                    .map(|payload| payload.and(Err("its CloudEvent has no member `data`".to_owned())));
            }
            1 => found.remove(0),
            _ => serde_json::json!({ "allOf": found }),
        };
        Some(from_asyncapi(&data, self.payload?, self.document).map(|schema| canonicalize(&schema)))
    }

    pub(super) fn is_same(&self, other: &Sent<'_>) -> bool {
        (&self.event, self.channel, self.protocol, self.form)
            == (&other.event, other.channel, other.protocol, other.form)
    }

    pub(super) fn describe_channel(&self) -> String {
        let channel =
            self.channel.map_or_else(|| "chosen destinations".to_owned(), |name| format!("{name:?}"));
        let form = self.form.map_or_default(|form| format!(", {form}"));
        format!("{channel} ({}{form})", self.protocol)
    }
}

/// Returns a schema and, recursively, the members of its `allOf`. Skips references that can't be resolved.
fn parts<'a>(schema: &'a Value, document: &'a Value) -> Vec<&'a Value> {
    let mut found = Vec::<&Value>::new();
    let mut waiting = vec![schema];
    while let Some(next) = waiting.pop() {
        if let Ok(part) = resolved(next, document)
            && !found.iter().any(|known| std::ptr::eq(*known, part))
        {
            waiting.extend(part["allOf"].as_array().into_iter().flatten().chain(without_format(part)));
            found.push(part);
        }
    }
    found
}

/// Returns the schemas of the property `name`. The name is matched case-insensitively, like a header name.
fn members<'a>(schema: &'a Value, name: &str, document: &'a Value) -> Vec<&'a Value> {
    let all = parts(schema, document).into_iter().flat_map(|part| entries(&part["properties"]));
    all.filter(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, member)| member).collect()
}

/// Returns the strings that `const` or `enum` allows for the property `name`. Empty if its schema has neither.
fn values<'a>(schema: &'a Value, name: &str, document: &'a Value) -> Vec<&'a str> {
    let all = members(schema, name, document).into_iter().flat_map(|member| parts(member, document));
    let listed = all.filter_map(|own| {
        own.get("const").map(std::slice::from_ref).or(own["enum"].as_array().map(Vec::as_slice))
    });
    listed.min_by_key(|values| values.len()).into_iter().flatten().filter_map(Value::as_str).collect()
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns all messages that the document's operations send, including replies, and an error for each unreadable
/// operation.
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
        let read = |(key, message)| Sent::of(key, resolved(message, document)?, channel, document);
        messages.into_iter().map(read).collect::<Result<Vec<_>, String>>()
    };
    let operations = entries(&document["operations"]).map(|(_, operation)| of_operation(operation));
    let flat = |messages: Vec<Vec<_>>| messages.into_iter().flatten().map(Ok).collect();
    operations.flat_map(|messages| messages.map_or_else(|reason| vec![Err(reason)], flat)).collect()
}

/// Returns the last segment of a message's `$ref`, which is the name under which its AsyncAPI channel lists the
/// message.
fn key(reference: &Value) -> &str {
    reference["$ref"].as_str().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
}
