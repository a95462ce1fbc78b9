//! Catch-ups: which past events a handler gets, as pure decisions.
//!
//! A catch-up reads the outbox in the order of the ids, a step at a time, until it has reached the end. An event that the handler
//! gets in between is reached later, and repeated. So the handler ends on the newest event of each key. That holds only if
//!
//! * no relay has a row of the key while its deliveries are added. Such a key is put off to the next round;
//! * no later event is purged meanwhile. So no events are purged while a job is stored;
//! * the catch-up ends. So each step stores the job with its deliveries, and any relay can continue it.

pub use super::job::{Job, Omission};
use super::{Control, Registered};
use crate::{
    event::{EventName, MessageId},
    row::{ErrorClass, HandlerState, Progress, RowId},
    tuning::CHUNK,
};
use chrono::{DateTime, Utc};
use std::collections::{BTreeMap, BTreeSet};

type Time = DateTime<Utc>;

/// How many of the events that are left out a job names.
const MAX_NAMED: usize = 100;

/// The state of the newest row of a message, or of its delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// A relay has it, even with an expired lease: its mark can still arrive.
    Leased,
    /// It waits, or is an unresolved dead letter.
    Open,
    /// It was dispatched, perhaps by a replay that is deleted.
    Dispatched,
    /// An operator has skipped it.
    Skipped,
    /// Its `give_up_after` was over.
    TooLate,
    /// The application has cancelled it, so it never happened.
    Cancelled,
}

impl Past {
    /// Classifies a row. It has ended if it is dispatched or resolved.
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

/// The first row of a message, as a catch-up reads it.
#[derive(Clone, Debug)]
pub struct PastRow {
    /// The row.
    pub id: RowId,
    /// Its event.
    pub event: EventName,
    /// Its ordering key.
    pub key: Option<String>,
    /// When it was dispatched or resolved.
    pub ended_at: Option<Time>,
    /// When it became a dead letter.
    pub died_at: Option<Time>,
    /// The state of the newest row of the message.
    pub state: Past,
    /// Whether that row is an unresolved dead letter.
    pub is_dead_letter: bool,
    /// Whether it has the job's header, or the job has none.
    pub has_header: bool,
    /// The progress of that row.
    pub progress: Progress,
}

/// What a step has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reached {
    /// There may be more rows.
    Row,
    /// The end of the outbox, but some keys were put off.
    EndOfRound,
    /// The end of the job, which isn't stored any more.
    End,
    /// Nothing, because another process has continued the job.
    TakenOver,
}

/// The next step of a job.
#[derive(Clone, Debug)]
pub struct Step {
    /// The job.
    pub job: Job,
    /// Whether the store has the job, with its token.
    pub is_stored: bool,
    /// Only counts the events, and stores nothing.
    pub dry_run: bool,
    /// The number of rows to read.
    pub rows: u32,
    /// What the last step has reached.
    pub reached: Reached,
    /// Replaces the database's clock in tests.
    pub now: Option<Time>,
    /// The handler's events, each with the versions that it declines.
    events: BTreeMap<String, BTreeSet<u16>>,
    /// Event types whose dead letters don't block their ordering key.
    proceed: BTreeSet<String>,
    /// Event types that a live relay handles. Of the others, it is unknown whether their dead letters block.
    known: BTreeSet<String>,
}

impl Step {
    /// The first step of a new job, or the next one of a stored job.
    pub fn new(job: Job, control: &Control, now: Option<Time>) -> Self {
        let (is_stored, events, proceed) = (!job.token.is_empty(), BTreeMap::new(), BTreeSet::new());
        let mut step = Self {
            job,
            is_stored,
            dry_run: false,
            rows: CHUNK,
            reached: Reached::Row,
            now,
            events,
            proceed,
            known: BTreeSet::new(),
        };
        step.learn(control);
        step
    }

    /// Takes the handler's events from the registry.
    pub(crate) fn learn(&mut self, control: &Control) {
        let subscriptions = control.registered(&self.job.handler).flat_map(Registered::subscriptions);
        let wanted =
            subscriptions.filter(|(name, _)| self.job.event.as_ref().is_none_or(|event| *name == event));
        self.events =
            wanted.map(|(name, subscription)| (name.clone(), subscription.declined().collect())).collect();
        self.proceed.extend(control.proceed().into_iter().map(str::to_owned));
        let handled = control.relays.iter().flat_map(|relay| relay.handlers.keys());
        self.known.extend(handled.map(|event| event.name.to_string()));
    }

    /// Whether the handler is owed any event of the job. Otherwise the job only has to end.
    pub(crate) fn is_owed(&self) -> bool {
        !self.events.is_empty()
    }

