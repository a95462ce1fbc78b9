//! Tracks the rows in flight: spawns the tasks of their runs, and collects their results.

mod capacity;
mod recovery;

pub(super) use capacity::{Capacity, Unmarked};
pub(super) use recovery::{RecoverySchedule, RelayLoad};

use super::{
    batch::{Packer, next_call_len},
    gate::{Role, Slots, not_started},
    log::{log_recovery, log_transition},
    mark::PendingMark,
    report::PassReport,
    row::{Batching, OwnedRow, Results, Row, RowTask, Run, TaskMessage},
    run::{handle_batch, handle_run},
    run_order::RunOrder,
    shared::RelayShared,
};
use crate::{
    observe::AttemptResult,
    origin::{Origin, log},
    router::Entry,
    row::{
        ErrorClass, Failure, HandlerReport, Isolation, LeaseToken, Recovery, Transition, decide_unreadable,
        isolation,
    },
    store::{Claimed, Mark, delivery::Table},
    tuning::{CLEANUP_TIMEOUT, MAX_SLOTLESS_BATCHES, SLOW_ROW_AGE},
};
use capacity::{GroupLimits, Groups, RowEnd};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        watch,
    },
    task::JoinSet,
    time::timeout,
};

/// A row that is about to be started.
pub(super) struct NewRow {
    pub(super) task: RowTask,
    /// The index of the row's event type in the router's list for its table. `None` if the router lacks the event.
    pub(super) route: Option<usize>,
    /// The predetermined result of a row whose event has no handlers.
    pub(super) report: Option<HandlerReport>,
    pub(super) batching: Option<Batching>,
    pub(super) roles: Vec<(usize, Role)>,
}

/// The rows of one table that a relay has claimed and not yet finished, and the tasks that handle them.
pub(super) struct InFlight {
    shared: Arc<RelayShared>,
    pub(super) slots: Arc<Slots>,
    tasks: JoinSet<()>,
    /// The rows in flight by sequence number, each with its start time.
    rows: BTreeMap<u64, (Arc<Row>, Instant)>,
    next_number: u64,
    /// The sequence number of the first row that was younger than [`SLOW_ROW_AGE`] when slow rows were last counted.
    first_new: u64,
    payload_bytes: u64,
    /// The number of rows in flight that were running in a relay when it crashed.
    pub(super) suspects: usize,
    pub(super) groups: Groups,
    group_of_route: Vec<usize>,
    to_loop: UnboundedSender<TaskMessage>,
    messages: UnboundedReceiver<TaskMessage>,
    /// The unwritten results of claimed rows that ended without a handler call.
    skipped: VecDeque<PendingMark>,
    /// The number of rows whose calls were aborted by a shutdown. `None` until the tasks are aborted.
    pub(super) interrupted: Option<usize>,
    pub(super) report: PassReport,
}

