//! Claimed rows whose handlers run or wait for a slot.

use super::{
    batches,
    context::RelayContext,
    row_run::{KeyPosition, RowRun},
    run_order::Place,
};
use crate::{
    handler::ActiveLease,
    router::{Dispatch, Reports, StartLimit, Wait},
    row::{
        ClaimedRow, ErrorClass, Failure, HandlerReport, Isolation, LeaseToken, Recovery, Transition,
        isolation,
    },
    store::{OutboxStore, delivery::Table},
    tuning::{FEW_ROWS, LAST_COURTESY, MAX_PUBLISHING, ROW_PAUSE, TENANT_PATIENCE},
};
use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Semaphore, watch},
    task::{Id, JoinSet},
    time::{sleep, timeout},
};

/// A claimed row. A delivery has the name and the key of its event here.
pub(crate) struct Task {
    pub(crate) row: Arc<ClaimedRow>,
    pub(crate) token: LeaseToken,
    /// The place of its stored event in the routes of its table.
    pub(crate) route: Option<usize>,
    /// The handler of a delivery.
    pub(crate) handler: Option<String>,
    /// The handlers that get deliveries when it is marked.
    pub(crate) hand_over: Vec<String>,
    pub(crate) place: Option<Place>,
}

/// A row whose handlers have ended, or that wasn't started.
pub(crate) struct Finished {
    pub(crate) task: Task,
    pub(crate) transition: Transition,
    /// The handlers that it waits for.
    pub(crate) awaited: Vec<String>,
}

struct Tracked {
    task: Task,
    /// The stored ordering key.
    key: Option<String>,
    reports: Reports,
    claimed_at: Instant,
}

/// Events that share a part of the slots and rows; see `Router::groups`.
pub(super) struct Group {
    /// Its claimed rows. All rows of an ordering key count as one: they run one after the other, and mustn't keep the relay from
    /// claiming other keys.
    rows: usize,
    /// Those of them that had been in a call without a slot for a while, at the last count.
    slow: usize,
    pub(super) max_running: usize,
    slots: Arc<Semaphore>,
}

impl Group {
    /// The rows that take room from the next claim.
    pub(super) fn rows(&self) -> usize {
        self.rows.saturating_sub(self.slow)
    }
}

/// The rows that a relay has claimed from one table, one task each. The number of running rows is limited.
pub(crate) struct InFlight<S> {
    context: Arc<RelayContext<S>>,
    table: Table,
    tasks: JoinSet<Transition>,
    tracked: HashMap<Id, Tracked>,
    groups: Vec<Group>,
    /// The group of each route.
    group_of: Vec<usize>,
    /// Rows of each ordering key, and the group that they count for.
    by_key: HashMap<String, (usize, usize)>,
    bytes: u64,
    /// The last pause ended without a finished row, so the next one is awaited.
    has_paused: bool,
    slots: Arc<Semaphore>,
    stop: Arc<Semaphore>,
}

impl<S: OutboxStore> InFlight<S> {
    pub(crate) fn new(context: Arc<RelayContext<S>>, table: Table) -> Self {
        let (router, concurrency) = (context.router_of(table), context.config.concurrency);
        let group_of = router.groups();
        let count = group_of.last().map_or(0, |last| last + 1);
        let group = |group| {
            let max_running = router.max_running(group_of.partition_point(|other| *other < group));
            // Rows that wait for `max_running` take no slot from others.
            let slots = Arc::new(Semaphore::new(share(concurrency, count).min(max_running)));
            Group { rows: 0, slow: 0, max_running, slots }
        };
        Self {
            groups: (0..count).map(group).collect(),
            group_of,
            context,
            table,
            tasks: JoinSet::new(),
            tracked: HashMap::new(),
            by_key: HashMap::new(),
            bytes: 0,
            has_paused: false,
            slots: Arc::new(Semaphore::new(concurrency)),
            stop: Arc::new(Semaphore::new(0)),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tracked.is_empty()
    }

    pub(super) fn groups(&self) -> &[Group] {
        &self.groups
    }

    pub(super) fn group_of(&self, route: usize) -> usize {
        self.group_of[route]
    }

    /// The payload bytes of all rows.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn track(&mut self, id: Id, tracked: Tracked) {
        self.bytes += tracked.task.row.envelope.payload.len() as u64;
        if let Some(group) = tracked.task.route.map(|route| self.group_of[route]) {
            match &tracked.key {
                Some(key) => {
                    let (group, rows) = self.by_key.entry(key.clone()).or_insert((group, 0));
                    *rows += 1;
                    self.groups[*group].rows += usize::from(*rows == 1);
                }
                None => self.groups[group].rows += 1,
            }
        }
        self.tracked.insert(id, tracked);
    }

