//! A *direct call* gives an event to an independent handler without storing a delivery first.
//!
//! Each direct call has a [`Row`] of its own, which stands for that delivery. It takes a slot of the deliveries, and is run, batched
//! and decided by the same code. The calls of one handler for a run form a *chain*. This module has the loop's part:
//!
//! 1. A call starts when the chain's earlier calls have succeeded, and the ordinary handlers have succeeded for the earlier rows.
//!    So the handler sees what they have written, as it does with a delivery.
//! 2. A row ends when its ordinary handlers and its direct calls have ended. It waits at most [`MAX_DIRECT_WAIT`] for the calls,
//!    and then they *let it go*. Only a commit that marks the row itself is awaited for longer.
//! 3. The row's mark stores no delivery for a call that has succeeded, and a pending one for a call that hasn't begun. A call that
//!    has failed or is still running gets a delivery that this relay has claimed already; `leased` continues with that.
//!
//! `gate::pace` decides which handlers are called directly.

mod leased;

use super::{
    batch::batching,
    gate::Slots,
    leases::HeldLease,
    row::{Direct, DirectState, EndedRow, OwnedRow, Row, RowTask, Run},
    run_order::RunOrder,
    shared::RelayShared,
};
use crate::{
    clock::now,
    handler::Dispatch,
    row::Transition,
    store::delivery::Table,
    tuning::{BUSY_MARK_DELAY, MARK_DELAY, MAX_DIRECT_WAIT},
};
use leased::LeasedCalls;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::pending,
    sync::{Arc, OnceLock},
    time::Instant,
};
use tokio::{sync::watch, time::sleep_until};

/// The direct calls of a relay, and the rows that wait for them.
pub(super) struct DirectCalls {
    shared: Arc<RelayShared>,
    /// The slots of the deliveries, and each handler's group among them.
    slots: Arc<Slots>,
    group_of_handler: BTreeMap<usize, usize>,
    runs: BTreeMap<u64, HeldRun>,
    /// The runs whose state has changed, so that calls may be able to start.
    changed: BTreeSet<u64>,
    /// The runs with rows for a batch handler, which waits until `batches_at` for more rows.
    collected: BTreeSet<u64>,
    batches_at: Option<Instant>,
    /// The number of held rows whose ordinary handlers haven't ended.
    unended: usize,
    /// When rows of these runs stop waiting for their calls.
    deadlines: BTreeSet<(Instant, u64)>,
    leased: LeasedCalls,
}

/// A run with direct calls.
struct HeldRun {
    /// The rows that haven't got their marks yet. Their numbers are consecutive.
    rows: VecDeque<HeldRow>,
    chains: BTreeMap<usize, Chain>,
    /// The number of the first row for which the ordinary handlers haven't succeeded.
    passed: u64,
}

struct HeldRow {
    number: u64,
    /// The result of the ordinary handlers, once they have ended.
    ended: Option<EndedRow>,
    goes_at: Arc<OnceLock<Instant>>,
    calls: Vec<Arc<Row>>,
    /// The guards that extend the leases of the calls that have a task.
    leases: Vec<(usize, HeldLease)>,
}

/// The direct calls of one handler for a run.
#[derive(Default)]
struct Chain {
    /// The calls that have no task yet. Dropping one ends it as not called.
    waiting: Run,
    last_started: Option<Arc<Row>>,
    /// The order of the deliveries' marks, from the first call that has got a delivery.
    deliveries: Option<Arc<RunOrder>>,
}

impl DirectCalls {
    pub(super) fn new(shared: Arc<RelayShared>, slots: Arc<Slots>) -> Self {
        let routes = shared.router.routes_in(Table::Deliveries);
        let groups = shared.router.groups(Table::Deliveries).0.into_iter().enumerate();
        Self {
            group_of_handler: groups.map(|(route, group)| (routes.readers(route)[0], group)).collect(),
            leased: LeasedCalls::new(shared.clone()),
            shared,
            slots,
            runs: BTreeMap::new(),
            changed: BTreeSet::new(),
            collected: BTreeSet::new(),
            batches_at: None,
            unended: 0,
            deadlines: BTreeSet::new(),
        }
    }

    /// Whether a call is running that has let its row go.
    pub(super) fn is_running(&self) -> bool {
        self.leased.is_running()
    }

    /// Whether the result of a call can't be marked yet, because the id of its delivery is unknown.
    pub(super) fn has_unmarked(&self) -> bool {
        !self.leased.is_empty()
    }

    /// Creates the direct calls of a run. From now on, its rows end through [`end_ordinary`](Self::end_ordinary).
    pub(super) fn hold(&mut self, run: &Run) {
        let id = run[0].row.run;
        let mut held =
            HeldRun { rows: VecDeque::with_capacity(run.len()), chains: BTreeMap::new(), passed: id };
        for event in run {
            let goes_at = Arc::default();
            let mut calls = Vec::with_capacity(event.row.task.direct_handlers.len());
            for handler in &event.row.task.direct_handlers {
                let call = self.new_call(event, *handler, &goes_at);
                calls.push(call.row.clone());
                held.chains.entry(*handler).or_default().waiting.push_back(call);
            }
            held.rows.push_back(HeldRow {
                number: event.row.number,
                ended: None,
                goes_at,
                calls,
                leases: Vec::new(),
            });
        }
        self.unended += run.len();
        self.changed.insert(id);
        self.runs.insert(id, held);
    }

