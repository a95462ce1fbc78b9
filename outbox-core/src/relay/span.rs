//! The tracing spans of handler calls.

use crate::{
    origin::Origin,
    raise::trace::{CATCH_UP_HEADER, TracedCall, TracedMessage, tracer},
    router::Entry,
    row::{ClaimedRow, Failure},
};
use tracing::{Span, field::Empty};

/// Creates the span of a call with one event.
pub(super) fn call_span(entry: &Entry, row: &ClaimedRow) -> Span {
    let ClaimedRow { id, envelope, attempts, claims, .. } = row;
    let span = tracing::info_span!(
        "outbox.handle",
        handler = &*entry.id,
        event = %envelope.event_name(),
        id = id.0,
        message_id = %envelope.message_id,
        correlation_id = envelope.correlation_id,
        attempt = attempts,
        claims,
        prefix = Origin::current().prefix.as_deref(),
        shard = Origin::current().shard.as_deref(),
        otel.name = Empty,
        otel.kind = Empty,
    );
    connect(&span, entry, entry.batch_size.is_some(), [row].into_iter());
    span
}

/// Creates the span of a call with a batch.
pub(super) fn batch_span<'a>(entry: &Entry, rows: impl ExactSizeIterator<Item = &'a ClaimedRow>) -> Span {
    let span = tracing::info_span!(
        "outbox.handle_batch",
        handler = &*entry.id,
        events = rows.len(),
        prefix = Origin::current().prefix.as_deref(),
        shard = Origin::current().shard.as_deref(),
        otel.name = Empty,
        otel.kind = Empty,
    );
    connect(&span, entry, true, rows);
    span
}

/// Connects a span with the traces of its events.
fn connect<'a>(span: &Span, entry: &Entry, is_batch: bool, rows: impl Iterator<Item = &'a ClaimedRow>) {
    let Some(tracer) = tracer() else { return };
    let message = |row: &'a ClaimedRow| TracedMessage {
        id: row.envelope.message_id,
        event_type: &row.envelope.event_type,
        correlation_id: row.envelope.correlation_id.as_deref(),
        headers: &row.envelope.headers,
        is_first_attempt: is_first_attempt(row),
    };
    let messages = rows.map(message).collect();
    let is_publication = entry.publication.is_some();
    tracer.begin(span, &TracedCall { handler: &entry.id, is_publication, is_batch, messages });
}

/// Whether no handler can have been called for the row before. An outage uses no attempts, so this counts claims. Those
/// of a delivery include the claim of its event.
fn is_first_attempt(row: &ClaimedRow) -> bool {
    row.claims <= 1 + i64::from(row.id.is_delivery())
        && row.replay == 0
        && !row.envelope.headers.contains_key(CATCH_UP_HEADER)
}

/// Ends the span of a call. It gets only the class of an error, because the text can contain data of the event.
#[expect(clippy::needless_pass_by_value, reason = "dropping a span ends it")]
pub(super) fn end_span(span: Span, result: &Result<(), Failure>) {
    if let (Some(tracer), Err(failure)) = (tracer(), result) {
        tracer.fail(&span, failure.class.as_str());
    }
}