    fn untrack(&mut self, id: Id) -> Option<Tracked> {
        let tracked = self.tracked.remove(&id)?;
        self.bytes -= tracked.task.row.envelope.payload.len() as u64;
        match (tracked.task.route, &tracked.key) {
            (Some(_), Some(key)) => {
                if let Some((group, rows)) = self.by_key.get_mut(key) {
                    *rows -= 1;
                    if *rows == 0 {
                        self.groups[*group].rows -= 1;
                        self.by_key.remove(key);
                    }
                }
            }
            (Some(route), None) => self.groups[self.group_of[route]].rows -= 1,
            (None, _) => {}
        }
        Some(tracked)
    }

    /// Counts the slow calls of handlers without slots, so that they keep no other rows from being claimed.
    pub(super) fn count_slow_calls(&mut self) {
        let (router, now) = (self.context.router_of(self.table), crate::clock::now());
        let slow = self.tracked.values().filter_map(|Tracked { task, reports, claimed_at, .. }| {
            let is_slow =
                now.saturating_duration_since(*claimed_at) >= TENANT_PATIENCE && reports.is_calling();
            task.route.filter(|route| is_slow && router.has_calls_without_slot(*route))
        });
        self.groups.iter_mut().for_each(|group| group.slow = 0);
        for route in slow.take(MAX_PUBLISHING * self.context.config.batch_size as usize) {
            self.groups[self.group_of[route]].slow += 1;
        }
    }

    /// What can be claimed of rows that were running in a crash.
    pub(crate) fn recovery(&self) -> Recovery {
        let config = &self.context.config;
        let suspects = self.tracked.values().filter(|tracked| tracked.task.row.crashes > 0);
        let is_isolated = |tracked: &Tracked| {
            isolation(tracked.task.row.crashes, config.max_crashes)
                .is_some_and(|level| level >= Isolation::Single)
        };
        let single = !suspects.clone().any(is_isolated);
        let slots = config.concurrency.saturating_sub(suspects.count());
        Recovery::Beside { slots: u32::try_from(slots).unwrap_or(u32::MAX), single }
    }

    /// Whether no handler runs, and not too many rows wait for a message broker.
    pub(crate) fn is_idle_except_publishing(&self) -> bool {
        self.slots.available_permits() == self.context.config.concurrency
            && self.tracked.len() <= MAX_PUBLISHING * self.context.config.batch_size as usize
    }

    /// Queues the rows of a claim. `lease_ends` counts from before it was sent.
    pub(crate) fn start(&mut self, rows: Vec<(Task, KeyPosition)>, lease_ends: Instant) {
        let limit = StartLimit { stop: self.stop.clone(), longest: self.context.config.lease / 2 };
        let claimed_at = crate::clock::now();
        let (mut runs, mut all_tracked) = (Vec::with_capacity(rows.len()), Vec::with_capacity(rows.len()));
        for (task, position) in rows {
            let (renewed, lease_ends) = watch::channel(lease_ends);
            let handler_timeout = self.context.config.handler_timeout;
            let lease = ActiveLease { token: task.token, lease_ends, handler_timeout };
            let (key, reports) = (position.key.clone(), Reports::default());
            let of_group = task.route.map(|route| self.groups[self.group_of[route]].slots.clone());
            runs.push(RowRun {
                context: self.context.clone(),
                table: self.table,
                dispatch: Dispatch {
                    route: task.route,
                    row: task.row.clone(),
                    lease,
                    reports: reports.clone(),
                },
                renewed,
                slots: of_group.into_iter().chain([self.slots.clone()]).collect(),
                limit: limit.clone(),
                place: task.place.clone(),
                position,
            });
            all_tracked.push(Tracked { task, key, reports, claimed_at });
        }
        let batches = batches::form(&mut runs);
        for ((run, batch), tracked) in runs.into_iter().zip(batches).zip(all_tracked) {
            let task = match batch {
                Some(batch) => self.tasks.spawn(batch.run(run)),
                None => self.tasks.spawn(run.run()),
            };
            self.track(task.id(), tracked);
        }
    }

