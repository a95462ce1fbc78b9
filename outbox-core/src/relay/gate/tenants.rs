//! The circuits and slots of a handler with `circuit_by`. A *tenant* is one value of that function.
//!
//! Claims can't filter by tenant. So the rows of a failing tenant are claimed and then postponed. When they are due
//! again, they serve as probes.
//!
//! The tenants of a publication are its destinations by default. A destination often fails for only some messages, such as those of
//! one partition. So its circuit stays closed while other messages succeed, and once a second a new event can be an early probe.
//!
//! The destinations whose circuits open without any success in between belong to one *outage* of the broker. Only the first is
//! logged, and a successful probe of any of them closes all their circuits.
//!
//! A tenant's circuit also opens at its first timeout. One tenant's calls get at most a quarter of the slots, and so do the probes
//! of all tenants together. A row that has waited a second for its tenant's slots is postponed.

use super::{
    breaker::{Breaker, EndedCall, was_postponed},
    circuit::{Probe, ProbeCounter},
    waits::Wait,
};
use crate::{
    clock::circuit_time,
    router::CircuitPolicy,
    row::{ClaimedRow, ErrorClass, Failure},
    tuning::{
        GATE_TIMEOUT, MAX_CIRCUIT_WAIT, MAX_DESTINATION_BACKOFF, MAX_TRACKED_ENTRIES, OUTAGE_THRESHOLD,
        SHORT_RETRY_DELAY,
    },
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

/// The most concurrent test calls to a destination whose circuit is open. If one call hangs, another can still run.
const MAX_DESTINATION_PROBES: usize = 2;

/// Limits the concurrent calls of one tenant. It exists only while rows hold or wait for one of its slots.
#[derive(Debug)]
pub(super) struct TenantSlots {
    free: Arc<Semaphore>,
    last_taken_at: Mutex<Instant>,
}

pub(super) type TenantSlot = (Arc<TenantSlots>, OwnedSemaphorePermit);

impl TenantSlots {
    /// Waits up to [`GATE_TIMEOUT`] for a free slot. Doesn't wait if no slot was acquired for that long, because the
    /// tenant's calls hang.
    pub(super) async fn take(self: Arc<Self>) -> Option<TenantSlot> {
        let hangs = self.last_taken_at.lock().elapsed() >= GATE_TIMEOUT;
        let max_wait = if hangs { Duration::ZERO } else { GATE_TIMEOUT };
        let slot = timeout(max_wait, self.free.clone().acquire_owned()).await.ok()?.ok()?;
        *self.last_taken_at.lock() = Instant::now();
        Some((self, slot))
    }
}

/// The circuit breakers and concurrency limits of one handler's tenants.
#[derive(Debug)]
pub(super) struct Tenants {
    /// The concurrency limit for the calls of one tenant. The same limit applies to the test calls of all failing tenants
    /// together.
    share: usize,
    slots: HashMap<String, Weak<TenantSlots>>,
    probes: ProbeCounter,
    /// The tenants whose last call failed or that had no free slot.
    degraded: HashMap<String, DegradedTenant>,
    /// Whether the circuit of a destination has opened since the publication's last success.
    has_outage: bool,
    is_publication: bool,
    /// The last successful publish for each tenant, which by default is a broker destination.
    successes: HashMap<String, LastSuccess>,
}

#[derive(Debug)]
struct DegradedTenant {
    breaker: Breaker,
    /// When the tenant's last row was seen.
    seen_at: Instant,
    /// When the last probe began, or the tenant's failures.
    probed_at: Instant,
    /// Whether the circuit has opened since the publication's last success, so that the whole broker may be down.
    is_in_outage: bool,
}

impl DegradedTenant {
    fn is_down(&self) -> bool {
        self.breaker.circuit.is_some()
    }
}

#[derive(Debug)]
struct LastSuccess {
    at: Instant,
    /// The number of new events that have failed since the tenant's last success.
    failures: u32,
}

impl Tenants {
    pub(super) fn new(share: usize, is_publication: bool) -> Self {
        Self {
            share,
            slots: HashMap::new(),
            probes: ProbeCounter::default(),
            degraded: HashMap::new(),
            has_outage: false,
            is_publication,
            successes: HashMap::new(),
        }
    }

    /// Returns the time without any success after which a tenant that is down affects the relay's health. It is short for a
    /// publication, because the whole broker is probably down.
    pub(super) fn blocked_after(&self) -> Duration {
        if self.is_publication { OUTAGE_THRESHOLD } else { MAX_DESTINATION_BACKOFF }
    }

    pub(super) fn slots(&mut self, tenant: &str) -> Arc<TenantSlots> {
        if let Some(slots) = self.slots.get(tenant).and_then(Weak::upgrade) {
            return slots;
        }
        if self.slots.len() == self.slots.capacity() {
            self.slots.retain(|_, slots| slots.strong_count() > 0);
        }
        let free = Arc::new(Semaphore::new(self.share));
        let slots = Arc::new(TenantSlots { free, last_taken_at: Mutex::new(Instant::now()) });
        self.slots.insert(tenant.to_owned(), Arc::downgrade(&slots));
        slots
    }

    pub(super) fn is_down(&self, tenant: &str) -> bool {
        self.degraded.get(tenant).is_some_and(DegradedTenant::is_down)
    }

    pub(super) fn is_any_down(&self) -> bool {
        self.degraded.values().any(DegradedTenant::is_down)
    }

    /// Builds the failure that postpones a row whose tenant has no free slot.
    pub(super) fn reject_as_busy(&mut self, tenant: &str) -> Failure {
        let tenants = u32::try_from(self.degraded.len()).unwrap_or(u32::MAX).max(1);
        self.track(tenant).breaker.waits.add(Wait::SlowTenant { tenant, tenants })
    }

    /// Checks a row against its tenant's circuit. Returns `None` if the circuit is closed. If it is open, returns a
    /// probe with a guard that counts it among the probes of all tenants, or the failure that postpones the row.
    pub(super) fn admit(
        &mut self,
        tenant: &str,
        row: &ClaimedRow,
    ) -> Result<Option<(Probe, ProbeCounter)>, Failure> {
        let Some(DegradedTenant { breaker, seen_at, probed_at, .. }) = self.degraded.get_mut(tenant) else {
            return Ok(None);
        };
        *seen_at = circuit_time();
        let Some(circuit) = &mut breaker.circuit else { return Ok(None) };
        let may_probe_early = self.is_publication
            && !was_postponed(row)
            && circuit_time() - *probed_at >= SHORT_RETRY_DELAY
            && circuit.probes() < MAX_DESTINATION_PROBES;
        let probe = circuit.scheduled_probe().or_else(|| may_probe_early.then(|| circuit.early_probe()));
        if let Some(probe) = probe.filter(|_| self.probes.count() < self.share) {
            *probed_at = circuit_time();
            return Ok(Some((probe, self.probes.clone())));
        }
        let wait = circuit.schedule_retry(row);
        Err(breaker.reject(row.id, wait))
    }

    /// Records the result of a tenant's call. If the tenant has recovered, returns when its failures began.
    pub(super) fn record(
        &mut self,
        tenant: &str,
        call: &EndedCall<'_>,
        result: &mut Result<(), Failure>,
        policy: &CircuitPolicy,
    ) -> Option<Instant> {
        match result {
            Ok(()) => self.record_success(tenant, call),
            Err(failure) => self.record_failure(tenant, call, failure, policy),
        }
    }

    fn record_failure(
        &mut self,
        tenant: &str,
        call: &EndedCall<'_>,
        failure: &mut Failure,
        policy: &CircuitPolicy,
    ) -> Option<Instant> {
        let was_down = self.is_down(tenant);
        if !was_down && failure.class == ErrorClass::Unavailable && !failure.only_this_event {
            failure.only_this_event = self.tolerate_failure(tenant, call.row, policy);
        }
        if failure.only_this_event {
            // The gate schedules this row. If it was a probe, the broker is reachable again.
            return if call.probe.is_some() {
                self.degraded.remove(tenant)?.breaker.succeeded_at
            } else {
                None
            };
        }
        let (is_publication, has_outage) = (self.is_publication, self.has_outage);
        let degraded = self.track(tenant);
        if !was_down {
            degraded.breaker.is_silent = has_outage;
        }
        degraded.breaker.record_failure(call, failure, policy);
        let (since, is_down) = (degraded.breaker.succeeded_at, degraded.is_down());
        if is_publication && is_down && !was_down {
            degraded.is_in_outage = true;
            self.has_outage = true;
        }
        if failure.class.is_final() && !is_down {
            self.degraded.remove(tenant);
        }
        if was_down && !is_down { since } else { None }
    }

    fn record_success(&mut self, tenant: &str, call: &EndedCall<'_>) -> Option<Instant> {
        if self.is_publication {
            self.record_published(tenant);
        }
        let recovered = self.degraded.remove(tenant);
        let has_broker_recovered = recovered.as_ref().is_some_and(|recovered| recovered.is_in_outage);
        let outage_since = self.end_outage(call.handler, has_broker_recovered);
        let mut recovered = recovered?;
        let was_down = recovered.is_down();
        let since = recovered.breaker.succeeded_at.into_iter().chain(outage_since).min();
        let had_outage = recovered.breaker.record_success(call);
        // Evict stale tenants. The rows of a tenant that is still down are retried more often than this.
        self.degraded.retain(|_, degraded| circuit_time() - degraded.seen_at < 2 * MAX_CIRCUIT_WAIT);
        if was_down || (had_outage && self.degraded.is_empty()) { since } else { None }
    }

    /// Ends the outage of the broker after a success. If a destination of that outage has recovered, closes the circuits of the
    /// others, and returns when their failures began. Otherwise they fail for reasons of their own, and are logged.
    fn end_outage(&mut self, handler: &str, has_broker_recovered: bool) -> Option<Instant> {
        if !std::mem::take(&mut self.has_outage) {
            return None;
        }
        if has_broker_recovered {
            let closed = self.degraded.extract_if(|_, degraded| degraded.is_in_outage);
            return closed.filter_map(|(_, degraded)| degraded.breaker.succeeded_at).min();
        }
        for (tenant, degraded) in &mut self.degraded {
            if std::mem::take(&mut degraded.is_in_outage) && degraded.breaker.is_silent {
                degraded.breaker.log_open_circuit(handler, Some(tenant));
            }
        }
        None
    }

    fn record_published(&mut self, tenant: &str) {
        if self.successes.len() == self.successes.capacity() && !self.successes.contains_key(tenant) {
            self.successes.retain(|_, success| circuit_time() - success.at < OUTAGE_THRESHOLD);
        }
        self.successes.insert(tenant.to_owned(), LastSuccess { at: circuit_time(), failures: 0 });
    }

    /// Counts a failure. Returns whether the tenant has succeeded so recently that the event is the probable cause.
    fn tolerate_failure(&mut self, tenant: &str, row: &ClaimedRow, policy: &CircuitPolicy) -> bool {
        let Some(success) = self.successes.get_mut(tenant) else { return false };
        success.failures += u32::from(!was_postponed(row));
        circuit_time() - success.at < OUTAGE_THRESHOLD && success.failures < policy.failures
    }

    /// Forgets the retry times given to all tenants' postponed rows, after those rows were made due ahead of schedule.
    pub(super) fn reset_retry_schedules(&mut self) {
        self.degraded.values_mut().for_each(|degraded| degraded.breaker.reset_retry_schedules());
    }

    /// Returns a tenant's entry, and creates it if necessary. If there are too many tenants, the least recently used
    /// is evicted.
    fn track(&mut self, tenant: &str) -> &mut DegradedTenant {
        if self.degraded.len() >= MAX_TRACKED_ENTRIES && !self.degraded.contains_key(tenant) {
            let oldest = self
                .degraded
                .iter()
                .min_by_key(|(_, degraded)| degraded.seen_at)
                .map(|(name, _)| name.clone());
            self.degraded.remove(&oldest.unwrap_or_default());
        }
        let now = circuit_time();
        let degraded = self.degraded.entry(tenant.to_owned()).or_insert_with(|| DegradedTenant {
            breaker: Breaker::working(),
            seen_at: now,
            probed_at: now,
            is_in_outage: false,
        });
        degraded.seen_at = now;
        degraded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_tenants_take_bounded_memory() {
        let mut tenants = Tenants::new(1, false);
        for number in 0..MAX_TRACKED_ENTRIES + 100 {
            let tenant = number.to_string();
            drop((tenants.slots(&tenant), tenants.reject_as_busy(&tenant)));
        }
        assert_eq!(tenants.degraded.len(), MAX_TRACKED_ENTRIES);
        assert!(tenants.slots.len() < 10, "{}", tenants.slots.len());
    }
}
