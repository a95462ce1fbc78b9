//! Log messages about rows and store errors. They never contain payloads.

use crate::{
    origin::log,
    router::Router,
    row::{AttemptOutcome, ClaimedRow, ErrorClass, Transition},
    store::{LiveRelay, StoreError},
};
use std::time::Duration;

/// Logs what a relay handles: `orders.order-placed.v1 [mail.confirm-order], …`.
pub(crate) fn log_start(relay: &str, router: &Router) {
    let describe = |(event, ids): (_, std::collections::BTreeSet<String>)| {
        format!("{event} [{}]", ids.into_iter().collect::<Vec<_>>().join(", "))
    };
    let handles: Vec<_> = router.handler_sets().into_iter().map(describe).collect();
    log!(info, relay, handles = handles.join(", "), "the relay has started");
}

/// Logs the other relays that have a heartbeat, to explain why events can wait after a restart. A relay that was killed
/// appears alive until its heartbeat has expired.
pub(super) fn log_other_relays(own_name: &str, lease: Duration, relays: &[LiveRelay]) {
    let others: Vec<_> = relays.iter().map(|relay| &*relay.name).filter(|name| *name != own_name).collect();
    if !others.is_empty() {
        log!(
            info,
            others = others.join(", "),
            ?lease,
            "other relays are announced; if one was killed, the events that it had claimed are recovered when their leases end"
        );
    }
}

pub(super) fn log_recovery(relay: &str, events: u64) {
    log!(
        warn,
        relay,
        events,
        "recovered events whose relay stopped without reporting a result; they are delivered again"
    );
}

/// Logs the stop of a relay, with the numbers of events that it `released` unstarted and that it `interrupted`.
pub(crate) fn log_stop(relay: &str, released: u64, interrupted: usize) {
    log!(info, relay, released, interrupted, "the relay has stopped");
}

pub(crate) fn log_failure(operation: &'static str, error: &StoreError) {
    log!(error, operation, %error, "the outbox store failed; the relay retries");
}

/// Logs the failure of a step's call. Its row waits without a failed attempt, which isn't logged as a warning.
pub(super) fn log_unanswered_call(row: &ClaimedRow, handler: &str, class: ErrorClass, error: &str) {
    let (id, message_id) = (row.id.0, row.envelope.message_id);
    log!(warn, id, %message_id, handler, class = class.as_str(), error, "a call has no result, so the provider will be asked");
}

pub(crate) fn log_transition(row: &ClaimedRow, transition: &Transition) {
    let id = row.id.0;
    let message_id = row.envelope.message_id;
    let attempt = row.attempts;
    let correlation_id = row.envelope.correlation_id.as_deref();
    // Computed lazily, because most events are dispatched and log nothing.
    let event = || row.envelope.event_name();
    match transition {
        Transition::Dispatched | Transition::Deleted | Transition::Release => {}
        Transition::HandOver { then, .. } | Transition::Leased { then, .. } => log_transition(row, then),
        Transition::TooLate => {
            log!(info, id, %message_id, event = %event(), "an event was given up, because its `give_up_after` was over");
        }
        Transition::Wait { delay, outcome } => {
            let (class, error) = why(outcome);
            log!(debug, id, %message_id, event = %event(), ?delay, class, error, "a row waits because a handler is paused or unavailable");
        }
        Transition::Retry { delay, outcome } => {
            let (class, error) = why(outcome);
            let handler = failed_handlers(outcome);
            log!(warn, id, %message_id, event = %event(), correlation_id, handler, attempt, ?delay, class, error, "an attempt failed and will be retried");
        }
        Transition::Dead(outcome) => {
            let (class, error) = why(outcome);
            let handler = failed_handlers(outcome);
            log!(error, id, %message_id, event = %event(), correlation_id, handler, attempt, class, error, "a row became a dead letter; an operator has to resolve it");
        }
    }
}

fn why(outcome: &AttemptOutcome) -> (&'static str, &str) {
    let (class, error) = outcome.reason();
    (class.map_or("", ErrorClass::as_str), error)
}

/// The ids of the handlers that failed in this attempt. `None` if none was called, or the relay stopped meanwhile.
fn failed_handlers(outcome: &AttemptOutcome) -> Option<String> {
    let ids: Vec<_> = outcome.failed.iter().filter_map(|failed| failed.handler.as_deref()).collect();
    (!ids.is_empty()).then(|| ids.join(", "))
}
