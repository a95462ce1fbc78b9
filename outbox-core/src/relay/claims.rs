//! Decides what a relay claims, and how much.

use super::{
    claim_sizer::{ClaimSizer, PARALLEL_CLAIMS},
    engine::Engine,
    in_flight::{Finished, KeyPosition, share},
    poll_timer::ClaimResult,
};
use crate::{
    event::EventName,
    observe::{AttemptResult, Observed},
    router::ClaimableRoutes,
    row::{ClaimedRow, LeaseToken, Recovery, Transition, UnreadableRow},
    store::{ClaimRequest, Claimed, LOCK_TIMEOUT, OutboxStore, StoreError, with_time_limit},
};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::sync::oneshot;
use tracing::Instrument;

/// How much room the claimed rows leave.
struct Room {
    /// Rows that can be claimed.
    rows: usize,
    /// Payload bytes that can be claimed.
    bytes: u64,
    /// Rows of one event that can be claimed.
    event_rows: usize,
}

/// The limits of one claim.
#[derive(Clone, Copy)]
struct Limits {
    rows: u32,
    event_rows: u32,
    bytes: u64,
}

impl<S: OutboxStore> Engine<S> {
    pub(crate) async fn claim(&mut self) -> ClaimResult {
        // Otherwise a claim that fails before it finds out would be repeated at once.
        self.left_out = false;
        if !self.context.outage.may_try() {
            return ClaimResult::Failed;
        }
        let span = tracing::debug_span!("outbox.claim", relay = self.context.name);
        let found = self.try_claim().instrument(span).await;
        self.context.record("claim", found).unwrap_or(ClaimResult::Failed)
    }

    /// Whether to claim: there is room for at least half of a claim, and no row has to run alone.
    pub(super) fn wants_rows(&self) -> bool {
        let batch = self.context.config.batch_size as usize;
        let room = self.room();
        self.recovery.allows_claims() && self.marks.may_write() && room.bytes > 0 && room.rows * 2 >= batch
    }

    fn room(&self) -> Room {
        let config = &self.context.config;
        let batch = config.batch_size as usize;
        let bytes = config.max_payload_bytes.saturating_sub(self.in_flight.bytes());
        let held = self.in_flight.by_route();
        let others =
            || held.iter().enumerate().filter(|(route, _)| !self.is_crowded(*route)).map(|(_, rows)| *rows);
        let waiting = others().sum::<usize>() + self.marks.waiting();
        let share = share(batch, held.len());
        let (rows, event_rows) = match others().max() {
            None => (0, 0),
            Some(_) if self.claims_are_enlarged() => (batch, share),
            // The share of a batch of two is one, and would leave half of it empty.
            Some(most) => (batch.saturating_sub(waiting), share.saturating_sub(most).max(1)),
        };
        Room { rows, bytes, event_rows }
    }

    /// Whether an event has so many claimed rows that it is left out of claims. This needs at least two events.
    fn is_crowded(&self, route: usize) -> bool {
        let held = self.in_flight.by_route();
        let enough = self.context.router.max_running(route).saturating_mul(8);
        held.len() > 1 && held[route] * 2 > enough.min(self.context.config.batch_size as usize)
    }

    /// Whether events that the last claim left out can be claimed again.
    pub(super) fn has_room_again(&self) -> bool {
        self.left_out && !(0..self.in_flight.by_route().len()).any(|route| self.is_crowded(route))
    }

    /// Whether handlers are faster than claims. Then claims are larger, and rows that still run don't count.
    fn claims_are_enlarged(&self) -> bool {
        self.context.store.claims_at_once() && self.sizer.batches() > 1
    }

    pub(super) async fn try_claim(&mut self) -> Result<ClaimResult, StoreError> {
        let ClaimableRoutes { mut routes, probes } = self.context.gates.claimable(&self.context.router);
        // One row shows whether something that was down is up again; the others follow then.
        if !probes.is_empty() {
            let limits = Limits { rows: 1, event_rows: 1, bytes: u64::MAX };
            let too_late = self.report.too_late;
            let claimed = self.claim_both_kinds(limits, &probes).await?;
            // An event that is too late calls no handler, so the next one has to be the probe.
            if claimed == 0 || self.report.too_late > too_late {
                self.context.gates.no_probe(&self.context.router, &probes);
            }
            if claimed > 0 {
                return Ok(ClaimResult::Full);
            }
        }
        let Room { rows, bytes, event_rows } = self.room();
        let callable = routes.len();
        routes.retain(|route| {
            let place = self.context.router.routes().binary_search(route);
            place.is_ok_and(|place| !self.is_crowded(place))
        });
        self.left_out = routes.len() < callable;
        if routes.is_empty() || rows == 0 {
            return Ok(ClaimResult::Empty);
        }
        let limit = |rows| u32::try_from(rows).unwrap_or(u32::MAX);
        let limits = Limits { rows: limit(rows), event_rows: limit(event_rows), bytes };
        Ok(match self.claim_both_kinds(limits, &routes).await? {
            claimed if claimed >= rows.min(event_rows) => ClaimResult::Full,
            0 => ClaimResult::Empty,
            _ => ClaimResult::Partial,
        })
    }