    fn new_call(&self, event: &OwnedRow, handler: usize, goes_at: &Arc<OnceLock<Instant>>) -> OwnedRow {
        let (row, entry) = (&*event.row, self.shared.router.entry(handler));
        // Only the store may delete an event, because it knows whether that has to be archived first.
        let completes_row =
            row.task.hand_over.len() == 1 && !self.shared.config.retention.deletes_immediately();
        let task = RowTask {
            claimed: row.task.claimed.clone(),
            token: row.task.token,
            handlers: vec![handler],
            delivery_of: Some(entry.id.to_string()),
            hand_over: Vec::new(),
            direct_handlers: Vec::new(),
            direct: Some(Direct { goes_at: goes_at.clone(), completes_row }),
        };
        let batching = batching(&self.shared, &task);
        let call = Row {
            task,
            order: row.order.clone(),
            group: Some(self.group_of_handler[&handler]),
            lease_ends: watch::Sender::new(*row.lease_ends.borrow()),
            results: Mutex::default(),
            ..*row
        };
        OwnedRow {
            row: Arc::new(call),
            slots: self.slots.clone(),
            to_loop: event.to_loop.clone(),
            begin_by: event.begin_by,
            lease: None,
            batching,
            roles: Vec::new(),
            transition: None,
        }
    }

    pub(super) fn holds(&self, row: &Row) -> bool {
        self.runs.contains_key(&row.run)
    }

    /// Records the result of a held row's ordinary handlers. Adds the rows that can be marked now to `ended`.
    pub(super) fn end_ordinary(&mut self, row: EndedRow, ended: &mut Vec<EndedRow>) {
        let (id, number) = (row.row.run, row.row.number);
        let Some(run) = self.runs.get_mut(&id) else { return };
        if row.transition == Transition::Dispatched {
            run.passed = number + 1;
            self.changed.insert(id);
        } else {
            for chain in run.chains.values_mut() {
                chain.waiting.retain(|call| call.row.number < number);
            }
        }
        let goes_at = now() + MAX_DIRECT_WAIT;
        let index = index_of(&run.rows, number);
        let held = &mut run.rows[index];
        held.goes_at.get_or_init(|| goes_at);
        held.ended = Some(row);
        if !held.may_go() {
            self.deadlines.insert((goes_at, id));
        }
        self.unended -= 1;
        self.release(id, ended);
    }

    /// Continues after a direct call has ended.
    pub(super) fn end_call(&mut self, call: &Row, ended: &mut Vec<EndedRow>) {
        self.leased.end(call.number, call.task.handlers[0], ended);
        if let Some(run) = self.runs.get(&call.run) {
            if !run.chains[&call.task.handlers[0]].waiting.is_empty() {
                self.changed.insert(call.run);
            }
            self.release(call.run, ended);
        }
    }

    /// Returns the last row of a run if it *lingers*: it waits only for calls that need no slot, such as publishes.
    pub(super) fn lingering_row(&self, run: u64) -> Option<&Row> {
        let HeldRow { ended, calls, .. } = self.runs.get(&run)?.rows.back()?;
        let needs_nothing = |call: &Arc<Row>| {
            let entry = self.shared.router.entry(call.task.handlers[0]);
            (!entry.takes_slot && entry.running.is_none()) || call.results().has_ended
        };
        ended.as_ref().map(|ended| &*ended.row).filter(|_| calls.iter().all(needs_nothing))
    }

    /// Continues after the mark of a row with leased deliveries was written or given up.
    pub(super) fn end_mark(&mut self, number: u64) {
        self.leased.look_up(number);
    }

    /// Returns the calls that can start now. Each list has one handler and one ordering key.
    pub(super) fn take_calls(&mut self) -> Vec<Run> {
        let is_batch_due = self.unended == 0 || self.batches_at.is_some_and(|at| at <= now());
        if is_batch_due {
            self.changed.append(&mut self.collected);
            self.batches_at = None;
        }
        let mut started = Vec::new();
        for id in std::mem::take(&mut self.changed) {
            let Some(HeldRun { rows, chains, passed }) = self.runs.get_mut(&id) else { continue };
            for (handler, chain) in chains {
                // A batch also waits for the ordinary handlers of its own rows, so that its transaction can mark them.
                let takes_batches = self.shared.router.entry(*handler).batch_size.is_some();
                let count = chain.startable(*passed + u64::from(!takes_batches));
                if count > 0 && takes_batches && !is_batch_due {
                    self.collected.insert(id);
                    self.batches_at.get_or_insert_with(|| now() + MARK_DELAY);
                } else if count > 0 {
                    let calls: Run = chain.waiting.drain(..count).collect();
                    for OwnedRow { row, .. } in &calls {
                        let index = index_of(rows, row.number);
                        rows[index].leases.push((*handler, row.hold_lease(&self.shared)));
                    }
                    chain.last_started = calls.back().map(|call| call.row.clone());
                    started.push(calls);
                }
            }
        }
        started
    }

