//! Decides what a relay claims, and how much.

use super::{
    claim_sizer::ClaimSizer, engine::Engine, feed::Room, permits::TAKE_PERMITS, poll_timer::ClaimResult,
    rates::RatedRoutes,
};
use crate::{
    event::EventName,
    router::ClaimableRoutes,
    row::{LeaseToken, Recovery},
    store::{ClaimRequest, LOCK_TIMEOUT, OutboxStore, Permits, StoreError, delivery::Table, with_time_limit},
    tuning::{PARALLEL_CLAIMS, RATE_SLACK},
};
use tokio::time::Instant;
use tracing::Instrument;

/// The limits of one claim.
#[derive(Clone, Copy)]
struct Limits {
    rows: u32,
    event_rows: u32,
    bytes: u64,
    /// Whether more rows would be of no use. Such a claim says nothing about the backlog.
    is_exact: bool,
}

impl Limits {
    fn exactly(rows: u32, bytes: u64) -> Self {
        Self { rows, event_rows: rows, bytes, is_exact: true }
    }

    fn may_grow(self) -> bool {
        !self.is_exact && self.rows > 1
    }
}

impl<S: OutboxStore> Engine<S> {
    pub(crate) async fn claim(&mut self, table: Table) -> ClaimResult {
        // Otherwise a claim that fails before it finds out would be repeated at once.
        self.feed_mut(table).left_out = false;
        self.feed_mut(table).paced.retain(|_, until| *until > Instant::now());
        // Most relays have no queues, and don't ask for deliveries.
        if table == Table::Deliveries && self.context.plan().open(table).is_empty() {
            return ClaimResult::Empty;
        }
        if !self.context.outage.may_try() {
            return ClaimResult::Failed;
        }
        let span = tracing::debug_span!("outbox.claim", relay = self.context.name);
        let found = self.try_claim(table).instrument(span).await;
        let operation = if table == Table::Outbox { "claim" } else { "claim deliveries" };
        self.context.record(operation, found).unwrap_or(ClaimResult::Failed)
    }

    /// Whether to claim: there is room for at least half of a claim, and no row has to run alone.
    pub(super) fn wants_rows(&self, table: Table) -> bool {
        let batch = self.context.config.batch_size as usize;
        let room = self.feed(table).room(self.marks.waiting());
        self.recovery.allows_claims() && self.marks.may_write() && room.bytes > 0 && room.rows * 2 >= batch
    }

    pub(super) async fn try_claim(&mut self, table: Table) -> Result<ClaimResult, StoreError> {
        let context = self.context.clone();
        let router = context.router_of(table);
        let ClaimableRoutes { mut routes, probes, compares } =
            context.gates.claimable(router, context.plan().open(table));
        let probes = self.permitted_probes(table, probes).await;
        // One call shows whether something that was down is up again; the others follow then.
        if !probes.is_empty() {
            let limits = Limits::exactly(
                if compares { context.config.batch_size } else { 1 },
                context.config.max_payload_bytes,
            );
            let uncalled = self.uncalled;
            let claimed = self.claim_both_kinds(table, limits, &probes).await?;
            // If the row calls no handler, the next one has to be the probe.
            if claimed == 0 || self.uncalled > uncalled {
                context.gates.no_probe(router, &probes);
            }
            if claimed > 0 {
                return Ok(ClaimResult::Full);
            }
        }
        let (feed, callable) = (self.feed_mut(table), routes.len());
        routes.retain(|route| {
            let place = router.routes().binary_search(route);
            place.is_ok_and(|place| !feed.is_crowded(feed.in_flight.group_of(place)))
        });
        feed.left_out = routes.len() < callable;
        let mut rated_rows = 0;
        for rated in context.take_rated(table, &mut routes) {
            rated_rows += self.claim_rated(table, &rated).await?;
        }
        let Room { rows, bytes, event_rows } = self.feed(table).room(self.marks.waiting());
        let limits = Limits { rows: limit(rows), event_rows: limit(event_rows), bytes, is_exact: false };
        let claimed = if routes.is_empty() || rows == 0 {
            0
        } else {
            self.claim_both_kinds(table, limits, &routes).await?
        };
        Ok(match claimed {
            0 if rated_rows == 0 => ClaimResult::Empty,
            1.. if claimed >= rows.min(event_rows) => ClaimResult::Full,
            _ => ClaimResult::Partial,
        })
    }

    /// Asks how many permits a handler has, unless it had none a moment ago.
    async fn free_permits(&mut self, table: Table, rated: &RatedRoutes) -> Option<Permits> {
        if self.feed(table).paced.contains_key(&rated.handler) {
            return None;
        }
        let asked = Instant::now();
        let permits =
            self.context.record(TAKE_PERMITS, self.context.permits(&rated.handler, rated.rate, 0).await)?;
        if permits.left == 0 {
            self.feed_mut(table).pace(&rated.handler, asked, permits.next);
        }
        Some(permits).filter(|permits| permits.left > 0)
    }

