//! Checks for expired leases that no relay recovers.

use super::{
    CheckResult, Context, Finding, OutboxTools, Subject,
    queue::QueueSignals,
    text::{prose, time},
};
use crate::{
    clock::before,
    operate::{Signals, StateFilter},
    row::RowId,
};
use chrono::{DateTime, Utc};

/// Maximum number of row ids in a suggested `release` command.
const MAX_IDS: usize = 20;

/// A claimed row whose lease expired before its relay stored a result. For stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredLease {
    /// The row's id as operators see it: negative for a row of a per-handler queue.
    pub id: RowId,
    /// The relay that claimed the row.
    pub relay: String,
    /// When the lease expired (database clock).
    pub expired: DateTime<Utc>,
}

/// Finds rows that no relay has recovered long after their lease expired.
pub(super) async fn expired(cx: &Context<'_, impl OutboxTools>, signals: &Signals) -> CheckResult {
    // Relays recover nothing that is paused.
    let needs_recovery = |queue: &QueueSignals<'_>| queue.event.expired > 0 && !queue.is_paused(signals);
    let queues: Vec<_> = QueueSignals::all(signals).filter(needs_recovery).collect();
    let mut findings = Vec::new();
    for queue in queues {
        let orphans = cx.store.expired_leases(&queue.stored(), before(cx.at, cx.options.orphaned)).await?;
        if !orphans.is_empty() {
            findings.push(orphaned(cx, queue, orphans));
        }
    }
    Ok(findings)
}

fn orphaned(
    cx: &Context<'_, impl OutboxTools>,
    queue: QueueSignals<'_>,
    mut orphans: Vec<ExpiredLease>,
) -> Finding {
    orphans.sort_by_key(|orphan| (orphan.expired, orphan.id.0.unsigned_abs()));
    let first = &orphans[0];
    let rows: Vec<_> = orphans.iter().take(MAX_IDS).map(|orphan| orphan.id).collect();
    let ids: Vec<_> = rows.iter().map(RowId::to_string).collect();
    let again = || format!("; then run `{}` again for the others", cx.store.command("doctor"));
    let more = if orphans.len() > MAX_IDS { again() } else { String::new() };
    Finding::error(
        "orphan-leases",
        format!(
            "rows of {} with an expired lease: {}; the first was left by relay {} at {}",
            queue.title(),
            queue.event.expired,
            first.relay,
            time(first.expired)
        ),
        "their relay has stopped, and no other relay recovers them",
        format!(
            "start a relay that handles {}, or run `{}`{more}",
            prose(queue.title()),
            cx.store.command(&format!("release {}", ids.join(" ")))
        ),
    )
    .about(Subject { rows, ..queue.event.event_name().into() })
    .with_count(queue.event.expired, queue.event.is_complete, Some(queue.filter(StateFilter::Expired)))
}
