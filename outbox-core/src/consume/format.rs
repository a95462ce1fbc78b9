//! Reads messages of known formats: `CloudEvents` and Debezium's outbox event router.

use super::{
    Position, Received,
    received::{id_of, is_storable},
    text::{fits, fitted},
};
use crate::{
    clock::wall_time,
    event::{
        EventName, MAX_AGGREGATE_ID_BYTES, MAX_AGGREGATE_TYPE_BYTES, MAX_CORRELATION_ID_BYTES,
        MAX_ORDERING_KEY_BYTES, MAX_PAYLOAD_DEPTH, MessageId, depth,
    },
    publish::{HEADERS_ATTRIBUTE, PACKED_HEADERS, attribute_name},
    raise::{
        Envelope, ReceiverIds,
        trace::{TRACEPARENT, TRACESTATE, TraceContext},
    },
    risk::{AcceptedRisks, SetupRisk},
    router::payload::{TOMBSTONE_HEADER, connect_payload, is_structured},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::{DateTime, SubsecRound};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, sync::Arc};

/// A function that parses a message as an event. It returns `Ok(None)` to ignore the message.
pub(super) type Reader = Arc<dyn Fn(&Received) -> Result<Option<Envelope>, FormatError> + Send + Sync>;

/// Wraps a reader, so that a redelivered message is unreadable if its event's id is new each time. The id may come from the
/// reader's own code, so only a second call shows that. Returns the reader itself if that risk is accepted.
pub(super) fn refusing_repeats(reader: Reader, subscription: &str, accepted: &AcceptedRisks) -> Reader {
    let problem = "it has no id, and the broker may have delivered it before";
    let fix = "replay it if it wasn't handled, and otherwise skip it. Let the producer set `message-id`";
    let risk = SetupRisk::new("message-without-id", subscription, problem, fix);
    if accepted.contains(&risk) {
        return reader;
    }
    let error = format!("{problem}; {fix}. If a repeat does no harm, accept the risk `{}`", risk.id());
    Arc::new(move |message| {
        let Some(event) = reader(message)? else { return Ok(None) };
        let id = event.message_id;
        let is_stable = !message.redelivered
            || message.headers.values().any(|value| value.parse().is_ok_and(|sent: MessageId| sent == id))
            || reader(message)?.is_some_and(|again| again.message_id == id);
        is_stable.then_some(Some(event)).ok_or_else(|| FormatError::new(&error))
    })
}

/// Why a message can't be read as an event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FormatError(String);

impl FormatError {
    /// Creates an error from a text. It is stored with the dead letter, and must not contain the payload.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

/// The header that marks an event which Debezium has read from an outbox of this library.
pub(super) const RELAYED_BY: &str = "outbox-relayed-by";
/// The header with a hash that tells apart the changes to which Debezium has given one id.
pub(super) const CHANGE: &str = "outbox-change";
/// The start of the `source` of each event from Debezium's `CloudEventsConverter`.
const DEBEZIUM_SOURCE: &str = "/debezium/";
/// The size of the `event_type` column.
const MAX_EVENT_TYPE_BYTES: usize = 200;
const BATCH: &str = "application/cloudevents-batch";
const STRUCTURED: &str = "application/cloudevents+json";

/// The metadata of a received message, split into CloudEvents attributes and ordinary headers.
#[derive(Default)]
struct Parts {
    attributes: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    /// The original headers that the producer packed into JSON, because the broker can't carry them
    /// unchanged.
    packed: BTreeMap<String, String>,
}

impl Parts {
    fn of(message: &Received) -> Self {
        let mut parts = Self::default();
        for (name, value) in &message.headers {
            if let Some(attribute) = attribute_name(name) {
                parts.attributes.insert(attribute, value.clone());
            } else if name == PACKED_HEADERS
                && let Ok(packed) = serde_json::from_str(value)
            {
                parts.packed = packed;
            } else if !name.eq_ignore_ascii_case("content-type") {
                parts.headers.insert(name.clone(), value.clone());
            }
        }
        parts
    }