    /// Claims rows with and without an ordering key. The kind that was found last time comes first, because its events
    /// are handled sooner. When it leaves no room for the other one, that one is next.
    async fn claim_both_kinds(&mut self, limits: Limits, routes: &[EventName]) -> Result<usize, StoreError> {
        let token = LeaseToken::new();
        let first = self.claim_kind(self.ordered_first, token, limits, routes).await?;
        let rows = limits.rows.saturating_sub(u32::try_from(first).unwrap_or(u32::MAX));
        if rows == 0 {
            self.ordered_first = !self.ordered_first;
            return Ok(first);
        }
        let second = self.claim_kind(!self.ordered_first, token, Limits { rows, ..limits }, routes).await?;
        if first == 0 && second > 0 {
            self.ordered_first = !self.ordered_first;
        }
        Ok(first + second)
    }

    async fn claim_kind(
        &mut self,
        ordered: bool,
        token: LeaseToken,
        limits: Limits,
        routes: &[EventName],
    ) -> Result<usize, StoreError> {
        if ordered {
            self.claim_ordered(token, limits, routes).await
        } else {
            self.claim_unordered(token, limits, routes).await
        }
    }

    async fn claim_unordered(
        &mut self,
        token: LeaseToken,
        limits: Limits,
        routes: &[EventName],
    ) -> Result<usize, StoreError> {
        let asked = crate::clock::now();
        let limits = self.enlarged(limits, &self.sizer, PARALLEL_CLAIMS);
        let since = self.sizer.since(routes);
        let request = ClaimRequest { since, ..self.request(token, limits, routes) };
        let claim = || with_time_limit(LOCK_TIMEOUT, self.context.store.claim(&request));
        let claims = if limits.rows > 1 && self.claims_are_enlarged() {
            // At once, because the handlers of one are done before the next one is answered. The token is the same, but
            // no row is claimed by both.
            let (first, second) = tokio::join!(claim(), claim());
            vec![first, second]
        } else {
            vec![claim().await]
        };
        let is_idle = self.in_flight.is_idle_except_publishing();
        let (mut count, mut error) = (0, None);
        for claimed in claims {
            match claimed {
                Ok(claimed) => {
                    // A single row, as for a probe, does not show the size of the backlog.
                    let is_full =
                        limits.rows > 1 && claimed.rows.len() >= limits.rows.min(limits.event_rows) as usize;
                    self.sizer.claimed(is_full, is_idle, claimed.oldest);
                    count += self.take(claimed, token, asked).await;
                }
                Err(failed) => error = Some(failed),
            }
        }
        let Some(error) = error else { return Ok(count) };
        self.sizer.failed();
        if count == 0 {
            return Err(error);
        }
        // The rows of the other claim are handled, and the next claim shows whether the store still fails.
        self.context.record("claim", Err::<(), _>(error));
        Ok(count)
    }

    async fn claim_ordered(
        &mut self,
        token: LeaseToken,
        limits: Limits,
        routes: &[EventName],
    ) -> Result<usize, StoreError> {
        let asked = crate::clock::now();
        let limits = self.enlarged(limits, &self.ordered_sizer, 1);
        let since = self.ordered_sizer.since(routes);
        let request = ClaimRequest { since, ..self.request(token, limits, routes) };
        let claim = self.context.store.claim_ordered(&request, self.in_flight.recovery());
        let answer = with_time_limit(LOCK_TIMEOUT, claim).await;
        let claimed = answer.inspect_err(|_| self.ordered_sizer.failed())?;
        // Other relays hold some keys, so a claim can be smaller than the backlog.
        let is_full =
            limits.rows > 1 && claimed.rows.len() * 4 >= limits.rows.min(limits.event_rows) as usize;
        // A smaller claim has no meaning while marks are being written: their keys wait for them.
        if is_full || self.marks.is_empty() {
            self.ordered_sizer.claimed(is_full, self.in_flight.is_idle_except_publishing(), claimed.oldest);
        }
        Ok(self.take(claimed, token, asked).await)
    }

    /// Multiplies the limits while handlers are faster than claims.
    fn enlarged(&self, limits: Limits, sizer: &ClaimSizer, claims: u32) -> Limits {
        let batches =
            if limits.rows > 1 && self.context.store.claims_at_once() { sizer.batches() } else { 1 };
        if batches == 1 {
            return limits;
        }
        // No handler runs, so no event can delay the others.
        let rows = limits.rows * batches;
        Limits { rows, event_rows: rows, bytes: limits.bytes / u64::from(claims) }
    }

