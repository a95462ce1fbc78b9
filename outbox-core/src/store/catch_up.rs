//! Pure logic of catch-ups: chooses the past events that a handler receives.
//!
//! A catch-up scans the outbox in id order, one step at a time, until it reaches the end. Meanwhile, relays hold
//! the new events and the waiting deliveries of its keys. The scan reaches those events later, and replaces their deliveries. So
//! the handler gets each key in order, and ends on its newest event. That holds only if
//!
//! * the job is stored, and relays know of it, before any delivery is added. So the first step only stores the job;
//! * no row of the key is claimed while its deliveries are added. A key with a claimed row is deferred to the next round;
//! * no later event is purged meanwhile. So no events are purged while a job is stored;
//! * the catch-up ends. So each step stores the job with its deliveries, and any relay can continue it.

use super::{Control, Pause, RegisteredHandler, coverage::Coverage, repeats::Had};
pub use super::{
    job::{Job, Omission},
    past::{Past, PastRow},
    repeats::Repeats,
};
use crate::{
    event::{EventName, MessageId},
    row::{HandlerState, RowId},
    tuning::MAX_CHUNK_ROWS,
};
use chrono::{DateTime, TimeDelta, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Maximum number of event ids that a catch-up reports for the events that it omitted.
const MAX_LISTED_OMISSIONS: usize = 100;

/// The error of a delivery that replaces an uncertain one.
pub const STILL_UNCERTAIN: &str = "an earlier call may have had its effect, so the catch-up hasn't called the handler; check that, then skip or replay the event";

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

/// What a step has found out about an ordering key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyNote {
    /// An event of the key is chosen.
    Chosen,
    /// An event of the key is chosen, and its delivery comes after waiting ones that the job doesn't move.
    ChosenBehindWaiting,
    /// An event of the key isn't chosen, and the handler has had it or is about to get it.
    Had,
    /// An unfinished event of the key has yet to reach the handler.
    Owed,
    /// A chosen event of the key was finished without a handler, and so without waiting for the earlier ones.
    FinishedOutOfTurn,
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
    /// Whether the step only stores the job, and chooses nothing.
    pub only_stores: bool,
    /// Maximum number of rows that one step reads.
    pub rows: u32,
    /// The number of rows that are unfinished, unresolved, or have ended since the job's start time, once the store has counted them.
    pub candidates: Option<u64>,
    /// The number of events above which the scan stops early.
    pub(crate) max_events: u64,
    /// How far the scan got in the last step.
    pub reached: Reached,
    /// The event types that the handler subscribes to, each with the versions that it must not receive.
    events: BTreeMap<String, BTreeSet<u16>>,
    /// The event types that the handler subscribes to, including those that the job doesn't select.
    names: BTreeSet<String>,
    /// The handler's id in the source code, if it was renamed.
    renamed_to: Option<String>,
    /// Event types whose dead letters don't block their ordering key.
    proceed: BTreeSet<String>,
    /// Event types that a live relay handles. For other types, it is unknown whether a dead letter blocks its key.
    known: BTreeSet<String>,
    /// When the handler was subscribed to each version of its events, if that is recorded: from before the commit until after it.
    subscribed: BTreeMap<EventName, Range<DateTime<Utc>>>,
    /// The first rows that were left out as [`Omission::Unrecorded`]. The job only counts them, because 0.2.0 lacks this reason, and
    /// has to read it too.
    pub(crate) unrecorded: Vec<RowId>,
    /// The chosen events whose replaced delivery was uncertain. The store flags each new delivery as rejected, with
    /// [`STILL_UNCERTAIN`], so that no call is repeated.
    pub uncertain: BTreeSet<RowId>,
    /// A period in which the handler was paused without a break.
    paused: Option<Range<DateTime<Utc>>>,
    /// The events that the handler had got outside those subscriptions when the job began.
    covered: Vec<Coverage>,
    /// The repeats among the events that this process has chosen.
    pub(crate) repeats: Repeats,
    /// The rows that the running step has chosen.
    chosen: BTreeMap<RowId, KeyNote>,
    /// What the last step has found out about ordering keys, in the order of their rows.
    pub(crate) notes: Vec<(String, KeyNote)>,
}

