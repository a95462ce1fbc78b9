//! Decides whether the server has capacity for the pools of a relay, and follows the relays that start and stop later.

use super::{
    demand::{ConnectionDemand, ConnectionLimit, LimitScope, Sharing, Shortage},
    other_clients::{OtherClients, SessionSample},
};
use outbox_core::spi::log;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Display, time::Duration};
use tokio::time::Instant;

/// The shortest time between two periodic counts of the sessions. Each relay of a process asks for one every ten seconds.
const MIN_REVIEW_INTERVAL: Duration = Duration::from_secs(9);

/// What the log and the doctor report about a state that has the handlers' pool during a shortage.
pub(crate) const STATE_KEEPS_POOL: &str =
    "a state from `state_with` keeps using the handlers' own pool, so the limit can still be exceeded";

/// What the log and the doctor report about a state that has the application's pool.
pub(crate) const STATE_SHARES: &str = "the process started while connections were short, so handlers with a state from `state_with` \
    share the application's pool until a restart, and in a backlog requests can time out";

/// The remedy for [`STATE_SHARES`].
pub(crate) const STATE_REMEDY: &str =
    "set `StartOptions::handler_connections`, or let them take `State<DatabaseConnection>`";

/// The live relays of one outbox, by name. An announcement can lack the demand.
pub(crate) type LiveDemands = BTreeMap<String, Option<ConnectionDemand>>;

/// What a relay reports with each heartbeat.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConnectionUsage {
    /// The open connections of its process.
    pub(crate) open: u32,
    /// The sessions of other applications that it counts, for each [`LimitScope`].
    pub(crate) other_clients: [u32; 3],
}

/// The share of one process in the connections of its server.
#[derive(Debug)]
pub(crate) struct ConnectionBudget(Mutex<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    own: ConnectionDemand,
    sharing: Sharing,
    limits: Vec<ConnectionLimit>,
    /// The live relays of each outbox that this process serves.
    outboxes: BTreeMap<String, LiveDemands>,
    /// The last reports of these relays, by name.
    usage: BTreeMap<String, ConnectionUsage>,
    other_clients: [OtherClients; 3],
    counted_at: Option<Instant>,
    /// Whether a shortage was logged that doesn't make the relay share.
    has_warned: bool,
}

impl ConnectionBudget {
    pub(super) fn new(own: ConnectionDemand) -> Self {
        Self(Mutex::new(BudgetState {
            own,
            sharing: Sharing::Nothing,
            limits: Vec::new(),
            outboxes: BTreeMap::new(),
            usage: BTreeMap::new(),
            other_clients: Default::default(),
            counted_at: None,
            has_warned: false,
        }))
    }

    /// Counts the connection outside the pools on which the process receives wake-ups.
    pub(crate) fn add_connection_for_wakeups(&self) {
        self.0.lock().own.add_connection_for_wakeups();
    }

    pub(crate) fn sharing(&self) -> Sharing {
        self.0.lock().sharing
    }

    /// Records that a state keeps one of the pools for the life of the process.
    pub(super) fn record_state(&self, has_own_pool: bool) {
        let own = &mut self.0.lock().own;
        own.state_has_own_pool |= has_own_pool;
        own.state_shares |= !has_own_pool;
        if !has_own_pool {
            log!(warn, "{STATE_SHARES}; {STATE_REMEDY}");
        }
    }

    /// The demand that the relays of this process announce.
    pub(crate) fn demand(&self) -> ConnectionDemand {
        let state = self.0.lock();
        let login_limit = state.limits.iter().find(|limit| limit.scope == LimitScope::Login);
        ConnectionDemand { login_limit: login_limit.map(|limit| limit.allowed), ..state.own.clone() }
    }

    /// The report of this process, whose pools have `pooled` open connections.
    pub(crate) fn usage(&self, pooled: u32) -> ConnectionUsage {
        let state = self.0.lock();
        let listens =
            state.own.receives_wakeups() && state.sharing == Sharing::Nothing && state.counted_at.is_some();
        let mut usage = ConnectionUsage { open: pooled + u32::from(listens), ..ConnectionUsage::default() };
        for limit in &state.limits {
            usage.other_clients[limit.scope as usize] = limit.other_clients;
        }
        usage
    }

    /// Returns the known limits if it is time to count their sessions again.
    pub(crate) fn limits_to_review(&self) -> Option<Vec<ConnectionLimit>> {
        let mut state = self.0.lock();
        let counted_at = state.counted_at.as_mut().filter(|at| at.elapsed() >= MIN_REVIEW_INTERVAL)?;
        *counted_at = Instant::now();
        Some(state.limits.clone())
    }