impl InFlight {
    pub(super) fn new(shared: Arc<RelayShared>, table: Table) -> Self {
        let (group_of_route, called) = shared.router.groups(table);
        let limits: Vec<_> = called.iter().map(|handlers| limits(handlers, &shared)).collect();
        let max_running: Vec<_> = limits.iter().map(|limits| limits.max_running).collect();
        let (to_loop, messages) = unbounded_channel();
        Self {
            slots: Arc::new(Slots::new(shared.config.concurrency, &max_running)),
            groups: Groups::new(limits.into_iter(), shared.config.batch_size as usize),
            group_of_route,
            shared,
            tasks: JoinSet::new(),
            rows: BTreeMap::new(),
            next_number: 0,
            first_new: 0,
            payload_bytes: 0,
            suspects: 0,
            to_loop,
            messages,
            skipped: VecDeque::new(),
            interrupted: None,
            report: PassReport::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.skipped.is_empty()
    }

    /// Adds the rows of a claim to the report, and fails the rows that can't be read.
    pub(super) fn count(&mut self, claimed: &Claimed, token: LeaseToken) {
        self.report.claimed += (claimed.rows.len() + claimed.unreadable.len()) as u64;
        let recovered = claimed.rows.iter().filter(|row| row.crashes > 0).count() as u64;
        if recovered > 0 {
            log_recovery(&self.shared.name, recovered);
        }
        self.report.recovered += recovered;
        for row in &claimed.unreadable {
            let transition = decide_unreadable(row, &self.shared.config.retry, fastrand::f64());
            log!(
                error,
                id = row.id.0,
                attempt = row.attempts,
                error = row.error,
                "a claimed row cannot be read"
            );
            let is_observed = !self.shared.observers.is_empty();
            let result = is_observed.then(|| AttemptResult::of_unreadable(row, &transition));
            self.report.count_transition(&transition);
            let mark = Mark { id: row.id, token, transition, is_replay: false };
            self.skipped.push_back(PendingMark::new(mark, result, row.ordering_key.is_some()));
        }
    }

    /// Queues `transition` as the result of a claimed row, without calling its handlers.
    pub(super) fn skip(&mut self, task: &RowTask, transition: Transition) {
        let mark = self.mark(task, transition);
        self.skipped.push_back(mark);
    }

    /// Spawns a task for each run. Small runs of a batch handler share a task and a single call, so no batch waits for
    /// another key.
    pub(super) fn start(&mut self, runs: Vec<Vec<NewRow>>, lease_ends: Instant) {
        if !runs.is_empty() {
            self.groups.decay_throughput();
        }
        let mut packer = Packer::new();
        for rows in runs {
            let run = self.track(rows, lease_ends);
            match run[0].batching {
                Some(batching) if batching.mixes_keys && next_call_len(&run) == run.len() => {
                    packer.add(batching.handler, run.len(), batching.max_rows, run);
                }
                _ => packer.add_alone(run),
            }
        }
        for runs in packer.batches {
            match <[Run; 1]>::try_from(runs) {
                Ok([run]) => self.tasks.spawn(Origin::inherit(handle_run(self.shared.clone(), run))),
                Err(runs) => self.tasks.spawn(Origin::inherit(handle_batch(self.shared.clone(), runs))),
            };
        }
    }

    /// Numbers the rows of a run, counts them against the relay's capacity, and returns the handles for their task.
    fn track(&mut self, rows: Vec<NewRow>, lease_ends: Instant) -> Run {
        let run = self.next_number;
        let end = self.next_number + rows.len() as u64;
        self.next_number = end;
        let order = (rows.len() > 1).then(Arc::<RunOrder>::default);

        let group_of_run = rows[0].route.map(|route| self.group_of_route[route]);
        let now = crate::clock::now();
        if let Some(group) = group_of_run {
            self.groups.add_run(group, rows.len(), now);
        }

        let own = |(number, NewRow { task, route, report, batching, roles })| {
            self.payload_bytes += task.claimed.envelope.payload.len() as u64;
            self.suspects += usize::from(task.claimed.crashes > 0);
            let row = Arc::new(Row {
                number,
                run,
                order: order.clone(),
                is_last_of_run: number + 1 == end,
                group: route.map(|route| self.group_of_route[route]),
                group_of_run,
                lease_ends: watch::Sender::new(lease_ends),
                task,
                results: Mutex::new(Results { reports: Vec::from_iter(report), ..Results::default() }),
            });
            self.rows.insert(number, (row.clone(), now));
            OwnedRow {
                row,
                slots: self.slots.clone(),
                to_loop: self.to_loop.clone(),
                begin_by: lease_ends.checked_sub(self.shared.config.lease / 2).unwrap_or(lease_ends),
                lease: None,
                batching,
                roles,
                transition: None,
            }
        };
        (run..end).zip(rows).map(own).collect()
    }

    /// Waits until a claimed row is finished. Returns the result to store, and the row if it was started. Cancel safe.
    pub(super) async fn next(&mut self) -> (PendingMark, Option<Arc<Row>>) {
        loop {
            if let Some(mark) = self.skipped.pop_front() {
                return (mark, None);
            }
            let mut message = self.messages.try_recv().ok();
            if message.is_none() {
                while self.tasks.try_join_next().is_some() {}
                message = self.messages.recv().await;
            }
            match message {
                Some(TaskMessage::SpawnRun(run)) => {
                    self.tasks.spawn(Origin::inherit(handle_run(self.shared.clone(), run)));
                }
                // An interrupted row can be reported twice.
                Some(TaskMessage::Ended(number, transition, lease)) => {
                    if let Some((row, _)) = self.rows.remove(&number) {
                        let mut mark = self.end(&row, transition);
                        mark.lease = lease.or_else(|| Some(row.hold_lease(&self.shared)));
                        return (mark, Some(row));
                    }
                }
                None => unreachable!("the loop has a sender too"),
            }
        }
    }

    /// Frees the capacity of a row that has ended, and returns its mark.
    fn end(&mut self, row: &Row, transition: Option<Transition>) -> PendingMark {
        self.payload_bytes -= row.task.claimed.envelope.payload.len() as u64;
        self.suspects -= usize::from(row.task.claimed.crashes > 0);
        let has_more = self.rows.range(row.run..).next().is_some_and(|(_, (next, _))| next.run == row.run);
        let transition = transition.unwrap_or_else(|| self.decide_for_task(row));
        if let Some(group) = row.group_of_run {
            let is_new = row.number >= self.first_new;
            let has_result = transition.has_result();
            self.groups.end_row(
                group,
                RowEnd { ends_run: !has_more, is_new, has_result },
                crate::clock::now(),
            );
        }

        let is_busy = row.group.is_some_and(|group| self.slots.are_all_taken(group));
        let may_wait = is_busy && transition == Transition::Dispatched;
        let mut mark = self.mark(&row.task, transition);
        mark.may_wait = may_wait;
        mark.in_run(row.order.clone(), row.is_last_of_run, std::mem::take(&mut row.results().awaited))
    }

    /// Decides the next state of a row that its task dropped without a transition. The results of finished handlers are
    /// kept.
    fn decide_for_task(&mut self, row: &Row) -> Transition {
        let is_calling = row.results().is_calling;
        let failure = match &mut self.interrupted {
            _ if !is_calling => not_started(),
            Some(interrupted) => {
                *interrupted += 1;
                let failure =
                    Failure::new(ErrorClass::Interrupted, "the relay stopped before the handler ended");
                // The event didn't cause this failure, so it needs no backoff.
                Failure { retry_after: Some(Duration::ZERO), ..failure }
            }
            None => Failure::new(ErrorClass::Panic, "the task of the row ended without a report"),
        };
        if row.task.handlers.is_empty() {
            return Transition::Release;
        }
        row.report(None, Err(failure));
        row.decide(&self.shared)
    }

    /// Logs and counts a finished row, and builds its mark, which includes its hand-over.
    fn mark(&mut self, task: &RowTask, mut transition: Transition) -> PendingMark {
        let RowTask { claimed: row, token, delivery_of, hand_over, .. } = task;
        log_transition(row, &transition);

        let is_dispatched = transition == Transition::Dispatched;
        // A delivery is only a copy, so its success isn't observed as a dispatch. The store keeps it if it has failed.
        let is_copy = is_dispatched && delivery_of.is_some();
        let is_observed = !self.shared.observers.is_empty() && !is_copy;
        let mut result = is_observed.then(|| AttemptResult::of(row, &transition));
        if let Some(AttemptResult::Dead(letter)) = &mut result {
            letter.handler.clone_from(delivery_of);
        }

        if is_copy || (is_dispatched && self.shared.config.retention.deletes_immediately()) {
            transition = Transition::Deleted;
        }
        if !hand_over.is_empty() && transition.has_result() {
            transition = Transition::HandOver { handlers: hand_over.clone(), then: Box::new(transition) };
        }

        self.report.count_transition(&transition);
        let mark = Mark { id: row.id, token: *token, transition, is_replay: row.replay > 0 };
        PendingMark::new(mark, result, row.envelope.ordering_key.is_some())
    }

    /// Stops starting rows. Rows that wait for a slot are released.
    pub(super) fn close(&self) {
        self.slots.close();
    }

    /// Aborts the running handlers, and ends all rows in flight.
    pub(super) async fn interrupt(&mut self) {
        self.interrupted.get_or_insert(0);
        // A handler that blocks its thread can't be aborted; it is left behind.
        drop(timeout(CLEANUP_TIMEOUT, self.tasks.shutdown()).await);
        for number in self.rows.keys() {
            drop(self.to_loop.send(TaskMessage::Ended(*number, None, None)));
        }
    }

    /// How many more payload bytes can be claimed before `max_payload_bytes` is reached.
    pub(super) fn free_bytes(&self) -> u64 {
        self.shared.config.max_payload_bytes.saturating_sub(self.payload_bytes)
    }

    /// Records whether the rows of an event type are claimed only to test an open circuit.
    pub(super) fn set_probed(&mut self, route: usize, is_probed: bool) {
        self.groups.set_probed(self.group_of_route[route], is_probed);
    }

    pub(super) fn is_route_saturated(&self, route: usize) -> bool {
        self.groups.is_saturated(self.group_of_route[route])
    }

    /// Recounts the rows that are older than [`SLOW_ROW_AGE`], and the slow calls that are exempt from `concurrency`.
    /// Both are discounted from the relay's load, so that they don't keep other rows from being claimed.
    ///
    /// This gains no speed. The fairness tests `many_endpoints_that_hang_keep_no_event_from_another_one` and
    /// `a_few_keys_that_hang_with_many_rows_leave_room_for_others` need it.
    pub(super) fn count_slow_rows(&mut self) {
        let router = &self.shared.router;
        let now = crate::clock::now();
        let is_new = |started: &Instant| now.saturating_duration_since(*started) < SLOW_ROW_AGE;
        let first_new = self.rows.iter().find(|(_, (_, started))| is_new(started));
        self.first_new = first_new.map_or(self.next_number, |(number, _)| *number);
        let needs_no_slot = |handler: &usize| {
            let entry = router.entry(*handler);
            !entry.takes_slot && (entry.publication.is_none() || entry.tenant_of.is_some())
        };
        let old = self.rows.range(..self.first_new).map(|(_, (row, _))| row);
        let slow = old.filter(|row| row.task.handlers.iter().any(needs_no_slot) && row.results().is_calling);
        let max_rows = MAX_SLOTLESS_BATCHES * self.shared.config.batch_size as usize;
        let new = self.rows.range(self.first_new..).filter_map(|(_, (row, _))| row.group_of_run);
        self.groups.recount(new, slow.filter_map(|row| row.group_of_run).take(max_rows), now);
    }

    /// Returns how many rows of crashed relays can be claimed alongside the rows in flight.
    pub(super) fn recovery(&self) -> Recovery {
        let config = &self.shared.config;
        let is_isolated = |row: &Row| {
            let crashes = row.task.claimed.crashes;
            crashes > 0
                && isolation(crashes, config.max_crashes).is_some_and(|level| level >= Isolation::Single)
        };
        let single = self.suspects == 0 || !self.rows.values().any(|(row, _)| is_isolated(row));
        let slots = config.concurrency.saturating_sub(self.suspects);
        Recovery::Beside { slots: u32::try_from(slots).unwrap_or(u32::MAX), single }
    }
}

/// Computes the concurrency limits of a group of event types from the settings of its handlers.
fn limits(handlers: &[&Entry], shared: &RelayShared) -> GroupLimits {
    let config = &shared.config;
    let max_running =
        handlers.iter().filter_map(|entry| Some(entry.running.as_ref()?.0)).min().unwrap_or(usize::MAX);
    let parallel_rows = |entry: &&Entry| match entry.batch_size {
        // With a single writer, calls may have to wait for each other.
        _ if !shared.store.claims_at_once() => 0,
        Some(size) if handlers.len() == 1 => size * config.concurrency.min(max_running),
        None if !entry.takes_slot => (MAX_SLOTLESS_BATCHES * config.batch_size as usize).min(max_running),
        _ => 0,
    };
    GroupLimits { max_running, parallel_rows: handlers.iter().map(parallel_rows).min().unwrap_or(0) }
}
