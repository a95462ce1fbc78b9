//! An event with its metadata.

use crate::event::{
    EventError, EventInfo, EventName, MAX_AGGREGATE_ID_BYTES, MAX_AGGREGATE_TYPE_BYTES,
    MAX_CORRELATION_ID_BYTES, MAX_HEADERS_BYTES, MAX_ORDERING_KEY_BYTES, MessageId, OrderingPolicy,
    OutboxEvent, encode,
};
use crate::raise::{
    DueTime, Raisable, ReceiverIds,
    cause::{self, Cause},
    trace::{self, BAGGAGE, Headers, TRACEPARENT, TraceContext},
};
use chrono::{DateTime, SubsecRound, Utc};
use std::{borrow::Cow, collections::BTreeMap, fmt, sync::Arc, time::Duration};

/// An event with its metadata, as it is stored. It doesn't change after that.
///
/// If a handler raises the event, the handled message becomes its cause: [`causation_id`](Self::causation_id),
/// [`correlation_id`](Self::correlation_id) and the headers `traceparent` and `tracestate` are set from it. If that
/// message has no correlation id, its own id is used. Outside a handler these fields are empty, unless you set them with
/// [`EventMetadata`](crate::EventMetadata), or the trace headers with [`trace::set_source`].
#[derive(Clone, PartialEq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are independent properties")]
pub struct Envelope {
    /// The id of the message.
    pub message_id: MessageId,
    /// The stored name of the event, without the version.
    pub event_type: Cow<'static, str>,
    /// The version of the payload.
    pub event_version: u16,
    /// The type of the aggregate that raised the event.
    pub aggregate_type: Option<String>,
    /// The id of the aggregate that raised the event.
    pub aggregate_id: Option<String>,
    /// The ordering key, or `None` for an unordered event. Events with the same key are delivered in order.
    pub ordering_key: Option<String>,
    /// The payload as JSON text, stored unchanged.
    pub payload: String,
    /// Headers: trace context, tenant, and your own.
    pub headers: BTreeMap<String, String>,
    /// An id that related messages share, such as all events that one request caused.
    pub correlation_id: Option<String>,
    /// The message that caused this one.
    pub causation_id: Option<MessageId>,
    /// When the event was raised, by the application's clock, in whole microseconds.
    pub occurred_at: DateTime<Utc>,
    /// The version of the aggregate when the event was raised, if it has one.
    pub aggregate_version: Option<i64>,
    /// When a [`Scheduled`](crate::Scheduled) event is due. It is stored as the row's
    /// [`available_at`](crate::OutboxRow::available_at), so an envelope that is read back has none.
    pub due: Option<DueTime>,
    /// The ordering policy that the event type declares. It isn't stored.
    ordering: OrderingPolicy,
    /// How long after its due time the event expires. The row stores the resulting timestamp instead.
    give_up_after: Option<Duration>,
    /// Whether the caller set the ordering key.
    keyed_by_caller: bool,
    /// Whether the store must assign the event the next sequence number of its aggregate.
    needs_number: bool,
    /// Whether a backfill has set the header of the receivers.
    names_receivers: bool,
    /// Whether the event was received without a handler. The row's state records that instead.
    pub(crate) is_unhandled: bool,
}

impl Envelope {
    /// The header with the [number](crate::MessageContext::event_number) of an event among those of its aggregate.
    pub const NUMBER_HEADER: &str = "outbox-event-number";

    /// The header with the time at which a scheduled event was due, in milliseconds since 1970. Retries and copies of the
    /// event have other due times. If the event was moved, only its first attempt and its deliveries have the new time,
    /// because a relay may not change stored headers.
    pub const DUE_HEADER: &str = "outbox-due";

    /// Wraps an event. Its id, time and payload are fixed now.
    ///
    /// # Errors
    ///
    /// If the payload cannot be written as JSON, cannot be read back, or is larger than 1 MiB.
    pub fn new<E: Raisable>(event: &E) -> Result<Self, EventError> {
        Self::raised(Stamp::now(), event)
    }