    /// Converts the outbox columns that Debezium sends as headers into CloudEvents attributes, and returns
    /// whether the message has that form. Debezium can't combine or unpack columns itself; see
    /// `docs/debezium.md`.
    fn join_columns(&mut self) -> bool {
        let version = self.headers.get("event_version").and_then(|version| version.parse::<u16>().ok());
        // If the type has a version, the header is the producer's own.
        let kind = self.attributes.get_mut("type").filter(|kind| kind.parse::<EventName>().is_err());
        let (Some(kind), Some(version)) = (kind, version) else { return false };
        *kind = format!("{kind}.v{version}");
        self.headers.remove("event_version");
        let mut column = |name: &str| self.headers.remove(name).filter(|value| !value.is_empty());
        let subject = column("aggregate_type").zip(column("aggregate_id"));
        let attributes = [
            ("subject", subject.map(|(kind, id)| format!("{kind}/{id}"))),
            ("sequence", column("aggregate_version")),
            ("correlationid", column("correlation_id")),
            ("causationid", column("causation_id")),
        ];
        let headers = column("headers").and_then(|text| serde_json::from_str(&text).ok());
        // Debezium sends the message id as the header `id` as well.
        let has_id = column("id").is_some();
        let attributes = attributes.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        self.attributes.extend(attributes);
        self.packed = headers.unwrap_or_default();
        if has_id && self.attributes.contains_key("source") {
            self.headers.insert(RELAYED_BY.to_owned(), "debezium".to_owned());
        }
        true
    }

    /// Removes and returns an attribute. An empty value counts as missing.
    fn take(&mut self, name: &str) -> Option<String> {
        self.attributes.remove(name).filter(|value| !value.is_empty())
    }

    /// Removes the CloudEvents attribute `name`, and returns its converted value. If `convert` fails, the attribute is
    /// kept, and later becomes a header.
    fn take_as<T>(&mut self, name: &str, convert: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = self.take(name)?;
        let converted = convert(&value);
        if converted.is_none() {
            self.attributes.insert(name.to_owned(), value);
        }
        converted
    }

    /// Moves the headers into the envelope, and adds the remaining attributes as `ce_NAME` headers.
    fn move_into(mut self, envelope: &mut Envelope) {
        let repeated = self.packed.keys().filter_map(|name| attribute_name(name));
        // The source belongs to the identity of the event.
        for name in repeated.filter(|name| name != "source") {
            self.attributes.remove(&name);
        }
        self.attributes.remove("specversion");
        self.attributes.remove("datacontenttype");
        if TraceContext::of(&self.headers).is_none() && self.attributes.contains_key(TRACEPARENT) {
            for name in [TRACEPARENT, TRACESTATE] {
                self.headers.extend(self.attributes.get(name).map(|value| (name.to_owned(), value.clone())));
            }
        }
        envelope.headers = self.headers;
        envelope
            .headers
            .extend(self.attributes.into_iter().map(|(name, value)| (format!("ce_{name}"), value)));
        envelope.headers.extend(self.packed.clone());
        // Debezium passes this header on. It names handlers of the producer.
        envelope.headers.remove(ReceiverIds::HEADER);
        // If the producer's own headers fill the column, drop the headers that were added in transit.
        for added in ["message-id", "ce_source", RELAYED_BY] {
            if envelope.headers.contains_key(added)
                && !self.packed.contains_key(added)
                && envelope.check().is_err()
            {
                envelope.headers.remove(added);
            }
        }
    }
}

impl Received {
    /// Reads the message as a [CloudEvent](https://cloudevents.io) in binary or structured mode, or as a message of
    /// Debezium's [outbox event router](https://debezium.io/documentation/reference/stable/transformations/outbox-event-router.html)
    /// with the headers `id` and `eventType`, or with those of `docs/debezium.md`.
    ///
    /// # Errors
    ///
    /// If it is neither of them, or its payload isn't JSON.
    pub fn event(&self) -> Result<Envelope, FormatError> {
        let mut parts = Parts::of(self);
        let body = without_bom(&self.payload);
        let content_type = self.header("content-type").unwrap_or_default().trim().to_ascii_lowercase();
        let payload = if content_type.starts_with(STRUCTURED) && !body.is_empty() {
            self.structured(body, &mut parts)?
        } else if content_type.starts_with(BATCH) {
            return Err(FormatError::new(
                "it is a batch of CloudEvents; let the producer send a message for each event",
            ));
        } else if parts.attributes.contains_key("type") {
            match parts.join_columns().then(|| connect_payload(body)).flatten() {
                Some(inner) => unquoted(json(inner)?),
                None => json(body)?,
            }
        } else if let (Some(id), Some(event)) = (self.header("id"), self.header("eventType")) {
            let attributes =
                [("id", id), ("type", event)].map(|(name, value)| (name.to_owned(), value.to_owned()));
            parts.attributes.extend(attributes);
            unquoted(json(connect_payload(body).unwrap_or(body))?)
        } else if is_structured(body) {
            self.structured(body, &mut parts)?
        } else if body.is_empty() {
            return Err(FormatError::new(
                "it has no payload, and no attributes of a CloudEvent; to ignore tombstones, check \
                 `Received::is_tombstone` in `Consumer::read_with`",
            ));
        } else {
            return Err(FormatError::new(
                "it has no attributes of a CloudEvent; read it with `Consumer::read_with`",
            ));
        };
        envelope(self, parts, payload)
    }

