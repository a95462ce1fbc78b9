//! W3C Trace Context, for applications that have set no propagator, and for events that were stored without theirs.
//!
//! The SDK has a propagator for it, but this feature depends only on OpenTelemetry's API. That propagator also accepts
//! truncated ids.

use crate::raise::trace::TraceContext;
use opentelemetry::trace::{SpanContext, SpanId, TraceFlags, TraceId, TraceState};

pub(super) fn to_trace_context(context: &SpanContext) -> Option<TraceContext> {
    let trace_id = context.trace_id();
    let span_id = context.span_id();
    let flags = context.trace_flags().to_u8();
    let state = context.trace_state().header();
    context.is_valid().then(|| TraceContext {
        traceparent: format!("00-{trace_id}-{span_id}-{flags:02x}"),
        tracestate: (!state.is_empty()).then_some(state),
    })
}

/// Parses an untrusted `traceparent`. Returns `None` if it is invalid.
pub(super) fn parse(trace: &TraceContext) -> Option<SpanContext> {
    let mut parts = trace.traceparent.split('-');
    let (version, trace_id, span_id, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    // Version `00` has exactly four parts. Later versions can have more.
    let is_supported = version.len() == 2 && version != "ff" && (version != "00" || parts.next().is_none());
    let is_hex =
        |text: &str, len| text.len() == len && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if !is_supported
        || !is_hex(version, 2)
        || !is_hex(trace_id, 32)
        || !is_hex(span_id, 16)
        || !is_hex(flags, 2)
    {
        return None;
    }
    let context = SpanContext::new(
        TraceId::from_hex(trace_id).ok()?,
        SpanId::from_hex(span_id).ok()?,
        TraceFlags::new(u8::from_str_radix(flags, 16).ok()?),
        true,
        trace.tracestate.as_deref().and_then(|state| state.parse::<TraceState>().ok()).unwrap_or_default(),
    );
    context.is_valid().then_some(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(traceparent: &str) -> Option<TraceContext> {
        parse(&TraceContext { traceparent: traceparent.to_owned(), tracestate: None })
            .as_ref()
            .and_then(to_trace_context)
    }

    #[test]
    fn a_trace_context_survives_a_round_trip() {
        let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(context(traceparent).unwrap().traceparent, traceparent);
        let trace = TraceContext { traceparent: traceparent.into(), tracestate: Some("a=1,b=2".into()) };
        assert_eq!(parse(&trace).as_ref().and_then(to_trace_context), Some(trace));
    }

    #[test]
    fn an_invalid_traceparent_is_ignored() {
        for header in [
            "",
            "00",
            "nonsense",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-é4bf92f3577b34da6a3ce929d0e0e473-00f067aa0ba902b7-01",
        ] {
            assert_eq!(context(header), None, "{header}");
        }
        assert!(context("01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more").is_some());
    }
}
