//! Pure logic of catch-ups: chooses the past events that a handler receives.
//!
//! A catch-up scans the outbox in id order, one step at a time, until it reaches the end. If the handler receives a new
//! event meanwhile, the scan reaches that event later and repeats it. So the last event that the handler receives for
//! each key is the newest. That holds only if
//!
//! * no row of the key is claimed while its deliveries are added. A key with a claimed row is deferred to the next round;
//! * no later event is purged meanwhile. So no events are purged while a job is stored;
//! * the catch-up ends. So each step stores the job with its deliveries, and any relay can continue it.

pub use super::job::{Job, Omission};
use super::{Control, RegisteredHandler};
use crate::{
    event::{EventName, MessageId},
    row::{ErrorClass, HandlerState, Progress, RowId},
    tuning::MAX_CHUNK_ROWS,
};
use chrono::{DateTime, SecondsFormat, TimeDelta, Utc};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of event ids that a catch-up reports for the events that it omitted.
const MAX_LISTED_OMISSIONS: usize = 100;

/// The state of a stored event or of its copy for one handler, as read by a catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// The row is claimed. An expired lease counts too, because the relay can still write its result.
    Leased,
    /// The row is pending, or is an unresolved dead letter.
    Open,
    /// The message was dispatched, possibly by a replay that has since been deleted.
    Dispatched,
    /// An operator skipped the row.
    Skipped,
    /// The event's `give_up_after` expired.
    TooLate,
    /// The application cancelled the event, so it counts as never raised.
    Cancelled,
}

impl Past {
    /// Classifies a row by its columns. `has_ended` means that the row is dispatched or resolved.
    pub fn of(is_leased: bool, has_ended: bool, class: Option<ErrorClass>, operator: Option<&str>) -> Self {
        match (class, operator) {
            _ if is_leased => Self::Leased,
            _ if !has_ended => Self::Open,
            (Some(ErrorClass::TooLate), _) => Self::TooLate,
            (Some(ErrorClass::Skipped), Some("the application")) => Self::Cancelled,
            (Some(_), Some(_)) => Self::Skipped,
            _ => Self::Dispatched,
        }
    }
}

/// A message's original row and the state of its latest replay, as read by a catch-up.
#[derive(Clone, Debug)]
pub struct PastRow {
    /// The id of the row.
    pub id: RowId,
    /// The name and version of the row's event.
    pub event: EventName,
    /// The ordering key of the row.
    pub key: Option<String>,
    /// When the row was dispatched or, for a dead letter, resolved (for example by a skip or a successful replay).
    pub ended_at: Option<DateTime<Utc>>,
    /// When the row became a dead letter.
    pub died_at: Option<DateTime<Utc>>,
    /// The state of the message's latest replay, or of its original row if there is no replay.
    pub state: Past,
    /// Whether the newest row of the message is an unresolved dead letter.
    pub is_dead_letter: bool,
    /// Whether the row matches the job's header filter. True if the job has no filter.
    pub has_header: bool,
    /// The per-handler progress stored in the newest row of the message.
    pub progress: Progress,
}

/// How far one step of a catch-up got in its scan of the outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reached {
    /// The step read its full number of rows, so more may follow.
    Row,
    /// The scan reached the end of the outbox, and must run again for ordering keys that had a claimed row.
    EndOfRound,
    /// The scan of past events is complete, and the stored job is deleted.
    End,
    /// The step did nothing, because another process has taken over the job.
    TakenOver,
}

/// The events of a catch-up that were finished after its handler was subscribed, so that it has probably handled them.
/// Events for which the handler still has an open delivery don't count, because the catch-up replaces that delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repeats {
    /// The number of these events.
    pub count: u64,
    /// The `until` with which a catch-up leaves them out. A key can then end on an old event.
    pub until: Option<DateTime<Utc>>,
    /// The number of further events for which it isn't recorded when the handler was subscribed.
    pub unknown: u64,
    /// When the newest event was finished that the handler wasn't subscribed to.
    newest_missed: Option<DateTime<Utc>>,
}