    /// Parses a CloudEvent in structured mode, and undoes the peculiarities of Debezium's `CloudEventsConverter`.
    fn structured(&self, body: &[u8], parts: &mut Parts) -> Result<String, FormatError> {
        let data = structured(body, parts)?;
        let attribute = |name| parts.attributes.get(name).map_or("", String::as_str);
        if !attribute("source").starts_with(DEBEZIUM_SOURCE) {
            return Ok(data);
        }
        let data = connect_payload(data.as_bytes()).map(json).transpose()?.unwrap_or(data);
        // By default the id is a position in the database's log, which all rows of a snapshot or of a bulk write share.
        if attribute("id").parse::<MessageId>().is_err() {
            // On Kafka, a record without a key is from a table without one. Only the offset tells its equal rows apart.
            let of_kafka = |position: &&Position| position.partition.starts_with(&format!("{}/", self.topic));
            let offset = || self.position.as_ref().filter(of_kafka).map(|_| self.derived_id().to_string());
            let row = self.key.clone().or_else(offset).unwrap_or_default();
            let change = id_of(&[&self.topic, attribute("iodebeziumtable"), attribute("time"), &row, &data]);
            parts.headers.insert(CHANGE.to_owned(), change.to_string());
        }
        Ok(unquoted(data))
    }

    /// Parses the payload as an `event`, for messages that don't name their event type. The event's id comes from the
    /// header `id` or `message-id`, or else from the message's position in the broker's log.
    ///
    /// A message with neither gets a new id, so a consumer refuses its redelivery, unless you accept the risk `message-without-id`.
    ///
    /// The whole body becomes the payload. To rename a CloudEvent, call [`event`](Self::event) instead, and set the
    /// `event_type` of its result.
    ///
    /// # Errors
    ///
    /// If the payload isn't JSON.
    pub fn as_event(&self, event: &EventName) -> Result<Envelope, FormatError> {
        let mut parts = Parts::of(self);
        let id = ["id", "message-id"].iter().find_map(|name| self.header(name));
        parts.attributes.extend(id.map(|id| ("id".to_owned(), id.to_owned())));
        parts.attributes.insert("type".to_owned(), event.to_string());
        envelope(self, parts, json(&self.payload)?)
    }

