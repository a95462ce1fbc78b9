//! Tracks the rows in flight: spawns the tasks of their runs, and collects their results.

mod capacity;
mod ending;
mod recovery;

pub(super) use capacity::{Capacity, Unmarked};
pub(super) use recovery::{RecoverySchedule, RelayLoad};

use super::{
    batch::{Packer, next_call_len},
    direct::DirectCalls,
    gate::{Role, Slots},
    mark::PendingMark,
    report::PassReport,
    row::{Batching, DirectResults, EndedRow, OwnedRow, Results, Row, RowTask, Run, TaskMessage},
    run::{handle_batch, handle_run},
    run_order::RunOrder,
    shared::RelayShared,
};
use crate::{
    origin::Origin,
    router::Entry,
    row::{HandlerReport, Isolation, Recovery, isolation},
    store::delivery::Table,
    tuning::{CLEANUP_TIMEOUT, MAX_SLOTLESS_BATCHES, SLOW_ROW_AGE},
};
use capacity::{GroupLimits, Groups};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::pin,
    sync::Arc,
    time::Instant,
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
    /// The marks of ended rows that the loop hasn't collected yet.
    marks: VecDeque<PendingMark>,
    /// Set for the outbox of a running relay that has independent handlers.
    direct: Option<DirectCalls>,
    /// The rows that use no capacity, because they only wait for direct calls without slots.
    lingering: BTreeSet<u64>,
    pub(super) report: PassReport,
}

