//! A claimed row, from its claim until it has a result.

use super::{
    gate::{Role, Slots, WaitTarget, not_started},
    leases::HeldLease,
    once::report_unfinished,
    run_order::RunOrder,
    shared::RelayShared,
};
use crate::{
    handler::{ActiveLease, Deadline, Dispatch, MessageContext},
    origin::log,
    router::Entry,
    row::{
        ClaimedRow, ErrorClass, FailedAttempt, Failure, HandlerReport, LeaseToken, NOT_CALLED, Transition,
        decide,
    },
    tuning::MIN_ASK_INTERVAL,
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::sync::{mpsc::UnboundedSender, watch};

/// The claimed rows of one ordering key, in their order, or one row without a key.
pub(super) type Run = VecDeque<OwnedRow>;

/// The state of a claimed row, shared by the relay's loop and the row's task. Sharing lets the loop mark a row whose
/// handler blocks its thread.
pub(super) struct Row {
    /// The row's sequence number, assigned per table as the relay starts rows. Rows of one ordering key and claim have
    /// consecutive numbers.
    pub(super) number: u64,
    /// The id of the row's run: the sequence number of the run's first row.
    pub(super) run: u64,
    /// The state that orders the writes of results for the row's ordering key. `None` if the row was its key's only row
    /// in the claim.
    pub(super) order: Option<Arc<RunOrder>>,
    pub(super) is_last_of_run: bool,
    /// The index of the group of event types whose concurrency quota the row uses. `None` if the router lacks the
    /// event.
    pub(super) group: Option<usize>,
    /// The event type group of the first claimed row with this ordering key. All rows of the key in this claim count
    /// against that group's capacity.
    pub(super) group_of_run: Option<usize>,
    /// The expiry time of the row's lease, which each renewal updates.
    pub(super) lease_ends: watch::Sender<Instant>,
    pub(super) task: RowTask,
    pub(super) results: Mutex<Results>,
}

/// A claimed row, with the handlers to call and the handlers that get a delivery instead.
#[derive(Clone)]
pub(super) struct RowTask {
    /// The row that the store returned. For a delivery, the event name and the ordering key are those of the original
    /// event.
    pub(super) claimed: Arc<ClaimedRow>,
    pub(super) token: LeaseToken,
    /// The handlers to call, as indexes into the router. Publications come first.
    pub(super) handlers: Vec<usize>,
    /// The id of the handler, if the row is a delivery.
    pub(super) delivery_of: Option<String>,
    /// The ids of the handlers that get a delivery when the row is marked.
    pub(super) hand_over: Vec<String>,
    /// The handlers among them that are called directly first, as indexes into the router.
    pub(super) direct_handlers: Vec<usize>,
    /// Set if this isn't a stored row, but a direct call. `claimed` is then its event.
    pub(super) direct: Option<Direct>,
}

/// What a direct call knows about the row of its event.
#[derive(Clone)]
pub(super) struct Direct {
    /// When the row stops waiting for the call. It is set when the row's ordinary handlers have ended.
    pub(super) goes_at: Arc<OnceLock<Instant>>,
    /// Whether the row is dispatched once its ordinary handlers and this call have succeeded.
    pub(super) completes_row: bool,
}

/// How far a direct call has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DirectState {
    Waiting,
    Running,
    Succeeded,
    Failed,
    /// It has ended without a result of its handler.
    NotCalled,
}

impl RowTask {
    /// Returns the ids of the handlers that have a step, and have neither succeeded nor rejected the row.
    pub(super) fn open_steps<'a>(&self, shared: &'a RelayShared, reports: &[HandlerReport]) -> Vec<&'a str> {
        let is_final = |report: &&HandlerReport| {
            report.result.as_ref().err().is_none_or(|failure| failure.class.is_final())
        };
        let has_ended =
            |id| reports.iter().filter(is_final).any(|report| report.handler.as_deref() == Some(id));
        let entries = self.handlers.iter().map(|handler| shared.router.entry(*handler));
        entries.filter(|entry| entry.has_step && !has_ended(&*entry.id)).map(|entry| &*entry.id).collect()
    }
}

