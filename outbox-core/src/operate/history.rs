//! Reports the recorded state of an event for each of its handlers.
//!
//! A success at the first attempt writes nothing. It looks like an event for which the handler never ran, so only the
//! time of the handler's subscription tells the two apart.

use super::{ListFilter, ListRequest, ListedAttempt, ListedRow, OperateError, OutboxOperator, RowDetails};
use crate::{
    event::EventName,
    row::{ErrorClass, HandlerState, RowId, Status},
    store::{Control, Effect, EffectState, Pause},
};
use chrono::{DateTime, Utc};
use std::collections::BTreeSet;

/// What is recorded about one handler of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerHistory {
    /// The id under which the handler is stored.
    pub handler: String,
    /// How far the handler has got.
    pub outcome: HandlerOutcome,
    /// The row that has this outcome: the handler's newest delivery, or else the newest row of the event.
    pub row: RowId,
    /// The handler's failures in all rows of the event, oldest first.
    pub failures: Vec<ListedAttempt>,
    /// An explanation for operators. If there is a time [`at`](Self::at), that completes it.
    pub remark: &'static str,
    /// The time that the remark refers to (database clock).
    pub at: Option<DateTime<Utc>>,
}

/// How far a handler has got with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandlerOutcome {
    /// The event waits for its next claim.
    Waiting,
    /// A relay has claimed the event.
    Claimed,
    /// The handler has failed or is unavailable, and gets the event again.
    Retrying,
    /// The handler gets the event when an operator ends a pause.
    Paused,
    /// The handler gets the event again only if an operator replays it.
    Dead,
    /// An operator has skipped the event, the application has cancelled it, or it was received without a handler.
    Skipped,
    /// The event's `give_up_after` was over.
    TooLate,
    /// The handler's success is recorded.
    Succeeded,
    /// The handler was subscribed, and nothing is left for it. That is what a success at the first attempt leaves, and
    /// also a skipped delivery after its purge.
    Finished,
    /// Nothing shows whether the handler ran.
    NotRecorded,
}

impl HandlerOutcome {
    /// The outcome in the output of commands, such as `not-recorded`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Claimed => "claimed",
            Self::Retrying => "retrying",
            Self::Paused => "paused",
            Self::Dead => "dead",
            Self::Skipped => "skipped",
            Self::TooLate => "too-late",
            Self::Succeeded => "succeeded",
            Self::Finished => "finished",
            Self::NotRecorded => "not-recorded",
        }
    }
}

/// An outcome with its remark, and the time that completes the remark.
type Verdict = (HandlerOutcome, &'static str, Option<DateTime<Utc>>);

impl HandlerHistory {
    /// Reads the history of each handler of a row's message, sorted by id. For a delivery, that is only its own handler.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn read(store: &dyn OutboxOperator, shown: &RowDetails) -> Result<Vec<Self>, OperateError> {
        let rows = related_rows(store, shown).await?;
        let control = store.control().await?;
        let version = u16::try_from(shown.row.event_version).unwrap_or_default();
        let message =
            Message { event: EventName::stored(shown.row.event_type.clone(), version), rows, control };
        let handlers = shown.row.handler.clone().map_or_else(|| message.handlers(shown), |own| [own].into());
        Ok(handlers.into_iter().filter_map(|handler| message.history(handler)).collect())
    }

    /// Counts the recorded failures.
    pub fn failure_count(&self) -> u64 {
        self.failures.iter().map(|failure| u64::from(failure.times.unsigned_abs())).sum()
    }

    /// The time of a late success, if it is recorded. If the handler shares its row with others, that is when the row
    /// was dispatched.
    pub fn succeeded_at(&self) -> Option<DateTime<Utc>> {
        self.at.filter(|_| self.outcome == HandlerOutcome::Succeeded)
    }
}