impl Step {
    /// Creates the next step of a catch-up, whose `job` is new or read from the store.
    pub fn new(job: Job, control: &Control) -> Self {
        let is_stored = !job.token.is_empty();
        let mut step = Self {
            job,
            is_stored,
            dry_run: false,
            only_stores: false,
            rows: MAX_CHUNK_ROWS,
            candidates: None,
            max_events: u64::MAX,
            reached: Reached::Row,
            events: BTreeMap::new(),
            names: BTreeSet::new(),
            renamed_to: None,
            proceed: BTreeSet::new(),
            known: BTreeSet::new(),
            subscribed: BTreeMap::new(),
            unrecorded: Vec::new(),
            uncertain: BTreeSet::new(),
            paused: None,
            covered: Vec::new(),
            repeats: Repeats::default(),
            chosen: BTreeMap::new(),
            notes: Vec::new(),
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
        self.renamed_to = control.registered(&self.job.handler).find_map(|handler| handler.name.clone());
        let records = control.registered(&self.job.handler).flat_map(|handler| &handler.covered);
        self.covered =
            records.take_while(|record| record.job.as_ref() != Some(&self.job.id)).cloned().collect();
        for handler in control.registered(&self.job.handler) {
            self.names.extend(handler.subscriptions().map(|(name, _)| name.clone()));
            let times =
                handler.reads().filter_map(|event| handler.subscribed_during(&event).map(|at| (event, at)));
            // A subscription without a stored time, such as that of an unnamed program, has the current time.
            self.subscribed.extend(times.filter(|(_, at)| at.start != control.at));
        }
        let own = Pause::Handler(self.job.handler.clone());
        if let Some(since) = control.pauses_like(&own).map(|entry| entry.since).min() {
            self.paused = Some(since..control.at);
        }
        self.proceed.extend(control.proceed().into_iter().map(str::to_owned));
        let handled = control.relays.iter().flat_map(|relay| relay.handlers.keys());
        self.known.extend(handled.map(|event| event.name.to_string()));
    }

    /// Whether the handler subscribes to any event that the job selects. If not, the job has nothing to deliver.
    pub(crate) fn is_owed(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns the names of the events that the job selects.
    pub(crate) fn selected_events(&self) -> BTreeSet<String> {
        self.events.keys().cloned().collect()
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

    /// Whether the event is for the handler. That of a backfill can be only for others.
    fn is_receiver(&self, row: &PastRow) -> bool {
        let is_own = |id: &str| id == self.job.handler || Some(id) == self.renamed_to.as_deref();
        row.receivers.as_ref().is_none_or(|receivers| receivers.iter().any(is_own))
    }

    fn is_done(&self, row: &PastRow) -> bool {
        row.state == Past::Dispatched || row.progress.get(&self.job.handler) == Some(&HandlerState::Done)
    }

    /// Whether this round of the scan decides about a row, and no earlier or later one.
    fn is_in_round(&self, row: &PastRow) -> bool {
        let first = |keys: &BTreeMap<String, i64>| row.key.as_ref().and_then(|key| keys.get(key)).copied();
        first(&self.job.put_off).is_none()
            && self
                .job
                .busy_keys
                .as_ref()
                .is_none_or(|keys| first(keys).is_some_and(|first| row.id.0 >= first))
    }

    /// Whether a row is a candidate for [`choose`](Self::choose). Other rows don't match the job, or reach the handler
    /// through normal dispatch.
    pub fn wants(&self, row: &PastRow) -> bool {
        let Job { since, until, only_unhandled, skips_repeats, .. } = &self.job;
        let is_past = match row.state {
            // The relay that claimed the row may not have the handler.
            Past::Leased if row.key.is_some() && !self.dry_run => true,
            Past::Open if row.is_dead_letter && !self.is_done(row) => row.died_at >= Some(*since),
            Past::Leased | Past::Open | Past::Uncertain | Past::Cancelled => self.is_done(row),
            Past::Dispatched | Past::Skipped | Past::TooLate => true,
        };
        let is_in_time = match row.ended_at.or(self.unblocked_at(row)) {
            Some(at) => at >= *since && until.is_none_or(|until| at <= until),
            None => until.is_none(),
        };
        let is_missed = row.is_unhandled && !(*skips_repeats && row.progress.contains_key(&self.job.handler));
        is_past && (is_missed || !only_unhandled) && is_in_time && self.selects(row) && self.is_in_round(row)
    }

    /// Whether this step selects the rows with the event, the header and the receivers of `row`.
    fn selects(&self, row: &PastRow) -> bool {
        !self.only_stores
            && row.has_header
            && self.is_receiver(row)
            && self.events.contains_key(&*row.event.name)
    }

    /// Returns the rows to copy into the handler's queue as deliveries, and adds them to the job's counters. A new delivery replaces the
    /// earlier ones of its event, and gets their recorded failures.
    ///
    /// `busy` are the ordering keys that have a claimed row in the outbox. `mixed` are the keys for which the handler
    /// has an open delivery with another event or header than the job selects, or any if the job [is limited](Job::is_limited).
    /// Unless this is a dry run, only the keys of rows with a delivery matter. Events that were dispatched before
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
        let keeps_unordered = self.job.event.is_some() || self.job.is_limited();
        let is_partial = |row: &PastRow| row.key.as_ref().map_or(keeps_unordered, |key| mixed.contains(key));
        let complete_since = deleted_until.unwrap_or(self.job.since).max(self.job.since);
        // Defer keys with a running delivery too, because earlier events would be queued behind it.
        let running = rows.iter().filter(|row| delivery(row.id) == Some(Past::Leased));
        let busy: BTreeSet<_> = running.filter_map(|row| row.key.as_ref()).chain(busy).collect();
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
            let is_uncertain = delivery(row.id) == Some(Past::Uncertain);
            match (&row.key, if is_uncertain { Some(Past::Open) } else { delivery(row.id) }) {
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
                    let had = if matches!(delivery, Some(Past::Open | Past::TooLate)) {
                        Had::No
                    } else {
                        self.had(row)
                    };
                    // The event has been finished since the operator's request was checked.
                    if had != Had::No && self.job.skips_repeats && !self.dry_run {
                        if delivery.is_none() && self.is_in_doubt(row) {
                            self.record_unrecorded(row.id);
                        }
                        continue;
                    }
                    self.repeats.add(had, row.ended_at);
                    self.uncertain.extend(is_uncertain.then_some(row.id));
                    let note = if is_partial(row) { KeyNote::ChosenBehindWaiting } else { KeyNote::Chosen };
                    self.chosen.insert(row.id, note);
                    self.job.oldest = self.job.oldest.into_iter().chain(row.ended_at).min();
                }
            }
        }
        self.job.events += self.chosen.len() as u64;
        self.chosen.keys().copied().collect()
    }

