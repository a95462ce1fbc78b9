//! Decides which handlers may be called and which rows may be claimed, by circuit breakers and pauses.

use super::{
    CircuitPolicy, Router,
    calls::Calls,
    circuit::Circuit,
    tenants::{Tenant, Tenants},
    waits::Wait,
};
use crate::{
    event::EventName,
    row::{ClaimedRow, Failure, RowId},
    store::{Pause, delivery::event_type_of},
    tuning::{DESTINATION_WAIT, MAX_SPOILED, TENANT_PARTS},
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::time::Instant;

/// The gates of one relay. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct HandlerGates(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    policy: CircuitPolicy,
    /// The relay's slots.
    concurrency: usize,
    calls: HashMap<String, Calls>,
    /// Those of handlers with `circuit_by`, whose own circuits never open.
    tenants: HashMap<String, Tenants>,
    /// Rows of batches that have failed. They run alone, also in a later claim.
    spoiled: BTreeSet<RowId>,
    pauses: BTreeSet<Pause>,
    waiting: Waiting,
}

/// Handlers whose waiting events have to be made due when they can be called, each with its
/// [`failing_since`](WaitingEvents::failing_since).
type Waiting = BTreeMap<String, Option<Instant>>;

/// Events that wait for a handler, which can be called again.
#[derive(Debug)]
pub(crate) struct WaitingEvents {
    pub(crate) handler: String,
    /// Events that failed before have another reason. `None` if this process has seen no earlier success.
    pub(crate) failing_since: Option<Instant>,
}

/// The events that may be claimed now.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ClaimableRoutes {
    /// Events with a handler that may be called.
    pub(crate) routes: Vec<EventName>,
    /// Events whose handlers are unavailable and due for a probe. One row is enough, unless `compares`.
    pub(crate) probes: Vec<EventName>,
    /// Whether a probe is to be chosen from many rows.
    pub(crate) compares: bool,
}

/// Whether a handler may be called.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Refused,
    Probe,
    Callable,
}

