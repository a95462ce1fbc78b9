//! Limits the claims for rate-limited handlers to their available permits.
//!
//! A call takes its permit from the store just before it starts; without a permit, its row is released. That alone
//! enforces the rate. To make releases rare, a relay claims only as many rows of a *busy* handler as it has permits.
//! This costs statements for each handler, so all *idle* handlers share one claim. A handler becomes busy when that
//! claim finds a row for it.

use crate::{
    event::EventName,
    relay::{
        peers::Plan,
        rate_limit::{TAKE_PERMITS, request_permits},
        shared::RelayShared,
    },
    router::Router,
    row::ClaimedRow,
    store::delivery::Table,
    tuning::{CONTROL_INTERVAL, RATE_IDLE_AFTER, RATE_SLACK},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// The event types to claim, grouped by their handler: without a rate limit, rate-limited without recent rows (idle),
/// or rate-limited with recent rows (busy).
#[derive(Default)]
pub(super) struct ByRate {
    pub(super) unlimited: Vec<EventName>,
    pub(super) idle: Vec<EventName>,
    pub(super) busy: BTreeMap<usize, Vec<EventName>>,
}

/// The number of rows that a handler's rate limit allows the relay to claim now.
pub(super) struct Allowance {
    pub(super) rows: usize,
    handler: usize,
    sent_at: Instant,
    /// The time until the rate limit gains another permit. `None` if some claimed rows may be postponed without a call.
    next_permit: Option<Duration>,
}

/// Tracks when to claim rows for one rate-limited handler. Initially, the handler is assumed to have rows waiting.
#[derive(Default)]
struct RateState {
    is_idle: bool,
    /// When a claim last returned a row for the handler.
    found_at: Option<Instant>,
    /// The time before which no rows are claimed for the handler.
    paused_until: Option<Instant>,
}

/// The claim state of each rate-limited handler of one table, by handler index.
#[derive(Default)]
pub(super) struct RatePacer(BTreeMap<usize, RateState>);

impl RatePacer {
    pub(super) fn classify(
        &mut self,
        router: &Router,
        plan: &Plan,
        table: Table,
        claimable: Vec<usize>,
    ) -> ByRate {
        let all = router.routes_in(table);
        // A rate-limited handler is called for rows of the outbox only while it has no queue. That takes a relay that was
        // suspended between opening the queue and reading it back, for so long that another relay has closed it.
        let is_rate_limited = |handler: &&usize| {
            let entry = router.entry(**handler);
            entry.rate.is_some() && (table == Table::Deliveries || !plan.queues.contains(&*entry.id))
        };
        let mut by_rate = ByRate::default();
        for route in claimable {
            let events = match all.readers(route).iter().find(is_rate_limited) {
                None => &mut by_rate.unlimited,
                Some(handler) if self.0.entry(*handler).or_default().is_idle => &mut by_rate.idle,
                Some(handler) => by_rate.busy.entry(*handler).or_default(),
            };
            events.push(all.names()[route].clone());
        }
        by_rate
    }

    /// Returns how many rows a handler's rate limit allows the relay to claim. `None` if the limit is used up, claims
    /// for the handler are paused, or the query fails.
    pub(super) async fn allowance(&mut self, shared: &RelayShared, handler: usize) -> Option<Allowance> {
        let sent_at = Instant::now();
        if self.0.get(&handler)?.paused_until.is_some_and(|until| until > sent_at) {
            return None;
        }
        let permits = shared.record(TAKE_PERMITS, request_permits(shared, handler, 0).await)?;
        if permits.left == 0 {
            self.pause(handler, sent_at, permits.next);
            return None;
        }
        let rows = shared.gates.get(handler).rows_for(permits.left as usize);
        let all_take_one = rows == permits.left as usize && shared.router.entry(handler).tenant_of.is_none();
        Some(Allowance { rows, handler, sent_at, next_permit: all_take_one.then_some(permits.next) })
    }

    /// Records a claim for a rate-limited handler. If the claim returned all `wanted` rows, further claims pause
    /// briefly. Otherwise the handler counts as idle, unless rows were found for it recently.
    pub(super) fn record_claim(&mut self, allowance: &Allowance, wanted: usize, claimed: usize) {
        if claimed >= wanted {
            // The permits that these rows are about to take must not be counted again.
            let wait = match allowance.next_permit {
                Some(next) if wanted == allowance.rows => next,
                _ => RATE_SLACK / 4,
            };
            self.pause(allowance.handler, allowance.sent_at, wait);
        } else if let Some(pace) = self.0.get_mut(&allowance.handler) {
            pace.is_idle = pace.found_at.is_none_or(|at| at.elapsed() >= RATE_IDLE_AFTER);
        }
    }

    /// Records that the rate-limited handlers of these claimed rows have work, so that later claims are sized to their
    /// rate limits. The rows must still have the event names under which they are stored.
    pub(super) fn mark_busy(&mut self, router: &Router, table: Table, rows: &[ClaimedRow]) {
        if self.0.is_empty() {
            return;
        }
        let events = router.routes_in(table);
        let now = Instant::now();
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

    /// Pauses the claims for a handler. The pause has jitter, so that relays seldom claim rows for the same permit.
    fn pause(&mut self, handler: usize, from: Instant, wait: Duration) {
        let wait = wait.min(CONTROL_INTERVAL) + (RATE_SLACK / 2).mul_f64(fastrand::f64());
        self.0.entry(handler).or_default().paused_until = Some(from + wait);
    }

    /// Returns the earliest time after `began` at which the claims for a rate-limited handler resume. It can be in the
    /// past.
    pub(super) fn next_permit(&self, began: Instant) -> Option<Instant> {
        self.0.values().filter_map(|pace| pace.paused_until).filter(|until| *until > began).min()
    }
}
