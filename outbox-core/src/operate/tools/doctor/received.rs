//! Points from an outbox to the tables of its received events, which have ids of their own.

use super::{CheckFailed, Context, Diagnosis, Finding, OutboxTools, delivery, unhandled};
use std::collections::BTreeSet;

/// Reports whether events in `received` aren't delivered, if a consumer has ever run there. For stores.
pub async fn check_received<S: OutboxTools>(cx: &Context<'_, S>, received: &S, diagnosis: &mut Diagnosis) {
    // Most services have no such tables.
    if !received.control().await.is_ok_and(|control| !control.version.is_empty()) {
        return;
    }
    let cx = Context { store: received, ..*cx };
    diagnosis.add("received events without a handler", unhandled::missed(&cx).await);
    let mut theirs = Diagnosis::new(cx.at);
    Box::pin(delivery::check(&cx, &mut theirs)).await;
    let codes = Vec::from_iter(theirs.findings.iter().map(|finding| finding.code).collect::<BTreeSet<_>>());
    let finding = Finding::warning(
        "received-events",
        format!("the tables of received events have problems: {}", codes.join(", ")),
        "their rows have ids of their own, so a command without their prefix changes an unrelated event",
        received.command("doctor"),
    );
    let result = match theirs.skipped.pop() {
        Some(skipped) if codes.is_empty() => Err(CheckFailed(skipped.why)),
        _ => Ok(Vec::from_iter((!codes.is_empty()).then_some(finding))),
    };
    diagnosis.add("delivery of received events (other commands need `--prefix in_…` for them)", result);
}