/// The results of a row's handlers so far.
#[derive(Default)]
pub(super) struct Results {
    pub(super) reports: Vec<HandlerReport>,
    /// Whether a handler call for the row is in progress.
    pub(super) is_calling: bool,
    /// The handlers for which the row is postponed, because they are paused or unavailable.
    pub(super) awaited: Vec<WaitTarget>,
    /// The calls that failed with the class `unavailable`. They use no attempt, but belong in the row's history.
    pub(super) unavailable: Vec<FailedAttempt>,
    /// Permission for a batch handler's transaction to also mark the row as dispatched, if the relay has granted it.
    pub(super) dispatch: Option<Dispatch>,
    /// Whether the reports include each unfinished call of a step.
    pub(super) are_calls_checked: bool,
    /// Whether the row's task is done with it.
    pub(super) has_ended: bool,
    /// Whether a direct call has begun. `Some(false)` if it no longer may, because its handler gets a pending delivery.
    pub(super) has_begun: Option<bool>,
}

impl Row {
    pub(super) fn results(&self) -> MutexGuard<'_, Results> {
        // The results are valid even if another thread has panicked, because each is added in one step.
        self.results.lock()
    }

    /// Keeps the row's lease renewed until the returned guard is dropped.
    pub(super) fn hold_lease(&self, shared: &RelayShared) -> HeldLease {
        let direct_call = self.task.direct.as_ref().map(|_| self.task.handlers[0]);
        shared.leases.hold((self.task.claimed.id, self.task.token), direct_call, self.lease_ends.clone())
    }

    /// Records the result of a handler. If `handler` is `None`, the result applies to all handlers that have no result
    /// yet.
    pub(super) fn report(&self, handler: Option<&str>, result: Result<(), Failure>) {
        let mut results = self.results();
        results.reports.push(HandlerReport { handler: handler.map(str::to_owned), result });
        results.is_calling = false;
    }

    /// Reports each unfinished call of a step as uncertain, if the results so far make the row a dead letter.
    pub(super) async fn check_calls(&self, shared: &RelayShared) {
        let steps = self.task.open_steps(shared, &self.results().reports);
        if steps.is_empty() {
            return;
        }
        let (row, reports) = (&self.task.claimed, self.results().reports.clone());
        if matches!(next_state(shared, row, &reports), Transition::Dead(_))
            && let Ok(reports) = Box::pin(report_unfinished(shared, row, &steps, reports)).await
        {
            let mut results = self.results();
            (results.reports, results.are_calls_checked) = (reports, true);
        }
    }

    /// Takes the results of the handlers, and decides the next state of the row.
    pub(super) fn decide(&self, shared: &RelayShared) -> Transition {
        let reports = std::mem::take(&mut self.results().reports);
        let mut transition = match next_state(shared, &self.task.claimed, &reports) {
            // After a shutdown or an error of the store, a call may be unfinished. The next claim finds out.
            Transition::Dead(outcome)
                if !self.results().are_calls_checked
                    && !self.task.open_steps(shared, &reports).is_empty() =>
            {
                Transition::Wait { delay: MIN_ASK_INTERVAL, outcome }
            }
            transition => transition,
        };
        if let Transition::Retry { outcome, .. }
        | Transition::Wait { outcome, .. }
        | Transition::Dead(outcome) = &mut transition
        {
            outcome.failed.append(&mut self.results().unavailable);
        }
        transition
    }

    /// Decides the next state of a row that its task dropped without a transition. The results of finished handlers are
    /// kept.
    pub(super) fn decide_for_task(&self, shared: &RelayShared) -> Transition {
        let failure = if !self.results().is_calling {
            not_started()
        } else if let Some(interrupted) = &mut *shared.interrupted.lock() {
            *interrupted += 1;
            let failure = Failure::new(ErrorClass::Interrupted, "the relay stopped before the handler ended");
            // The event didn't cause this failure, so it needs no backoff.
            Failure { retry_after: Some(Duration::ZERO), ..failure }
        } else {
            Failure::new(ErrorClass::Panic, "the task of the row ended without a report")
        };
        if self.task.handlers.is_empty() {
            return Transition::Release;
        }
        self.report(None, Err(failure));
        self.decide(shared)
    }
}