    /// Leaves out the probes that would get no permit.
    async fn permitted_probes(&mut self, table: Table, mut probes: Vec<EventName>) -> Vec<EventName> {
        let context = self.context.clone();
        for rated in context.take_rated(table, &mut probes) {
            if self.free_permits(table, &rated).await.is_some() {
                self.feed_mut(table).pace(&rated.handler, Instant::now(), RATE_SLACK);
                probes.extend(rated.routes);
            } else {
                context.gates.no_probe(context.router_of(table), &rated.routes);
            }
        }
        probes
    }

    /// Claims as many rows of a handler as it has permits.
    async fn claim_rated(&mut self, table: Table, rated: &RatedRoutes) -> Result<usize, StoreError> {
        let (asked, room) = (Instant::now(), self.feed(table).room(self.marks.waiting()));
        let Some(permits) = self.free_permits(table, rated).await else { return Ok(0) };
        // Rows of tenants in trouble use no permit. While claims find such rows, they grow to get past them.
        let put_off = self.context.rates.take_put_off(&rated.handler);
        let wanted = permits.left.saturating_add(put_off.unwrap_or_default().saturating_mul(2));
        let (wanted, mut claimed) = (wanted.min(limit(room.rows.min(room.event_rows))), 0);
        // During a backlog, a recovery at any other moment would find no permit.
        if let recovery @ Recovery::Beside { slots: slots @ 1.., .. } = self.feed(table).in_flight.recovery()
            && wanted > 0
        {
            claimed += self.recover_from(table, &rated.routes, recovery, slots.min(wanted)).await?;
        }
        if let rows @ 1.. = wanted.saturating_sub(limit(claimed)) {
            claimed += self.claim_both_kinds(table, Limits::exactly(rows, room.bytes), &rated.routes).await?;
        }
        if limit(claimed) >= wanted {
            // The permits that these rows are about to take must not be counted again.
            let wait =
                if wanted == permits.left && put_off.is_none() { permits.next } else { RATE_SLACK / 4 };
            self.feed_mut(table).pace(&rated.handler, asked, wait);
        }
        Ok(claimed)
    }

    /// Claims rows with and without an ordering key. The kind that was found last time comes first, because its events
    /// are handled sooner. When it leaves no room for the other one, that one is next.
    async fn claim_both_kinds(
        &mut self,
        table: Table,
        limits: Limits,
        routes: &[EventName],
    ) -> Result<usize, StoreError> {
        let (token, ordered_first) = (LeaseToken::new(), self.feed(table).ordered_first);
        let mut counts = Vec::with_capacity(2);
        let mut limits = limits;
        for ordered in [ordered_first, !ordered_first] {
            let count = if ordered {
                self.claim_ordered(table, token, limits, routes).await?
            } else {
                self.claim_unordered(table, token, limits, routes).await?
            };
            counts.push(count);
            limits.rows = limits.rows.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
            if limits.rows == 0 {
                break;
            }
        }
        if counts.len() == 1 || (counts[0] == 0 && counts[1] > 0) {
            self.feed_mut(table).ordered_first = !ordered_first;
        }
        Ok(counts.iter().sum())
    }

    async fn claim_unordered(
        &mut self,
        table: Table,
        token: LeaseToken,
        limits: Limits,
        routes: &[EventName],
    ) -> Result<usize, StoreError> {
        let asked = crate::clock::now();
        let limits = self.enlarged(limits, &self.feed(table).sizer, PARALLEL_CLAIMS);
        let since = if limits.is_exact { None } else { self.feed_mut(table).sizer.since(routes) };
        let request = ClaimRequest { since, ..self.request(token, limits, routes) };
        let claim = || with_time_limit(LOCK_TIMEOUT, self.context.store.claim(&request));
        let claims = if limits.may_grow() && self.feed(table).claims_are_enlarged() {
            // At once, because the handlers of one are done before the next one is answered. The token is the same, but
            // no row is claimed by both.
            let (first, second) = tokio::join!(claim(), claim());
            vec![first, second]
        } else {
            vec![claim().await]
        };
        let is_idle = self.feed(table).in_flight.is_idle_except_publishing();
        let (mut count, mut error) = (0, None);
        for claimed in claims {
            match claimed {
                Ok(claimed) => {
                    let is_full = limits.may_grow()
                        && claimed.rows.len() >= limits.rows.min(limits.event_rows) as usize;
                    if is_full || !(limits.is_exact || self.feed(table).waits_for_brokers()) {
                        self.feed_mut(table).sizer.claimed(is_full, is_idle, claimed.oldest);
                    }
                    count += self.take(table, claimed, token, asked).await;
                }
                Err(failed) => error = Some(failed),
            }
        }
        let Some(error) = error else { return Ok(count) };
        self.feed_mut(table).sizer.failed();
        if count == 0 {
            return Err(error);
        }
        // The rows of the other claim are handled, and the next claim shows whether the store still fails.
        self.context.record("claim", Err::<(), _>(error));
        Ok(count)
    }

