//! Keeps the next occurrence of each recurring event stored. All relays try, and a compare-and-set on the cursor lets one succeed.
//!
//! A relay whose schedule or function disagrees with the stored occurrence replaces it, but only after the relay that stored it has
//! stopped. Otherwise old and new relays would undo each other's work throughout a deploy.
//!
//! Missed occurrences are made up by the same cursor, which then advances by one occurrence whenever the stored one has finished.

use super::next_occurrence::{Next, anew, corrected, first_after, following};
use crate::{
    event::{EventName, MessageId},
    operate::{BlockedSchedule, blocked_schedules, overdue_schedules},
    origin::{Origin, log},
    raise::Envelope,
    relay::{peers::Peers, shared::RelayShared},
    router::recurring::Recurring,
    row::ErrorClass,
    store::{
        Control, Cursor, DroppedOccurrences, Pause, STORE_TIMEOUT, ScheduleAdvance, StoreError,
        StoreErrorKind, delivery::split_queue_name, with_time_limit,
    },
    tuning::{HEARTBEAT_INTERVAL, LOG_REPEAT_INTERVAL},
    wake::wake_local_relays_of,
};
use chrono::{DateTime, TimeDelta, Utc};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// The longest time between two checks for recurring events that need their next occurrence.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The time before it is due from which an occurrence keeps its payload. The new one has the same id, so it would be
/// delivered too if the old one were delivered and deleted during the replacement.
const LAST_REPLACEMENT: TimeDelta = TimeDelta::seconds(10);

/// What a relay remembers about its recurring events.
pub(in crate::relay) struct Schedules {
    /// When the relay started. `None` for a single pass, which logs no schedules.
    started: Option<Instant>,
    is_logged: bool,
    /// For each schedule, the last occurrence of another relay whose payload was compared with this build's.
    compared: BTreeMap<String, MessageId>,
    /// When each blocked schedule was last logged.
    blocked: BTreeMap<BlockedSchedule, Instant>,
    /// For each schedule, the differing expression of another relay that was logged.
    conflicts: BTreeMap<String, String>,
    /// For each schedule, the last occurrence that this relay has waited for, and since when.
    awaited: BTreeMap<String, (Option<MessageId>, DateTime<Utc>)>,
}

/// What to do about the stored occurrence of a schedule.
enum Step {
    /// Nothing until it is due.
    Keep(DateTime<Utc>),
    /// Nothing until it has finished, or a pause has ended.
    Wait,
    /// Store the next one.
    Advance(Next),
    /// Store another one in its place.
    Replace(Next),
}

impl Schedules {
    pub(in crate::relay) fn new(started: Option<Instant>) -> Self {
        Self {
            started,
            is_logged: started.is_none(),
            compared: BTreeMap::new(),
            blocked: BTreeMap::new(),
            conflicts: BTreeMap::new(),
            awaited: BTreeMap::new(),
        }
    }

    /// Stores the next occurrence of each recurring event, if it is missing. Returns the delay until the next check, and
    /// the last error. A failing schedule doesn't delay the others.
    pub(in crate::relay) async fn store_occurrences(
        &mut self,
        peers: &Peers,
    ) -> (Duration, Result<(), StoreError>) {
        let shared = peers.shared();
        let mut delay = CHECK_INTERVAL;
        let store_all = async {
            if shared.router.recurring().is_empty() {
                return Ok(());
            }
            // The cursors are read first, so that the relays which they name are announced in `control`.
            let mut cursors = with_time_limit(STORE_TIMEOUT, shared.store.schedule_cursors()).await?;
            let control = peers.control().await?;
            let is_logged = std::mem::replace(&mut self.is_logged, true);
            let mut result = Ok(());
            for schedule in shared.router.recurring() {
                if !is_logged {
                    schedule.timetable.log(&schedule.name, control.at);
                }
                match self.advance(shared, schedule, cursors.remove(&schedule.name), &control).await {
                    Ok(due) => delay = delay.min((due - control.at).to_std().unwrap_or_default()),
                    Err(error) => result = Err(error),
                }
            }
            result
        };
        let result = store_all.await;
        (if result.is_ok() { delay } else { delay.min(HEARTBEAT_INTERVAL) }, result)
    }

