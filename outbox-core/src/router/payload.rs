//! Decodes the payload of a row for a handler, and explains the mismatches that messages of other producers cause.

use crate::{event::DecodeError, handler::HandlerError, raise::Envelope};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The header that distinguishes a tombstone with a `source` from a CloudEvent without data.
pub(crate) const TOMBSTONE_HEADER: &str = "outbox-tombstone";

/// The stored payload of a message that has none. A unit struct reads it.
const NO_PAYLOAD: &str = "null";

/// Decodes a payload with `read`. A CloudEvent without data also fits a struct whose fields are all optional.
///
/// Debezium's outbox router sends JSON inside a JSON string. An event can be a string too, so only its type shows which is meant.
pub(super) fn decode<E>(
    envelope: &Envelope,
    read: impl Fn(u16, &str) -> Result<E, DecodeError>,
) -> Result<E, HandlerError> {
    let mut result = read(envelope.event_version, &envelope.payload);
    if result.is_err() && is_cloud_event_without_data(envelope) {
        result = read(envelope.event_version, "{}");
    } else if result.is_err()
        && let Ok(inner) = serde_json::from_str::<String>(&envelope.payload)
        && inner.trim_start().starts_with(['{', '['])
    {
        result = read(envelope.event_version, &inner);
    }
    result.map_err(|error| explained(envelope, error))
}

fn is_cloud_event_without_data(Envelope { payload, headers, .. }: &Envelope) -> bool {
    payload == NO_PAYLOAD && headers.contains_key("ce_source") && !headers.contains_key(TOMBSTONE_HEADER)
}

/// Replaces the advice to change the event's type if the payload is missing, or is still inside its envelope.
fn explained(envelope: &Envelope, error: DecodeError) -> HandlerError {
    let DecodeError::Shape { problem, .. } = &error else { return HandlerError::decode(error) };
    let problem = problem.as_ref().map_or_default(|problem| format!(" ({problem})"));
    let body = envelope.payload.as_bytes();
    HandlerError::decode(if is_cloud_event_without_data(envelope) {
        format!(
            "the CloudEvent has no payload{problem}; make all fields of the event's type optional, and replay the message"
        )
    } else if envelope.payload == NO_PAYLOAD {
        format!(
            "the message has no payload{problem}; if it is a tombstone, skip it, and ignore further ones with \
             `Received::is_tombstone` in `Consumer::read_with`"
        )
    } else if is_structured(body) {
        format!(
            "the payload is a whole CloudEvent{problem}; to rename one in `Consumer::read_with`, call `event()` instead of \
             `as_event` and set its `event_type`, as in \"Messages of other producers\" in docs/consuming.md. A replay \
             keeps this payload"
        )
    } else if connect_payload(body).is_some() {
        format!(
            "the payload includes the schema of Kafka Connect{problem}; in `Consumer::read_with`, call `without_schema()` \
             before `as_event`. A replay keeps this payload"
        )
    } else {
        return HandlerError::decode(error);
    })
}

/// Whether the body is a whole CloudEvent. Many producers don't send its content type.
pub(crate) fn is_structured(body: &[u8]) -> bool {
    let members = serde_json::from_slice::<BTreeMap<String, &RawValue>>(body);
    members.is_ok_and(|members| members.contains_key("specversion"))
}

/// Returns the value inside `{"schema": …, "payload": …}`, which Kafka Connect writes by default.
pub(crate) fn connect_payload(body: &[u8]) -> Option<&[u8]> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Wrapped<'a> {
        #[serde(borrow)]
        schema: BTreeMap<String, &'a RawValue>,
        #[serde(borrow)]
        payload: &'a RawValue,
    }
    let wrapped: Wrapped<'_> = serde_json::from_slice(body).ok()?;
    // Serde also reads a struct from a list.
    let is_object = body.trim_ascii_start().starts_with(b"{");
    (is_object && wrapped.schema.contains_key("type")).then(|| wrapped.payload.get().as_bytes())
}
