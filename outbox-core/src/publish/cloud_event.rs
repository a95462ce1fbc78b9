//! The mapping of events to CloudEvents 1.0.2.

use super::Outgoing;
use crate::{event::EventName, handler::MessageContext};
use chrono::SecondsFormat;
use std::collections::BTreeMap;

/// Builds the message. The payload is the stored text; it is never decoded.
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
        (payload, "application/cloudevents+json", BTreeMap::new())
    } else {
        (cx.payload().into(), "application/json", attributes)
    };
    let (message_id, headers, time_left) = (cx.message_id(), cx.headers().clone(), cx.row().time_left);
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

/// The event in the JSON format of CloudEvents.
fn structured(attributes: &BTreeMap<&'static str, String>, payload: &str) -> String {
    let attributes = serde_json::json!(attributes).to_string();
    // All values are strings, so this removes only the last brace.
    let attributes = attributes.trim_end_matches('}');
    format!("{attributes},\"datacontenttype\":\"application/json\",\"data\":{payload}}}")
}
