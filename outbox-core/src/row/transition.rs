//! The state machine of a row, as pure functions. Stores only apply its decisions.
//!
//! ```text
//! pending  --claim: attempts+1, lease-->                 claimed
//! claimed  --all handlers succeeded-->                  dispatched
//! claimed  --some failed, attempts left-->               pending, later
//! claimed  --a handler is unavailable or paused-->       pending, later, attempt doesn't count
//! claimed  --rejected, or attempts used up-->            dead
//! claimed  --its `give_up_after` is over-->              dead and resolved
//! claimed  --release: not started-->                     pending, attempt doesn't count
//! claimed  --renew: its handlers still run-->            claimed, for longer
//! claimed  --lease expired-->                            claimed again, and isolated after several crashes
//! claimed  --too many crashes-->                         dead
//! ```

use crate::row::{ClaimedRow, ErrorClass, HandlerState, Progress, RetryPolicy, UnreadableRow};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum length of a stored error text, in characters.
pub const MAX_ERROR_CHARS: usize = 2_000;

/// The error text of an attempt whose relay stopped without reporting.
const LEASE_EXPIRED: &str =
    "the lease expired before the relay reported: it crashed, was stopped, or was cut off from the database";

/// The error text of a pending row that an operator skipped.
pub const SKIPPED: &str = "skipped by an operator before it was dispatched";

/// The error text of an event that was claimed after its `give_up_after` had expired.
pub const TOO_LATE: &str = "its `give_up_after` was over";

/// The error text of a row for which no handler returned a result.
const NOTHING_REPORTED: &str = "no handler returned a result";

/// The result of one handler for a message.
#[derive(Clone, Debug, PartialEq)]
pub struct HandlerReport {
    /// The handler; `None` if the message reached none.
    pub handler: Option<String>,
    /// Whether the handler succeeded, with its failure if not.
    pub result: Result<(), Failure>,
}

/// A failed attempt of one handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The class of the error.
    pub class: ErrorClass,
    /// The error text, sanitised by [`Failure::new`].
    pub error: String,
    /// The delay that the handler requested.
    pub retry_after: Option<Duration>,
    /// Whether the failure affects only this event or its tenant, so that the handler's other events needn't wait.
    pub only_this_event: bool,
}

impl Failure {
    /// Creates a failure. Removes NUL characters from the text, which some databases can't store, and cuts it after
    /// [`MAX_ERROR_CHARS`] characters.
    pub fn new(class: ErrorClass, error: &str) -> Self {
        let error = error.chars().filter(|c| *c != '\0').take(MAX_ERROR_CHARS).collect();
        Self { class, error, retry_after: None, only_this_event: false }
    }
}

/// A failed attempt in the history of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedAttempt {
    /// The handler that failed; `None` if the message reached none.
    pub handler: Option<String>,
    /// The class of the error.
    pub class: ErrorClass,
    /// The error text.
    pub error: String,
}

impl FailedAttempt {
    /// Creates the failure of an attempt whose lease expired before the relay wrote a result.
    pub fn lost() -> Self {
        Self { handler: None, class: ErrorClass::LeaseExpired, error: LEASE_EXPIRED.to_owned() }
    }

    /// A hash that is the same for equal failures, so that the history of a row has one entry for them. Failures
    /// that use no attempt are equal whatever their texts, because their number has no limit.
    pub fn fingerprint(&self) -> i64 {
        let Self { handler, class, error } = self;
        let error = if class.uses_no_attempt() { "" } else { error };
        let text = [handler.as_deref().unwrap_or_default(), class.as_str(), error].join("\0");
        xxh3_64(text.as_bytes()).cast_signed()
    }
}

/// The next state of a claimed row.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Transition {
    /// All handlers have succeeded.
    Dispatched,
    /// All handlers have succeeded, and the row is deleted because finished rows aren't retained. A delivery that
    /// didn't succeed at its first attempt is kept instead, as dispatched and resolved.
    Deleted,
    /// The row is retried later.
    Retry {
        /// The time until the row is due again, by the database's clock.
        delay: Duration,
        /// The progress and errors to store for the attempt.
        outcome: AttemptOutcome,
    },
    /// The row is retried later and the attempt doesn't count, because a handler is unavailable or paused.
    Wait {
        /// The time until the row is due again, by the database's clock.
        delay: Duration,
        /// The progress and errors to store for the attempt.
        outcome: AttemptOutcome,
    },
    /// The row becomes a dead letter.
    Dead(AttemptOutcome),
    /// The event's `give_up_after` has expired. The row becomes a resolved dead letter, and the attempt doesn't count.
    TooLate,
    /// The row wasn't started. It becomes pending again, and the attempt doesn't count.
    Release,
    /// The event is copied into the queues of some handlers, in the same transaction as another transition.
    HandOver {
        /// The ids of the handlers that get their own copy of the event. An existing copy is kept. A handler that the
        /// stored row lists as done gets no copy, because its own transaction has already committed.
        handlers: Vec<String>,
        /// The state change of the original row, in which the handlers that got a copy count as done.
        then: Box<Transition>,
    },
    /// A part of a [`HandOver`](Self::HandOver) for handlers that the relay has called already. Their copies are stored as if the
    /// relay had claimed them once, with the row's token. A handler's leased copies of a key come before its pending ones.
    Leased {
        /// The ids of the handlers, which the hand-over lists too.
        handlers: Vec<String>,
        /// How long the leases of the copies last from now.
        lease: Duration,
        /// The state change of the original row.
        then: Box<Transition>,
    },
}

