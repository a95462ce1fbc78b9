//! Writes payloads as JSON that can be read back.

use super::{
    DecodeError, EventError, EventName, MAX_PAYLOAD_BYTES, MAX_PAYLOAD_DEPTH, MessageId, OutboxEvent,
    PayloadSchemas, depth::depth, nulls::count_null_somes, round_trip,
};
use serde_json::{Value, error::Category};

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
        count_null_somes: &|payload| count_null_somes(payload, event),
        read: &|payload, somes| {
            round_trip::check(&E::NAME, payload, somes, &E::decode(E::EVENT_VERSION, payload)?);
            Ok(())
        },
        schemas: PayloadSchemas::of::<E>,
    };
    codec.encode(E::NAME, message_id)
}

/// Type-erased operations on one event, so that the encoding logic is compiled only once.
struct Codec<'a> {
    accepts_lost_fields: bool,
    write: &'a dyn Fn() -> serde_json::Result<String>,
    count_null_somes: &'a dyn Fn(&str) -> Option<usize>,
    read: &'a dyn Fn(&str, usize) -> Result<(), DecodeError>,
    schemas: fn() -> PayloadSchemas,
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
        let Some(somes) = (self.count_null_somes)(&payload) else {
            let reason = "a floating-point number is NaN or infinite, which JSON cannot express".to_owned();
            return Err(EventError::Encode { event, message_id, reason });
        };
        let reason = match ((self.read)(&payload, somes), watch.lost_member()) {
            (Ok(()), None) => return Ok(payload),
            (Ok(()), Some(path)) => why_lost(&path, &(self.schemas)().written.as_value().to_string()),
            (Err(error), _) => why_unreadable(&payload, &error),
        };
        Err(EventError::Encode { event, message_id, reason })
    }
}

/// Shows only the names that the schema has, because the key of a map is part of the payload.
fn why_lost(path: &[String], schema: &str) -> String {
    let is_field = |name: &str| schema.contains(&format!("{}:", Value::from(name)));
    let names: Vec<_> = path.iter().map(|name| if is_field(name) { name.as_str() } else { "*" }).collect();
    format!(
        "the field `{}` has a value, but is missing when the JSON is read back, so handlers would get another value. Usually \
         an earlier variant of an `untagged` enum matches too: give the enum a `tag`, or put the variant with more fields first. If \
         handlers don't need the field, add `accept_lost_fields` to `#[outbox(…)]`",
        names.join(".")
    )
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
