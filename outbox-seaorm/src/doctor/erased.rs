//! Finds deliveries whose events were deleted by hand.

use super::{CheckResult, Finding, SqlDoctorContext};
use crate::sql::template::Params;
use outbox_core::{OutboxTools, RowId};

/// Maximum number of deliveries that are checked for a deleted original event.
const MAX_READ: i64 = 200_000;
const MAX_NAMED: i64 = 20;

/// Selects deliveries whose original event is missing, although its retention can't have expired. That holds if the
/// event is newer than every recorded time up to which rows were deleted. It also holds if the event was stored after a
/// remaining row was dispatched, because purges delete the oldest rows first.
const ERASED: &str = "SELECT{deliveries_by_message d} d.id,
        CASE WHEN d.resolved_at IS NULL AND (SELECT{deliveries_by_message r} 1 FROM {deliveries} AS r WHERE {open_replay d}) IS NULL
             THEN d.id END AS open_id
      FROM {deliveries} AS d JOIN (
        SELECT DISTINCT f.message_id
          FROM (SELECT message_id, replay, created_at FROM {deliveries} ORDER BY id LIMIT :read) AS f
         WHERE f.replay = 0 AND NOT EXISTS (SELECT{by_message o} 1 FROM {outbox} AS o WHERE o.message_id = f.message_id)
           AND (NOT EXISTS (SELECT 1 FROM {control} AS c
                             WHERE c.kind = {kind deleted} AND c.name <> 'erase' AND c.updated_at >= f.created_at)
                OR f.created_at > (SELECT finished_at FROM {outbox} WHERE finished_at IS NOT NULL AND status = 'dispatched'
                                    ORDER BY finished_at LIMIT 1))
         LIMIT :limit) AS gone ON gone.message_id = d.message_id
     ORDER BY d.id + 0";

/// Finds the copies of events that were deleted by hand, usually to erase personal data.
pub(super) async fn erased(cx: &SqlDoctorContext<'_>) -> CheckResult {
    let params = Params::default().with("read", MAX_READ).with("limit", MAX_NAMED);
    let mut all = Vec::new();
    let mut open = Vec::new();
    for row in cx.store.search(ERASED, &params).await? {
        all.push(row.try_get::<i64>("", "id")?);
        open.extend(row.try_get::<Option<i64>>("", "open_id")?.map(|id| (-id).to_string()));
    }
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let ids = all.iter().map(i64::to_string).collect::<Vec<_>>().join(", ");
    let erase = cx.store.names.fill(&format!(
        "DELETE FROM {{delivery_attempts}} WHERE outbox_id IN ({ids}); DELETE FROM {{deliveries}} WHERE id IN ({ids}) AND resolved_at IS NOT NULL"
    ));
    // Deleting an open delivery wouldn't give the next one of its key its turn.
    let skip = cx.store.command(&format!("skip {} --reason '…'", open.join(" ")));
    let skip = if open.is_empty() { String::new() } else { format!("`{skip}`, and then ") };
    let finding = Finding::warning(
        "event-erased",
        format!("deliveries whose events were deleted from the outbox, but not by a purge: {}", all.len()),
        "each still has a copy of the payload, and its handler gets it unless you skip it",
        format!("to erase them too, run {skip}`{erase}`. Examine again for more"),
    );
    Ok(vec![finding.about(all.iter().map(|id| RowId(-id)).collect::<Vec<_>>())])
}