    /// Returns the next row that ended; pending while there is none. Cancel safe.
    pub(crate) async fn next(&mut self) -> Finished {
        loop {
            let ended = match self.tasks.try_join_next_with_id() {
                None if self.tasks.is_empty() => std::future::pending().await,
                None if self.tracked.len() > FEW_ROWS && !self.has_paused => {
                    sleep(ROW_PAUSE).await;
                    self.has_paused = true;
                    continue;
                }
                None => self.tasks.join_next_with_id().await,
                ended => ended,
            };
            self.has_paused = false;
            let (id, result) = match ended {
                Some(Ok((id, transition))) => (id, Ok(transition)),
                Some(Err(error)) => (error.id(), Err(panicked())),
                None => continue,
            };
            if let Some(tracked) = self.untrack(id) {
                return self.finished(tracked, result);
            }
        }
    }

    /// Starts no further rows; those that wait are released.
    pub(crate) fn close(&self) {
        self.slots.close();
        self.stop.close();
    }

    /// Aborts the running handlers. Reports of handlers that had ended before are kept.
    pub(crate) async fn interrupt(&mut self) -> Vec<Finished> {
        self.tasks.abort_all();
        let mut ended = Vec::new();
        let all_gone = async {
            while let Some(gone) = self.tasks.join_next_with_id().await {
                // A task that ended before the abort has a result.
                ended.extend(gone.ok());
            }
        };
        // A handler that blocks its thread can't be aborted; it is left behind.
        drop(timeout(LAST_COURTESY, all_gone).await);
        let mut finished = Vec::new();
        for (id, transition) in ended {
            let tracked = self.untrack(id);
            finished.extend(tracked.map(|tracked| self.finished(tracked, Ok(transition))));
        }
        let mut left: Vec<_> = self.tracked.keys().copied().collect();
        left.sort_by_key(|id| self.tracked[id].task.row.id);
        for id in left {
            let Some(tracked) = self.untrack(id) else { continue };
            let failure = if tracked.reports.is_calling() { interruption() } else { Wait::Slot.failure() };
            finished.push(self.finished(tracked, Err(failure)));
        }
        finished
    }

    /// Decides here what the task couldn't decide because it ended early.
    fn finished(&self, tracked: Tracked, result: Result<Transition, Failure>) -> Finished {
        let Tracked { task, reports, .. } = tracked;
        let transition = result.unwrap_or_else(|failure| {
            reports.push(HandlerReport { handler: None, result: Err(failure) });
            self.context.decide(&task.row, &reports.take())
        });
        Finished { task, transition, awaited: reports.take_awaited() }
    }
}

fn panicked() -> Failure {
    Failure::new(ErrorClass::Panic, "the task of the row ended without a report")
}

/// The message isn't the reason for an interruption, so it needn't wait.
fn interruption() -> Failure {
    let failure = Failure::new(ErrorClass::Interrupted, "the relay stopped before the handler ended");
    Failure { retry_after: Some(Duration::ZERO), ..failure }
}

/// The most that one group holds of `all`. Others always find room.
pub(super) fn share(all: usize, groups: usize) -> usize {
    if groups > 1 { (all * 3 / 4).max(1) } else { all }
}