    /// Wraps an event with your own id. Two events with one id are the same message.
    ///
    /// # Errors
    ///
    /// The same as [`new`](Self::new).
    pub fn with_id<E: Raisable>(message_id: MessageId, event: &E) -> Result<Self, EventError> {
        Self::raised(Stamp { message_id, ..Stamp::now() }, event)
    }

    pub(crate) fn raised<E: Raisable>(stamp: Stamp, raisable: &E) -> Result<Self, EventError> {
        let event = raisable.event();
        let due = raisable.due();
        let payload = encode(event, stamp.message_id)?;
        let envelope = Self::stamped(stamp, EventInfo::of::<E::Event>(), payload, event.ordering_key());
        let mut envelope = Self { due, ..envelope };
        if let Some(due) = due.filter(|_| !envelope.is_due_when_stored()) {
            let time = match due.storable() {
                DueTime::At(time) => time,
                DueTime::After(delay) => envelope.occurred_at + delay,
            };
            envelope.headers.insert(Self::DUE_HEADER.to_owned(), time.timestamp_millis().to_string());
        }
        Ok(envelope)
    }

    fn stamped(stamp: Stamp, info: EventInfo, payload: String, ordering_key: Option<String>) -> Self {
        let Stamp { message_id, occurred_at, origin } = stamp;
        Self {
            ordering_key,
            headers: origin.headers(),
            correlation_id: origin.cause.as_ref().and_then(|cause| cause.correlation_id.clone()),
            causation_id: origin.cause.as_ref().and_then(|cause| cause.message_id),
            occurred_at,
            ordering: info.ordering,
            give_up_after: info.give_up_after,
            ..Self::bare(message_id, info.event_name(), payload)
        }
    }

    /// An envelope that is read back from a store. Fields without a parameter are empty.
    pub fn stored(message_id: MessageId, event_type: String, event_version: u16, payload: String) -> Self {
        Self::bare(message_id, EventName::stored(event_type, event_version), payload)
    }

    fn bare(message_id: MessageId, event: EventName, payload: String) -> Self {
        Self {
            message_id,
            event_type: event.name,
            event_version: event.version,
            aggregate_type: None,
            aggregate_id: None,
            ordering_key: None,
            payload,
            headers: BTreeMap::new(),
            correlation_id: None,
            causation_id: None,
            occurred_at: DateTime::UNIX_EPOCH,
            aggregate_version: None,
            due: None,
            ordering: OrderingPolicy::None,
            give_up_after: None,
            keyed_by_caller: false,
            needs_number: false,
            names_receivers: false,
            is_unhandled: false,
        }
    }

    /// Name and version of the event.
    pub fn event_name(&self) -> EventName {
        EventName::stored(self.event_type.clone(), self.event_version)
    }

    /// How long after its due time the event expires, if it does.
    pub fn give_up_after(&self) -> Option<Duration> {
        self.give_up_after
    }

    /// Whether the event can be delivered as soon as it is stored, because it isn't scheduled for later.
    #[doc(hidden)]
    pub fn is_due_when_stored(&self) -> bool {
        match self.due {
            None => true,
            Some(DueTime::At(time)) => time <= self.occurred_at,
            Some(DueTime::After(delay)) => delay.is_zero(),
        }
    }

    /// Replaces `give_up_after`, so that a copy of a row gets only the time that remains for the original.
    pub(crate) fn with_time_left(mut self, time_left: Option<Duration>) -> Self {
        self.give_up_after = time_left;
        self
    }

    /// Marks a received event as one that no handler takes, so that it is stored as finished.
    #[doc(hidden)]
    pub fn without_handler(self) -> Self {
        Self { is_unhandled: true, ..self }
    }

    /// Whether the event is to be stored as finished, because it has [no handler](Self::without_handler).
    #[doc(hidden)]
    pub fn is_unhandled(&self) -> bool {
        self.is_unhandled
    }

    /// Whether the event is ordered by its aggregate.
    #[doc(hidden)]
    pub fn is_ordered_by_aggregate(&self) -> bool {
        self.ordering == OrderingPolicy::Aggregate && !self.keyed_by_caller
    }