    /// Whether an outbox's live relays are unchanged since they were last [recorded](Self::record_relays).
    pub(crate) fn knows_relays<'a>(
        &self,
        outbox: &str,
        mut relays: impl Iterator<Item = &'a String> + Clone,
    ) -> bool {
        self.0.lock().outboxes.get(outbox).is_some_and(|known| {
            known.len() == relays.clone().count() && relays.all(|relay| known.contains_key(relay))
        })
    }

    /// Records the live relays of an outbox, and begins to share the application's pool if they exceed the known limits.
    pub(crate) fn record_relays(&self, outbox: String, relays: LiveDemands) {
        let state = &mut *self.0.lock();
        state.outboxes.insert(outbox, relays);
        state.usage.retain(|relay, _| state.outboxes.values().any(|live| live.contains_key(relay)));
        // The sessions of other clients may have been those of a process that has announced itself only now.
        state.other_clients.iter_mut().for_each(OtherClients::restart);
        let limits: Vec<_> =
            state.limits.iter().map(|limit| ConnectionLimit { other_clients: 0, ..*limit }).collect();
        state.compare(&limits);
    }

    pub(crate) fn record_usage(&self, reports: BTreeMap<String, ConnectionUsage>) {
        self.0.lock().usage.extend(reports);
    }

    pub(crate) fn forget_relays(&self, outbox: &str) {
        self.0.lock().outboxes.remove(outbox);
    }

    /// Records limits, each with the sessions outside this process, and returns what has to be shared. More sharing begins
    /// immediately, and less with [`share_only`](Self::share_only).
    pub(crate) fn record_sessions(&self, counted: &[(ConnectionLimit, u32)]) -> Sharing {
        let mut state = self.0.lock();
        let limits: Vec<_> =
            counted.iter().map(|(limit, open)| state.with_other_clients(*limit, *open)).collect();
        let sharing = state.compare(&limits);
        state.limits = limits;
        state.counted_at = Some(Instant::now());
        sharing
    }

    /// Begins to run everything on the application's pool.
    pub(crate) fn share_all(&self, reason: impl Display) {
        self.0.lock().share(Sharing::All, reason);
    }

    /// Takes back the pools for which the server has capacity again.
    pub(crate) fn share_only(&self, sharing: Sharing) {
        let mut state = self.0.lock();
        if sharing >= state.sharing {
            return;
        }
        state.sharing = sharing;
        if sharing == Sharing::Handlers {
            log!(info, "the relay has its own connections again; {}", sharing.consequence());
        } else if state.own.state_shares {
            log!(warn, "the database has enough connections again, but {STATE_SHARES}; {STATE_REMEDY}");
        } else {
            log!(
                info,
                "the database has enough connections again, so the relay and its handlers use their own pools"
            );
        }
    }
}

impl BudgetState {
    fn demands(&self) -> impl Iterator<Item = (&String, ConnectionDemand)> {
        let live = self.outboxes.values().flatten();
        live.map(|(relay, demand)| (relay, demand.clone().unwrap_or_else(|| self.own.replicated_as(relay))))
    }

    fn with_other_clients(&mut self, limit: ConnectionLimit, open: u32) -> ConnectionLimit {
        let mut processes = BTreeMap::new();
        for (relay, demand) in self.demands() {
            if demand.application != self.own.application && demand.counts_for(&self.own, limit.scope) {
                // The relays of one process share its pools, unless their sizes were chosen.
                let pools = demand.added.first().unwrap_or(&demand.application).id;
                processes.insert(pools, (demand.maximum(), self.usage.get(relay)));
            }
        }
        let (mut sample, mut of_peers) = (SessionSample { open, reported: 0, possible: 0 }, 0);
        for (maximum, usage) in processes.into_values() {
            sample.possible = sample.possible.saturating_add(maximum);
            sample.reported = sample.reported.saturating_add(usage.map_or(maximum, |usage| usage.open));
            of_peers = of_peers.max(usage.map_or(0, |usage| usage.other_clients[limit.scope as usize]));
        }
        ConnectionLimit {
            other_clients: self.other_clients[limit.scope as usize].update(sample, of_peers, limit.allowed),
            ..limit
        }
    }

    fn compare(&mut self, limits: &[ConnectionLimit]) -> Sharing {
        let others: Vec<_> = self.demands().map(|(_, demand)| demand).collect();
        let Some(shortage) = Shortage::find(limits, &self.own, &others) else { return Sharing::Nothing };
        if self.own.yields_to(&shortage) {
            self.share(shortage.sharing, &shortage);
            return shortage.sharing;
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            log!(
                warn,
                "{shortage}. So {}; raise the limit, or make the pools smaller",
                Sharing::Nothing.consequence()
            );
        }
        Sharing::Nothing
    }

    /// Begins to share more, and logs the reason once.
    fn share(&mut self, sharing: Sharing, reason: impl Display) {
        if sharing <= self.sharing {
            return;
        }
        self.sharing = sharing;
        let except = if self.own.state_has_own_pool {
            format!("{STATE_KEEPS_POOL}. Apart from that, ")
        } else {
            String::new()
        };
        log!(
            warn,
            "{reason}. For now, {except}{}. Raise the limit, make the pool smaller, or set \
             `StartOptions::handler_connections`; {}",
            sharing.consequence(),
            self.own.advice_on_concurrency()
        );
    }
}