impl Repeats {
    /// Explains the repeats to an operator. `parameter` is the tool's name for `until`.
    pub fn describe(&self, parameter: &str) -> String {
        let unknown = match self.unknown {
            0 => String::new(),
            count => format!(" For {count} of them, it isn't recorded when the handler was subscribed."),
        };
        let Some(until) = self.until else {
            return format!(
                "None of them is known to have reached the handler since it was subscribed.{unknown}"
            );
        };
        let gap = if self.newest_missed > self.until {
            " That also leaves out events to which it was subscribed later; catch up with each `--event` separately."
        } else {
            ""
        };
        format!(
            "{} of them finished after the handler was subscribed, so expect repeats; `{parameter} {}` leaves those out.{gap} \
             A key can then end on an old event, which suits a counter, but not a handler that overwrites.{unknown}",
            self.count,
            until.to_rfc3339_opts(SecondsFormat::Micros, true)
        )
    }
}

/// The input and result of one step of a catch-up, which scans a limited number of rows.
#[derive(Clone, Debug)]
pub struct Step {
    /// The filters, cursor and counters of the catch-up.
    pub job: Job,
    /// Whether the current state of the job is stored in the database.
    pub is_stored: bool,
    /// Whether the step only counts events and stores nothing.
    pub dry_run: bool,
    /// Maximum number of rows that one step reads.
    pub rows: u32,
    /// How far the scan got in the last step.
    pub reached: Reached,
    /// Replaces the database's clock in tests.
    pub now: Option<DateTime<Utc>>,
    /// The event types that the handler subscribes to, each with the versions that it must not receive.
    events: BTreeMap<String, BTreeSet<u16>>,
    /// Event types whose dead letters don't block their ordering key.
    proceed: BTreeSet<String>,
    /// Event types that a live relay handles. For other types, it is unknown whether a dead letter blocks its key.
    known: BTreeSet<String>,
    /// When the handler was subscribed to each version of its events, if that is recorded.
    subscribed: BTreeMap<EventName, DateTime<Utc>>,
    /// The repeats among the events that this process has chosen.
    pub(crate) repeats: Repeats,
}

impl Step {
    /// Creates the next step of a catch-up, whose `job` is new or read from the store.
    pub fn new(job: Job, control: &Control, now: Option<DateTime<Utc>>) -> Self {
        let is_stored = !job.token.is_empty();
        let mut step = Self {
            job,
            is_stored,
            dry_run: false,
            rows: MAX_CHUNK_ROWS,
            reached: Reached::Row,
            now,
            events: BTreeMap::new(),
            proceed: BTreeSet::new(),
            known: BTreeSet::new(),
            subscribed: BTreeMap::new(),
            repeats: Repeats::default(),
        };
        step.refresh(control);
        step
    }

    /// Reloads from `control` the handler's subscriptions, and the event types whose dead letters don't block their
    /// key.
    pub(crate) fn refresh(&mut self, control: &Control) {
        let subscriptions = control.registered(&self.job.handler).flat_map(RegisteredHandler::subscriptions);
        let wanted =
            subscriptions.filter(|(name, _)| self.job.event.as_ref().is_none_or(|event| *name == event));
        self.events =
            wanted.map(|(name, subscription)| (name.clone(), subscription.declined().collect())).collect();
        for handler in control.registered(&self.job.handler) {
            let times =
                handler.reads().filter_map(|event| handler.subscribed_since(&event).map(|at| (event, at)));
            // A subscription without a stored time, such as that of an unnamed program, has the current time.
            self.subscribed.extend(times.filter(|(_, at)| *at != control.at));
        }
        self.proceed.extend(control.proceed().into_iter().map(str::to_owned));
        let handled = control.relays.iter().flat_map(|relay| relay.handlers.keys());
        self.known.extend(handled.map(|event| event.name.to_string()));
    }

    /// Whether the handler subscribes to any event that the job selects. If not, the job has nothing to deliver.
    pub(crate) fn is_owed(&self) -> bool {
        !self.events.is_empty()
    }