    /// Stores occurrences of a recurring event until one is in the future. Returns when to check the schedule again.
    async fn advance(
        &mut self,
        shared: &RelayShared,
        schedule: &Recurring,
        mut stored: Option<String>,
        control: &Control,
    ) -> Result<DateTime<Utc>, StoreError> {
        let now = control.at;
        loop {
            let cursor = stored.as_deref().map(serde_json::from_str::<Cursor>).transpose();
            let cursor = cursor.map_err(|error| {
                failed(schedule, &format!("its entry in `outbox_control` is damaged ({error}); delete it"))
            })?;
            let last = cursor.as_ref().map(|cursor| schedule.message_id(cursor.due));
            let (next, replaces, follows) =
                match self.step(shared, schedule, cursor.as_ref(), control).await? {
                    Step::Keep(due) => return Ok(due),
                    Step::Wait => return Ok(self.next_check(schedule, last, now)),
                    Step::Advance(next) => (next, None, last.filter(|_| !schedule.may_overlap)),
                    Step::Replace(next) => (next, last, None),
                };
            let declaration = Some(schedule.timetable.declaration());
            let earlier = cursor.and_then(|cursor| cursor.dropped).filter(|dropped| dropped.is_recent(now));
            let dropped = earlier.into_iter().chain(next.dropped).reduce(DroppedOccurrences::and);
            let to =
                Cursor { due: next.due, after: next.after, relay: shared.name.clone(), declaration, dropped };
            let to = serde_json::json!(to).to_string();
            let event = &occurrence(schedule, next.due, now)?;
            let request = ScheduleAdvance {
                name: &schedule.name,
                from: stored.as_deref(),
                to: &to,
                replaces,
                follows,
                event,
            };
            if !with_time_limit(STORE_TIMEOUT, shared.store.advance_schedule(&request)).await? {
                if let Some(stored) = stored.filter(|_| follows.is_some()) {
                    let overdue = overdue_schedules(&[(schedule.name.clone(), stored)].into(), now);
                    self.log_blocked(
                        with_time_limit(STORE_TIMEOUT, blocked_schedules(&*shared.store, overdue, control))
                            .await?,
                    );
                }
                // Another relay was faster, or the last occurrence still runs.
                return Ok(self.next_check(schedule, last, now));
            }
            log_stored(schedule, &next, replaces.is_some());
            if next.due <= now {
                wake_local_relays_of(shared.store.outbox_name().as_ref());
            }
            stored = Some(to);
        }
    }

    /// Returns when to check a schedule again that waits for its `stored` occurrence. The checks become rarer while it does.
    fn next_check(
        &mut self,
        schedule: &Recurring,
        stored: Option<MessageId>,
        now: DateTime<Utc>,
    ) -> DateTime<Utc> {
        let awaited = self.awaited.entry(schedule.name.clone()).or_insert((stored, now));
        if awaited.0 != stored {
            *awaited = (stored, now);
        }
        let soon = now + (now - awaited.1).max(TimeDelta::seconds(1));
        schedule.timetable.next_after(now).map_or(soon, |next| next.min(soon))
    }

    fn log_blocked(&mut self, found: Vec<BlockedSchedule>) {
        self.blocked.retain(|_, logged| logged.elapsed() < LOG_REPEAT_INTERVAL);
        for blocked in found {
            self.blocked.entry(blocked).or_insert_with_key(|blocked| {
                log!(warn, "{blocked}; {}", blocked.fix(|arguments| Origin::current().command(arguments)));
                Instant::now()
            });
        }
    }

    /// Warns once if the live relay that has stored the occurrence has another expression or zone.
    fn log_conflict(&mut self, schedule: &Recurring, Cursor { declaration, relay, .. }: &Cursor) {
        let ours = schedule.timetable.declaration();
        let Some(theirs) = declaration.as_ref().filter(|theirs| **theirs != ours) else { return };
        if self.conflicts.insert(schedule.name.clone(), theirs.clone()).as_ref() != Some(theirs) {
            log!(
                warn,
                schedule = schedule.name,
                "this process declares the schedule as {ours:?}, but its occurrence follows {theirs:?} of relay {relay}. Unless a deploy is replacing one of them, give all processes the same schedule"
            );
        }
    }

    async fn step(
        &mut self,
        shared: &RelayShared,
        schedule: &Recurring,
        cursor: Option<&Cursor>,
        control: &Control,
    ) -> Result<Step, StoreError> {
        let now = control.at;
        let ended = || never_fires(schedule, now);
        let Some(cursor) = cursor else {
            return first_after(schedule, now).map(Step::Advance).ok_or_else(ended);
        };
        let is_owner_live =
            cursor.relay == shared.name || control.relays.iter().any(|relay| relay.name == cursor.relay);
        if is_owner_live {
            self.log_conflict(schedule, cursor);
        }
        if cursor.due <= now {
            return step_after(shared, schedule, cursor, control).await;
        }
        // The owner of a cursor without a declaration neither corrects it nor undoes a correction, so the occurrence would repeat.
        if let Some(next) =
            corrected(schedule, cursor).filter(|_| !is_owner_live || cursor.declaration.is_none())
        {
            return Ok(Step::Replace(next));
        }
        if is_owner_live {
            return Ok(Step::Keep(cursor.due));
        }
        // A changed schedule counts from the relay's start, because it may have fired during the deploy.
        let uptime = self.started.map_or(Duration::ZERO, |started| started.elapsed());
        let next = first_after(schedule, cursor.after.max(now - uptime)).ok_or_else(ended)?;
        let is_outdated = next.due != cursor.due
            || (cursor.due - now > LAST_REPLACEMENT
                && self.has_other_payload(shared, schedule, cursor.due).await?);
        Ok(if is_outdated { Step::Replace(next) } else { Step::Keep(cursor.due) })
    }

