//! Replaces the polls of an idle relay with one read-only check of both tables.
//!
//! A poll takes up to three requests for each table: two claims and a recovery. A timer whose last poll has left nothing sends
//! the [check](OutboxStore::may_have_due_rows) first. If that finds no row, it also stands for the other polls that are due soon.
//! The timers keep their intervals, so no row waits longer for it.
//!
//! Each poll is still sent every [`MAX_POLL_GAP`], to find out whether it works. After a check without rows, a relay with
//! [many routes](MANY_ROUTES) sends it for only one of them.

use super::{health::HealthStatus, peers::Peers, shared::RelayShared};
use crate::{
    store::{STORE_TIMEOUT, StoreErrorKind, delivery::Table, with_time_limit},
    tuning::{CONTROL_INTERVAL, MANY_ROUTES, MAX_POLL_GAP, SLOW_CHECK},
};
use tokio::time::Instant;

const OPERATION: &str = "check for due rows";

/// A part of a poll that has a timer of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Poll {
    Claim(Table),
    Recovery,
}

impl Poll {
    fn index(self) -> usize {
        if let Self::Claim(table) = self { table as usize } else { Table::ALL.len() }
    }
}

/// Decides when a check may replace a poll, and sends it.
#[derive(Debug, Default)]
pub(super) struct IdleCheck {
    /// When each [`Poll`] was last sent.
    last_polls: [Option<Instant>; 3],
    /// When a check has failed or reported rows, unless a claim has found rows since.
    suspended_at: Option<Instant>,
    /// When a check has last taken longer than [`SLOW_CHECK`].
    slow_at: Option<Instant>,
}

impl IdleCheck {
    /// Whether a check may replace this poll. A check passes on a server that can't be written, so it never clears a failure, and
    /// each poll is still sent every [`MAX_POLL_GAP`].
    pub(super) fn may_replace(&self, poll: Poll, shared: &RelayShared) -> bool {
        let interval = shared.config.poll_max.max(CONTROL_INTERVAL);
        self.last_polls[poll.index()].is_some_and(|at| at.elapsed().saturating_add(interval) < MAX_POLL_GAP)
            && self.is_useful(shared)
    }

    /// Whether a check is cheaper than the lookups that it can spare a poll which is sent anyway.
    pub(super) fn may_narrow(&self, peers: &Peers) -> bool {
        let plan = peers.plan();
        let routes: usize = Table::ALL.into_iter().map(|table| plan.open(table).len()).sum();
        routes > MANY_ROUTES && self.is_useful(peers.shared())
    }

    fn is_useful(&self, shared: &RelayShared) -> bool {
        self.suspended_at.max(self.slow_at).is_none_or(|at| at.elapsed() >= MAX_POLL_GAP)
            && !matches!(shared.health.status(), HealthStatus::Failing { .. })
    }

    /// Returns whether no claim or recovery could find a row. Otherwise checks are suspended, because rows that no claim takes
    /// would make each of them a wasted request.
    pub(super) async fn finds_nothing(&mut self, peers: &Peers) -> bool {
        let shared = peers.shared();
        if !peers.refresh_control().await {
            return false;
        }
        let plan = peers.plan();
        let routes = Table::ALL.map(|table| {
            shared.router.routes_in(table).names_of(shared.gates.claimable(
                &shared.router,
                table,
                plan.open(table),
            ))
        });
        let began = Instant::now();
        let result = with_time_limit(STORE_TIMEOUT, shared.store.may_have_due_rows(&routes.concat())).await;
        let is_slow = began.elapsed() > SLOW_CHECK;
        if is_slow {
            self.slow_at = Some(Instant::now());
        }
        match result {
            Ok(false) => return true,
            Ok(true) => {}
            // The poll that follows reports an outage, unless it gets a working connection. A slow failure has delayed events
            // either way.
            Err(error) if error.kind() == StoreErrorKind::Unavailable && !is_slow => {}
            failed => drop(shared.record(OPERATION, failed)),
        }
        self.suspended_at = Some(Instant::now());
        false
    }

    /// Records that a poll is sent.
    pub(super) fn begin_poll(&mut self, poll: Poll) {
        self.last_polls[poll.index()] = Some(Instant::now());
    }

    /// Records that a claim from the outbox has succeeded, which makes up for a failed check.
    pub(super) fn clear_failure(shared: &RelayShared) {
        shared.health.clear_failure(OPERATION);
    }

    /// Records that a claim has found rows, and resumes the checks if the last one was right. A claim that a commit or a mark has
    /// asked for shows that only directly after the check.
    pub(super) fn record_rows(&mut self, is_announced: bool, began: Instant, shared: &RelayShared) {
        self.suspended_at.take_if(|at| !is_announced || began < *at + shared.config.poll_min);
    }
}
