//! How a request to one endpoint is stored: as a row of the outbox with the payload of its event.

use chrono::{SecondsFormat, Utc};
use outbox_core::{
    DecodeError, Envelope, EventName, MessageContext, MessageId, OrderingPolicy, OutboxEvent,
    publish::Outgoing,
    spi::{MAX_HEADERS_BYTES, RAISED_AGGREGATE_HEADER, RAISED_HEADER_PREFIX, outgoing, wall_time},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

/// The destination of the events that [`Endpoints::of_event`](crate::Endpoints::of_event) gets.
pub(crate) const DESTINATION: &str = "webhooks";

/// The name of the row header that holds the endpoint id.
pub(crate) const ENDPOINT: &str = "webhook-endpoint";
/// The name of the row header that holds the message id of the original event.
pub(crate) const ID: &str = "webhook-id";
/// The name of the row header that holds the name and version of the original event.
pub(crate) const EVENT: &str = "webhook-event";
/// The name of the row header that holds the row's creation time, in Unix seconds.
const SINCE: &str = "webhook-since";
/// The name of the row header that holds the subject by which `encode` has replaced the aggregate.
const SUBJECT: &str = "webhook-subject";

/// The event `outbox.webhook`: a request to one endpoint. Use this type to give webhook requests their own retry
/// policy.
///
/// Event name patterns never match this event, so `"*"` doesn't forward webhook requests to a broker or to endpoints.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct WebhookRequest;

impl OutboxEvent for WebhookRequest {
    const EVENT_TYPE: &'static str = "outbox.webhook";
    const EVENT_VERSION: u16 = 1;
    const ORDERING: OrderingPolicy = OrderingPolicy::None;
    // Customers can't resolve a dead letter, so it must not block their later events.
    const PROCEEDS: bool = true;

    fn decode(_: u16, _: &str) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

/// Returns a function that adds to an encoded event what `encode` has removed or replaced of `raised`, so that an erasure finds its
/// requests. No endpoint gets these headers.
pub(crate) fn keep_for_erasure(raised: &Outgoing) -> impl FnOnce(Outgoing) -> Outgoing + use<> {
    let (subject, mut headers) = (raised.attributes.get("subject").cloned(), raised.headers.clone());
    move |mut event| {
        headers.retain(|name, value| event.headers.get(name) != Some(&*value));
        event.headers.extend(
            headers.into_iter().map(|(name, value)| (format!("{RAISED_HEADER_PREFIX}{name}"), value)),
        );
        let sent = event.attributes.get("subject").filter(|sent| sent.contains('/'));
        if let Some(subject) = subject.filter(|subject| Some(subject) != sent) {
            event.headers.insert(RAISED_AGGREGATE_HEADER.to_owned(), subject);
            event.headers.extend(sent.map(|sent| (SUBJECT.to_owned(), sent.clone())));
        }
        event
    }
}

/// Builds the outbox row for sending `event` to one endpoint. The row copies the event's aggregate, headers and
/// correlation id, so filters on these find both the event and the row. The row's message id is deterministic, so a
/// retry stores no duplicate.
pub(crate) fn row(event: &Outgoing, endpoint: &str) -> Outgoing {
    let mut row = event.clone();
    row.key = event.key.as_ref().map(|key| key_prefix(endpoint) + key);
    row.attributes.retain(|name, _| !["source", "partitionkey"].contains(name));
    row.attributes.entry("correlationid").or_insert_with(|| event.message_id.to_string());
    row.attributes
        .extend(event.headers.get(RAISED_AGGREGATE_HEADER).map(|raised| ("subject", raised.clone())));
    // An empty attribute counts as unset, and keeps a header such as `ce_subject` from being read in its place.
    for name in ["partitionkey", "sequence", "subject"] {
        row.attributes.entry(name).or_default();
    }
    row.attributes.extend([
        ("id", MessageId::from_name(&format!("{} {endpoint}", event.deduplication_id())).to_string()),
        ("type", WebhookRequest::NAME.to_string()),
        ("causationid", event.message_id.to_string()),
    ]);
    let headers = [
        (ENDPOINT, endpoint.to_owned()),
        (ID, event.message_id.to_string()),
        (EVENT, event.event.to_string()),
        (SINCE, wall_time().timestamp().to_string()),
    ];
    row.headers.extend(headers.map(|(name, value)| (name.to_owned(), value)));
    trim_headers(&mut row);
    row
}

fn key_prefix(endpoint: &str) -> String {
    format!("webhook={endpoint:?}/")
}

/// Restores the event from which [`row`] has built a request. Returns `None` if the row's headers are damaged.
pub(crate) fn event(row: &MessageContext, endpoint: &str) -> Option<Outgoing> {
    let id: MessageId = row.header(ID)?.parse().ok()?;
    let name: EventName = row.header(EVENT)?.parse().ok()?;
    let key = row.ordering_key().and_then(|key| key.strip_prefix(&key_prefix(endpoint)));
    let mut event = outgoing(row, DESTINATION.to_owned(), key.map(str::to_owned));
    event.headers.retain(|header, _| ![ENDPOINT, ID, EVENT, SINCE].contains(&header.as_str()));
    event.attributes.remove("causationid");
    event.attributes.extend(subject(row).map(|subject| ("subject", subject)));
    if row.correlation_id() == row.header(ID) {
        event.attributes.remove("correlationid");
    }
    let source = format!("/{}", name.name.split('.').next()?);
    event.attributes.extend([("id", id.to_string()), ("type", name.to_string()), ("source", source)]);
    (event.message_id, event.event) = (id, name);
    Some(event)
}

/// Drops the largest headers inherited from the event until all headers of the row fit into their column.
fn trim_headers(row: &mut Outgoing) {
    let required = [ENDPOINT, ID, EVENT, SINCE, SUBJECT, RAISED_AGGREGATE_HEADER, Envelope::NUMBER_HEADER];
    while serde_json::to_vec(&row.headers).is_ok_and(|json| json.len() > MAX_HEADERS_BYTES) {
        let optional = row.headers.iter().filter(|(name, _)| !required.contains(&name.as_str()));
        let largest = optional.max_by_key(|(name, value)| name.len() + value.len());
        let Some(header) = largest.map(|(name, _)| name.clone()) else { return };
        tracing::warn!(message_id = %row.message_id, header, "a header doesn't fit into a webhook request, so filters on it miss the request");
        row.headers.remove(&header);
    }
}

pub(crate) fn age(row: &MessageContext) -> Duration {
    let since = row.header(SINCE).and_then(|since| since.parse::<i64>().ok());
    since.map_or(Duration::ZERO, |since| {
        Duration::from_secs(row.now().timestamp().saturating_sub(since).try_into().unwrap_or(0))
    })
}

fn subject(row: &MessageContext) -> Option<String> {
    let aggregate = row.aggregate_type().zip(row.aggregate_id()).map(|(kind, id)| format!("{kind}/{id}"));
    aggregate.or_else(|| row.header(SUBJECT).map(str::to_owned))
}

/// Builds the request body in the format that Standard Webhooks recommends. The stored payload is embedded unchanged.
pub(crate) fn body(row: &MessageContext) -> String {
    let timestamp = row.occurred_at().to_rfc3339_opts(SecondsFormat::Micros, true);
    let subject = subject(row).map_or_default(|subject| format!(",\"subject\":{}", json!(subject)));
    let number = row.event_number().map_or_default(|number| format!(",\"event_number\":{number}"));
    format!(
        "{{\"type\":{},\"timestamp\":\"{timestamp}\"{subject}{number},\"data\":{}}}",
        json!(row.header(EVENT)),
        row.payload()
    )
}

/// The body of a test request.
pub(crate) fn test_body(event: &str, data: &serde_json::Value) -> String {
    let timestamp = Utc::now().to_rfc3339_opts(SecondsFormat::Micros, true);
    format!("{{\"type\":{},\"timestamp\":\"{timestamp}\",\"data\":{data}}}", json!(event))
}
