//! Writes payloads as JSON that can be read back.

use super::{
    DecodeError, EventError, EventName, MAX_PAYLOAD_BYTES, MAX_PAYLOAD_DEPTH, MessageId, OutboxEvent,
    depth::depth, finite::is_finite, round_trip,
};
use serde_json::error::Category;

/// It doesn't name the field, because the key of a map is part of the payload.
const LOST_FIELD: &str = "a field that has a value is missing when the JSON is read back, so handlers would get another value. Usually \
    an earlier variant of an `untagged` enum matches too: give the enum a `tag`, or put the variant with more fields first. If \
    handlers don't need the field, add `accept_lost_fields` to `#[outbox(…)]`";

/// Writes the payload of an event.
///
/// # Errors
///
/// If it can't be written, is too large, or can't be read back whole. Such a message could only become a dead letter, or
/// give handlers another value.
pub(crate) fn encode<E: OutboxEvent>(event: &E, message_id: MessageId) -> Result<String, EventError> {
    // This function is compiled for each event type, so everything else is in `Codec::encode`.
    let codec = Codec {
        accepts_lost_fields: E::ACCEPTS_LOST_FIELDS,
        write: &|| serde_json::to_string(event),
        is_finite: &|| is_finite(event),
        read: &|payload| {
            let read = E::decode(E::EVENT_VERSION, payload)?;
            round_trip::check(&E::NAME, payload, &|| serde_json::to_string(&read));
            Ok(())
        },
    };
    codec.encode(E::NAME, message_id)
}

/// Type-erased operations on one event, so that the encoding logic is compiled only once.
struct Codec<'a> {
    accepts_lost_fields: bool,
    write: &'a dyn Fn() -> serde_json::Result<String>,
    is_finite: &'a dyn Fn() -> bool,
    read: &'a dyn Fn(&str) -> Result<(), DecodeError>,
}

impl Codec<'_> {
    fn encode(&self, event: EventName, message_id: MessageId) -> Result<String, EventError> {
        #[cfg(feature = "seal")]
        drop(super::sensitive::take_seal_error());
        let watch = round_trip::Watch::begin(self.accepts_lost_fields);
        let payload = match (self.write)() {
            Ok(payload) => payload,
            Err(error) => {
                #[cfg(feature = "seal")]
                if let Some(error) = super::sensitive::take_seal_error() {
                    return Err(EventError::Seal { event, message_id, reason: error.to_string() });
                }
                // serde_json's messages don't quote values, but those of a handwritten `Serialize` may.
                let reason = match error.classify() {
                    Category::Data => "its `Serialize` returned an error".to_owned(),
                    _ => error.to_string(),
                };
                return Err(EventError::Encode { event, message_id, reason });
            }
        };
        let bytes = payload.len();
        let limit = MAX_PAYLOAD_BYTES;
        if bytes > limit {
            return Err(EventError::PayloadTooLarge { event, message_id, bytes, limit });
        }
        // `serde_json` writes NaN and infinities as `null`, so other payloads need no search.
        if payload.contains("null") && !(self.is_finite)() {
            let reason = "a floating-point number is NaN or infinite, which JSON cannot express".to_owned();
            return Err(EventError::Encode { event, message_id, reason });
        }
        match (self.read)(&payload) {
            Ok(()) if watch.has_lost_member() => {
                Err(EventError::Encode { event, message_id, reason: LOST_FIELD.to_owned() })
            }
            Ok(()) => Ok(payload),
            Err(error) => {
                Err(EventError::Encode { event, message_id, reason: why_unreadable(&payload, &error) })
            }
        }
    }
}

fn why_unreadable(payload: &str, error: &DecodeError) -> String {
    let levels = depth(payload);
    if levels > MAX_PAYLOAD_DEPTH {
        return format!(
            "it is nested {levels} levels deep, but only {MAX_PAYLOAD_DEPTH} levels can be read back"
        );
    }
    let (position, problem) = match error {
        DecodeError::Shape { line: 0, problem, .. } => (String::new(), problem.as_deref()),
        DecodeError::Shape { column, problem, .. } => (format!(" at column {column}"), problem.as_deref()),
        DecodeError::Syntax { column, .. } => (format!(" at column {column}"), None),
        _ => (String::new(), None),
    };
    let reason = problem.map_or_default(|problem| format!(": {problem}"));
    let hint = if reason.starts_with(": missing field") {
        "A field that isn't always written needs #[serde(default)]"
    } else {
        "Check its `try_from`, `deserialize_with` and skipped variants. In a type with `flatten`, `tag` or `untagged`, serde reads neither 128-bit integers nor maps with numbers as keys"
    };
    format!("its own `Deserialize` rejects the JSON{position}{reason}. {hint}")
}
