//! Checks for expired leases that no relay recovers.

use super::{
    CheckFailed, CheckResult, Context, Finding, Subject,
    queue::Queue,
    text::{prose, time},
};
use crate::sql::ago;
use chrono::{DateTime, Utc};
use outbox_core::{
    RowId,
    operate::{EventSignals, Signals, StateFilter},
};
use sea_orm::{ConnectionTrait, QueryResult};

/// Maximum number of expired leases to read.
const MAX_LEASES: i64 = 1_000;
/// Maximum number of ids in a command.
const MAX_IDS: usize = 20;

/// Finds rows that no relay has recovered long after their lease expired. They are among the oldest of their event.
pub(super) async fn expired(cx: &Context<'_>, signals: &Signals) -> CheckResult {
    let sql = "SELECT id, claimed_by, lease_expires_at
          FROM (SELECT id, claimed_by, lease_expires_at FROM {outbox} {live_index}
                 WHERE finished_at IS NULL AND event_type = :event_type AND event_version = :event_version
                 LIMIT :rows) AS oldest
         WHERE lease_expires_at <= :before
         LIMIT :limit";
    let before = cx.store.dialect.time(ago(cx.at, cx.options.orphaned));
    let mut findings = Vec::new();
    // Relays recover nothing that is paused.
    for queue in Queue::all(signals).filter(|queue| queue.event.expired > 0 && !queue.is_paused(signals)) {
        let params = queue
            .params()
            .with("rows", i64::from(EventSignals::MAX_COUNTED))
            .with("before", before.clone())
            .with("limit", MAX_LEASES);
        let rows = cx.store.db.query_all_raw(cx.store.of(queue.table()).statement(sql, &params)).await?;
        let orphans = rows.iter().map(Orphan::of).collect::<Result<Vec<_>, _>>()?;
        if !orphans.is_empty() {
            findings.push(orphaned(cx, queue, orphans));
        }
    }
    Ok(findings)
}

struct Orphan {
    id: i64,
    relay: String,
    expired: DateTime<Utc>,
}

impl Orphan {
    fn of(row: &QueryResult) -> Result<Self, CheckFailed> {
        Ok(Self {
            id: row.try_get("", "id")?,
            relay: row.try_get("", "claimed_by")?,
            expired: row.try_get("", "lease_expires_at")?,
        })
    }
}

fn orphaned(cx: &Context<'_>, queue: Queue<'_>, mut orphans: Vec<Orphan>) -> Finding {
    orphans.sort_by_key(|orphan| (orphan.expired, orphan.id));
    let first = &orphans[0];
    let rows: Vec<_> =
        orphans.iter().take(MAX_IDS).map(|orphan| queue.table().id(RowId(orphan.id))).collect();
    let ids: Vec<_> = rows.iter().map(RowId::to_string).collect();
    let again = || format!("; then run `{}` again for the others", cx.commands.outbox("doctor"));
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
            cx.commands.outbox(&format!("release {}", ids.join(" ")))
        ),
    )
    .about(Subject { rows, ..queue.event.event_name().into() })
    .counting(queue.event.expired, queue.event.is_complete, Some(queue.filter(StateFilter::Expired)))
}
