//! Decides whether the server has capacity for the pools of a relay, and follows the relays that start and stop later.

use super::demand::{ConnectionDemand, ConnectionLimit, LimitScope, Shortage};
use outbox_core::spi::log;
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The live relays of one outbox, by name. A relay of an older release announces no demand.
pub(crate) type LiveDemands = BTreeMap<String, Option<ConnectionDemand>>;

/// The share of one process in the connections of its server.
#[derive(Debug)]
pub(crate) struct ConnectionBudget {
    /// Whether the relay and its handlers use the application's pool until there is capacity.
    is_sharing: AtomicBool,
    state: Mutex<BudgetState>,
}

#[derive(Debug)]
struct BudgetState {
    own: ConnectionDemand,
    limits: Vec<ConnectionLimit>,
    /// The live relays of each outbox that this process serves.
    outboxes: BTreeMap<String, LiveDemands>,
    /// Whether a shortage was logged that doesn't make the relay share.
    has_warned: bool,
}

impl ConnectionBudget {
    pub(super) fn new(own: ConnectionDemand) -> Self {
        let state = BudgetState { own, limits: Vec::new(), outboxes: BTreeMap::new(), has_warned: false };
        Self { is_sharing: false.into(), state: Mutex::new(state) }
    }

    /// Counts the connection outside the pools on which the process receives wake-ups.
    pub(crate) fn add_connection_for_wakeups(&self) {
        self.state().own.add_connection_for_wakeups();
    }

    fn state(&self) -> MutexGuard<'_, BudgetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_sharing(&self) -> bool {
        self.is_sharing.load(Relaxed)
    }

    /// The demand that the relays of this process announce.
    pub(crate) fn demand(&self) -> ConnectionDemand {
        let state = self.state();
        let login_limit = state.limits.iter().find(|limit| limit.scope == LimitScope::Login);
        ConnectionDemand { login_limit: login_limit.map(|limit| limit.allowed), ..state.own.clone() }
    }

    /// Whether an outbox's live relays are unchanged since they were last [recorded](Self::record_relays).
    pub(crate) fn knows_relays<'a>(
        &self,
        outbox: &str,
        mut relays: impl Iterator<Item = &'a String> + Clone,
    ) -> bool {
        self.state().outboxes.get(outbox).is_some_and(|known| {
            known.len() == relays.clone().count() && relays.all(|relay| known.contains_key(relay))
        })
    }

    /// Records the live relays of an outbox, and begins to share the application's pool if they exceed the known limits.
    pub(crate) fn record_relays(&self, outbox: String, relays: LiveDemands) {
        let mut state = self.state();
        state.outboxes.insert(outbox, relays);
        let limits = state.limits.clone();
        self.compare(&mut state, &limits);
    }

    pub(crate) fn forget_relays(&self, outbox: &str) {
        self.state().outboxes.remove(outbox);
    }

    /// Records limits that were just read, and returns whether the pools may be used. If not, the relay shares the
    /// application's pool from now on.
    pub(crate) fn record_limits(&self, limits: &[ConnectionLimit]) -> bool {
        let mut state = self.state();
        // The count of open sessions is soon outdated.
        state.limits = limits.iter().map(|limit| ConnectionLimit { open: 0, ..*limit }).collect();
        self.compare(&mut state, limits)
    }

    fn compare(&self, state: &mut BudgetState, limits: &[ConnectionLimit]) -> bool {
        let demand = |(relay, demand): (&String, &Option<ConnectionDemand>)| {
            demand.clone().unwrap_or_else(|| state.own.replicated_as(relay))
        };
        let others: Vec<_> = state.outboxes.values().flatten().map(demand).collect();
        let Some(shortage) = Shortage::find(limits, &state.own, &others) else { return true };
        if state.own.yields_to(&shortage) {
            self.share(shortage);
            return false;
        }
        if !std::mem::replace(&mut state.has_warned, true) {
            log!(
                warn,
                "{shortage}. Requests can fail under load, unless a pooler limits the connections; raise the limit, or make the \
                 pools smaller"
            );
        }
        true
    }

    /// Begins to use the application's pool, and logs the reason once.
    pub(crate) fn share(&self, reason: impl Display) {
        if !self.is_sharing.swap(true, Relaxed) {
            log!(
                warn,
                "{reason}. So the relay and its handlers share the application's pool for now, and a backlog slows down requests. \
                 Raise the limit, make the pool smaller, or choose `StartOptions::shared_pool` or `handler_connections`"
            );
        }
    }

    pub(crate) fn stop_sharing(&self) {
        if self.is_sharing.swap(false, Relaxed) {
            log!(
                info,
                "the database has enough connections again, so the relay and its handlers use their own pools"
            );
        }
    }
}
