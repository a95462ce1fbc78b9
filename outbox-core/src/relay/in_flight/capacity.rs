//! Decides how many rows of a table a relay holds, and so how many it claims.
//!
//! Usually that is one batch. During a backlog, each group of events holds what its handlers finish in [`PREFETCH_TIME`], so that
//! claims, calls and marks overlap. The next claim is due when half of the rows have ended.

use crate::{
    relay::gate::share,
    tuning::{MAX_CLAIM_GROWTH, PREFETCH_TIME},
};
use std::time::{Duration, Instant};

/// The number of additional rows that a relay can claim, in total and per event type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::relay) struct Capacity {
    pub(in crate::relay) rows: usize,
    pub(in crate::relay) rows_per_event: usize,
    /// Whether at least half of the capacity is free, which justifies another claim.
    pub(in crate::relay) is_worth_a_claim: bool,
}

/// The number of finished rows, in both tables, whose marks aren't written yet.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::relay) struct Unmarked {
    /// The number of marks whose write hasn't begun.
    pub(in crate::relay) waiting: usize,
    /// The number of all unwritten marks, except those that wait for a locked row.
    pub(in crate::relay) all: usize,
}

/// The concurrency limits of a group of event types, derived from the settings of its handlers.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupLimits {
    pub(super) max_running: usize,
    /// How many rows the group's handlers can work on concurrently, in batches or without slots. It is 0 if each row
    /// needs a slot.
    pub(super) parallel_rows: usize,
    /// Whether these rows are in direct calls of a batch handler.
    pub(super) has_direct_batches: bool,
}

/// The load of one group, the unit that gets a share of the relay's slots and claims. A group is an event type of the
/// outbox, or all deliveries of a handler.
#[derive(Debug)]
struct Group {
    limits: GroupLimits,
    /// The number of runs in flight. Runs are counted so that one key with many rows doesn't keep the relay from
    /// claiming other keys.
    runs: usize,
    /// The number of runs that were in a slow call without a slot at the last recount. They use no capacity.
    slow_runs: usize,
    /// The number of runs that only wait for direct calls without slots.
    lingering: usize,
    /// The number of rows in flight, except those that had been held for a second or more at the last recount.
    new_rows: usize,
    /// Whether the group has been saturated, and so skipped by claims, since it last had no rows in flight.
    was_saturated: bool,
    /// Whether its rows are claimed only to test an open circuit. It then holds one batch, because only a few of the rows in flight
    /// can be probes, and healthy events among the others would be passed over.
    is_probed: bool,
    throughput: GroupThroughput,
}

/// The recent throughput of a group's handlers.
#[derive(Debug, Default)]
struct GroupThroughput {
    ended: usize,
    /// The time during which the group had rows in flight. Waits for claims don't count, or network latency would keep
    /// claims small.
    busy: Duration,
    busy_since: Option<Instant>,
    /// The number of rows that the group should hold at this throughput.
    rows: usize,
}

impl GroupThroughput {
    fn update(&mut self, now: Instant, parallel_rows: usize) {
        if let Some(since) = &mut self.busy_since {
            self.busy += now.saturating_duration_since(std::mem::replace(since, now));
        }
        let in_time = self.ended as u128 * PREFETCH_TIME.as_micros() / self.busy.as_micros().max(1);
        let in_time = usize::try_from(in_time).unwrap_or(usize::MAX);
        self.rows = in_time.max(parallel_rows).min(self.ended.saturating_mul(MAX_CLAIM_GROWTH));
    }
}

impl Group {
    /// The number of rows that the group should hold. The first claim of a backlog fills only one batch, so further claims follow
    /// without waiting for that call.
    fn wanted_rows(&self) -> usize {
        let claimed = if self.limits.has_direct_batches { self.new_rows } else { 0 };
        self.throughput.rows.max(self.limits.parallel_rows.min(claimed * MAX_CLAIM_GROWTH))
    }

    /// The lingering runs that use no capacity. A group with `parallel_rows` has room for them already.
    fn exempt_runs(&self) -> usize {
        if self.limits.parallel_rows == 0 { self.lingering } else { 0 }
    }

    fn counted_runs(&self) -> usize {
        self.runs.saturating_sub(self.slow_runs + self.exempt_runs())
    }

    fn counted_rows(&self) -> usize {
        self.new_rows.saturating_sub(self.exempt_runs()).max(self.counted_runs())
    }
}

/// The load of all groups of event types in one table, from which the free capacity is computed.
#[derive(Debug)]
pub(in crate::relay) struct Groups {
    all: Vec<Group>,
    batch: usize,
    /// The most batches that the relay may hold. It is one after a failed claim, because a small one is more likely to
    /// succeed.
    pub(in crate::relay) max_batches: usize,
}