impl HandlerGates {
    pub(crate) fn new(policy: CircuitPolicy, concurrency: usize) -> Self {
        Self(Arc::new(Mutex::new(Inner { policy, concurrency, ..Inner::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No user code runs while the lock is held.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the pauses that operators have set. Returns whether they changed.
    pub(crate) fn set_pauses(&self, pauses: BTreeSet<Pause>) -> bool {
        let mut inner = self.lock();
        let changed = inner.pauses != pauses;
        inner.pauses = pauses;
        changed
    }

    /// Chooses among the `open` events those that may be claimed now. Each comes with whether its rows have work besides calls.
    /// A probe is returned only once, so the caller must claim rows for it.
    pub(crate) fn claimable(&self, router: &Router, open: &[(EventName, bool)]) -> ClaimableRoutes {
        let mut inner = self.lock();
        let mut claimable = inner.claimable(router, open);
        let probed = claimable.probes.iter().flat_map(|route| router.readers(route));
        for id in probed {
            if let Some(circuit) = inner.circuit(id).filter(|circuit| circuit.is_due()) {
                circuit.reserve_probe();
                claimable.compares |= circuit.compares();
            }
        }
        claimable
    }

    /// Chooses the rows for reserved probes among those of a claim. They still have their stored names and keys.
    pub(crate) fn choose_probes(&self, router: &Router, rows: &[ClaimedRow]) {
        for (id, calls) in &mut self.lock().calls {
            let Some(circuit) = calls.circuit.as_mut().filter(|circuit| circuit.is_choosing()) else {
                continue;
            };
            let mut keys = BTreeSet::new();
            let first = rows
                .iter()
                .filter(|row| row.envelope.ordering_key.as_ref().is_none_or(|key| keys.insert(key)));
            let is_called = |row: &&ClaimedRow| {
                router.pending(router.route_of(&row.envelope), row).any(|entry| *entry.id == **id)
            };
            circuit.choose(first.filter(is_called).map(|row| row.id), &calls.suspects);
        }
    }

    /// Releases probes for which no row was found. The next claim tries again.
    pub(crate) fn no_probe(&self, router: &Router, probes: &[EventName]) {
        let mut inner = self.lock();
        for id in probes.iter().flat_map(|route| router.readers(route)) {
            if let Some(circuit) = inner.circuit(id) {
                circuit.cancel_reservation();
            }
        }
    }

    /// The events whose rows can be recovered now, including those for probes. Reserves no probe.
    pub(crate) fn callable(&self, router: &Router, open: &[(EventName, bool)]) -> Vec<EventName> {
        let ClaimableRoutes { mut routes, probes, .. } = self.lock().claimable(router, open);
        routes.extend(probes);
        routes
    }

    /// Returns a reason if no event of the router can be delivered. `awaited` are events that wait for another program.
    pub(crate) fn blockage(&self, router: &Router, awaited: &BTreeMap<EventName, String>) -> Option<String> {
        let inner = self.lock();
        let reason = |route| {
            let why = awaited.get(route).cloned().or_else(|| inner.blockage(router, route))?;
            Some(format!("{route}: {why}"))
        };
        let handled = router.routes().iter().filter(|route| router.readers(route).next().is_some());
        handled.map(reason).collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    /// Waits until the other calls of a tenant leave room for one more.
    ///
    /// # Errors
    ///
    /// The result to report instead of a call.
    pub(super) async fn take_turn(&self, id: &str, tenant: &mut Tenant) -> Result<(), Failure> {
        let turns = self.lock().tenants(id).turns(tenant);
        if tenant.take_turn(turns).await { Ok(()) } else { Err(self.lock().tenants(id).busy(tenant)) }
    }

    /// Checks whether a handler may be called now.
    ///
    /// # Errors
    ///
    /// The result to report instead of a call.
    pub(super) fn admit(&self, id: &str, tenant: Option<&Tenant>, row: RowId) -> Result<(), Failure> {
        let mut inner = self.lock();
        let Inner { calls, pauses, .. } = &mut *inner;
        let is_paused = pauses.contains(&Pause::Handler(id.to_owned())) || pauses.contains(&Pause::All);
        if is_paused {
            return Err(calls.entry(id.to_owned()).or_default().waits.add(Wait::Paused));
        }
        if let Some(tenant) = tenant {
            return inner.tenants(id).admit(tenant, row);
        }
        let Some(Calls { circuit: Some(circuit), error, waits, .. }) = calls.get_mut(id) else {
            return Ok(());
        };
        circuit.admit(row).map_err(|probe| waits.add(Wait::Circuit { handler: id, error, probe }))
    }

    /// Remembers the rows of a batch that has failed.
    pub(super) fn spoil(&self, rows: impl Iterator<Item = RowId>) {
        let spoiled = &mut self.lock().spoiled;
        spoiled.extend(rows);
        // The ids of deliveries are negative, so the last is the oldest.
        while spoiled.len() > MAX_SPOILED {
            spoiled.pop_last();
        }
    }

    pub(crate) fn is_spoiled(&self, row: RowId) -> bool {
        self.lock().spoiled.contains(&row)
    }

    /// An admitted call wasn't made. If it was a probe, the next one is due.
    pub(super) fn not_called(&self, id: &str, tenant: Option<&Tenant>) {
        let mut inner = self.lock();
        let circuit = match tenant {
            Some(tenant) => inner.tenants(id).circuit(tenant),
            None => inner.circuit(id),
        };
        circuit.into_iter().for_each(Circuit::probe_again);
    }

    /// Remembers that a row waits for a handler. Its mark is written, so it can be made due.
    pub(crate) fn marked(&self, id: &str) {
        add_waiting(&mut self.lock().waiting, id, Some(Instant::now()));
    }

    /// Whether a handler can be called.
    pub(crate) fn is_callable(&self, id: &str) -> bool {
        self.lock().access(id) == Access::Callable
    }

    /// Whether events wait for a handler that can be called again.
    pub(crate) fn has_waiting(&self) -> bool {
        self.lock().next_waiting().is_some()
    }

    /// Takes the events of a handler that can be called again.
    pub(crate) fn take_waiting(&self) -> Option<WaitingEvents> {
        let mut inner = self.lock();
        let handler = inner.next_waiting()?.clone();
        let failing_since = inner.waiting.remove(&handler)?;
        if let Some(calls) = inner.calls.get_mut(&handler) {
            calls.waits.clear();
        }
        Some(WaitingEvents { handler, failing_since })
    }

    /// Puts events back that couldn't be made due.
    pub(crate) fn put_back(&self, events: &WaitingEvents) {
        add_waiting(&mut self.lock().waiting, &events.handler, events.failing_since);
    }

    /// Updates the circuit breaker after a call. If the handler can't be called for now, sets the wait of the row.
    pub(super) fn record(
        &self,
        id: &str,
        tenant: Option<&Tenant>,
        row: &ClaimedRow,
        result: &mut Result<(), Failure>,
    ) {
        let (mut inner, mut is_down) = (self.lock(), false);
        if let Some(tenant) = tenant {
            let policy = inner.policy;
            if let Err(failure) = result {
                is_down = inner.tenants(id).failed(id, tenant, row, failure, &policy);
            } else if let Some(since) = inner.tenants(id).succeeded(id, tenant) {
                add_waiting(&mut inner.waiting, id, Some(since));
            }
        }
        let Inner { policy, calls, waiting, .. } = &mut *inner;
        if !calls.contains_key(id) {
            calls.insert(id.to_owned(), Calls::default());
        }
        let Some(calls) = calls.get_mut(id) else { return };
        let is_quiet = || calls.succeeded_at.is_none_or(|at| at.elapsed() >= DESTINATION_WAIT);
        let refused =
            result.as_ref().err().filter(|failure| (failure.only_this_event || is_down) && is_quiet());
        calls.refusal = refused.map(|failure| failure.error.clone());
        match result {
            Ok(()) => {
                let earlier = calls.succeeded_at;
                if calls.succeeded(id, None) {
                    add_waiting(waiting, id, earlier);
                } else if calls.waits.has_destination(row.claims) {
                    add_waiting(waiting, id, Some(Instant::now()));
                }
            }
            Err(failure) if tenant.is_none() => calls.failed((id, None), row, failure, policy),
            Err(_) => {}
        }
    }
}

fn add_waiting(waiting: &mut Waiting, id: &str, failing_since: Option<Instant>) {
    match waiting.get_mut(id) {
        Some(earliest) => *earliest = failing_since.min(*earliest),
        None => drop(waiting.insert(id.to_owned(), failing_since)),
    }
}

impl Inner {
    fn tenants(&mut self, id: &str) -> &mut Tenants {
        let share = (self.concurrency / TENANT_PARTS).max(1);
        self.tenants.entry(id.to_owned()).or_insert_with(|| Tenants::new(share))
    }

    fn circuit(&mut self, id: &str) -> Option<&mut Circuit> {
        self.calls.get_mut(id)?.circuit.as_mut()
    }

    fn claimable(&self, router: &Router, open: &[(EventName, bool)]) -> ClaimableRoutes {
        let mut claimable = ClaimableRoutes::default();
        if self.pauses.contains(&Pause::All) {
            return claimable;
        }
        if self.pauses.is_empty() && self.calls.values().all(|calls| calls.circuit.is_none()) {
            claimable.routes = open.iter().map(|(route, _)| route.clone()).collect();
            return claimable;
        }
        for (route, hands_over) in open {
            if self.pauses.contains(&Pause::Event(event_type_of(&route.name).to_owned())) {
                continue;
            }
            let access = router.readers(route).map(|id| self.access(id)).max();
            match access.filter(|_| !hands_over).unwrap_or(Access::Callable) {
                Access::Callable => claimable.routes.push(route.clone()),
                Access::Probe => claimable.probes.push(route.clone()),
                Access::Refused => {}
            }
        }
        claimable
    }

    /// Returns a reason if none of the handlers of an event gets it.
    fn blockage(&self, router: &Router, route: &EventName) -> Option<String> {
        if self.pauses.contains(&Pause::All) || self.pauses.contains(&Pause::Event(route.name.to_string())) {
            return Some("an operator paused it".to_owned());
        }
        let reason = |id: &str| match self.calls.get(id) {
            _ if self.pauses.contains(&Pause::Handler(id.to_owned())) => {
                Some(format!("an operator paused {id}"))
            }
            Some(Calls { circuit: Some(_), error, .. } | Calls { refusal: Some(error), .. }) => {
                Some(format!("{id} fails: {error}"))
            }
            _ => None,
        };
        router.readers(route).map(reason).collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    fn next_waiting(&self) -> Option<&String> {
        self.waiting.keys().find(|id| self.access(id) == Access::Callable)
    }

    fn access(&self, id: &str) -> Access {
        if self.pauses.contains(&Pause::All) || self.pauses.contains(&Pause::Handler(id.to_owned())) {
            return Access::Refused;
        }
        match self.calls.get(id).and_then(|calls| calls.circuit.as_ref()) {
            None => Access::Callable,
            Some(circuit) if circuit.is_due() => Access::Probe,
            Some(_) => Access::Refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuning::{COMEBACK_INTERVAL, PAUSED_WAIT};

    #[tokio::test(start_paused = true)]
    async fn rows_of_a_paused_handler_come_back_one_by_one_until_it_is_resumed() {
        let gates = HandlerGates::default();
        gates.set_pauses([Pause::Handler("a.b".to_owned())].into());
        let waits: Vec<_> =
            (0..1_000).filter_map(|_| gates.admit("a.b", None, RowId(1)).unwrap_err().retry_after).collect();
        let longest = waits.iter().max().copied().unwrap_or_default();
        assert!(longest > PAUSED_WAIT + 1_000 * COMEBACK_INTERVAL, "{longest:?}");
        assert!(waits.iter().all(|wait| *wait >= PAUSED_WAIT));
        gates.marked("a.b");
        assert!(gates.take_waiting().is_none());
        gates.set_pauses(BTreeSet::new());
        assert_eq!(gates.take_waiting().map(|events| events.handler).as_deref(), Some("a.b"));
        assert!(gates.take_waiting().is_none());
        // Another handler of its event has ended only now.
        gates.marked("a.b");
        assert!(gates.take_waiting().is_some());
    }
}