impl Results {
    /// The result of a direct call's handler, if it has one.
    fn is_ok(&self) -> Option<bool> {
        // This holds even if a layer called the handler again after the commit, and that call failed.
        if self.dispatch.as_ref().is_some_and(Dispatch::is_stored) {
            return Some(true);
        }
        self.reports.first().filter(|report| report.handler.is_some()).map(|report| report.result.is_ok())
    }

    pub(super) fn direct_state(&self) -> DirectState {
        match self.is_ok() {
            _ if !self.has_ended && self.has_begun == Some(true) => DirectState::Running,
            _ if !self.has_ended => DirectState::Waiting,
            Some(true) => DirectState::Succeeded,
            None if !self.is_calling => DirectState::NotCalled,
            _ => DirectState::Failed,
        }
    }

    /// Returns the state of a direct call whose row stops waiting for it. If the call hasn't begun, it never does.
    pub(super) fn let_go(&mut self) -> DirectState {
        self.has_begun.get_or_insert(false);
        self.direct_state()
    }

    /// Adds the last report to the history if it is an `unavailable` failure. Call it only after a call of the handler,
    /// because a row that an open circuit rejects gets the same class.
    pub(super) fn record_if_unavailable(&mut self) {
        if let Some(HandlerReport { handler, result: Err(Failure { class, error, .. }) }) =
            self.reports.last()
            && *class == ErrorClass::Unavailable
            && !error.starts_with(NOT_CALLED)
        {
            self.unavailable.push(FailedAttempt {
                handler: handler.clone(),
                class: *class,
                error: error.clone(),
            });
        }
    }
}

/// Decides the next state of a row from the results of its handlers and the retry policy of its event.
pub(super) fn next_state(shared: &RelayShared, row: &ClaimedRow, reports: &[HandlerReport]) -> Transition {
    decide(row, reports, shared.retry_policy(row), fastrand::f64())
}

/// A message from a task that handles claimed rows to the relay's main loop.
pub(super) enum TaskMessage {
    /// The row with this sequence number has ended. The transition is `None` if its task dropped the row or was
    /// aborted. The guard keeps the lease renewed until the loop reads the message.
    Ended(u64, Option<Transition>, Option<HeldLease>),
    /// A request to handle the rows of one ordering key in a separate task, after their batch has failed.
    SpawnRun(Run),
    /// This direct call has ended.
    CallEnded(Arc<Row>),
    /// The mark of the row with this number, which has leased deliveries, was written or given up.
    Marked(u64),
}

/// A row whose next state is decided.
pub(super) struct EndedRow {
    pub(super) row: Arc<Row>,
    pub(super) transition: Transition,
    pub(super) lease: Option<HeldLease>,
    pub(super) direct: DirectResults,
}

/// What has become of a row's direct calls.
#[derive(Default)]
pub(super) struct DirectResults {
    /// The ids of the handlers that need no delivery.
    pub(super) succeeded: Vec<Arc<str>>,
    /// The ids of the handlers whose deliveries are stored under this relay's lease.
    pub(super) leased: Vec<String>,
    /// The permission that a handler's transaction had to mark the row.
    pub(super) dispatch: Option<Dispatch>,
}

impl EndedRow {
    /// Ends the leased delivery of a direct call.
    pub(super) fn of_delivery(row: Row, lease: Option<HeldLease>, shared: &RelayShared) -> Self {
        let has_result = !row.results().reports.is_empty();
        let transition = if has_result { row.decide(shared) } else { row.decide_for_task(shared) };
        Self { row: Arc::new(row), transition, lease, direct: DirectResults::default() }
    }
}

/// The conditions under which a row can share a handler call with other rows.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Batching {
    pub(super) handler: usize,
    /// The fewest rows that are worth a shared call.
    pub(super) min_rows: usize,
    pub(super) max_rows: usize,
    /// Whether the rows of one call can have different ordering keys.
    pub(super) mixes_keys: bool,
}