impl Groups {
    pub(super) fn new(limits: impl Iterator<Item = GroupLimits>, batch: usize) -> Self {
        let group = |limits| Group {
            limits,
            runs: 0,
            slow_runs: 0,
            lingering: 0,
            new_rows: 0,
            was_saturated: false,
            is_probed: false,
            throughput: GroupThroughput::default(),
        };
        Self { all: limits.map(group).collect(), batch, max_batches: 1 }
    }

    /// Halves the weight of the throughput measured so far. Called for each claim that has found rows, and for each
    /// claim of an idle relay.
    pub(in crate::relay) fn decay_throughput(&mut self) {
        for Group { throughput, .. } in &mut self.all {
            throughput.ended /= 2;
            throughput.busy /= 2;
            throughput.rows = throughput.rows.min(throughput.ended.saturating_mul(MAX_CLAIM_GROWTH));
        }
    }

    pub(super) fn set_probed(&mut self, group: usize, is_probed: bool) {
        self.all[group].is_probed = is_probed;
    }

    pub(super) fn add_run(&mut self, group: usize, rows: usize, now: Instant) {
        self.all[group].runs += 1;
        self.all[group].new_rows += rows;
        self.all[group].throughput.busy_since.get_or_insert(now);
        self.all[group].was_saturated |= self.is_saturated(group);
    }

    pub(super) fn add_lingering(&mut self, group: usize) {
        self.all[group].lingering += 1;
    }

    pub(super) fn end_row(&mut self, group: usize, end: RowEnd, now: Instant) {
        let group = &mut self.all[group];
        group.runs -= usize::from(end.ends_run);
        group.lingering -= usize::from(end.has_lingered);
        group.new_rows -= usize::from(end.is_new);
        group.throughput.ended += usize::from(end.has_result);
        group.throughput.update(now, group.limits.parallel_rows);
        if group.runs == 0 {
            group.throughput.busy_since = None;
            group.was_saturated = false;
        }
    }

    /// Replaces the counts that depend on the age of rows. The iterators yield a group index for each new row and each
    /// slow run.
    pub(super) fn recount(
        &mut self,
        new_rows: impl Iterator<Item = usize>,
        slow_runs: impl Iterator<Item = usize>,
        now: Instant,
    ) {
        for group in &mut self.all {
            group.new_rows = 0;
            group.slow_runs = 0;
            group.throughput.update(now, group.limits.parallel_rows);
        }
        new_rows.for_each(|group| self.all[group].new_rows += 1);
        slow_runs.for_each(|group| self.all[group].slow_runs += 1);
    }

    /// The most rows that these groups may hold together.
    fn max_rows<'a>(&self, groups: impl Iterator<Item = &'a Group>) -> usize {
        let wanted: usize = groups.filter(|group| !group.is_probed).map(Group::wanted_rows).sum();
        wanted.clamp(self.batch, self.batch * self.max_batches)
    }

    /// Whether claims skip a group because it holds too many rows. The only group of a table is never skipped.
    pub(super) fn is_saturated(&self, group: usize) -> bool {
        let group = &self.all[group];
        let capacity = self.max_rows([group].into_iter());
        let (held, enough) = if capacity > self.batch {
            (group.counted_rows(), capacity)
        } else {
            (group.counted_runs(), group.limits.max_running.saturating_mul(8).min(self.batch))
        };
        self.all.len() > 1 && held * 2 > enough
    }

    pub(in crate::relay) fn is_any_saturated(&self) -> bool {
        (0..self.all.len()).any(|group| self.is_saturated(group))
    }

    pub(in crate::relay) fn free_capacity(&self, unmarked: Unmarked) -> Capacity {
        let open =
            (0..self.all.len()).filter(|group| !self.is_saturated(*group)).map(|group| &self.all[group]);
        let capacity = self.max_rows(open.clone());
        let is_large = capacity > self.batch;
        let held = |group: &Group| if is_large { group.counted_rows() } else { group.counted_runs() };
        // A claim has one limit for all event types, so the limit has to suit a slow group with a backlog.
        let free_rows_of = |group: &Group| {
            let is_limited = group.was_saturated || group.is_probed;
            let limit = if is_limited { self.max_rows([group].into_iter()) } else { capacity };
            // Allow at least one row; with `batch_size = 2`, the share rounds down and would leave half of the batch
            // empty.
            share(limit, self.all.len()).saturating_sub(held(group)).max(1)
        };
        let Some(rows_per_event) = open.clone().map(free_rows_of).min() else { return Capacity::default() };
        let free = capacity.saturating_sub(open.map(held).sum());
        if is_large {
            // The keys of a large claim are free again only when their marks are written, so the next claim waits for
            // half of the marks. The marks don't reduce its size, because a smaller claim would cost nearly as much.
            Capacity {
                rows: free,
                rows_per_event,
                is_worth_a_claim: free.saturating_sub(unmarked.all) * 2 >= capacity,
            }
        } else {
            let rows = free.saturating_sub(unmarked.waiting);
            Capacity { rows, rows_per_event, is_worth_a_claim: rows * 2 >= capacity }
        }
    }
}