/// Loads the rows of a message with their failures: the outbox first, and each replay after its dead letter.
async fn related_rows(
    store: &dyn OutboxOperator,
    shown: &RowDetails,
) -> Result<Vec<RowDetails>, OperateError> {
    let filter = ListFilter { message_id: Some(shown.row.message_id), ..ListFilter::default() };
    let page =
        store.list(&ListRequest { limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter) }).await?;
    // A delivery can outlive its event, whose id another event can then have.
    let is_related = |row: &&ListedRow| {
        row.occurred_at == shown.row.occurred_at
            && (shown.row.handler.is_none() || row.handler.is_none() || row.handler == shown.row.handler)
    };
    let mut rows = Vec::new();
    for row in page.rows.iter().filter(is_related) {
        match store.show(row.id, false).await {
            Ok(details) => rows.push(details),
            // It has succeeded since.
            Err(OperateError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(rows)
}

/// All that is stored about a message.
struct Message {
    event: EventName,
    rows: Vec<RowDetails>,
    control: Control,
}

impl Message {
    fn handlers(&self, shown: &RowDetails) -> BTreeSet<String> {
        let names = [&*self.event.name];
        let mut handlers: BTreeSet<_> =
            self.control.owed(&names, self.event.version).into_iter().map(str::to_owned).collect();
        if let Some(receivers) = &shown.receivers {
            let receivers = self.control.stored_receivers(receivers);
            handlers.retain(|id| receivers.contains(id));
        }
        for RowDetails { row, attempts, effects, .. } in &self.rows {
            handlers.extend(row.handler.clone());
            handlers.extend(row.progress().into_keys());
            handlers.extend(attempts.iter().filter_map(|attempt| attempt.handler.clone()));
            handlers.extend(effects.iter().map(|effect| effect.handler.clone()));
        }
        handlers
    }

    fn history(&self, handler: String) -> Option<HandlerHistory> {
        let is_own = |row: &ListedRow| row.handler.as_ref() == Some(&handler);
        let rows = || self.rows.iter().map(|details| &details.row);
        let mut failures = Vec::new();
        for RowDetails { row, attempts, .. } in &self.rows {
            let own =
                attempts.iter().filter(|attempt| is_own(row) || attempt.handler.as_ref() == Some(&handler));
            failures.extend(own.cloned());
        }
        let row = rows().rfind(|row| is_own(row)).or_else(|| rows().rfind(|row| row.handler.is_none()))?;
        let verdict = if is_own(row) { of_row(row) } else { self.of_shared_row(row, &handler, &failures) };
        let mut effects = self.rows.iter().flat_map(|details| &details.effects);
        let has_unused_result = effects
            .any(|effect| effect.handler == handler && effect.receipt.as_deref() == Some(Effect::UNUSED));
        let (outcome, remark, at) = match (verdict.0, self.paused_since(row, &handler)) {
            (HandlerOutcome::Waiting | HandlerOutcome::Retrying, Some(at)) => {
                (HandlerOutcome::Paused, "since", Some(at))
            }
            (HandlerOutcome::Succeeded, _) if has_unused_result => {
                (verdict.0, "it has returned without its step, so the result of its call went unused", None)
            }
            _ => verdict,
        };
        Some(HandlerHistory { row: row.id, handler, outcome, failures, remark, at })
    }

    /// Returns the start of the oldest pause that keeps a row from a handler. A paused header shows only in the row's error class.
    fn paused_since(&self, row: &ListedRow, handler: &str) -> Option<DateTime<Utc>> {
        let applies = |pause: &Pause| match pause {
            Pause::All => true,
            Pause::Event(name) => *name == row.event_type,
            Pause::Handler(id) => self.control.registry.stored_id(id) == handler,
            Pause::Header(_) => row.error_class.as_deref() == Some(ErrorClass::Paused.as_str()),
        };
        self.control.pauses.iter().filter(|entry| applies(&entry.pause)).map(|entry| entry.since).min()
    }

    /// Judges a handler without a stored delivery by the newest row of the event.
    fn of_shared_row(&self, row: &ListedRow, handler: &str, failures: &[ListedAttempt]) -> Verdict {
        let progress = row.progress();
        let is_dispatched = row.known_status() == Some(Status::Dispatched);
        // A row that is published again was dispatched for its other handlers.
        let is_reopened = progress.values().any(|state| *state == HandlerState::Again);
        match progress.get(handler) {
            Some(HandlerState::Done) => self.without_open_row(row, handler, true, failures),
            Some(HandlerState::Refused) if row.finished_at.is_none() => {
                (HandlerOutcome::Dead, "it has rejected the event, which other handlers still try", None)
            }
            None if is_dispatched && row.resolved_at.is_some() => {
                (HandlerOutcome::Skipped, "no handler had the event when it was received at", row.resolved_at)
            }
            None if is_reopened => self.without_open_row(row, handler, false, failures),
            _ if is_dispatched => self.without_open_row(row, handler, false, failures),
            _ => of_row(row),
        }
    }

    /// Judges a handler for which nothing is left to do. `is_done` means that the row lists it as done, which a row
    /// also does after a hand-over.
    fn without_open_row(
        &self,
        row: &ListedRow,
        handler: &str,
        is_done: bool,
        failures: &[ListedAttempt],
    ) -> Verdict {
        let registered = self.control.registry.handlers.get(handler);
        let since = registered.and_then(|registered| registered.subscribed_since(&self.event));
        let had_queue = self.control.queues.contains(handler)
            || registered.is_some_and(|registered| registered.needed_at.is_some());
        let last_failure = failures.iter().map(|failure| failure.failed_at).max();
        let was_owed = since.is_some_and(|since| Some(since) <= self.before_first_claim().max(last_failure));
        let mut effects = self.rows.iter().flat_map(|details| &details.effects);
        let has_effect = effects.any(|effect| effect.handler == handler && effect.state == EffectState::Done);
        // A handler with a queue may have got a delivery, which an operator can have skipped and purged.
        let has_retried = last_failure.is_some() && (was_owed || registered.is_none());
        let has_succeeded = has_effect || (!had_queue && (is_done || has_retried));
        let dispatched_at = row.finished_at.filter(|_| row.known_status() == Some(Status::Dispatched));
        // A delivery that was given up is purged like an event that was dispatched at that time.
        let deadline = self.rows.iter().find_map(|details| details.row.give_up_at);
        let outlives_deadline =
            deadline.is_some_and(|deadline| deadline <= dispatched_at.unwrap_or(self.control.at));
        let (finished, unknown) = (HandlerOutcome::Finished, HandlerOutcome::NotRecorded);
        match (dispatched_at, since) {
            (Some(at), _) if has_succeeded && last_failure.is_some() && !had_queue => {
                (HandlerOutcome::Succeeded, "the event was dispatched at", Some(at))
            }
            _ if has_succeeded => (HandlerOutcome::Succeeded, "the time isn't recorded", None),
            _ if was_owed && had_queue && outlives_deadline => (
                unknown,
                "it has succeeded, or its delivery was given up and purged; the deadline was",
                deadline,
            ),
            _ if was_owed && had_queue => {
                (finished, "a first-attempt success leaves no record, nor does a purged delivery", None)
            }
            _ if was_owed => (finished, "a success at the first attempt leaves no record", None),
            _ if last_failure.is_some() => (unknown, "the result of its last call isn't recorded", None),
            (_, Some(_)) => (unknown, "it may not have run; its subscription is recorded since", since),
            (_, None) => (unknown, "it may not have run; no subscription is recorded", None),
        }
    }

    /// The latest known time at which no relay had claimed the event yet.
    fn before_first_claim(&self) -> Option<DateTime<Utc>> {
        let first =
            &self.rows.first().filter(|first| first.row.handler.is_none() && first.row.replay == 0)?.row;
        Some(if first.claims <= 1 && first.error_class.is_none() {
            first.available_at
        } else {
            first.created_at
        })
    }
}

/// Judges a handler that has the state of this row.
fn of_row(row: &ListedRow) -> Verdict {
    let is_too_late = row.error_class.as_deref() == Some(ErrorClass::TooLate.as_str());
    match row.known_status() {
        Some(Status::Dispatched) => (HandlerOutcome::Succeeded, "at", row.finished_at),
        Some(Status::Claimed) => (HandlerOutcome::Claimed, "until", row.lease_expires_at),
        Some(Status::Pending) if row.error_class.is_some() => {
            (HandlerOutcome::Retrying, "due again at", Some(row.available_at))
        }
        Some(Status::Pending) => (HandlerOutcome::Waiting, "due at", Some(row.available_at)),
        Some(Status::Dead) if row.resolved_at.is_none() => (HandlerOutcome::Dead, "since", row.finished_at),
        Some(Status::Dead) if is_too_late => (HandlerOutcome::TooLate, "given up at", row.resolved_at),
        Some(Status::Dead) if row.operated_by.is_some() => (HandlerOutcome::Skipped, "at", row.resolved_at),
        Some(Status::Dead) => {
            (HandlerOutcome::NotRecorded, "its replay isn't kept, and ended at", row.resolved_at)
        }
        None => (HandlerOutcome::NotRecorded, "a newer version has written its status", None),
    }
}
