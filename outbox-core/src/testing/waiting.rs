//! Finds the time to which a test relay puts its clock forward when nothing is due.

use super::Inspect;
use crate::{
    clock::{after, wall_time},
    relay::{Gates, PassReport},
    router::{Router, recurring::SCHEDULE_HEADER},
    row::OutboxRow,
    store::delivery::{Table, take_handler},
    store_rules::waits_until,
    tuning::CONTROL_INTERVAL,
};
use chrono::{DateTime, TimeDelta, Utc};
use std::time::Duration;

/// The number of passes without progress after which rows that wait for an unavailable or paused handler count as stuck.
const MAX_WAITING_PASSES: u32 = 20;
/// How long a drain keeps putting the clock forward for stuck rows alone.
const MAX_STUCK_TIME: TimeDelta = TimeDelta::hours(1);
/// How late a drain can deliver other events while it skips to the next probe.
const MAX_PROBE_STEP: Duration = Duration::from_mins(1);
/// The number of waiting rows that are read first. More are read only if none of them is work for the relay.
const FIRST_READ_ROWS: u32 = 4;

type Time = DateTime<Utc>;

/// The passes in which rows have only waited for their handlers. Such rows use no attempts, so they could be retried for ever.
#[derive(Debug, Default)]
pub(super) struct Waits {
    passes: u32,
    since: Option<Time>,
}

/// What a relay waits for.
#[derive(Debug)]
pub(super) struct Upcoming {
    /// The next time at which a pass finds a row.
    pub(super) next: Option<Time>,
    /// Whether anything waits, apart from future occurrences and rows that have been stuck for [`MAX_STUCK_TIME`].
    pub(super) has_work: bool,
    /// The next probe of an open circuit, at most [`MAX_PROBE_STEP`] ahead.
    pub(super) probe: Option<Time>,
    /// When a row was stored that isn't scheduled, and waits only because the clock that stored it was ahead.
    pub(super) stored_ahead: Option<Time>,
}

impl Waits {
    /// Records a pass. Returns whether it has claimed any row that isn't stuck.
    pub(super) fn record(&mut self, report: &PassReport, now: Time) -> bool {
        let finished = report.dispatched + report.dead + report.too_late + report.retried;
        if finished > 0 && !self.is_stuck() {
            *self = Self::default();
        } else if report.waiting > 0 {
            self.passes = self.passes.saturating_add(1);
            self.since.get_or_insert(now);
        }
        report.claimed + report.dead > if self.is_stuck() { report.waiting } else { 0 }
    }

    fn is_stuck(&self) -> bool {
        self.passes >= MAX_WAITING_PASSES
    }

    /// Finds what the relay waits for, after a pass at `now` that had nothing to do. Stuck rows are retried at growing
    /// intervals, so that a long outage takes few passes.
    pub(super) async fn upcoming(
        &mut self,
        store: &impl Inspect,
        router: &Router,
        gates: Option<&Gates>,
        now: Time,
    ) -> Upcoming {
        let stuck_for = self.since.filter(|_| self.is_stuck()).map(|since| now - since);
        let is_stuck = |row: &OutboxRow| stuck_for.is_some() && waits_for_handler(row);
        let is_work = |row: &OutboxRow| !is_stuck(row) && !is_future_occurrence(row, now);
        let mut rows = Vec::new();
        for table in Table::ALL {
            rows.extend(waiting_rows(store, router, table, now, is_work).await);
        }
        let probes = || gates.into_iter().flat_map(Gates::probes);
        // Such a circuit keeps due rows from being claimed.
        let held_for = probes().filter(|(_, wants_rows)| !wants_rows).map(|(wait, _)| wait).min();
        let probe = held_for.map(|wait| after(wall_time(), wait));
        let has_early_retry =
            gates.is_some_and(Gates::has_early_retry) && rows.iter().any(|row| row.last_error.is_some());
        let early_retry = has_early_retry.then(|| after(wall_time(), CONTROL_INTERVAL));
        let has_stuck_rows = probe.is_some() || rows.iter().any(is_stuck);
        if stuck_for.is_some() && !has_stuck_rows {
            *self = Self::default();
        }
        let stuck_for = stuck_for.unwrap_or_default();
        let time =
            |row: &OutboxRow| waits_until(row).max(if is_stuck(row) { now + stuck_for / 2 } else { now });
        let ahead = rows.iter().filter(|row| row.claims == 0 && !is_scheduled(row, now));
        Upcoming {
            next: rows
                .iter()
                .map(time)
                .chain(probe.map(|at| at.max(now + stuck_for / 2)))
                .chain(early_retry)
                .min(),
            has_work: rows.iter().any(is_work) || (has_stuck_rows && stuck_for < MAX_STUCK_TIME),
            probe: probes().map(|(wait, _)| after(wall_time(), wait.min(MAX_PROBE_STEP))).min(),
            stored_ahead: ahead.map(waits_until).min(),
        }
    }
}

/// Reads the rows of a table that wait beyond `now`, at least up to the first one that is work.
async fn waiting_rows(
    store: &impl Inspect,
    router: &Router,
    table: Table,
    now: Time,
    is_work: impl Fn(&OutboxRow) -> bool,
) -> Vec<OutboxRow> {
    let mut limit = FIRST_READ_ROWS;
    loop {
        let rows = store.waiting_rows(table, now, limit).await;
        let mut rows = rows.unwrap_or_else(|error| panic!("the waiting rows cannot be read: {error}"));
        let is_complete = rows.len() < limit as usize;
        if table == Table::Deliveries {
            keep_own_deliveries(&mut rows, router);
        }
        if is_complete || rows.iter().any(&is_work) {
            return rows;
        }
        limit = limit.saturating_mul(4);
    }
}

/// Keeps the deliveries of the router's handlers, and gives them the names of their events.
pub(super) fn keep_own_deliveries(deliveries: &mut Vec<OutboxRow>, router: &Router) {
    deliveries.retain_mut(|row| {
        take_handler(&mut row.envelope).is_some_and(|id| router.subscribers().any(|own| own.id == id))
    });
}

/// Whether an unclaimed row waits for an unavailable or paused handler, judging by its last error. A non-retryable
/// error counts too, because it can come from another handler of the same row.
fn waits_for_handler(row: &OutboxRow) -> bool {
    let class = row.last_error.as_ref().map(|(class, _)| class);
    row.lease.is_none() && class.is_some_and(|class| class.uses_no_attempt() || class.is_final())
}

/// Whether a row is scheduled for a time after `now`.
pub(super) fn is_scheduled(row: &OutboxRow, now: Time) -> bool {
    row.claims == 0 && row.available_at > now.max(row.created_at)
}

pub(super) fn is_future_occurrence(row: &OutboxRow, now: Time) -> bool {
    is_scheduled(row, now) && row.envelope.headers.contains_key(SCHEDULE_HEADER)
}
