//! The mapping of events to CloudEvents 1.0.2.

use super::{HEADERS_ATTRIBUTE, Outgoing};
use crate::{event::EventName, handler::MessageContext};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::SecondsFormat;
use serde_json::{json, value::RawValue};
use std::collections::BTreeMap;

const STRUCTURED: &str = "application/cloudevents+json";

/// Builds the message that a publication with default settings sends for a stored event.
pub fn outgoing(cx: &MessageContext, destination: String, key: Option<String>) -> Outgoing {
    message(cx, 0, destination, key, None, false)
}

/// Builds the CloudEvent message for a stored event. The payload is copied without being decoded.
pub(super) fn message(
    cx: &MessageContext,
    send_id: u64,
    destination: String,
    key: Option<String>,
    source: Option<&str>,
    is_structured: bool,
) -> Outgoing {
    let event = cx.event_name();
    let attributes = attributes(cx, &event, key.as_deref(), source);
    let (payload, content_type, attributes) = if is_structured {
        let payload = structured(&attributes, cx.payload()).into_bytes();
        (payload, STRUCTURED, BTreeMap::new())
    } else {
        (cx.payload().into(), "application/json", attributes)
    };
    let message_id = cx.message_id();
    let headers = cx.headers().clone();
    let time_left = cx.row().time_left;
    Outgoing {
        destination,
        key,
        message_id,
        event,
        attributes,
        headers,
        content_type,
        payload,
        send_id,
        time_left,
        ambiguous_type: cx.aggregate_type().filter(|kind| kind.contains('/')).map(str::to_owned),
    }
}

fn attributes(
    cx: &MessageContext,
    event: &EventName,
    key: Option<&str>,
    source: Option<&str>,
) -> BTreeMap<&'static str, String> {
    let context = event.name.split('.').next().unwrap_or_default();
    let subject = cx.aggregate_type().zip(cx.aggregate_id()).map(|(kind, id)| format!("{kind}/{id}"));
    let attributes = [
        ("specversion", Some("1.0".to_owned())),
        ("id", Some(cx.message_id().to_string())),
        ("source", Some(source.map_or_else(|| format!("/{context}"), str::to_owned))),
        ("type", Some(event.to_string())),
        ("time", Some(cx.occurred_at().to_rfc3339_opts(SecondsFormat::Micros, true))),
        ("subject", subject),
        ("partitionkey", key.map(str::to_owned)),
        // Sequences are compared as text, so they need the same length.
        ("sequence", cx.aggregate_version().map(|version| format!("{version:020}"))),
        ("correlationid", cx.correlation_id().map(str::to_owned)),
        ("causationid", cx.causation_id().map(|id| id.to_string())),
    ];
    attributes.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Serializes the event in the JSON format of CloudEvents.
fn structured(attributes: &BTreeMap<&'static str, String>, payload: &str) -> String {
    let attributes = json!(attributes).to_string();
    // All values are strings, so this removes only the last brace.
    let attributes = attributes.trim_end_matches('}');
    format!("{attributes},\"datacontenttype\":\"application/json\",\"data\":{payload}}}")
}

impl Outgoing {
    /// Returns the CloudEvent as JSON, with its headers in [`HEADERS_ATTRIBUTE`], for brokers that have few
    /// headers or none. A payload that isn't JSON becomes `data_base64`. `None` if the message has no
    /// attributes.
    pub fn whole_event(&self) -> Option<String> {
        let json = serde_json::from_slice::<&RawValue>(&self.payload).map(RawValue::get);
        let mut event = match json {
            Ok(json) if self.content_type == STRUCTURED && json.starts_with('{') => json.to_owned(),
            _ if self.attributes.is_empty() => return None,
            Ok(json) => structured(&self.attributes, json),
            Err(_) => {
                let mut event = json!(self.attributes);
                event["datacontenttype"] = self.content_type.into();
                event["data_base64"] = BASE64_STANDARD.encode(&self.payload).into();
                event.to_string()
            }
        };
        if !self.headers.is_empty() {
            let headers = json!(json!(self.headers).to_string());
            event.insert_str(1, &format!("\"{HEADERS_ATTRIBUTE}\":{headers},"));
        }
        Some(event)
    }
}