impl Transition {
    /// Returns the transition of the row itself, unwrapping `HandOver` and `Leased`.
    pub fn of_row(&self) -> &Self {
        match self {
            Self::HandOver { then, .. } | Self::Leased { then, .. } => then.of_row(),
            _ => self,
        }
    }

    /// Returns the transition of the row itself mutably, unwrapping `HandOver` and `Leased`.
    pub fn of_row_mut(&mut self) -> &mut Self {
        match self {
            Self::HandOver { then, .. } | Self::Leased { then, .. } => then.of_row_mut(),
            _ => self,
        }
    }

    /// Returns how long the lease lasts, if the copy for handler `id` is [leased](Self::Leased).
    pub fn lease_of(&self, id: &str) -> Option<Duration> {
        match self {
            Self::HandOver { then, .. } => then.lease_of(id),
            Self::Leased { handlers, lease, .. } => {
                handlers.iter().any(|leased| leased == id).then_some(*lease)
            }
            _ => None,
        }
    }

    /// Returns the ids of the handlers into whose queues this transition copies the event.
    pub fn handed_over(&self) -> &[String] {
        if let Self::HandOver { handlers, .. } = self { handlers } else { &[] }
    }

    /// Whether handlers may have been called for the row. Such results must be written in order within an ordering key.
    pub(crate) fn has_result(&self) -> bool {
        !matches!(self, Self::Release | Self::TooLate)
    }
}

/// What a row stores about an unsuccessful attempt.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AttemptOutcome {
    /// Handlers that don't run again. Stores add them to the row's progress and never replace entries, because a
    /// handler with its own transaction may have written one meanwhile.
    pub progress: Progress,
    /// The failures of this attempt, for the history.
    pub failed: Vec<FailedAttempt>,
    /// The row's new last error; `None` keeps the stored error. A handler's permanent rejection explains why the row
    /// will become a dead letter, so only an error of class `Uncertain` replaces it.
    pub last_error: Option<(ErrorClass, String)>,
}

impl AttemptOutcome {
    /// Creates an outcome from the failures of an attempt.
    ///
    /// The last error is chosen by priority: a side effect that may have happened (so that bulk replays exclude the
    /// row), a rejection, a failure that requested a delay, then any other failure. Failures that don't count as an
    /// attempt are omitted from `failed`, because most of them had no call. So their text names the handler.
    pub fn new(progress: Progress, mut failed: Vec<FailedAttempt>) -> Self {
        let rank = |failed: &&FailedAttempt| match failed.class {
            ErrorClass::Uncertain => 0,
            class if class.is_final() => 1,
            ErrorClass::Delayed => 2,
            class if class.uses_no_attempt() => 4,
            _ => 3,
        };
        let text = |FailedAttempt { handler, class, error }: &FailedAttempt| match handler {
            Some(handler) if class.uses_no_attempt() => {
                Failure::new(*class, &super::last_error::with_handler(handler, error)).error
            }
            _ => error.clone(),
        };
        let last_error = failed.iter().min_by_key(rank).map(|failed| (failed.class, text(failed)));
        failed.retain(|failed| !failed.class.uses_no_attempt());
        Self { progress, failed, last_error }
    }

    /// Whether the row counts as failing. A row whose handler was paused by an operator doesn't.
    pub fn is_failure(&self) -> bool {
        self.last_error.as_ref().is_some_and(|(class, _)| *class != ErrorClass::Paused)
    }

    /// Returns the error class and text for logs and observers. Without a new last error, falls back to a failure of
    /// class `Uncertain`, and then to "rejected in an earlier attempt".
    pub(crate) fn reason(&self) -> (Option<ErrorClass>, &str) {
        let uncertain = self.failed.iter().find(|failed| failed.class == ErrorClass::Uncertain);
        let earlier = uncertain
            .map_or((None, "rejected in an earlier attempt"), |failed| (Some(failed.class), &*failed.error));
        self.last_error.as_ref().map_or(earlier, |(class, error)| (Some(*class), error))
    }
}