    /// Whether this step rescans ordering keys that an earlier pass deferred because they had claimed rows. A store may
    /// then wait briefly for those rows.
    pub fn is_repeated(&self) -> bool {
        self.job.busy_keys.is_some()
    }

    /// Returns when a row stopped blocking the later events of its key, if it has.
    fn unblocked_at(&self, row: &PastRow) -> Option<DateTime<Utc>> {
        let blocks = row.key.is_some() && !self.proceed.contains(&*row.event.name);
        if blocks { row.ended_at } else { row.died_at.or(row.ended_at) }
    }

    fn is_done(&self, row: &PastRow) -> bool {
        row.state == Past::Dispatched || row.progress.get(&self.job.handler) == Some(&HandlerState::Done)
    }

    /// Whether a row is a candidate for [`choose`](Self::choose). Other rows don't match the job, or reach the handler
    /// through normal dispatch.
    pub fn wants(&self, row: &PastRow) -> bool {
        let Job { since, until, busy_keys, put_off, .. } = &self.job;
        let is_past = match row.state {
            // The relay that claimed the row may not have the handler.
            Past::Leased if row.key.is_some() && !self.dry_run => true,
            Past::Open if row.is_dead_letter && !self.is_done(row) => row.died_at >= Some(*since),
            Past::Leased | Past::Open | Past::Cancelled => self.is_done(row),
            Past::Dispatched | Past::Skipped | Past::TooLate => true,
        };
        let is_in_time = match row.ended_at.or(self.unblocked_at(row)) {
            Some(at) => at >= *since && until.is_none_or(|until| at <= until),
            None => until.is_none(),
        };
        let first = |keys: &BTreeMap<String, i64>| row.key.as_ref().and_then(|key| keys.get(key)).copied();
        is_past
            && is_in_time
            && row.has_header
            && self.events.contains_key(&*row.event.name)
            && first(put_off).is_none()
            && busy_keys.as_ref().is_none_or(|keys| first(keys).is_some_and(|first| row.id.0 >= first))
    }

    /// Returns the rows to copy into the handler's queue as deliveries, and adds them to the job's counters.
    ///
    /// `busy` are the ordering keys that have a claimed row in the outbox. `mixed` are the keys for which the handler
    /// has an unfinished delivery that doesn't match the job's header filter. Events that were dispatched before
    /// `deleted_until` may have been purged. The store must lock the hash buckets of all keys before it reads these
    /// inputs.
    pub fn choose(
        &mut self,
        rows: &[PastRow],
        busy: &BTreeSet<String>,
        mixed: &BTreeSet<String>,
        deleted_until: Option<DateTime<Utc>>,
        delivery: impl Fn(RowId) -> Option<Past>,
    ) -> Vec<RowId> {
        // Replacing only some deliveries of a key would move them behind later ones.
        let is_partial = self.job.event.is_some() || self.job.until.is_some();
        let is_partial =
            |row: &PastRow| is_partial || row.key.as_ref().is_some_and(|key| mixed.contains(key));
        let complete_since = deleted_until.unwrap_or(self.job.since).max(self.job.since);
        // Defer keys with a running delivery too, because earlier events would be queued behind it.
        let running = rows.iter().filter(|row| delivery(row.id) == Some(Past::Leased));
        let busy: BTreeSet<_> = running.filter_map(|row| row.key.as_ref()).chain(busy).collect();
        let mut chosen = Vec::new();
        for row in rows {
            if !self.wants(row) {
                continue;
            }
            let is_declined = self.events[&*row.event.name].contains(&row.event.version);
            let unblocked_at =
                if self.known.contains(&*row.event.name) { self.unblocked_at(row) } else { row.died_at };
            let is_overtaken = row.key.is_some()
                && row.died_at.is_some()
                && unblocked_at.is_some_and(|at| at < complete_since);
            match (&row.key, delivery(row.id)) {
                (Some(key), _) if !self.dry_run && (row.state == Past::Leased || busy.contains(key)) => {
                    self.job.put_off.insert(key.clone(), row.id.0);
                }
                (None, Some(Past::Leased)) => {}
                (_, Some(Past::Open)) if is_partial(row) || is_overtaken => {}
                // A delivery of a declined version can still run, so it must stay behind the earlier events.
                (_, delivery) if is_declined && delivery != Some(Past::Open) => {}
                (_, Some(Past::Skipped)) => self.record_omission(row, Omission::Skipped),
                _ if !self.is_done(row) && row.state == Past::TooLate => {
                    self.record_omission(row, Omission::TooLate);
                }
                _ if !self.is_done(row) && row.is_dead_letter => self.record_omission(row, Omission::Dead),
                _ if !self.is_done(row) => self.record_omission(row, Omission::Skipped),
                _ if is_overtaken => self.record_omission(row, Omission::Overtaken),
                (_, delivery) => {
                    chosen.push(row.id);
                    if delivery != Some(Past::Open) {
                        self.record_if_repeated(row);
                    }
                    self.job.oldest = self.job.oldest.into_iter().chain(row.ended_at).min();
                }
            }
        }
        self.job.events += chosen.len() as u64;
        chosen
    }

