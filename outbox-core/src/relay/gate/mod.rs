//! Admission control. Each handler has a *gate*, which applies operators' pauses, the circuit breaker, tenant limits
//! and the rate limit.
//!
//! The gates determine which event types a claim includes. A call takes a [`Ticket`] through the gate of its handler:
//! [`wait_for_turn`](Gate::wait_for_turn), then a slot, [`admit`](Gate::admit), the call, and [`record`](Gate::record).
//! A row that the gate rejects is *postponed*: it becomes due again later, and uses no attempt.

mod breaker;
mod circuit;
mod pace;
mod permits;
mod retries;
mod search;
mod set;
mod slots;
mod tenants;
mod waits;

pub(super) use pace::CountedRows;
pub(super) use retries::EarlyRetry;
pub(super) use search::{Rank, Role};
pub(crate) use set::Gates;
pub(super) use set::OpenRoute;
pub(super) use slots::{Slot, Slots, share};
pub(super) use waits::not_started;

use super::config::RelayConfig;
use crate::{
    clock::circuit_time,
    event::MessageId,
    router::{CircuitPolicy, Entry, age_limit::AgeBudget},
    row::{ClaimedRow, Failure},
    store::HeaderFilter,
    tuning::{
        GATE_TIMEOUT, MAX_DESTINATION_BACKOFF, MAX_TRACKED_ENTRIES, MIN_SLOW_TIME, ROWS_PER_PROBE,
        TENANT_SLOT_DIVISOR,
    },
};
use breaker::{Breaker, EndedCall, was_postponed};
use circuit::ProbeCounter;
use pace::Pace;
use parking_lot::Mutex;
use permits::PermitRequests;
use retries::EarlyRetries;
use search::ProbeSearch;
use std::{collections::BTreeSet, sync::Arc};
use tenants::{TenantSlot, Tenants};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use waits::Wait;

/// Identifies what a postponed row waits for: a handler that is paused or down, optionally narrowed to one tenant or to
/// a pause of events with a certain header value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitTarget {
    handler: usize,
    tenant: Option<String>,
    paused_header: Option<HeaderFilter>,
}

/// The state of one handler call during the checks for pauses, open circuits and tenant limits.
pub(super) struct Ticket {
    role: Option<Role>,
    is_batch: bool,
    tenant: Option<String>,
    tenant_slot: Option<TenantSlot>,
    tenant_probe: Option<ProbeCounter>,
    paused_header: Option<HeaderFilter>,
    pub(super) age_budget: Option<AgeBudget>,
}

impl Ticket {
    pub(super) fn new(role: Option<Role>, is_batch: bool) -> Self {
        Self {
            role,
            is_batch,
            tenant: None,
            tenant_slot: None,
            tenant_probe: None,
            paused_header: None,
            age_budget: None,
        }
    }

    /// Sets the call's tenant to the value that `circuit_by` returned, truncated to 200 characters.
    pub(super) fn set_tenant(&mut self, name: Option<String>) {
        self.tenant = Some(name.unwrap_or_default().chars().take(200).collect());
    }

    pub(super) fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    pub(super) fn awaited(&self, handler: usize) -> WaitTarget {
        WaitTarget { handler, tenant: self.tenant.clone(), paused_header: self.paused_header.clone() }
    }
}

/// Decides whether one handler may be called, and tracks the results of its calls.
pub(super) struct Gate {
    id: Arc<str>,
    policy: CircuitPolicy,
    /// The most concurrent calls of one tenant, and the most rows of a claim that are sampled to test an open circuit.
    share: usize,
    concurrency: usize,
    has_rate: bool,
    /// Whether the concurrent calls of each tenant are limited. False for publications, which only wait for their
    /// broker.
    has_tenant_slots: bool,
    state: Mutex<GateState>,
    /// Notified when a probe has ended.
    probed: Notify,
    pub(super) permits: PermitRequests,
    pub(super) pace: Pace,
}

