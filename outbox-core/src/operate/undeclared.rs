//! Finds the stored occurrences of schedules that were removed or renamed.

use crate::{
    risk::SetupRisk,
    router::{Router, recurring::occurrence_id},
    row::{OutboxRow, RowId},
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
    if control.relays.is_empty() {
        return Ok(found);
    }
    for (schedule, cursor) in cursors {
        if !is_declared(control, &schedule)
            && let Some((row, due)) = stored_occurrence(store, &schedule, &cursor, control).await?
        {
            found.push(UndeclaredOccurrence { schedule, row: row.id, due });
        }
    }
    Ok(found)
}

/// Finds the router's schedules whose first occurrence would repeat one that is stored under a name which the router lacks.
///
/// The event and the payload have to be equal. So does the time while a live relay declares the other schedule, because that can be
/// another program's, and if the router's schedule has run before. A schedule that has stored its next occurrence is no longer reported.
pub(crate) async fn renamed_schedules(
    store: &dyn OutboxStore,
    router: &Router,
) -> Result<Vec<SetupRisk>, StoreError> {
    let mut risks = Vec::new();
    let mut cursors = store.schedule_cursors().await?;
    let own: Vec<_> =
        router.recurring().iter().map(|schedule| (schedule, cursors.remove(&schedule.name))).collect();
    if cursors.is_empty() {
        return Ok(risks);
    }
    let control = store.control().await?;
    for (former, cursor) in cursors {
        let Some((row, due)) = stored_occurrence(store, &former, &cursor, &control).await? else { continue };
        for (schedule, cursor) in &own {
            if cursor.as_ref().and_then(|cursor| future_time(cursor, &control)).is_none()
                && let Some(next) = schedule.timetable.next_after(control.at)
                && (next == due || (cursor.is_none() && !is_declared(&control, &former)))
                && let Ok(event) = schedule.occurrence(next)
                && (&event.event_type, &event.payload) == (&row.envelope.event_type, &row.envelope.payload)
            {
                let problem =
                    format!("it would repeat the event that the schedule {former} has stored for {due}");
                let skip = store.origin().command(&format!("skip {}", row.id));
                let fix = format!("keep that name, or run `{skip}` and start this build before that time");
                risks.push(SetupRisk::new("renamed-schedule", &schedule.name, problem, fix));
            }
        }
    }
    Ok(risks)
}

fn is_declared(control: &Control, schedule: &str) -> bool {
    control.schedules.values().any(|declared| declared.contains(schedule))
}

/// Returns the time of a cursor's occurrence, unless it has passed.
fn future_time(cursor: &str, control: &Control) -> Option<DateTime<Utc>> {
    Some(serde_json::from_str::<Cursor>(cursor).ok()?.due).filter(|due| *due > control.at)
}

/// Returns the row and the time of a schedule's occurrence, if it still waits for that time.
async fn stored_occurrence(
    store: &dyn OutboxStore,
    schedule: &str,
    cursor: &str,
    control: &Control,
) -> Result<Option<(OutboxRow, DateTime<Utc>)>, StoreError> {
    let Some(due) = future_time(cursor, control) else { return Ok(None) };
    let row = store.find(occurrence_id(schedule, due)).await?;
    Ok(row.filter(|row| row.claims == 0 && row.finished_at.is_none()).map(|row| (row, due)))
}