    async fn claim_ordered(
        &mut self,
        table: Table,
        token: LeaseToken,
        limits: Limits,
        routes: &[EventName],
    ) -> Result<usize, StoreError> {
        // The marks of those keys start the next claim, or else the next poll.
        if limits.may_grow() && std::mem::take(&mut self.feed_mut(table).holds_all_keys) {
            return Ok(0);
        }
        let asked = crate::clock::now();
        let limits = self.enlarged(limits, &self.feed(table).ordered_sizer, 1);
        let since = if limits.is_exact { None } else { self.feed_mut(table).ordered_sizer.since(routes) };
        let request = ClaimRequest { since, ..self.request(token, limits, routes) };
        let claim = self.context.store.claim_ordered(&request, self.feed(table).in_flight.recovery());
        let answer = with_time_limit(LOCK_TIMEOUT, claim).await;
        let claimed = answer.inspect_err(|_| self.feed_mut(table).ordered_sizer.failed())?;
        // Other relays hold some keys, so a claim can be smaller than the backlog.
        let is_full =
            limits.may_grow() && claimed.rows.len() * 4 >= limits.rows.min(limits.event_rows) as usize;
        // A smaller claim has no meaning while marks are being written: their keys wait for them.
        if is_full || (self.marks.is_empty() && !limits.is_exact && !self.feed(table).waits_for_brokers()) {
            let feed = self.feed_mut(table);
            feed.ordered_sizer.claimed(is_full, feed.in_flight.is_idle_except_publishing(), claimed.oldest);
        }
        if limits.may_grow() {
            let has_marks = !self.marks.is_empty();
            self.feed_mut(table).note_keys(&claimed.rows, has_marks);
        }
        Ok(self.take(table, claimed, token, asked).await)
    }

    /// Multiplies the limits while handlers are faster than claims.
    fn enlarged(&self, limits: Limits, sizer: &ClaimSizer, claims: u32) -> Limits {
        let batches =
            if limits.may_grow() && self.context.store.claims_at_once() { sizer.batches() } else { 1 };
        if batches == 1 {
            return limits;
        }
        // No handler runs, so no event can delay the others.
        let rows = limits.rows * batches;
        Limits { rows, event_rows: rows, bytes: limits.bytes / u64::from(claims), ..limits }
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
        let mut has_more = false;
        for table in Table::ALL {
            let recovery = if alone { Recovery::Alone } else { self.feed(table).in_flight.recovery() };
            let slots = if let Recovery::Beside { slots, .. } = recovery { slots } else { 1 };
            // Without slots, looking again soon costs no query until one is free.
            let routes =
                self.context.gates.callable(self.context.router_of(table), self.context.plan().open(table));
            let rows =
                if slots == 0 { 0 } else { self.recover_from(table, &routes, recovery, slots).await? };
            has_more |= rows >= slots as usize;
            if alone && rows > 0 {
                self.recovery.runs_alone();
                break;
            }
        }
        self.recovery.ended(has_more);
        Ok(())
    }

    async fn recover_from(
        &mut self,
        table: Table,
        routes: &[EventName],
        recovery: Recovery,
        slots: u32,
    ) -> Result<usize, StoreError> {
        let (token, asked) = (LeaseToken::new(), crate::clock::now());
        if routes.is_empty() && table == Table::Deliveries {
            return Ok(0);
        }
        let limits = Limits::exactly(slots, u64::MAX);
        let request = self.request(token, limits, routes);
        let store = &self.context.store;
        let mut claimed = with_time_limit(LOCK_TIMEOUT, store.recover(&request, recovery)).await?;
        if recovery == Recovery::Alone && claimed.rows.is_empty() {
            claimed.extend(with_time_limit(LOCK_TIMEOUT, store.claim_ordered(&request, recovery)).await?);
        }
        let rows = claimed.rows.len();
        if rows + claimed.unreadable.len() + claimed.dead.len() > 0 || claimed.needs_idle_relay {
            self.take(table, claimed, token, asked).await;
        }
        Ok(rows)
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

fn limit(rows: usize) -> u32 {
    u32::try_from(rows).unwrap_or(u32::MAX)
}