struct GateState {
    is_paused: bool,
    /// The header values that operators have paused. Claims can't filter by header, so matching rows are claimed and
    /// then postponed.
    paused_headers: Arc<[HeaderFilter]>,
    /// The handler's circuit breaker. With `circuit_by`, it never opens, because each tenant has its own breaker.
    breaker: Breaker,
    /// The state for choosing the rows that test whether the handler has recovered. `Some` while its circuit is open.
    search: Option<ProbeSearch>,
    tenants: Tenants,
    retries: EarlyRetries,
    /// The messages of failed batches. They are called individually, even after a later claim or a hand-over.
    failed_messages: BTreeSet<MessageId>,
    batch_failed_at: Option<Instant>,
    /// The number of rows that were postponed without a call since the last rate-limited claim for the handler.
    rejected_rows: usize,
    /// The error of the last call, if its destination or tenant is unavailable and no call has succeeded recently. The
    /// relay's health reports it.
    destination_error: Option<String>,
}

impl Gate {
    fn new(entry: &Entry, config: &RelayConfig) -> Self {
        let share = (config.concurrency / TENANT_SLOT_DIVISOR).max(1);
        let state = GateState {
            is_paused: false,
            paused_headers: Arc::default(),
            breaker: Breaker::default(),
            search: None,
            tenants: Tenants::new(share, entry.publication.is_some()),
            retries: EarlyRetries::default(),
            failed_messages: BTreeSet::new(),
            batch_failed_at: None,
            rejected_rows: 0,
            destination_error: None,
        };
        Self {
            id: entry.id.clone(),
            policy: config.circuit,
            share,
            concurrency: config.concurrency,
            has_rate: entry.rate.is_some(),
            has_tenant_slots: entry.publication.is_none(),
            state: Mutex::new(state),
            probed: Notify::new(),
            permits: PermitRequests::default(),
            pace: Pace::default(),
        }
    }

    /// Whether a row that is claimed now could be passed to the handler, as a normal call or as a probe.
    fn wants_rows(&self) -> bool {
        let GateState { is_paused, breaker, search, .. } = &*self.state.lock();
        let open = breaker.circuit.as_ref().zip(search.as_ref());
        !is_paused && open.is_none_or(|(circuit, search)| search.wants_rows(circuit))
    }

    /// Returns why the handler gets no events, if it is paused or failing.
    fn blocked_reason(&self) -> Option<String> {
        let state = self.state.lock();
        if state.is_paused {
            return Some(format!("an operator paused {}", self.id));
        }
        let error = if state.breaker.circuit.is_some() {
            &state.breaker.error
        } else {
            state.destination_error.as_ref()?
        };
        Some(format!("{} fails: {error}", self.id))
    }

    /// Decides for each claimed row whether it tests the handler's open circuit (a probe) or waits for those tests (a
    /// follower). Returns an empty list if the circuit is closed.
    pub(super) fn choose_probes(&self, rows: &[&ClaimedRow]) -> Vec<Role> {
        match &mut *self.state.lock() {
            GateState { breaker: Breaker { circuit: Some(circuit), .. }, search: Some(search), .. } => {
                // Each probe needs a permit, and `rows_for` requests `ROWS_PER_PROBE` rows for each permit.
                let max_probes = if self.has_rate { rows.len().div_ceil(ROWS_PER_PROBE) } else { rows.len() };
                search.choose(circuit, rows, max_probes)
            }
            _ => Vec::new(),
        }
    }

    /// Waits until the test calls of an open circuit have finished, and until the call's tenant is below its
    /// concurrency limit, each for up to [`GATE_TIMEOUT`].
    ///
    /// # Errors
    ///
    /// The failure that postpones the row, if its tenant has no free slot.
    pub(super) async fn wait_for_turn(&self, ticket: &mut Ticket) -> Result<(), Failure> {
        if let Some(Role::Follower(_)) = ticket.role {
            drop(Box::pin(timeout(GATE_TIMEOUT, self.wait_for_probes())).await);
        }
        if !self.has_tenant_slots {
            return Ok(());
        }
        let Some(tenant) = ticket.tenant.as_deref() else { return Ok(()) };
        let slots = self.state.lock().tenants.slots(tenant);
        ticket.tenant_slot = Box::pin(slots.take()).await;
        if ticket.tenant_slot.is_some() {
            return Ok(());
        }
        let mut state = self.state.lock();
        state.rejected_rows += 1;
        Err(state.tenants.reject_as_busy(tenant))
    }