/// The facts about a finished row that update the load of its group.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact about the row")]
pub(super) struct RowEnd {
    pub(super) ends_run: bool,
    /// Whether the row was still counted in its group's `new_rows`.
    pub(super) is_new: bool,
    /// Whether handlers may have been called for the row. A row that was only released doesn't count towards the
    /// throughput.
    pub(super) has_result: bool,
    pub(super) has_lingered: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::MAX_HELD_BATCHES;
    use std::iter::empty;

    const SINGLE: GroupLimits =
        GroupLimits { max_running: usize::MAX, parallel_rows: 0, has_direct_batches: false };
    const END: RowEnd = RowEnd { ends_run: true, is_new: true, has_result: true, has_lingered: false };

    fn growing(limits: &[GroupLimits]) -> Groups {
        Groups { max_batches: MAX_HELD_BATCHES, ..Groups::new(limits.iter().copied(), 100) }
    }

    fn start(groups: &mut Groups, group: usize, rows: usize, now: Instant) {
        (0..rows).for_each(|_| groups.add_run(group, 1, now));
    }

    /// Fills the first group, finishes its rows after `took`, and returns their number.
    fn cycle(groups: &mut Groups, took: Duration) -> usize {
        let rows = groups.free_capacity(Unmarked::default()).rows_per_event;
        let now = Instant::now();
        groups.decay_throughput();
        start(groups, 0, rows, now);
        (0..rows).for_each(|_| groups.end_row(0, END, now + took));
        rows
    }

    fn sizes(groups: &mut Groups, millis: u64) -> [usize; 4] {
        [(); 4].map(|()| cycle(groups, Duration::from_millis(millis)))
    }

    #[test]
    fn claims_grow_to_what_the_handlers_finish_in_a_moment() {
        assert_eq!(sizes(&mut growing(&[SINGLE]), 1), [100, 1_000, 2_000, 2_000]);
        assert_eq!(sizes(&mut growing(&[SINGLE]), 50)[1], 200);
        assert_eq!(sizes(&mut growing(&[SINGLE]), 200), [100; 4]);
        assert_eq!(sizes(&mut Groups::new([SINGLE].into_iter(), 100), 1), [100; 4], "it may not grow");
    }

    #[test]
    fn slow_handlers_hold_what_they_can_work_on_at_once() {
        let batches = GroupLimits { parallel_rows: 800, ..SINGLE };
        assert_eq!(sizes(&mut growing(&[batches]), 5_000), [100, 800, 800, 800]);
    }

    #[test]
    fn direct_batches_need_no_result_before_the_next_claim() {
        for (has_direct_batches, rows) in [(true, 700), (false, 0)] {
            let mut groups = growing(&[GroupLimits { parallel_rows: 800, has_direct_batches, ..SINGLE }]);
            start(&mut groups, 0, 100, Instant::now());
            assert_eq!(groups.free_capacity(Unmarked::default()).rows, rows);
        }
    }

    #[test]
    fn the_next_claim_is_due_when_half_of_the_rows_are_marked() {
        let mut groups = growing(&[SINGLE]);
        sizes(&mut groups, 1);
        let is_due = |all| groups.free_capacity(Unmarked { waiting: 0, all }).is_worth_a_claim;
        assert!(is_due(1_000) && !is_due(1_001));
    }

    #[test]
    fn a_busy_handler_keeps_claims_small_only_while_they_would_flood_it() {
        let mut groups = growing(&[SINGLE, SINGLE]);
        let now = Instant::now();
        start(&mut groups, 1, 3, now);
        assert!(sizes(&mut groups, 1)[3] > 1_000, "a few slow rows");
        start(&mut groups, 1, 72, now);
        assert!(groups.is_saturated(1) && sizes(&mut groups, 1)[3] > 1_000, "it is left out");
        (0..25).for_each(|_| groups.end_row(1, END, now + Duration::from_secs(1)));
        assert!(!groups.is_saturated(1));
        assert_eq!(groups.free_capacity(Unmarked::default()).rows_per_event, 25);
    }

    #[test]
    fn a_few_keys_that_hang_with_many_rows_leave_room_for_others() {
        let mut groups = growing(&[GroupLimits { parallel_rows: 2_000, ..SINGLE }]);
        let now = Instant::now();
        sizes(&mut groups, 1);
        (0..4).for_each(|_| groups.add_run(0, 500, now));
        assert!(!groups.free_capacity(Unmarked::default()).is_worth_a_claim);
        groups.recount(empty(), empty(), now + Duration::from_secs(1));
        assert!(groups.free_capacity(Unmarked::default()).is_worth_a_claim);
    }
}