    fn record_if_repeated(&mut self, row: &PastRow) {
        let repeats = &mut self.repeats;
        match self.subscribed.get(&row.event) {
            // An unfinished row is chosen only if the handler is done with it.
            Some(&subscribed) if row.ended_at.is_none_or(|ended| ended >= subscribed) => {
                repeats.count += 1;
                repeats.until =
                    repeats.until.into_iter().chain([subscribed - TimeDelta::microseconds(1)]).min();
            }
            None => repeats.unknown += 1,
            Some(_) => repeats.newest_missed = repeats.newest_missed.max(row.ended_at),
        }
    }

    fn record_omission(&mut self, row: &PastRow, reason: Omission) {
        self.job.left_out += 1;
        if self.job.named.len() < MAX_LISTED_OMISSIONS {
            self.job.named.push((row.id.0, reason));
        }
    }

    /// Advances the job's cursor past the rows that were read, and replaces the job's compare-and-swap token.
    ///
    /// Unless this is a dry run, the store then writes the job, or deletes it at its [end](Reached::End), in the
    /// transaction that adds the deliveries. The write succeeds only if the stored job still has the previous token.
    pub fn advance(&mut self, rows: &[PastRow]) {
        let job = &mut self.job;
        job.token = MessageId::new().to_string();
        self.reached = if rows.len() >= self.rows as usize {
            job.after = rows.last().map(|row| row.id.0);
            Reached::Row
        } else if job.put_off.is_empty() {
            job.busy_keys = None;
            Reached::End
        } else {
            job.after = job.put_off.values().min().map(|first| first - 1);
            job.busy_keys = Some(std::mem::take(&mut job.put_off));
            Reached::EndOfRound
        };
        self.is_stored = !self.dry_run && self.reached != Reached::End;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_its_gap_if_the_handler_was_subscribed_in_two_deploys() {
        let at = |seconds| DateTime::UNIX_EPOCH + TimeDelta::seconds(seconds);
        let mut step = Step::new(Job::default(), &Control::default(), None);
        step.subscribed = [(EventName::new("a.old", 1), at(10)), (EventName::new("a.new", 1), at(20))].into();
        for (event, ended, count, has_gap) in [
            ("a.old", Some(9), 0, false),
            ("a.old", Some(10), 1, false),
            ("a.new", None, 2, false),
            ("a.new", Some(15), 2, true),
        ] {
            step.record_if_repeated(&PastRow {
                id: RowId(1),
                event: EventName::new(event, 1),
                key: None,
                ended_at: ended.map(at),
                died_at: None,
                state: Past::Dispatched,
                is_dead_letter: false,
                has_header: true,
                progress: Progress::new(),
            });
            let text = step.repeats.describe("--until");
            assert_eq!((step.repeats.count, text.contains("--event")), (count, has_gap), "{text}");
            assert_eq!(text.contains("`--until 1970-01-01T00:00:09.999999Z`"), count > 0, "{text}");
        }
    }
}
