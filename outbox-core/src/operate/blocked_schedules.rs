//! Finds schedules that are stopped, because their last occurrence waits for a handler that no relay runs.

use crate::{
    event::EventName,
    printed::{code, prose, shell},
    router::recurring::occurrence_id,
    row::RowId,
    store::{
        Control, Cursor, OutboxStore, ScheduleCursors, StoreError, UnfinishedRow,
        delivery::{event_type_of, split_queue_name},
    },
    tuning::HEARTBEAT_INTERVAL,
};
use chrono::{DateTime, Utc};
use std::fmt;

/// A schedule that stores no occurrence until a handler returns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockedSchedule {
    /// The name of the schedule.
    pub schedule: String,
    /// The unfinished row of its last occurrence.
    pub row: RowId,
    /// The event of the schedule.
    pub event: EventName,
    /// The missing handler. `None` if the event has no handler at all.
    pub handler: Option<String>,
}

/// Returns the schedules whose next occurrence should have been stored by now, with the time of their last one. While a relay
/// declares a schedule, only `without_overlap` and missed occurrences hold it back.
pub(crate) fn overdue_schedules(
    cursors: &ScheduleCursors,
    now: DateTime<Utc>,
) -> Vec<(String, DateTime<Utc>)> {
    let due = |(name, cursor): (&String, &String)| {
        Some((name.clone(), serde_json::from_str::<Cursor>(cursor).ok()?.due))
    };
    cursors.iter().filter_map(due).filter(|(_, due)| *due + HEARTBEAT_INTERVAL <= now).collect()
}

/// Returns each missing handler of the overdue schedules. An occurrence that is running, retried or paused has none.
pub(crate) async fn blocked_schedules(
    store: &dyn OutboxStore,
    overdue: Vec<(String, DateTime<Utc>)>,
    control: &Control,
) -> Result<Vec<BlockedSchedule>, StoreError> {
    let mut found = Vec::new();
    for (schedule, due) in overdue {
        if !control.schedules.values().any(|declared| declared.contains(&schedule)) {
            continue;
        }
        for UnfinishedRow { id: row, event: stored, .. } in
            store.unfinished_rows(&[occurrence_id(&schedule, due)]).await?
        {
            let event = EventName::stored(event_type_of(&stored.name).to_owned(), stored.version);
            let blocked =
                |handler| BlockedSchedule { schedule: schedule.clone(), row, event: event.clone(), handler };
            let names = [&*event.name];
            let owed = split_queue_name(&stored.name)
                .map_or_else(|| control.owed(&names, event.version), |(id, _)| [id].into());
            found.extend((owed.is_empty() && control.is_read(&stored) == Some(false)).then(|| blocked(None)));
            let missing = owed.into_iter().filter(|id| !control.runs(id, |read| *read == event));
            found.extend(missing.map(|id| blocked(Some(id.to_owned()))));
        }
    }
    Ok(found)
}

impl BlockedSchedule {
    /// Finds all blocked schedules, without a statement if no relay has a schedule. For stores.
    ///
    /// # Errors
    ///
    /// The store's error.
    #[doc(hidden)]
    pub async fn find(store: &dyn OutboxStore, control: &Control) -> Result<Vec<Self>, StoreError> {
        if control.schedules.values().flatten().next().is_none() {
            return Ok(Vec::new());
        }
        blocked_schedules(store, overdue_schedules(&store.schedule_cursors().await?, control.at), control)
            .await
    }

    /// Returns advice for an operator. `command` turns arguments into a complete `outbox` command line.
    pub(crate) fn fix(&self, command: impl Fn(&str) -> String) -> String {
        let Some(handler) = &self.handler else {
            return format!("start a process that handles {}, or remove the schedule", prose(&self.event));
        };
        let retire =
            code(&command(&format!("retire {} --event {}", shell(handler), shell(&self.event.name))));
        format!("start a process with {}, or free the schedule with {retire}", prose(handler))
    }
}

impl fmt::Display for BlockedSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { schedule, row, handler, .. } = self;
        let handler = handler.as_deref().unwrap_or("a handler");
        write!(
            f,
            "the schedule {schedule} has stopped, because row {row} waits for {handler}, which no running relay has"
        )
    }
}
