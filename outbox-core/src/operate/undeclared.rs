//! Finds the stored occurrences of schedules that were removed or renamed.

use crate::{
    router::recurring::occurrence_id,
    row::RowId,
    store::{Control, Cursor, OutboxStore, ScheduleCursors, StoreError},
};
use chrono::{DateTime, Utc};

/// An occurrence that is still to be delivered, although no live relay declares its schedule.
#[derive(Debug)]
pub(crate) struct UndeclaredOccurrence {
    pub(crate) schedule: String,
    pub(crate) row: RowId,
    pub(crate) due: DateTime<Utc>,
}

/// Finds none unless relays are live, and all of them announce their schedules. Read `control` after `cursors`, so that
/// it has the relays that stored them.
pub(crate) async fn undeclared_occurrences(
    store: &dyn OutboxStore,
    cursors: ScheduleCursors,
    control: &Control,
) -> Result<Vec<UndeclaredOccurrence>, StoreError> {
    let mut found = Vec::new();
    if control.relays.is_empty() || control.schedules.len() < control.relays.len() {
        return Ok(found);
    }
    for (schedule, cursor) in cursors {
        let is_declared = control.schedules.values().any(|declared| declared.contains(&schedule));
        let Ok(Cursor { due, .. }) = serde_json::from_str(&cursor) else { continue };
        if !is_declared
            && due > control.at
            && let Some(row) = store.find(occurrence_id(&schedule, due)).await?
            && row.claims == 0
            && row.finished_at.is_none()
        {
            found.push(UndeclaredOccurrence { schedule, row: row.id, due });
        }
    }
    Ok(found)
}