    /// Whether it is for the keys that an earlier round has put off. A store may then wait a moment for their rows.
    pub fn is_repeated(&self) -> bool {
        self.job.busy_keys.is_some()
    }

    /// Since when later events don't wait for a row.
    fn passed_at(&self, row: &PastRow) -> Option<Time> {
        let blocks = row.key.is_some() && !self.proceed.contains(&*row.event.name);
        row.died_at.filter(|_| !blocks).or(row.ended_at)
    }

    fn is_done(&self, row: &PastRow) -> bool {
        row.state == Past::Dispatched || row.progress.get(&self.job.handler) == Some(&HandlerState::Done)
    }

    /// Whether the step has to decide about a row. The handler gets the others anyway, or isn't meant to.
    pub fn wants(&self, row: &PastRow) -> bool {
        let Job { since, until, busy_keys, put_off, .. } = &self.job;
        let is_past = match row.state {
            // Its relay may be one without the handler.
            Past::Leased if row.key.is_some() && !self.dry_run => true,
            Past::Open if row.is_dead_letter && !self.is_done(row) => row.died_at >= Some(*since),
            Past::Leased | Past::Open | Past::Cancelled => self.is_done(row),
            Past::Dispatched | Past::Skipped | Past::TooLate => true,
        };
        let is_in_time = match row.ended_at.or(self.passed_at(row)) {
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

    /// Returns the rows that get deliveries, and counts them. `busy` are the keys of which a relay has a row in the
    /// outbox. `mixed` are those of which the handler has an unfinished delivery without the job's header. The store holds the lanes of all keys since before it read any of this. Events that were dispatched before
    /// `deleted_until` may be deleted.
    pub fn choose(
        &mut self,
        rows: &[PastRow],
        busy: &BTreeSet<String>,
        mixed: &BTreeSet<String>,
        deleted_until: Option<Time>,
        delivery: impl Fn(RowId) -> Option<Past>,
    ) -> Vec<RowId> {
        // Replacing only some deliveries of a key would move them behind later ones.
        let is_part = self.job.event.is_some() || self.job.until.is_some();
        let is_part = |row: &PastRow| is_part || row.key.as_ref().is_some_and(|key| mixed.contains(key));
        let complete_since = deleted_until.unwrap_or(self.job.since).max(self.job.since);
        // Earlier events would come behind a delivery that runs.
        let running = rows.iter().filter(|row| delivery(row.id) == Some(Past::Leased));
        let busy: BTreeSet<_> = running.filter_map(|row| row.key.as_ref()).chain(busy).collect();
        let mut chosen = Vec::new();
        for row in rows {
            if !self.wants(row) {
                continue;
            }
            let is_declined = self.events[&*row.event.name].contains(&row.event.version);
            let passed_at =
                if self.known.contains(&*row.event.name) { self.passed_at(row) } else { row.died_at };
            let is_overtaken =
                row.key.is_some() && row.died_at.is_some() && passed_at.is_some_and(|at| at < complete_since);
            match (&row.key, delivery(row.id)) {
                (Some(key), _) if !self.dry_run && (row.state == Past::Leased || busy.contains(key)) => {
                    self.job.put_off.insert(key.clone(), row.id.0);
                }
                (None, Some(Past::Leased)) => {}
                (_, Some(Past::Open)) if is_part(row) || is_overtaken => {}
                // A delivery of such a version can still run, so it must stay behind the earlier events.
                (_, delivery) if is_declined && delivery != Some(Past::Open) => {}
                (_, Some(Past::Skipped)) => self.leave_out(row, Omission::Skipped),
                _ if !self.is_done(row) && row.state == Past::TooLate => {
                    self.leave_out(row, Omission::TooLate);
                }
                _ if !self.is_done(row) && row.is_dead_letter => self.leave_out(row, Omission::Dead),
                _ if !self.is_done(row) => self.leave_out(row, Omission::Skipped),
                _ if is_overtaken => self.leave_out(row, Omission::Overtaken),
                _ => {
                    chosen.push(row.id);
                    self.job.oldest = self.job.oldest.into_iter().chain(row.ended_at).min();
                }
            }
        }
        self.job.events += chosen.len() as u64;
        chosen
    }

    fn leave_out(&mut self, row: &PastRow, why: Omission) {
        self.job.left_out += 1;
        if self.job.named.len() < MAX_NAMED {
            self.job.named.push((row.id.0, why));
        }
    }

    /// Moves the job past the rows that were read. Unless this is a dry run, the store then writes it, or deletes it at its
    /// [end](Reached::End), in the transaction of the deliveries. It does so only if the stored job has the earlier token.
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