    /// Waits for a deadline or for the ids of deliveries. Adds the rows that can be marked then to `ended`. Cancel safe.
    pub(super) async fn wait(&mut self, ended: &mut Vec<EndedRow>) {
        while self.deadlines.first().is_some_and(|(_, run)| !self.runs.contains_key(run)) {
            self.deadlines.pop_first();
        }
        let next = self.deadlines.first().map(|(at, _)| *at).into_iter().chain(self.batches_at).min();
        let deadline = async {
            match next {
                Some(at) => sleep_until(at.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.leased.wait(ended) => {}
            () = deadline => {}
        }
        for (_, id) in Vec::from_iter(self.deadlines.extract_if(..=(now(), u64::MAX), |_| true)) {
            self.release(id, ended);
            // No message announces that a commit has failed, and that its events are called one by one.
            if self.runs.get(&id).is_some_and(|run| run.rows[0].is_late()) {
                self.deadlines.insert((now() + BUSY_MARK_DELAY, id));
            }
        }
    }

    /// Ends all calls after their tasks were aborted, including the calls that block their threads.
    pub(super) fn interrupt(&mut self, ended: &mut Vec<EndedRow>) {
        self.leased.interrupt(ended);
        for id in Vec::from_iter(self.runs.keys().copied()) {
            for call in self.runs[&id].rows.iter().flat_map(|held| &held.calls) {
                call.results().has_ended = true;
            }
            self.release(id, ended);
        }
    }

    /// Ends the rows of a run that needn't wait any longer: its first rows, and the last ones if they weren't started.
    fn release(&mut self, id: u64, ended: &mut Vec<EndedRow>) {
        let Some(HeldRun { rows, chains, .. }) = self.runs.get_mut(&id) else { return };
        while let Some(held) = rows.pop_front_if(|held| held.may_go()) {
            ended.extend(held.go(chains, &mut self.leased, &self.shared));
        }
        while let Some(held) = rows.pop_back_if(|held| held.is_unstarted()) {
            ended.extend(held.ended);
        }
        if rows.is_empty() {
            self.runs.remove(&id);
        }
    }
}

fn index_of(rows: &VecDeque<HeldRow>, number: u64) -> usize {
    rows.partition_point(|held| held.number < number)
}

impl Chain {
    /// Returns how many of the waiting calls can start. They are those for rows before `end`, if all earlier calls have succeeded.
    fn startable(&mut self, end: u64) -> usize {
        match self.last_started.as_ref().map(|call| call.results().direct_state()) {
            None | Some(DirectState::Succeeded) => self.waiting.partition_point(|call| call.row.number < end),
            Some(DirectState::Waiting | DirectState::Running) => 0,
            Some(DirectState::Failed | DirectState::NotCalled) => {
                self.waiting.clear();
                0
            }
        }
    }
}

impl HeldRow {
    fn is_late(&self) -> bool {
        self.goes_at.get().is_some_and(|at| *at <= now())
    }

    fn may_go(&self) -> bool {
        let lets_go = |call: &Arc<Row>| {
            let results = call.results();
            results.has_ended
                || (self.is_late() && !results.dispatch.as_ref().is_some_and(Dispatch::is_committing))
        };
        self.ended.is_some() && self.calls.iter().all(lets_go)
    }

    fn is_unstarted(&self) -> bool {
        self.leases.is_empty() && self.ended.as_ref().is_some_and(|ended| !ended.transition.has_result())
    }

    /// Ends the row, and decides for each of its calls whether the handler gets a delivery.
    fn go(
        mut self,
        chains: &mut BTreeMap<usize, Chain>,
        leased: &mut LeasedCalls,
        shared: &RelayShared,
    ) -> Option<EndedRow> {
        let mut ended = self.ended?;
        for call in self.calls {
            let handler = call.task.handlers[0];
            let (chain, id) = (chains.entry(handler).or_default(), &shared.router.entry(handler).id);
            let state = call.results().let_go();
            if matches!(state, DirectState::Waiting | DirectState::Running) {
                shared.gates.get(handler).pace.record_slow_call(id);
            }
            if state != DirectState::Succeeded {
                chain.waiting.clear();
            }
            ended.direct.dispatch = ended.direct.dispatch.take().or(call.results().dispatch.clone());
            match state {
                DirectState::Waiting | DirectState::NotCalled => {}
                // A crash can repeat a stored delivery. The later events then need theirs, or the handler would end on an old one.
                DirectState::Succeeded if chain.deliveries.is_none() => {
                    ended.direct.succeeded.push(id.clone());
                }
                DirectState::Succeeded | DirectState::Running | DirectState::Failed => {
                    ended.direct.leased.push(id.to_string());
                    let lease = self.leases.extract_if(.., |(of, _)| *of == handler).next();
                    leased.add(
                        call,
                        chain.deliveries.get_or_insert_default().clone(),
                        lease.map(|(_, lease)| lease),
                    );
                }
            }
        }
        Some(ended)
    }
}