    /// Sets the aggregate that raised the event.
    pub fn with_aggregate(mut self, aggregate_type: &str, aggregate_id: &str) -> Self {
        if self.is_ordered_by_aggregate() {
            self.ordering_key = Some(crate::event::aggregate_key(aggregate_type, aggregate_id));
        }
        self.aggregate_type = Some(aggregate_type.to_owned());
        self.aggregate_id = Some(aggregate_id.to_owned());
        self
    }

    /// Sets the version of the aggregate.
    pub fn with_aggregate_version(mut self, version: Option<i64>) -> Self {
        self.aggregate_version = version;
        self
    }

    /// Requests the aggregate's next sequence number from the store if `is_numbered`. A scheduled event gets none,
    /// because it can be cancelled.
    #[doc(hidden)]
    pub fn numbered_if(mut self, is_numbered: bool) -> Self {
        self.needs_number = is_numbered && self.due.is_none();
        // Use the longest number as a placeholder, so that the header size is checked before a number is allocated.
        if self.needs_number { self.with_header(Self::NUMBER_HEADER, i64::MAX.to_string()) } else { self }
    }

    /// Returns the key of the aggregate's sequence counter, or `None` if the event needs no sequence number.
    #[doc(hidden)]
    pub fn counter(&self) -> Option<String> {
        if !self.needs_number {
            return None;
        }
        let (kind, id) = self.aggregate_type.as_ref().zip(self.aggregate_id.as_ref())?;
        Some(crate::event::aggregate_key(kind, id))
    }

    /// Sets an ordering key that replaces the event's own policy.
    pub fn with_ordering_key(mut self, key: &str) -> Self {
        self.ordering_key = Some(crate::event::named_key(key));
        self.keyed_by_caller = true;
        self
    }

    /// Adds a header.
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Limits the event to these handlers and publications. For backfills, which first check that all relays respect the header.
    #[doc(hidden)]
    pub fn set_receivers(&mut self, receivers: &ReceiverIds) {
        self.headers.insert(ReceiverIds::HEADER.to_owned(), receivers.to_string());
        self.names_receivers = true;
    }

    /// Sets the correlation id.
    pub fn with_correlation_id(mut self, id: impl Into<String>) -> Self {
        self.correlation_id = Some(id.into());
        self
    }

    /// Sets the message that caused this one.
    pub fn with_causation_id(mut self, id: MessageId) -> Self {
        self.causation_id = Some(id);
        self
    }

    /// Returns the metadata that events caused by this message inherit. `inherited` names the headers to pass on.
    pub(crate) fn cause(&self, inherited: &[String]) -> Cause {
        let header = |name: &String| Some((name.clone(), self.headers.get(name)?.clone()));
        let correlation_id = self.correlation_id.clone().unwrap_or_else(|| self.message_id.to_string());
        Cause {
            message_id: Some(self.message_id),
            correlation_id: Some(correlation_id),
            trace: self.trace(),
            headers: inherited.iter().filter_map(header).collect(),
        }
    }

    /// The trace context from the headers.
    pub fn trace(&self) -> Option<TraceContext> {
        TraceContext::of(&self.headers)
    }