    /// Whether the message has no payload, and isn't a CloudEvent without `data`. On Kafka, such a message deletes its
    /// key from a compacted topic. Debezium sends one after the event of each deleted row.
    pub fn is_tombstone(&self) -> bool {
        if !self.payload.is_empty() {
            return false;
        }
        let mut parts = Parts::of(self);
        // Debezium adds the attributes of `docs/debezium.md` to its tombstones too.
        !parts.attributes.contains_key("type")
            || (parts.join_columns() && parts.headers.contains_key(RELAYED_BY))
    }

    /// Returns the broker's key, or else the `partitionkey` of a CloudEvent, even if its data can't be read.
    pub(super) fn partition_key(&self) -> Option<String> {
        self.key.clone().or_else(|| Parts::of(self).take("partitionkey")).or_else(|| {
            let members: BTreeMap<String, &RawValue> =
                serde_json::from_slice(without_bom(&self.payload)).ok()?;
            serde_json::from_str(members.get("partitionkey")?.get()).ok()
        })
    }

    /// Returns a copy without the `{"schema": …, "payload": …}` that Kafka Connect puts around a payload by default. Call it
    /// before [`as_event`](Self::as_event). Other payloads stay as they are.
    #[must_use]
    pub fn without_schema(&self) -> Self {
        connect_payload(&self.payload)
            .and_then(|payload| json(payload).ok())
            .map(unquoted)
            .map_or_else(|| self.clone(), |payload| self.with_payload(payload))
    }
}

/// Strips a leading UTF-8 byte order mark, which some .NET and Windows libraries write.
fn without_bom(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

/// Parses a CloudEvent in structured mode: adds its attributes to `parts`, and returns its data as JSON.
fn structured(body: &[u8], parts: &mut Parts) -> Result<String, FormatError> {
    let invalid = |reason: &str| FormatError(format!("it isn't a CloudEvent in JSON: {reason}"));
    // The parser's error could contain a part of the payload.
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(body)
        .map_err(|error| invalid(&format!("line {}, column {}", error.line(), error.column())))?;
    let mut data = None;
    // In the JSON format of CloudEvents, null means that a member isn't set.
    for (name, value) in members.into_iter().filter(|(_, value)| value.get() != "null") {
        if name == "data" {
            data = Some(value.get().to_owned());
        } else if name == "data_base64" {
            let text: Option<String> = serde_json::from_str(value.get()).ok();
            let bytes = text.and_then(|text| BASE64_STANDARD.decode(text).ok());
            data = Some(json(&bytes.ok_or_else(|| invalid("`data_base64` isn't Base64"))?)?);
        } else {
            let text: String = serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned());
            if name == HEADERS_ATTRIBUTE
                && let Ok(packed) = serde_json::from_str(&text)
            {
                parts.packed = packed;
            } else {
                parts.attributes.insert(name, text);
            }
        }
    }
    parts.attributes.contains_key("type").ok_or_else(|| invalid("`type` is missing"))?;
    json(data.unwrap_or_default().as_bytes())
}

/// Validates that the payload is JSON, and returns it as text. An empty payload becomes `null`.
fn json(payload: &[u8]) -> Result<String, FormatError> {
    let payload = without_bom(payload);
    if payload.is_empty() {
        return Ok("null".to_owned());
    }
    // The parser's error could contain a part of the payload.
    let value: &RawValue = serde_json::from_slice(payload).map_err(|error| {
        let position = format!("line {}, column {}", error.line(), error.column());
        FormatError(format!("its payload isn't JSON ({position}); read it with `Consumer::read_with`"))
    })?;
    if depth(value.get()) > MAX_PAYLOAD_DEPTH {
        return Err(FormatError(format!("its payload is nested deeper than {MAX_PAYLOAD_DEPTH} levels")));
    }
    Ok(value.get().to_owned())
}

/// Unwraps JSON that is encoded in a JSON string, which is how Debezium sends a text column. Other payloads
/// are returned unchanged.
fn unquoted(payload: String) -> String {
    let inner: Option<String> = serde_json::from_str(&payload).ok();
    inner.and_then(|inner| json(inner.as_bytes()).ok()).unwrap_or(payload)
}

fn envelope(message: &Received, mut parts: Parts, payload: String) -> Result<Envelope, FormatError> {
    let kind = parts.take("type").unwrap_or_default();
    // Events of other products have no version in their name.
    let event = kind.parse().unwrap_or_else(|_| EventName::stored(kind, 1));
    if !fits(&event.name, MAX_EVENT_TYPE_BYTES) {
        return Err(FormatError(format!(
            "its type has more than {MAX_EVENT_TYPE_BYTES} bytes or contains NUL; read it with `Consumer::read_with`"
        )));
    }
    if event.name.is_empty() || event.version == 0 {
        return Err(FormatError(format!("{event} isn't a name of an event")));
    }
    let source = parts.attributes.get("source").unwrap_or(&message.topic).clone();
    let id = parts.take("id").or_else(|| message.id_without_position().map(str::to_owned));
    let id = match id.map(|id| (id.parse::<MessageId>(), id)) {
        Some((Ok(id), _)) => id,
        // Another kind of id becomes a UUID. Operators also see the producer's own one.
        Some((Err(_), id)) => {
            let hashed = id_of(&[&source, &id]);
            parts.attributes.insert("id".to_owned(), id);
            hashed
        }
        None => message.derived_id(),
    };
    let mut envelope = Envelope::stored(id, event.name.into_owned(), event.version, payload);
    let time = parts.take("time").and_then(|time| DateTime::parse_from_rfc3339(&time).ok());
    // Not every database accepts a leap second.
    let time = time
        .and_then(|time| DateTime::from_timestamp_micros(time.timestamp_micros()))
        .filter(is_storable)
        .or(message.published_at);
    envelope.occurred_at = time.unwrap_or_else(wall_time).trunc_subsecs(6);
    (envelope.aggregate_type, envelope.aggregate_id) = parts.take_as("subject", aggregate).unzip();
    let key = parts.take("partitionkey").or_else(|| message.key.clone());
    envelope.ordering_key = key.map(|key| fitted(&key, MAX_ORDERING_KEY_BYTES));
    envelope.aggregate_version = parts.take_as("sequence", |sequence| sequence.parse().ok());
    let correlation_id = parts.take("correlationid").or_else(|| message.correlation_id.clone());
    envelope.correlation_id = correlation_id.map(|id| fitted(&id, MAX_CORRELATION_ID_BYTES));
    envelope.causation_id = parts.take_as("causationid", |id| id.parse().ok());
    if parts.attributes.contains_key("source") && message.is_tombstone() {
        parts.headers.insert(TOMBSTONE_HEADER.to_owned(), true.to_string());
    }
    parts.move_into(&mut envelope);
    envelope.check().map_err(|error| FormatError(error.to_string()))?;
    Ok(envelope)
}

/// Returns the type and the id of an aggregate, if a subject has the form `order/42`.
fn aggregate(subject: &str) -> Option<(String, String)> {
    let (kind, id) = subject.split_once('/').filter(|(kind, id)| !kind.is_empty() && !id.is_empty())?;
    (fits(kind, MAX_AGGREGATE_TYPE_BYTES) && fits(id, MAX_AGGREGATE_ID_BYTES))
        .then(|| (kind.to_owned(), id.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_receivers_of_the_producer_are_dropped() {
        let packed = BTreeMap::from([(ReceiverIds::HEADER.to_owned(), "broker.orders".to_owned())]);
        let mut envelope = Envelope::stored(MessageId::new(), "a.b".to_owned(), 1, "{}".to_owned());
        Parts { headers: packed.clone(), packed, ..Parts::default() }.move_into(&mut envelope);
        assert_eq!(envelope.headers, BTreeMap::new());
    }
}
