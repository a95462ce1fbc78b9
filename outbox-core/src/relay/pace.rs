//! Keeps the calls of handlers within their rates.
//!
//! A call takes its permit from the store just before it starts; without one, its row is released. That alone keeps the rate.
//! To make releases rare, a relay claims only as many rows of a *busy* handler as it has permits. That costs statements for each
//! handler, so all *idle* handlers share one claim, until it finds a row for one of them.

use super::{peers::Plan, shared::Shared};
use crate::{
    event::EventName,
    router::Router,
    row::ClaimedRow,
    store::{
        OutboxStore, PermitRequest, Permits, STORE_TIMEOUT, StoreError, delivery::Table, with_time_limit,
    },
    tuning::{CONTROL_INTERVAL, RATE_IDLE, RATE_SLACK},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

pub(super) const TAKE_PERMITS: &str = "take permits";

async fn ask(shared: &Shared, handler: usize, wanted: u32) -> Result<Permits, StoreError> {
    let entry = shared.router.entry(handler);
    let Some(rate) = entry.rate else { return Ok(Permits::default()) };
    let request = PermitRequest { handler: &entry.id, rate, wanted, now: shared.now };
    with_time_limit(STORE_TIMEOUT, shared.store.take_permits(&request)).await
}

/// Checks that the store has permits, if a handler needs them.
pub(super) async fn check_rates(shared: &Shared) -> Result<(), StoreError> {
    let Some(handler) = shared.router.entries().iter().position(|entry| entry.rate.is_some()) else {
        return Ok(());
    };
    ask(shared, handler, 0).await.map(drop)
}

/// Takes a permit for a call that starts now, if there is one.
pub(super) async fn take_permit(shared: &Shared, handler: usize) -> bool {
    let take = |wanted| async move {
        shared.record(TAKE_PERMITS, ask(shared, handler, wanted).await).map_or(0, |permits| permits.taken)
    };
    shared.gates.get(handler).permits.take(take).await
}

/// The events of a claim, by the rates of their handlers.
#[derive(Default)]
pub(super) struct ByRate {
    pub(super) unlimited: Vec<EventName>,
    pub(super) idle: Vec<EventName>,
    pub(super) busy: BTreeMap<usize, Vec<EventName>>,
}

/// How many rows of a busy handler can be claimed.
pub(super) struct Allowance {
    pub(super) rows: usize,
    handler: usize,
    asked: Instant,
    /// When the next permit is added, if each of the rows takes one.
    next_permit: Option<Duration>,
}

/// The state of one handler's claims. A handler begins as busy.
#[derive(Default)]
struct Pace {
    is_idle: bool,
    /// When a claim last had a row of the handler.
    found_at: Option<Instant>,
    /// No rows of the handler are claimed before then.
    paused_until: Option<Instant>,
}

/// The handlers with a rate that get rows from one table.
#[derive(Default)]
pub(super) struct Paces(BTreeMap<usize, Pace>);

impl Paces {
    pub(super) fn sort(
        &mut self,
        router: &Router,
        plan: &Plan,
        table: Table,
        claimable: Vec<usize>,
    ) -> ByRate {
        let all = router.routes_in(table);
        // Rows of the outbox call such a handler only while it has no queue.
        let is_rated = |handler: &&usize| {
            let entry = router.entry(**handler);
            entry.rate.is_some() && (table == Table::Deliveries || !plan.queues.contains(&*entry.id))
        };
        let mut by_rate = ByRate::default();
        for route in claimable {
            let events = match all.readers(route).iter().find(is_rated) {
                None => &mut by_rate.unlimited,
                Some(handler) if self.0.entry(*handler).or_default().is_idle => &mut by_rate.idle,
                Some(handler) => by_rate.busy.entry(*handler).or_default(),
            };
            events.push(all.names()[route].clone());
        }
        by_rate
    }

    /// Asks how many permits a handler has, unless it had none a moment ago.
    pub(super) async fn allowance(&mut self, shared: &Shared, handler: usize) -> Option<Allowance> {
        let asked = Instant::now();
        if self.0.get(&handler)?.paused_until.is_some_and(|until| until > asked) {
            return None;
        }
        let permits = shared.record(TAKE_PERMITS, ask(shared, handler, 0).await)?;
        if permits.left == 0 {
            self.pause(handler, asked, permits.next);
            return None;
        }
        let rows = shared.gates.get(handler).rows_for(permits.left as usize);
        let all_take_one = rows == permits.left as usize && shared.router.entry(handler).tenant_of.is_none();
        Some(Allowance { rows, handler, asked, next_permit: all_take_one.then_some(permits.next) })
    }

    /// Notes how many of the `wanted` rows of a busy handler a claim has found.
    pub(super) fn claimed(&mut self, allowance: &Allowance, wanted: usize, claimed: usize) {
        if claimed >= wanted {
            // The permits that these rows are about to take must not be counted again.
            let wait = match allowance.next_permit {
                Some(next) if wanted == allowance.rows => next,
                _ => RATE_SLACK / 4,
            };
            self.pause(allowance.handler, allowance.asked, wait);
        } else if let Some(pace) = self.0.get_mut(&allowance.handler) {
            pace.is_idle = pace.found_at.is_none_or(|at| at.elapsed() >= RATE_IDLE);
        }
    }

    /// Makes the handlers of claimed rows busy. The rows still have their stored names.
    pub(super) fn found(&mut self, router: &Router, table: Table, rows: &[ClaimedRow]) {
        if self.0.is_empty() {
            return;
        }
        let (events, now) = (router.routes_in(table), Instant::now());
        for handler in rows
            .iter()
            .filter_map(|row| events.of_message(&row.envelope))
            .flat_map(|route| events.readers(route))
        {
            let Some(pace) = self.0.get_mut(handler) else { continue };
            pace.found_at = Some(now);
            if std::mem::take(&mut pace.is_idle) {
                self.pause(*handler, now, RATE_SLACK / 4);
            }
        }
    }

    /// The pause ends at a random moment of the slack, so that relays seldom claim rows for the same permit.
    fn pause(&mut self, handler: usize, from: Instant, wait: Duration) {
        let wait = wait.min(CONTROL_INTERVAL) + (RATE_SLACK / 2).mul_f64(fastrand::f64());
        self.0.entry(handler).or_default().paused_until = Some(from + wait);
    }

    /// When the next pause ends. One that has ended since the claim `began` counts too.
    pub(super) fn next_permit(&self, began: Instant) -> Option<Instant> {
        self.0.values().filter_map(|pace| pace.paused_until).filter(|until| *until > began).min()
    }
}