    /// Whether the handler has had an event for which it has no open delivery.
    fn had(&self, row: &PastRow) -> Had {
        // An unfinished row is chosen only if the handler is done with it.
        let ended_at = row.ended_at.unwrap_or(DateTime::<Utc>::MAX_UTC);
        if row.is_unhandled {
            return if row.progress.contains_key(&self.job.handler) { Had::Since(ended_at) } else { Had::No };
        }
        let header = self.job.header.as_ref().filter(|_| row.has_header);
        let covering =
            || self.covered.iter().filter(|record| record.may_include(&row.event.name, ended_at, header));
        let subscribed = self.subscribed.get(&row.event).map(|at| self.first_call(at.start));
        let caught_up = covering().filter(|record| record.is_certain(header)).map(|record| record.since);
        match caught_up.chain(subscribed.filter(|since| *since <= ended_at)).min() {
            Some(since) => Had::Since(since),
            None if subscribed.is_none() || covering().next().is_some() => Had::Unknown,
            None => Had::No,
        }
    }

    /// Whether a relay without the handler can have claimed a row before the handler was subscribed. A handler with `Tx` records
    /// itself in the row's progress, so no event that it has had is in doubt.
    fn is_in_doubt(&self, row: &PastRow) -> bool {
        let ended_at = row.ended_at.unwrap_or(DateTime::<Utc>::MAX_UTC);
        matches!(row.state, Past::Leased | Past::Dispatched)
            && self.subscribed.get(&row.event).is_some_and(|at| row.due_at <= at.end && at.start <= ended_at)
            && !(row.is_unhandled || self.job.only_unhandled || row.progress.contains_key(&self.job.handler))
            && self.selects(row)
    }