    /// Checks the limits of columns and indexes. Stores call it before each insert.
    ///
    /// # Errors
    ///
    /// The first text that is too long or contains NUL, a missing aggregate, a scheduled event with an ordering key, or the
    /// header of the receivers.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), EventError> {
        let event = self.event_name();
        let message_id = self.message_id;
        if self.ordering == OrderingPolicy::Aggregate && self.ordering_key.is_none() {
            return Err(EventError::NeedsAggregate { event, message_id });
        }
        if self.due.is_some() && self.ordering_key.is_some() {
            return Err(EventError::ScheduledInOrder { event, message_id });
        }
        if !self.names_receivers && self.headers.contains_key(ReceiverIds::HEADER) {
            return Err(EventError::ReservedHeader { event, message_id, header: ReceiverIds::HEADER });
        }
        let texts = [
            ("aggregate type", self.aggregate_type.as_deref(), MAX_AGGREGATE_TYPE_BYTES),
            ("aggregate id", self.aggregate_id.as_deref(), MAX_AGGREGATE_ID_BYTES),
            ("ordering key", self.ordering_key.as_deref(), MAX_ORDERING_KEY_BYTES),
            ("correlation id", self.correlation_id.as_deref(), MAX_CORRELATION_ID_BYTES),
        ];
        for (field, text, limit) in texts {
            let Some(text) = text else { continue };
            if text.len() > limit {
                return Err(EventError::TooLong { event, message_id, field, bytes: text.len(), limit });
            }
            if text.contains('\0') {
                return Err(EventError::Nul { event, message_id, field });
            }
        }
        let bytes = self.headers_json().len();
        if bytes > MAX_HEADERS_BYTES {
            let field = "headers";
            let limit = MAX_HEADERS_BYTES;
            return Err(EventError::TooLong { event, message_id, field, bytes, limit });
        }
        Ok(())
    }

    /// The headers as a JSON object, as they are stored.
    #[doc(hidden)]
    pub fn headers_json(&self) -> String {
        serde_json::Value::from_iter(self.headers.clone()).to_string()
    }
}

/// Never shows the payload.
impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Envelope")
            .field("message_id", &self.message_id)
            .field("event", &self.event_name())
            .field("aggregate_type", &self.aggregate_type)
            .field("aggregate_id", &self.aggregate_id)
            .field("payload_bytes", &self.payload.len())
            .finish_non_exhaustive()
    }
}

/// Id, time and origin of an event. They are fixed before the payload is known.
#[derive(Clone, Debug)]
pub(crate) struct Stamp {
    pub(crate) message_id: MessageId,
    pub(crate) occurred_at: DateTime<Utc>,
    origin: Origin,
}

impl Stamp {
    pub(crate) fn now() -> Self {
        // Databases store whole microseconds. With more digits, the stored event would differ from the raised one.
        let occurred_at = crate::clock::wall_time().trunc_subsecs(6);
        let origin = Origin { cause: cause::current(), trace: trace::from_source() };
        Self { message_id: MessageId::new(), occurred_at, origin }
    }
}

/// The inherited metadata and trace context that were current when an event was raised.
#[derive(Clone, Debug)]
struct Origin {
    /// The ids and headers that the event inherits from the handled message or the current request.
    cause: Option<Arc<Cause>>,
    /// The trace context from the function that the application passed to `trace::set_source`.
    trace: Headers,
}

impl Origin {
    fn headers(&self) -> BTreeMap<String, String> {
        let cause = self.cause.as_ref();
        let mut headers = cause.map_or_default(|cause| cause.headers.clone());
        let inherited =
            cause.and_then(|cause| cause.trace.clone()).filter(|_| !self.trace.contains_key(TRACEPARENT));
        headers.extend(inherited.into_iter().flat_map(TraceContext::into_headers));
        for (name, value) in &self.trace {
            // Baggage that the application has set as a header stays.
            if name != BAGGAGE || !headers.contains_key(BAGGAGE) {
                headers.insert(name.clone(), value.clone());
            }
        }
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace(traceparent: &str, tracestate: Option<&str>) -> TraceContext {
        TraceContext { traceparent: traceparent.to_owned(), tracestate: tracestate.map(str::to_owned) }
    }

    fn headers(cause: Option<TraceContext>, source: Option<TraceContext>) -> String {
        let cause = cause.map(|trace| Arc::new(Cause { trace: Some(trace), ..Cause::default() }));
        let trace = source.map_or_default(TraceContext::into_headers);
        serde_json::Value::from_iter(Origin { cause, trace }.headers()).to_string()
    }

    #[test]
    fn the_trace_source_wins_over_the_handled_message() {
        let handled = trace("handled", Some("of=handled"));
        assert_eq!(headers(None, None), "{}");
        assert_eq!(
            headers(Some(handled.clone()), None),
            r#"{"traceparent":"handled","tracestate":"of=handled"}"#
        );
        // `tracestate` belongs to its `traceparent`, so the two headers are never mixed.
        assert_eq!(headers(Some(handled), Some(trace("ours", None))), r#"{"traceparent":"ours"}"#);
    }
}