    /// Whether the stored occurrence waits for its time, and this build would store something else.
    async fn has_other_payload(
        &mut self,
        shared: &RelayShared,
        schedule: &Recurring,
        due: DateTime<Utc>,
    ) -> Result<bool, StoreError> {
        let id = schedule.message_id(due);
        if self.compared.get(&schedule.name) == Some(&id) {
            return Ok(false);
        }
        let stored = with_time_limit(STORE_TIMEOUT, shared.store.find(id)).await?;
        if let Some(row) =
            stored.filter(|row| row.claims == 0 && row.finished_at.is_none() && row.available_at >= due)
        {
            let own = schedule.occurrence(due).map_err(|reason| failed(schedule, &reason))?;
            let contents = |event: &Envelope| (event.event_name(), event.occurred_at, event.payload.clone());
            if contents(&row.envelope) != contents(&own) {
                return Ok(true);
            }
        }
        self.compared.insert(schedule.name.clone(), id);
        Ok(false)
    }
}

/// Decides what follows a stored occurrence that is due.
async fn step_after(
    shared: &RelayShared,
    schedule: &Recurring,
    cursor: &Cursor,
    control: &Control,
) -> Result<Step, StoreError> {
    let now = control.at;
    let next = following(schedule, cursor, now).ok_or_else(|| never_fires(schedule, now))?;
    if !next.is_missed {
        return Ok(Step::Advance(next));
    }
    let stored = schedule.message_id(cursor.due);
    // This is checked first, so that a skip between the two reads isn't mistaken for a delivery.
    if schedule.makes_up() {
        let unfinished = with_time_limit(STORE_TIMEOUT, shared.store.unfinished_rows(&[stored])).await?;
        if unfinished.iter().any(|row| is_awaited(shared, control, &row.event)) {
            return Ok(Step::Wait);
        }
    }
    let row = with_time_limit(STORE_TIMEOUT, shared.store.find(stored)).await?;
    if row.is_some_and(|row| matches!(row.last_error, Some((ErrorClass::Skipped, _)))) {
        return anew(schedule, cursor, now).map(Step::Advance).ok_or_else(|| never_fires(schedule, now));
    }
    // After a restore, an operator decides during this pause whether the missed occurrences had run.
    let is_paused = control.pauses.iter().any(|entry| entry.pause == Pause::All);
    Ok(if is_paused { Step::Wait } else { Step::Advance(next) })
}

/// Whether the next missed occurrence waits for an unfinished row with this stored name. It doesn't wait for the delivery of a
/// missing or paused handler, which would hold up the event's other handlers.
fn is_awaited(shared: &RelayShared, control: &Control, stored: &EventName) -> bool {
    let Some((id, _)) = split_queue_name(&stored.name) else { return true };
    let runs = control.runs(id, |_| true) || shared.router.subscribers().any(|own| own.id == id);
    let handler = Pause::Handler(id.to_owned());
    runs && !control.pauses.iter().any(|entry| entry.pause.covers(&handler))
}

/// Builds the event of an occurrence. A store counts its `give_up_after` from when it is stored, if that is after its time.
fn occurrence(schedule: &Recurring, due: DateTime<Utc>, now: DateTime<Utc>) -> Result<Envelope, StoreError> {
    let event = schedule.occurrence(due).map_err(|reason| failed(schedule, &reason))?;
    let late = (now - due).to_std().unwrap_or_default();
    Ok(event.with_time_left(schedule.give_up_after.map(|limit| limit.saturating_sub(late))))
}

fn never_fires(schedule: &Recurring, now: DateTime<Utc>) -> StoreError {
    failed(schedule, &format!("it never fires after {now}"))
}

fn failed(schedule: &Recurring, reason: &str) -> StoreError {
    StoreError::new(
        StoreErrorKind::Other,
        format!("cannot store the recurring event {:?}: {reason}", schedule.name),
    )
}

fn log_stored(recurring: &Recurring, next: &Next, is_replacement: bool) {
    let Next { due, skipped, .. } = next;
    let schedule = &recurring.name;
    let at_least = (*skipped == DroppedOccurrences::MAX_COUNTED).then_some(true);
    if is_replacement {
        log!(info, schedule, %due, "the schedule, its function or the rules of its zone have changed, so its next occurrence was replaced");
    } else if next.dropped.is_some() {
        log!(warn, schedule, skipped, at_least, next = %due, "occurrences were skipped, because only the newest {} are made up", DroppedOccurrences::LIMIT);
    } else if *skipped > 0 && recurring.may_overlap {
        log!(warn, schedule, skipped, at_least, next = %due, "occurrences were skipped, because no relay with the schedule was running");
    } else if *skipped > 0 {
        log!(warn, schedule, skipped, at_least, next = %due, "occurrences were skipped, because an earlier one was unfinished, or no relay with the schedule was running");
    } else if next.is_missed {
        log!(info, schedule, %due, "a missed occurrence is made up");
    }
}