impl InFlight {
    pub(super) fn new(shared: Arc<RelayShared>, table: Table) -> Self {
        let (group_of_route, handlers) = shared.router.groups(table);
        let limits: Vec<_> = handlers.iter().map(|handlers| limits(handlers, table, &shared)).collect();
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
            marks: VecDeque::new(),
            direct: None,
            lingering: BTreeSet::new(),
            report: PassReport::default(),
        }
    }

    /// Lets independent handlers be called directly, in these slots of the deliveries.
    pub(super) fn allow_direct_calls(&mut self, slots: Arc<Slots>) {
        self.direct = self.shared.gates.measures_pace().then(|| DirectCalls::new(self.shared.clone(), slots));
    }

    pub(super) fn makes_direct_calls(&self) -> bool {
        self.direct.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.marks.is_empty()
    }

    /// Whether rows are in flight, or direct calls that have let their rows go.
    pub(super) fn is_running(&self) -> bool {
        !self.is_empty() || self.direct.as_ref().is_some_and(DirectCalls::is_running)
    }

    pub(super) fn has_unmarked_calls(&self) -> bool {
        self.direct.as_ref().is_some_and(DirectCalls::has_unmarked)
    }

    /// Starts the runs of a claim. Their direct calls start in [`advance`](Self::advance).
    pub(super) fn start(&mut self, runs: Vec<Vec<NewRow>>, lease_ends: Instant) {
        if !runs.is_empty() {
            self.groups.decay_throughput();
        }
        let mut started = Vec::with_capacity(runs.len());
        for rows in runs {
            let mut run = self.track(rows, lease_ends);
            if let Some(direct) = &mut self.direct
                && run.iter().any(|owned| !owned.row.task.direct_handlers.is_empty())
            {
                direct.hold(&run);
                // Rows without ordinary handlers need no task, so the calls of the rows behind them start with this claim.
                while let Some(owned) = run.pop_front_if(|owned| owned.row.task.handlers.is_empty()) {
                    if !owned.end(&self.shared) {
                        run.clear();
                    }
                }
            }
            started.extend((!run.is_empty()).then_some(run));
        }
        self.spawn(started);
    }

    /// Spawns a task for each run. Small runs of a batch handler share a task and a single call, so no batch waits for
    /// another key. They have to be of one claim, because a commit checks one lease token.
    fn spawn(&mut self, runs: Vec<Run>) {
        let mut packer = Packer::new();
        for run in runs {
            match run[0].batching {
                Some(batching) if batching.mixes_keys && next_call_len(&run) == run.len() => {
                    packer.add((batching.handler, run[0].row.task.token), run.len(), batching.max_rows, run);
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

    /// Waits until a claimed row is finished, and returns its mark. Returns `None` if the last direct call that has let its row go
    /// has no delivery, or if lingering rows have freed capacity. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<PendingMark> {
        let lingering = self.lingering.len();
        loop {
            if let Some(mark) = self.marks.pop_front() {
                return Some(mark);
            }
            self.advance();
            if !self.marks.is_empty() || self.lingering.len() > lingering {
                return self.marks.pop_front();
            }
            while self.tasks.try_join_next().is_some() {}

            let had_calls = self.has_unmarked_calls();
            self.wait().await;
            if had_calls && !self.has_unmarked_calls() {
                return self.marks.pop_front();
            }
        }
    }

    /// Awaits a claim, and meanwhile starts and ends direct calls. Otherwise these calls would wait for the claim, and the next claim
    /// for the processing of their results.
    pub(super) async fn during<T>(&mut self, claim: impl Future<Output = T>) -> T {
        let mut claim = pin!(claim);
        while self.direct.is_some() {
            self.advance();
            tokio::select! {
                biased;
                output = &mut claim => return output,
                () = self.wait() => {}
            }
        }
        claim.await
    }

    /// Waits for a message, or for a deadline of the direct calls, and processes it. Cancel safe.
    async fn wait(&mut self) {
        let mut ended = Vec::new();
        let message = match &mut self.direct {
            None => self.messages.recv().await,
            Some(direct) => tokio::select! {
                biased;
                message = self.messages.recv() => message,
                () = direct.wait(&mut ended) => None,
            },
        };
        if let Some(message) = message {
            self.receive(message, &mut ended);
        }
        self.end_all(ended);
    }

    /// Processes the messages that have arrived, and starts the direct calls that can start now.
    fn advance(&mut self) {
        let mut ended = Vec::new();
        while let Ok(message) = self.messages.try_recv() {
            self.receive(message, &mut ended);
        }
        self.end_all(ended);
        if let Some(calls) = self.direct.as_mut().map(DirectCalls::take_calls) {
            self.spawn(calls);
        }
    }

    /// Processes a message of a task, and adds the rows that can be marked now to `ended`.
    fn receive(&mut self, message: TaskMessage, ended: &mut Vec<EndedRow>) {
        match (message, &mut self.direct) {
            (TaskMessage::SpawnRun(run), _) => {
                self.tasks.spawn(Origin::inherit(handle_run(self.shared.clone(), run)));
            }
            (TaskMessage::Ended(number, transition, lease), direct) => {
                // An interrupted row can be reported twice.
                let row = self.rows.get(&number).map(|(row, _)| row.clone());
                let Some(row) = row.filter(|row| !std::mem::replace(&mut row.results().has_ended, true))
                else {
                    return;
                };
                let transition = transition.unwrap_or_else(|| row.decide_for_task(&self.shared));
                let lease = lease.or_else(|| Some(row.hold_lease(&self.shared)));
                let run = row.run;
                let row = EndedRow { row, transition, lease, direct: DirectResults::default() };
                match direct {
                    Some(direct) if direct.holds(&row.row) => direct.end_ordinary(row, ended),
                    _ => ended.push(row),
                }
                self.count_if_lingering(run);
            }
            (TaskMessage::CallEnded(call), Some(direct)) => {
                direct.end_call(&call, ended);
                self.count_if_lingering(call.run);
            }
            (TaskMessage::Marked(number), Some(direct)) => direct.end_mark(number),
            (TaskMessage::CallEnded(_) | TaskMessage::Marked(_), None) => {}
        }
    }

    /// Frees the capacity of a run that only waits for a destination, so that its latency delays no claim for the other handlers.
    fn count_if_lingering(&mut self, run: u64) {
        let row = self.direct.as_ref().and_then(|direct| direct.lingering_row(run));
        if let Some(&Row { number, group_of_run: Some(group), .. }) = row
            && self.lingering.len() < MAX_SLOTLESS_BATCHES * self.shared.config.batch_size as usize
            && self.lingering.insert(number)
        {
            self.groups.add_lingering(group);
        }
    }

    /// Stops starting rows. Rows that wait for a slot are released.
    pub(super) fn close(&self) {
        self.slots.close();
    }

    /// Aborts the running handlers, and ends all rows in flight.
    pub(super) async fn interrupt(&mut self) {
        // A handler that blocks its thread can't be aborted; it is left behind.
        drop(timeout(CLEANUP_TIMEOUT, self.tasks.shutdown()).await);
        for number in self.rows.keys() {
            drop(self.to_loop.send(TaskMessage::Ended(*number, None, None)));
        }
        let mut ended = Vec::new();
        self.direct.iter_mut().for_each(|direct| direct.interrupt(&mut ended));
        self.end_all(ended);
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
fn limits(handlers: &[&Entry], table: Table, shared: &RelayShared) -> GroupLimits {
    let config = &shared.config;
    let max_running = |handlers: &[&Entry]| {
        handlers.iter().filter_map(|entry| Some(entry.running.as_ref()?.0)).min().unwrap_or(usize::MAX)
    };
    let (called, mut direct): (Vec<&Entry>, Vec<&Entry>) =
        handlers.iter().partition(|entry| table == Table::Deliveries || !entry.is_independent);
    direct.retain(|entry| entry.allows_direct_calls());

    // Direct calls take other slots, but rows without ordinary handlers end at their pace.
    let pacing = if called.is_empty() { &direct } else { &called };
    let parallel_rows = |entry: &&Entry| match entry.batch_size {
        // With a single writer, calls may have to wait for each other.
        _ if !shared.store.claims_at_once() => 0,
        Some(size) if pacing.len() == 1 => size * config.concurrency.min(max_running(pacing)),
        None if !entry.takes_slot => {
            (MAX_SLOTLESS_BATCHES * config.batch_size as usize).min(max_running(pacing))
        }
        _ => 0,
    };
    GroupLimits {
        max_running: max_running(&called),
        has_direct_batches: called.is_empty() && direct.iter().all(|entry| entry.batch_size.is_some()),
        parallel_rows: pacing.iter().map(parallel_rows).min().unwrap_or(0),
    }
}
