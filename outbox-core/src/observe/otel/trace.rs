//! Connects traces through the outbox: events store the active context, and the spans of their handlers continue it.
//!
//! The spans follow the [conventions for messaging](https://opentelemetry.io/docs/specs/semconv/messaging/messaging-spans/).

use super::w3c;
use crate::raise::trace::{
    AlreadySet, BAGGAGE, CallTracer, Headers, TRACEPARENT, TraceContext, TracedCall, TracedMessage,
    set_header_source, set_tracer,
};
use opentelemetry::{
    Context, KeyValue,
    baggage::{Baggage, BaggageExt},
    global::get_text_map_propagator,
    propagation::Extractor,
    trace::{Status, TraceContextExt},
};
use std::collections::HashMap;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Stores the active trace context with each new event, and links the spans of its handlers to it. [`Propagation`] has settings.
///
/// The application's subscriber needs a `tracing_opentelemetry` layer. Without one, nothing is linked.
///
/// # Errors
///
/// If a hook that captures or links trace contexts is already installed. Call this function once, at startup.
pub fn propagate() -> Result<(), AlreadySet> {
    Propagation::new().install()
}

/// Does the same as [`propagate`], with other settings: `Propagation::new().with_request_as_parent().install()`.
///
/// Contexts are written and read with the application's global propagator, and always as W3C Trace Context too.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Propagation {
    has_request_as_parent: bool,
    max_baggage_bytes: usize,
}

impl Default for Propagation {
    fn default() -> Self {
        Self::new()
    }
}

impl Propagation {
    /// Returns the settings of [`propagate`].
    pub fn new() -> Self {
        Self { has_request_as_parent: false, max_baggage_bytes: 1_024 }
    }

    /// Makes the first attempt of a handler a child of the span that has raised the event. With parent-based sampling, each sampled
    /// request then leads to its handlers. Retries, replays, catch-ups, events that a relay has put back, and batches of
    /// several events still begin new traces, with links.
    pub fn with_request_as_parent(self) -> Self {
        Self { has_request_as_parent: true, ..self }
    }

    /// Limits the baggage that is stored with an event; default 1,024 bytes, at most 8,192. Entries that don't fit are left out,
    /// and 0 stores none. Only a propagator of the application writes baggage.
    pub fn with_max_baggage_bytes(self, bytes: usize) -> Self {
        Self { max_baggage_bytes: bytes.min(8_192), ..self }
    }

    /// Applies the settings to the process.
    ///
    /// # Errors
    ///
    /// See [`propagate`].
    pub fn install(self) -> Result<(), AlreadySet> {
        set_header_source(move || self.inject(&active_context()))?;
        set_tracer(self)
    }

    fn inject(self, context: &Context) -> Headers {
        let mut injected = HashMap::<String, String>::new();
        get_text_map_propagator(|propagator| propagator.inject_context(context, &mut injected));
        let mut headers: Headers = injected.into_iter().collect();
        if !headers.contains_key(TRACEPARENT) {
            let trace = w3c::to_trace_context(context.span().span_context());
            headers.extend(trace.into_iter().flat_map(TraceContext::into_headers));
        }
        if let Some(baggage) = headers.get_mut(BAGGAGE) {
            *baggage = bounded(baggage, self.max_baggage_bytes);
        }
        headers.retain(|_, value| !value.is_empty());
        headers
    }
}

/// Returns OpenTelemetry's current context. The layer keeps that in step with the current `tracing` span, unless it is configured
/// not to.
fn active_context() -> Context {
    let current = Context::current();
    if current.span().span_context().is_valid() {
        return current;
    }
    current.with_remote_span_context(Span::current().context().span().span_context().clone())
}

/// Returns the entries of a `baggage` header that fit into `limit` bytes, preferring short ones.
fn bounded(baggage: &str, limit: usize) -> String {
    let mut entries: Vec<_> = baggage.split(',').collect();
    entries.sort_by_key(|entry| (entry.len(), *entry));
    let mut bytes = 0;
    entries.retain(|entry| {
        bytes += entry.len() + 1;
        bytes <= limit + 1
    });
    entries.join(",")
}