    /// Queues claimed rows. Rows of one ordering key run one after the other, as long as each is dispatched.
    async fn take(&mut self, claimed: Claimed, token: LeaseToken, asked: std::time::Instant) -> usize {
        let Claimed { rows, unreadable, dead, needs_idle_relay, relays_version, .. } = claimed;
        let deferred = self.context.deferred(relays_version.as_deref()).await;
        let count = rows.len() + unreadable.len();
        self.context.observers.notify(&Observed::Claimed { rows: count as u64, took: asked.elapsed() });
        self.report.claimed += count as u64;
        self.report.add_recovered(rows.iter().filter(|row| row.crashes > 0).count() as u64);
        self.report.dead += dead.len() as u64;
        for letter in dead {
            tracing::error!(
                id = letter.id.0,
                "a row became a dead letter: it was running alone when its relay crashed"
            );
            self.context.observers.notify(&Observed::Ended(&AttemptResult::Dead(letter)));
        }
        if needs_idle_relay {
            self.recovery.needs_idle();
        }
        for row in &unreadable {
            self.fail_unreadable(row, token);
        }
        // The lease counts from before the claim was sent, so ours ends no later than the database's.
        let lease_ends = asked + self.context.config.lease;
        let mut last_of_key = HashMap::new();
        for row in rows {
            if row.time_left == Some(Duration::ZERO) {
                self.finish(Finished { row: Arc::new(row), token, transition: Transition::TooLate });
                continue;
            }
            let mut position = KeyPosition::default();
            if let Some(key) = &row.envelope.ordering_key {
                let (next, done) = oneshot::channel();
                position = KeyPosition { previous: last_of_key.insert(key.clone(), done), next: Some(next) };
            }
            // Without an answer, nothing is started.
            let is_deferred = deferred
                .as_ref()
                .is_none_or(|events| !events.is_empty() && events.contains(&row.envelope.event_name()));
            if is_deferred || is_behind(&row, &unreadable) {
                self.finish(Finished { row: Arc::new(row), token, transition: Transition::Release });
                continue;
            }
            self.in_flight.start(row, token, lease_ends, position);
        }
        count
    }

    /// Recovers rows of crashed relays, unless an outage postpones it.
    pub(crate) async fn recover_lost_rows(&mut self) {
        if !self.context.outage.may_try() {
            return self.recovery.ended(false);
        }
        let alone = self.recovery.begin(self.is_idle());
        let recovered = self.recover(alone).await;
        self.context.record("recover rows", recovered);
    }

    /// Claims rows of crashed relays: as many as can run now, or one that runs alone.
    pub(super) async fn recover(&mut self, alone: bool) -> Result<(), StoreError> {
        self.recovery.ended(false);
        let recovery = if alone { Recovery::Alone } else { self.in_flight.recovery() };
        let slots = match recovery {
            // More rows may wait, so look again soon. That costs no query until a slot is free.
            Recovery::Beside { slots: 0, .. } => {
                self.recovery.ended(true);
                return Ok(());
            }
            Recovery::Beside { slots, .. } => slots,
            Recovery::Alone => 1,
        };
        let (token, asked) = (LeaseToken::new(), crate::clock::now());
        let routes = self.context.gates.callable(&self.context.router);
        let limits = Limits { rows: slots, event_rows: slots, bytes: u64::MAX };
        let request = self.request(token, limits, &routes);
        let store = &self.context.store;
        let mut claimed = with_time_limit(LOCK_TIMEOUT, store.recover(&request, recovery)).await?;
        if alone && claimed.rows.is_empty() {
            claimed.extend(with_time_limit(LOCK_TIMEOUT, store.claim_ordered(&request, recovery)).await?);
        }
        let rows = claimed.rows.len();
        if rows + claimed.unreadable.len() + claimed.dead.len() > 0 || claimed.needs_idle_relay {
            self.take(claimed, token, asked).await;
        }
        if alone && rows > 0 {
            self.recovery.runs_alone();
        }
        self.recovery.ended(rows >= slots as usize);
        Ok(())
    }

    fn request<'a>(&'a self, token: LeaseToken, limits: Limits, routes: &'a [EventName]) -> ClaimRequest<'a> {
        let config = &self.context.config;
        ClaimRequest {
            claimed_by: &self.context.name,
            token,
            lease: config.lease,
            limit: limits.rows,
            event_limit: limits.event_rows,
            max_bytes: limits.bytes,
            max_crashes: config.max_crashes,
            routes,
            proceed: self.context.router.proceed(),
            since: None,
            now: self.context.now,
        }
    }
}

/// Whether a row has to wait for an earlier one of its key that can't be read.
fn is_behind(row: &ClaimedRow, unreadable: &[UnreadableRow]) -> bool {
    let key = &row.envelope.ordering_key;
    key.is_some() && unreadable.iter().any(|first| first.ordering_key == *key && first.id < row.id)
}