/// Decides the next state of a row from the results of its handlers. `chance` is a random number between 0 and 1 that
/// sets the jitter of the retry delay.
pub fn decide(row: &ClaimedRow, reports: &[HandlerReport], policy: &RetryPolicy, chance: f64) -> Transition {
    if let [HandlerReport { handler: None, result: Err(failure) }] = reports
        && failure.class.uses_no_attempt()
    {
        // No handler could start.
        return Transition::Release;
    }

    let outcome = outcome(row, reports);
    let failures = || reports.iter().filter_map(|report| report.result.as_ref().err());
    let is_retryable = outcome.failed.iter().any(|failed| !failed.class.is_final());
    // A handler that wasn't called must not shorten the backoff of one that failed.
    let counts =
        |failure: &&Failure| !failure.class.is_final() && failure.class.uses_no_attempt() != is_retryable;
    let requested = failures().filter(counts).filter_map(|failure| failure.retry_after).max();
    let waits = failures().any(|failure| failure.class.uses_no_attempt());
    let is_unhandled = is_unhandled(&outcome.progress, reports);
    // Cap the delay at the event's expiry, so that it is given up on time. A row that runs after that finishes a step.
    let time_left = row.time_left.filter(|_| !row.is_too_late());
    let cap_at_expiry = |delay: Duration| time_left.map_or(delay, |left| left.min(delay));
    let all_done = outcome.progress.values().all(|state| *state != HandlerState::Refused);

    if is_retryable || is_unhandled {
        if row.attempts < policy.max_attempts {
            Transition::Retry {
                delay: cap_at_expiry(policy.delay_or(requested, row.attempts, chance)),
                outcome,
            }
        } else {
            Transition::Dead(outcome)
        }
    } else if waits {
        // A handler that couldn't start is retried immediately, regardless of the delays of other handlers.
        let is_cut_short = reports.iter().any(|report| report.handler.is_none());
        let delay = if is_cut_short { Duration::ZERO } else { policy.delay_or(requested, 1, chance) };
        Transition::Wait { delay: cap_at_expiry(delay), outcome }
    } else if all_done {
        Transition::Dispatched
    } else if reports.is_empty() && row.id.is_delivery() {
        Transition::Dead(after_uncertain_try(outcome, row))
    } else {
        Transition::Dead(outcome)
    }
}

/// Adds an uncertain failure to `outcome` for a delivery that was stored as already rejected, because an earlier call may have had
/// its effect. A catch-up stores such deliveries, and so does a relay of 0.2.0. The row's last error is kept, because it has the
/// handler's own text.
fn after_uncertain_try(outcome: AttemptOutcome, row: &ClaimedRow) -> AttemptOutcome {
    let refused = row.progress.iter().filter(|(_, state)| **state == HandlerState::Refused);
    let failed = refused.map(|(handler, _)| FailedAttempt {
        handler: Some(handler.clone()),
        class: ErrorClass::Uncertain,
        error: "an earlier call may have had its effect; the dead letter has its error".to_owned(),
    });
    AttemptOutcome { failed: failed.collect(), ..outcome }
}

/// Returns the dead-letter transition for a row that was running in too many crashes. `unfinished` reports its
/// unfinished calls of steps.
pub(crate) fn decide_after_crashes(row: &ClaimedRow, mut unfinished: Vec<HandlerReport>) -> Transition {
    let lost = Failure::new(ErrorClass::LeaseExpired, LEASE_EXPIRED);
    unfinished.push(HandlerReport { handler: None, result: Err(lost) });
    let mut outcome = outcome(row, &unfinished);
    // The claim has added the crash to the history.
    outcome.failed.pop();
    Transition::Dead(outcome)
}

fn outcome(row: &ClaimedRow, reports: &[HandlerReport]) -> AttemptOutcome {
    let mut progress = row.progress.clone();
    let mut failed = Vec::new();
    for HandlerReport { handler, result } in reports {
        let state = match result {
            Ok(()) => Some(HandlerState::Done),
            Err(failure) if failure.class.is_final() => Some(HandlerState::Refused),
            Err(_) => None,
        };
        if let (Some(handler), Some(state)) = (handler, state) {
            progress.insert(handler.clone(), state);
        }
        if let Err(Failure { class, error, .. }) = result {
            failed.push(FailedAttempt { handler: handler.clone(), class: *class, error: error.clone() });
        }
    }
    let mut outcome = AttemptOutcome::new(progress, failed);
    if row.progress.values().any(|state| *state == HandlerState::Refused) {
        outcome.last_error.take_if(|(class, _)| *class != ErrorClass::Uncertain);
    } else if is_unhandled(&outcome.progress, reports) {
        outcome.last_error = Some((ErrorClass::Unroutable, NOTHING_REPORTED.to_owned()));
    }
    outcome
}

/// Whether nothing has handled the row, because this relay has no handler for the event, or lacks the one that must
/// publish the event again.
fn is_unhandled(progress: &Progress, reports: &[HandlerReport]) -> bool {
    reports.is_empty() && progress.values().all(|state| *state == HandlerState::Again)
}

/// Decides the next state of a row that this version can't read. It is retried, because another version may read it,
/// and becomes a dead letter when its attempts are used up.
pub fn decide_unreadable(row: &UnreadableRow, policy: &RetryPolicy, chance: f64) -> Transition {
    let class = ErrorClass::Unreadable;
    let error = Failure::new(class, &row.error).error;
    // The progress column isn't changed. It may be the unreadable one.
    let outcome = AttemptOutcome::new(Progress::new(), vec![FailedAttempt { handler: None, class, error }]);
    if row.attempts < policy.max_attempts {
        Transition::Retry { delay: policy.delay(row.attempts, chance), outcome }
    } else {
        Transition::Dead(outcome)
    }
}
