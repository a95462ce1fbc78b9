//! Trace context of events, in the headers of [W3C Trace Context](https://www.w3.org/TR/trace-context/).
//!
//! An event that a handler raises continues the trace of the handled message automatically. For all other events, set a
//! source with [`set_source`]. This crate doesn't depend on a tracing library: your source converts the library's
//! context to a [`TraceContext`].

use crate::event::MessageId;
use std::{collections::BTreeMap, sync::OnceLock};
use tracing::Span;

/// The header with trace id and span id: `00-<trace id>-<span id>-<flags>`.
pub const TRACEPARENT: &str = "traceparent";

/// The header with vendor-specific data.
pub const TRACESTATE: &str = "tracestate";

/// The header of [W3C Baggage](https://www.w3.org/TR/baggage/).
pub(crate) const BAGGAGE: &str = "baggage";

/// The two headers of W3C Trace Context. Their values aren't parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Trace id and span id.
    pub traceparent: String,
    /// Vendor-specific data.
    pub tracestate: Option<String>,
}

impl TraceContext {
    pub(crate) fn of(headers: &Headers) -> Option<Self> {
        // Go's `http.Header` writes `Traceparent`.
        let in_any_case = |name| headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name));
        let header = |name| Some(headers.get_key_value(name).or_else(|| in_any_case(name))?.1.clone());
        Some(Self { traceparent: header(TRACEPARENT)?, tracestate: header(TRACESTATE) })
    }

    pub(crate) fn into_headers(self) -> Headers {
        let state = self.tracestate.map(|state| (TRACESTATE.to_owned(), state));
        [(TRACEPARENT.to_owned(), self.traceparent)].into_iter().chain(state).collect()
    }
}

/// The header that a catch-up adds to the deliveries of traced events, so that their calls begin new traces. No other
/// column of a claimed row distinguishes them from first deliveries. The SQL stores have the fragment `catch_up_headers`.
pub(crate) const CATCH_UP_HEADER: &str = "outbox-catch-up";

pub(crate) type Headers = BTreeMap<String, String>;

type TraceSource = Box<dyn Fn() -> Headers + Send + Sync>;

static SOURCE: OnceLock<TraceSource> = OnceLock::new();

/// The error from calling `set_source` a second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process already has a trace source or linker; set each of them only once, at the start")]
pub struct AlreadySet;

/// Sets the function that provides the trace context for new events.
///
/// It is called each time an event is raised, on the same thread. If it returns a context, the event gets that one
/// instead of the handled message's. If it returns `None`, the event keeps the handled message's trace, if any. Headers
/// that you set on an [`Envelope`](crate::Envelope) replace both.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{Envelope, trace::{TraceContext, set_source}};
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "stock.level-fell", version = 1, ordering = none)]
/// # struct LevelFell { sku: String }
///
/// tokio::task_local! {
///     /// Set by the application's middleware from the request. With OpenTelemetry, inject the current context through
///     /// the global propagator instead.
///     static REQUEST: TraceContext;
/// }
///
/// set_source(|| REQUEST.try_with(TraceContext::clone).ok())?;
///
/// let request = TraceContext { traceparent: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".into(), tracestate: None };
/// let raised = REQUEST.sync_scope(request.clone(), || Envelope::new(&LevelFell { sku: "A-1".into() }))?;
/// assert_eq!(raised.headers["traceparent"], request.traceparent);
/// assert!(set_source(|| None).is_err(), "a process has one source");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// If a source is already set. Only applications should call this, not libraries.
pub fn set_source(
    source: impl Fn() -> Option<TraceContext> + Send + Sync + 'static,
) -> Result<(), AlreadySet> {
    set_header_source(move || source().map_or_default(TraceContext::into_headers))
}

/// Like [`set_source`], for a context in any headers.
pub(crate) fn set_header_source(
    source: impl Fn() -> Headers + Send + Sync + 'static,
) -> Result<(), AlreadySet> {
    SOURCE.set(Box::new(source)).map_err(|_| AlreadySet)
}

/// One call of a handler or a publication.
#[cfg_attr(not(feature = "opentelemetry"), expect(dead_code))]
pub(crate) struct TracedCall<'a> {
    pub(crate) handler: &'a str,
    pub(crate) is_publication: bool,
    /// Whether the call can have several messages.
    pub(crate) is_batch: bool,
    pub(crate) messages: Vec<TracedMessage<'a>>,
}

/// A message of a [`TracedCall`].
#[cfg_attr(not(feature = "opentelemetry"), expect(dead_code))]
pub(crate) struct TracedMessage<'a> {
    pub(crate) id: MessageId,
    pub(crate) event_type: &'a str,
    pub(crate) correlation_id: Option<&'a str>,
    pub(crate) headers: &'a Headers,
    /// Whether no attempt has failed yet.
    pub(crate) is_first_attempt: bool,
}

/// Connects the spans of calls with a tracing library.
pub(crate) trait CallTracer: Send + Sync {
    /// Describes a new span, before it is entered.
    fn begin(&self, span: &Span, call: &TracedCall<'_>);

    /// Records that the call has failed with an error of this class.
    fn fail(&self, _span: &Span, _class: &'static str) {}
}

static TRACER: OnceLock<Box<dyn CallTracer>> = OnceLock::new();

#[cfg(feature = "opentelemetry")]
pub(crate) fn set_tracer(tracer: impl CallTracer + 'static) -> Result<(), AlreadySet> {
    TRACER.set(Box::new(tracer)).map_err(|_| AlreadySet)
}

pub(crate) fn tracer() -> Option<&'static dyn CallTracer> {
    TRACER.get().map(|tracer| &**tracer)
}

/// Returns the headers with the current trace context, from the function that was set with [`set_source`].
pub(crate) fn from_source() -> Headers {
    SOURCE.get().map_or_default(|source| source())
}