struct HeaderExtractor<'a>(&'a Headers);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| &**value)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }
}

/// Returns the context in which a message was created.
fn extract(headers: &Headers) -> Context {
    let extractor = HeaderExtractor(headers);
    let context =
        get_text_map_propagator(|propagator| propagator.extract_with_context(&Context::new(), &extractor));
    if context.span().span_context().is_valid() {
        return context;
    }
    match TraceContext::of(headers).as_ref().and_then(w3c::parse) {
        Some(span) => context.with_remote_span_context(span),
        None => context,
    }
}

impl CallTracer for Propagation {
    fn begin(&self, span: &Span, call: &TracedCall<'_>) {
        describe(span, call);
        for message in &call.messages {
            let origin = extract(message.headers);
            let origin_span = origin.span().span_context().clone();
            span.add_link_with_attributes(origin_span.clone(), attributes_of(message));
            if call.messages.len() > 1 {
                continue;
            }
            // These fail only if the span isn't exported.
            if self.has_request_as_parent && message.is_first_attempt && origin_span.is_valid() {
                drop(span.set_parent(origin));
            } else if !origin.baggage().is_empty() {
                let baggage = origin.baggage().iter().map(|(key, value)| (key.clone(), value.clone()));
                drop(span.set_parent(Context::current().with_baggage(baggage.collect::<Baggage>())));
            }
        }
    }

    fn fail(&self, span: &Span, class: &'static str) {
        span.set_attribute("error.type", class);
        span.set_status(Status::error(class));
    }
}

/// Sets the name, the kind and the attributes of a span. The name has the handler in place of the destination, because a call can
/// have several types of events, and an event several handlers.
fn describe(span: &Span, call: &TracedCall<'_>) {
    // A publication passes on the context in which the event was raised, so its span isn't a producer.
    let (operation, kind) = if call.is_publication { ("send", "client") } else { ("process", "consumer") };
    span.record("otel.name", format!("{operation} {}", call.handler));
    span.record("otel.kind", kind);
    span.set_attribute("messaging.system", "outbox");
    span.set_attribute("messaging.operation.name", operation);
    span.set_attribute("messaging.operation.type", operation);
    if !call.is_publication {
        span.set_attribute("messaging.destination.subscription.name", call.handler.to_owned());
    }
    if call.is_batch {
        span.set_attribute(
            "messaging.batch.message_count",
            i64::try_from(call.messages.len()).unwrap_or(i64::MAX),
        );
    }
    match &call.messages[..] {
        [only] => attributes_of(only)
            .into_iter()
            .for_each(|attribute| span.set_attribute(attribute.key, attribute.value)),
        [first, rest @ ..] if rest.iter().all(|other| other.event_type == first.event_type) => {
            span.set_attribute(DESTINATION, first.event_type.to_owned());
        }
        _ => {}
    }
}

const DESTINATION: &str = "messaging.destination.name";

fn attributes_of(message: &TracedMessage<'_>) -> Vec<KeyValue> {
    let mut attributes = vec![
        KeyValue::new(DESTINATION, message.event_type.to_owned()),
        KeyValue::new("messaging.message.id", message.id.to_string()),
    ];
    let conversation = message.correlation_id.map(str::to_owned);
    attributes.extend(conversation.map(|id| KeyValue::new("messaging.message.conversation_id", id)));
    attributes
}

#[cfg(test)]
mod tests {
    use super::bounded;

    #[test]
    fn baggage_keeps_the_whole_entries_that_fit() {
        let baggage = "note=too-long,b=2,a=1";
        assert_eq!(
            [0, 6, 7, 20, 21].map(|limit| bounded(baggage, limit)),
            ["", "a=1", "a=1,b=2", "a=1,b=2", "a=1,b=2,note=too-long"]
        );
    }
}