    async fn wait_for_probes(&self) {
        loop {
            let probed = self.probed.notified();
            if self.state.lock().breaker.circuit.as_ref().is_none_or(|circuit| circuit.probes() == 0) {
                return;
            }
            probed.await;
        }
    }

    /// Checks whether the handler may be called now. `row` is the first of `all` rows of the call.
    ///
    /// # Errors
    ///
    /// The failure that postpones the row, if a pause or an open circuit prevents the call.
    pub(super) fn admit<'a>(
        &self,
        ticket: &mut Ticket,
        row: &ClaimedRow,
        mut all: impl Iterator<Item = &'a ClaimedRow>,
    ) -> Result<(), Failure> {
        let GateState { is_paused, paused_headers, breaker, search, tenants, rejected_rows, .. } =
            &mut *self.state.lock();

        // An operator can pause the handler, or the events with a header.
        if *is_paused {
            return Err(breaker.waits.add(Wait::Paused));
        }
        let pause_of =
            |row: &ClaimedRow| paused_headers.iter().find(|header| header.matches(&row.envelope.headers));
        if let Some(header) = all.find_map(pause_of) {
            ticket.paused_header = Some(header.clone());
            *rejected_rows += 1;
            return Err(breaker.waits.add(Wait::Paused));
        }

        // With `circuit_by`, only the tenant's circuit counts.
        if let Some(tenant) = &ticket.tenant {
            let (probe, counted) = tenants.admit(tenant, row).inspect_err(|_| *rejected_rows += 1)?.unzip();
            ticket.role = probe.map(Role::Probe);
            ticket.tenant_probe = counted;
            return Ok(());
        }

        // While the handler's circuit is open, only a probe passes.
        let (Some(circuit), Some(search)) = (&mut breaker.circuit, search) else { return Ok(()) };
        if ticket.role.is_none() && !ticket.is_batch {
            ticket.role = circuit.scheduled_probe().map(Role::Probe);
        }
        let wait = match &ticket.role {
            Some(Role::Probe(_)) if !circuit.is_held() => return Ok(()),
            Some(Role::Follower(open_period)) if circuit.is_in_period(open_period) => {
                search.until_probe(circuit, row).unwrap_or_else(|| circuit.schedule_retry(row))
            }
            // The row was claimed before the circuit opened. It is due again soon, so that a claim can choose it as a
            // probe.
            _ => {
                search.add_unseen(row.id);
                circuit.until_due()
            }
        };
        *rejected_rows += 1;
        Err(breaker.reject(row.id, wait))
    }

    /// Records the result of a call in the circuit breakers. If the row has to wait without using an attempt, sets the
    /// failure's `retry_after`.
    pub(super) fn record(&self, ticket: &mut Ticket, row: &ClaimedRow, result: &mut Result<(), Failure>) {
        let GateState { breaker, search, tenants, retries, destination_error, .. } = &mut *self.state.lock();
        let probe = if let Some(Role::Probe(probe)) = ticket.role.take() { Some(probe) } else { None };
        let tenant = ticket.tenant.as_deref();
        let call = EndedCall { handler: &self.id, tenant, row, is_batch: ticket.is_batch, probe };
        if let Some(since) = tenant.and_then(|tenant| tenants.record(tenant, &call, result, &self.policy)) {
            retries.request(Some(since));
        }

        *destination_error = None;
        match result {
            Ok(()) => {
                let earlier = breaker.succeeded_at;
                if breaker.record_success(&call) {
                    retries.request(earlier);
                } else if was_postponed(row) {
                    retries.has_hint = true;
                }
            }
            Err(failure) => {
                let is_quiet = |time| breaker.succeeded_at.is_none_or(|at| circuit_time() - at >= time);
                let is_down = tenant.is_some_and(|tenant| tenants.is_down(tenant));
                if (failure.only_this_event && is_quiet(MAX_DESTINATION_BACKOFF))
                    || (is_down && is_quiet(tenants.blocked_after()))
                {
                    *destination_error = Some(failure.error.clone());
                }
                if tenant.is_none() || failure.only_this_event {
                    breaker.record_failure(&call, failure, &self.policy);
                    retries.wasted_retries += u32::from(breaker.circuit.is_none() && was_postponed(row));
                }
            }
        }

        // Probes are searched for only while the circuit is open.
        if breaker.circuit.is_none() {
            *search = None;
        } else {
            let new = || ProbeSearch::new(self.policy.base, self.share, self.concurrency);
            let search = search.get_or_insert_with(new);
            if !ticket.is_batch {
                search.mark_tried(row);
            }
        }

        if call.probe.is_some() {
            drop(call);
            self.probed.notify_waiters();
        }
    }

    /// Ends an attempt that says nothing about the handler's health. If it was a probe, another row can be the next one.
    pub(super) fn record_no_call(&self, ticket: &mut Ticket) {
        if let Some(Role::Probe(probe)) = ticket.role.take() {
            drop(probe);
            self.probed.notify_waiters();
        }
    }

    /// Disables the extra test calls during the open circuit's backoff, until the circuit closes. Used after a call that
    /// mustn't repeat has left a dead letter, because each further test call could leave another.
    pub(super) fn stop_early_probes(&self) {
        self.state.lock().search.iter_mut().for_each(ProbeSearch::stop_early_probes);
    }

    /// Records the messages of a failed batch, so that they aren't batched again.
    pub(super) fn record_failed_batch(&self, messages: impl Iterator<Item = MessageId>) {
        let GateState { failed_messages, batch_failed_at, .. } = &mut *self.state.lock();
        *batch_failed_at = Some(Instant::now());
        failed_messages.extend(messages);
        // Generated ids begin with their time, so the first is the oldest.
        while failed_messages.len() > MAX_TRACKED_ENTRIES {
            failed_messages.pop_first();
        }
    }

    /// Whether a batch has failed recently. Its transaction may lack the privilege to mark rows.
    pub(super) fn has_failed_batch(&self) -> bool {
        self.state.lock().batch_failed_at.is_some_and(|at| at.elapsed() < MIN_SLOW_TIME)
    }

    pub(super) fn was_in_failed_batch(&self, message: MessageId) -> bool {
        self.state.lock().failed_messages.contains(&message)
    }

    /// Returns how many rows to claim when the rate limit allows `permits` calls. Rows that are postponed without a
    /// call use no permit, so claims grow while they find such rows, in order to get past them.
    pub(super) fn rows_for(&self, permits: usize) -> usize {
        let mut state = self.state.lock();
        let rejected_rows = std::mem::take(&mut state.rejected_rows);
        if state.search.is_some() {
            permits.saturating_mul(ROWS_PER_PROBE)
        } else {
            permits.saturating_add(rejected_rows.saturating_mul(2))
        }
    }

    /// Whether the handler is neither paused nor down.
    pub(super) fn is_callable(&self) -> bool {
        let state = self.state.lock();
        !state.is_paused && state.breaker.circuit.is_none()
    }

    /// Whether the handler's postponed rows should be made due now.
    pub(super) fn has_early_retry(&self) -> bool {
        let is_callable = self.is_callable();
        let GateState { retries, tenants, paused_headers, .. } = &mut *self.state.lock();
        retries.apply_hint(|| tenants.is_any_down());
        let is_costly = || {
            retries.wasted_retries >= self.policy.failures
                || tenants.is_any_down()
                || !paused_headers.is_empty()
        };
        is_callable && retries.is_due(is_costly)
    }

    pub(super) fn take_early_retry(&self) -> Option<EarlyRetry> {
        if !self.has_early_retry() {
            return None;
        }
        let mut state = self.state.lock();
        state.breaker.reset_retry_schedules();
        state.tenants.reset_retry_schedules();
        state.retries.take()
    }

    /// Puts back a request to make the handler's postponed rows due now, after the request couldn't be completed.
    pub(super) fn restore_early_retry(&self, retry: EarlyRetry) {
        self.state.lock().retries.request(retry.failing_since);
    }
}
