//! The circuits of a handler with `circuit_by`. A *tenant* is one value of that function.
//!
//! Claims can't leave out a tenant. So its rows are claimed, and get a wait instead of a call. Those that come back are the probes.

use super::{CircuitPolicy, calls::Calls, circuit::Circuit, waits::Wait};
use crate::{
    row::{ClaimedRow, ErrorClass, Failure, RowId},
    tuning::{MAX_TENANTS, MAX_WAIT, TENANT_PATIENCE},
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

/// The tenant of one call.
#[derive(Debug)]
pub(super) struct Tenant {
    name: String,
    turn: Option<(Arc<Turns>, OwnedSemaphorePermit)>,
}

/// Limits the calls of a tenant that run at once. It exists while rows have or want a turn.
#[derive(Debug)]
pub(super) struct Turns {
    free: Arc<Semaphore>,
    /// When the last one was taken.
    taken_at: Mutex<Instant>,
}

impl Turns {
    fn taken_at(&self) -> MutexGuard<'_, Instant> {
        self.taken_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tenant {
    pub(super) fn new(name: Option<String>) -> Self {
        Self { name: name.unwrap_or_default().chars().take(200).collect(), turn: None }
    }

    /// Waits a moment for a free turn, and returns whether it got one. If the tenant's calls hang, it doesn't wait.
    pub(super) async fn take_turn(&mut self, turns: Arc<Turns>) -> bool {
        let hangs = turns.taken_at().elapsed() >= TENANT_PATIENCE;
        let patience = if hangs { Duration::ZERO } else { TENANT_PATIENCE };
        let Ok(Ok(turn)) = timeout(patience, turns.free.clone().acquire_owned()).await else { return false };
        *turns.taken_at() = Instant::now();
        self.turn = Some((turns, turn));
        true
    }
}

/// The tenants of one handler.
#[derive(Debug)]
pub(super) struct Tenants {
    /// How many calls of one tenant can run at once, and how many probes of all.
    share: usize,
    turns: HashMap<String, Weak<Turns>>,
    /// Those whose last call has failed, or that had no turn. Each comes with the time of its last row.
    troubled: HashMap<String, (Calls, Instant)>,
}

impl Tenants {
    pub(super) fn new(share: usize) -> Self {
        Self { share, turns: HashMap::new(), troubled: HashMap::new() }
    }

    pub(super) fn turns(&mut self, tenant: &Tenant) -> Arc<Turns> {
        if let Some(turns) = self.turns.get(&tenant.name).and_then(Weak::upgrade) {
            return turns;
        }
        if self.turns.len() == self.turns.capacity() {
            self.turns.retain(|_, turns| turns.strong_count() > 0);
        }
        let turns = Arc::new(Turns {
            free: Arc::new(Semaphore::new(self.share)),
            taken_at: Mutex::new(Instant::now()),
        });
        self.turns.insert(tenant.name.clone(), Arc::downgrade(&turns));
        turns
    }

    pub(super) fn circuit(&mut self, tenant: &Tenant) -> Option<&mut Circuit> {
        self.troubled.get_mut(&tenant.name)?.0.circuit.as_mut()
    }

    /// The result of a row that got no turn.
    pub(super) fn busy(&mut self, tenant: &Tenant) -> Failure {
        self.wait(tenant, &format!("not called: other calls for {:?} are slow", tenant.name), TENANT_PATIENCE)
    }

    pub(super) fn admit(&mut self, tenant: &Tenant, row: RowId) -> Result<(), Failure> {
        let Some(is_due) = self.circuit(tenant).map(|circuit| circuit.is_due()) else { return Ok(()) };
        let circuits = self.troubled.values().filter_map(|(calls, _)| calls.circuit.as_ref());
        let has_room = !is_due || circuits.filter(|circuit| circuit.is_probing()).count() < self.share;
        let Calls { circuit: Some(circuit), error, .. } = self.calls(tenant) else { return Ok(()) };
        let Err(probe) = (if has_room { circuit.admit(row) } else { Err(TENANT_PATIENCE) }) else {
            return Ok(());
        };
        let text =
            format!("{error} (not called for this event: other calls for {:?} have failed)", tenant.name);
        Err(self.wait(tenant, &text, probe))
    }

    /// If the last tenant that was down works again, returns since when it has failed. Then all waiting rows can be made due.
    /// Before, that would put those of the other tenants in front of new events.
    pub(super) fn succeeded(&mut self, id: &str, tenant: &Tenant) -> Option<Instant> {
        let (mut calls, _) = self.troubled.remove(&tenant.name)?;
        let (since, was_open) = (calls.succeeded_at, calls.circuit.is_some());
        let was_down = calls.succeeded(id, Some(&tenant.name)) || was_open;
        // The rows of a tenant that is still down come back more often than this.
        self.troubled.retain(|_, (_, seen_at)| seen_at.elapsed() < 2 * MAX_WAIT);
        since.filter(|_| was_down && self.troubled.is_empty())
    }

    /// Returns whether the circuit of the tenant is open.
    pub(super) fn failed(
        &mut self,
        id: &str,
        tenant: &Tenant,
        row: &ClaimedRow,
        failure: &mut Failure,
        policy: &CircuitPolicy,
    ) -> bool {
        let calls = self.calls(tenant);
        calls.failed((id, Some(&tenant.name)), row, failure, policy);
        let is_open = calls.circuit.is_some();
        if failure.class == ErrorClass::Unavailable && !failure.only_this_event {
            // If it came back exactly when the next probe is due, it would always be that probe.
            *failure = self.wait(tenant, &failure.error, failure.retry_after.unwrap_or_default());
        } else if failure.class.is_final() && !is_open {
            self.troubled.remove(&tenant.name);
        }
        is_open
    }

    fn wait(&mut self, tenant: &Tenant, text: &str, shortest: Duration) -> Failure {
        let tenants = u32::try_from(self.troubled.len()).unwrap_or(u32::MAX).max(1);
        self.calls(tenant).waits.add(Wait::Tenant { text, shortest, tenants })
    }

    /// If there are too many tenants, the one that had no row for the longest time is forgotten.
    fn calls(&mut self, tenant: &Tenant) -> &mut Calls {
        if self.troubled.len() >= MAX_TENANTS && !self.troubled.contains_key(&tenant.name) {
            let oldest =
                self.troubled.iter().min_by_key(|(_, (_, seen_at))| *seen_at).map(|(name, _)| name.clone());
            self.troubled.remove(&oldest.unwrap_or_default());
        }
        let now = Instant::now();
        let new = || (Calls { succeeded_at: Some(now), ..Calls::default() }, now);
        let (calls, seen_at) = self.troubled.entry(tenant.name.clone()).or_insert_with(new);
        *seen_at = now;
        calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_tenants_take_bounded_memory() {
        let mut tenants = Tenants::new(1);
        for number in 0..MAX_TENANTS + 100 {
            let tenant = Tenant::new(Some(number.to_string()));
            drop((tenants.turns(&tenant), tenants.busy(&tenant)));
        }
        assert_eq!(tenants.troubled.len(), MAX_TENANTS);
        assert!(tenants.turns.len() < 10, "{}", tenants.turns.len());
    }
}