/// A task's handle to a claimed row. Dropping it notifies the relay's loop, which then marks the row.
pub(super) struct OwnedRow {
    pub(super) row: Arc<Row>,
    pub(super) slots: Arc<Slots>,
    pub(super) to_loop: UnboundedSender<TaskMessage>,
    /// The deadline for starting the row. After it, the row is released, so that another relay can take it before the
    /// lease expires.
    pub(super) begin_by: Instant,
    /// The guard that keeps the lease renewed. `None` until the row has begun.
    pub(super) lease: Option<HeldLease>,
    pub(super) batching: Option<Batching>,
    /// For each handler whose circuit was open at the claim, whether the row tests the handler or waits for that test.
    pub(super) roles: Vec<(usize, Role)>,
    pub(super) transition: Option<Transition>,
}

impl OwnedRow {
    /// Checks that the row can still start, and begins to renew its lease. Returns false if the row has to be released.
    pub(super) fn begin(&mut self, shared: &RelayShared) -> bool {
        let claimed = &self.row.task.claimed;
        if self.lease.is_some() && !self.row.results().reports.is_empty() {
            return true;
        }
        if self.slots.is_closed() || self.row.order.as_ref().is_some_and(|order| order.is_broken()) {
            return false;
        }
        if crate::clock::now() >= *self.row.lease_ends.borrow() {
            log!(
                warn,
                id = claimed.id.0,
                message_id = %claimed.envelope.message_id,
                "the lease ended before the row could start; raise lease, or lower batch_size"
            );
            return false;
        }
        // The loop holds the lease of a direct call, because it may move to a delivery.
        if self.row.task.direct.is_some() {
            return *self.row.results().has_begun.get_or_insert(true);
        }
        self.lease.get_or_insert_with(|| self.row.hold_lease(shared));
        true
    }

    /// Builds the context for a handler call that starts now.
    pub(super) fn message(&self, shared: &RelayShared, handler: &Entry) -> MessageContext {
        self.message_until(shared.deadline(handler), shared, handler)
    }

    /// Builds the context for a handler call with the given deadline. The messages of a batch share their deadline.
    pub(super) fn message_until(
        &self,
        deadline: Deadline,
        shared: &RelayShared,
        handler: &Entry,
    ) -> MessageContext {
        let RowTask { claimed, token, direct, .. } = &self.row.task;
        let goes_at = direct.as_ref().map(|direct| direct.goes_at.clone());
        let lease = ActiveLease { token: *token, lease_ends: self.row.lease_ends.subscribe(), goes_at };
        MessageContext::new(
            claimed.clone(),
            handler.id.clone(),
            handler.event(claimed),
            lease,
            deadline,
            shared.router.inherited(),
        )
    }

    pub(super) fn take_role(&mut self, handler: usize) -> Option<Role> {
        let index = self.roles.iter().position(|(other, _)| *other == handler)?;
        Some(self.roles.swap_remove(index).1)
    }

    /// Records that the row's remaining handlers weren't called, which uses no attempt.
    pub(super) fn skip_remaining_handlers(&self) {
        self.row.report(None, Err(not_started()));
    }

    /// Ends the row with the transition that its handlers' results lead to. Returns whether it is dispatched, so that
    /// the next row of its key can begin.
    pub(super) fn end(mut self, shared: &RelayShared) -> bool {
        // A direct call that has failed is decided as a delivery.
        if self.row.task.direct.is_some() {
            return self.row.results().is_ok() == Some(true);
        }
        *self.transition.insert(self.row.decide(shared)) == Transition::Dispatched
    }
}

impl Drop for OwnedRow {
    fn drop(&mut self) {
        let message = if self.row.task.direct.is_some() {
            self.row.results().has_ended = true;
            TaskMessage::CallEnded(self.row.clone())
        } else {
            TaskMessage::Ended(self.row.number, self.transition.take(), self.lease.take())
        };
        // If the relay was dropped, the row is recovered when its lease expires.
        drop(self.to_loop.send(message));
    }
}