    /// Whether the step omits a row in doubt: `until` excludes the row, or the row is claimed and the step doesn't wait for it.
    fn may_be_missed(&self, row: &PastRow) -> bool {
        let is_left_out = match self.job.until.zip(self.subscribed.get(&row.event)) {
            Some((until, at)) => {
                (row.due_at.min(at.start - TimeDelta::microseconds(1))..at.start).contains(&until)
            }
            None => row.state == Past::Leased && (row.key.is_none() || self.dry_run),
        };
        is_left_out && self.is_in_doubt(row)
    }

    /// Returns the earliest time at which the handler can have been called through a subscription from the time `since`. If it was
    /// paused before its deploy, the events that the old build finished meanwhile are no repeats.
    fn first_call(&self, since: DateTime<Utc>) -> DateTime<Utc> {
        let pause = self.paused.as_ref().filter(|pause| pause.start < since);
        pause.map_or(since, |pause| pause.end.max(since))
    }

    /// Returns what a row that isn't chosen means for the order in which the handler gets its key.
    fn note_of_other(&self, row: &PastRow) -> Option<KeyNote> {
        if !self.is_in_round(row) || !self.names.contains(&*row.event.name) || !self.is_receiver(row) {
            None
        } else if self.is_done(row) {
            (self.had(row) != Had::No).then_some(KeyNote::Had)
        } else {
            self.unblocked_at(row).is_none().then_some(KeyNote::Owed)
        }
    }

    /// Notes which keys have chosen events, and which have others that the handler has had or is owed.
    fn note_keys(&mut self, rows: &[PastRow]) {
        let chosen = std::mem::take(&mut self.chosen);
        let mut notes = Vec::new();
        for row in rows {
            let Some(key) = &row.key else { continue };
            let found = match chosen.get(&row.id) {
                Some(note) => [Some(*note), row.is_unhandled.then_some(KeyNote::FinishedOutOfTurn)],
                None => [self.note_of_other(row), None],
            };
            notes.extend(found.into_iter().flatten().map(|note| (key.clone(), note)));
        }
        self.notes = notes;
    }

    fn record_omission(&mut self, row: &PastRow, reason: Omission) {
        self.job.left_out += 1;
        if self.job.named.len() + self.unrecorded.len() < MAX_LISTED_OMISSIONS {
            self.job.named.push((row.id.0, reason));
        }
    }

    fn record_unrecorded(&mut self, id: RowId) {
        self.job.left_out += 1;
        if self.job.named.len() + self.unrecorded.len() < MAX_LISTED_OMISSIONS {
            self.unrecorded.push(id);
        }
    }

    /// Advances the job's cursor past the rows that were read, and replaces the job's compare-and-swap token.
    ///
    /// Unless this is a dry run, the store then writes the job, or deletes it at its [end](Reached::End), in the
    /// transaction that adds the deliveries. The write succeeds only if the stored job still has the previous token.
    pub fn advance(&mut self, rows: &[PastRow]) {
        for row in rows {
            if !self.is_repeated() && self.may_be_missed(row) {
                self.record_unrecorded(row.id);
            }
        }
        let only_stored = std::mem::take(&mut self.only_stores);
        self.note_keys(if only_stored { &[] } else { rows });
        let job = &mut self.job;
        job.token = MessageId::new().to_string();
        self.reached = if only_stored {
            Reached::Row
        } else if rows.len() >= self.rows as usize {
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
