//! Announces and registers a relay, and keeps its pauses and its plan current.
//!
//! Each claim returns the version of the registry as of the moment when it saw its rows. If it is new, the relay reads the
//! registry before it starts the rows. So a handler that is registered misses no event that is stored afterwards.

mod hand_over;
mod overtaken;
mod plan;
mod receivers;
mod registration;

pub(super) use hand_over::{Chosen, HandOvers};
pub(super) use plan::Plan;
pub(super) use registration::{register_others, rename_problems};

use super::{RelayError, config::is_of_this_process, log::log_other_relays, shared::RelayShared};
use crate::{
    event::UNREADABLE_MESSAGE,
    origin::log,
    store::{
        Announcement, Control, HandlerSets, LiveRelay, Pause, RegistryUpdate, STORE_TIMEOUT, StoreError,
        with_time_limit,
    },
    tuning::{HEARTBEAT_EXPIRY, HEARTBEAT_INTERVAL, MAX_CONTROL_AGE, REGISTRATION_INTERVAL},
};
use parking_lot::Mutex;
use plan::Planner;
use registration::register;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

pub(super) const READ_CONTROL: &str = "read pauses and other relays";

/// A relay's view of the other relays and of the operators' commands.
pub(super) struct Peers {
    shared: Arc<RelayShared>,
    cache: Mutex<PeersState>,
}

/// The relay's cached copy of the table `outbox_control`, and the times of its last read and announcement.
#[derive(Default)]
struct PeersState {
    plan: Arc<Plan>,
    /// The pauses, relay heartbeats and handler subscriptions from which the relay last decided what to claim.
    control: Arc<Control>,
    /// When a read of `outbox_control` last began or ended, even without success.
    read_attempted_at: Option<Instant>,
    /// When `outbox_control` was last read successfully.
    read_at: Option<Instant>,
    announced: Option<Instant>,
}

impl Peers {
    pub(super) fn new(shared: Arc<RelayShared>) -> Self {
        Self { shared, cache: Mutex::default() }
    }

    pub(super) fn shared(&self) -> &Arc<RelayShared> {
        &self.shared
    }

    pub(super) fn plan(&self) -> Arc<Plan> {
        self.cache.lock().plan.clone()
    }

    /// Stores the handler subscriptions and the first heartbeat of a starting relay. `before` is the state that the
    /// startup checks have read.
    pub(super) async fn join(&self, before: &Control) -> Result<(), RelayError> {
        if self.shares_tables(before) {
            return Err(RelayError::SharedTables);
        }
        // Register first, because the announcement overwrites the program's stored handlers.
        self.register(true).await?;
        self.announce().await?;
        let mut control = self.control().await?;
        // Each relay announces itself before this check, so at least one of two that start together detects the other.
        if self.shares_tables(&control) {
            with_time_limit(STORE_TIMEOUT, self.shared.store.withdraw(&self.shared.name)).await?;
            return Err(RelayError::SharedTables);
        }
        // A catch-up needs the time until which other relays can have claimed events without a new handler.
        let registered = before.at..control.at;
        if control.relays.len() > 1 && control.registry.confirm(&registered) {
            let change = |stored: &mut Control| _ = stored.registry.confirm(&registered);
            let update = RegistryUpdate { change: &change };
            with_time_limit(STORE_TIMEOUT, self.shared.store.update_registry(&update)).await?;
        }
        log_other_relays(&self.shared.name, self.shared.config.lease, &control.relays);
        self.apply(control).await?;
        Ok(())
    }

    /// Announces the handlers of this relay to the others.
    pub(super) async fn announce(&self) -> Result<(), StoreError> {
        let handlers = self.shared.router.handler_sets();
        let publications: Vec<_> = self.shared.router.publication_entries().map(|(id, _)| id).collect();
        let schedules: Vec<_> =
            self.shared.router.recurring().iter().map(|schedule| &*schedule.name).collect();
        let announced = self.cache.lock().announced;
        let announcement = Announcement {
            relay: &self.shared.name,
            program: &self.shared.config.program,
            handlers: &handlers,
            publications: &publications,
            proceed: self.shared.router.proceed(),
            schedules: &schedules,
            lasts: HEARTBEAT_EXPIRY,
            // Other relays have dropped an expired announcement from their plans.
            is_new: announced.is_none_or(|at| at.elapsed() + HEARTBEAT_INTERVAL >= HEARTBEAT_EXPIRY),
        };
        let sent_at = Instant::now();
        with_time_limit(STORE_TIMEOUT, self.shared.store.announce(&announcement)).await?;
        self.cache.lock().announced = Some(sent_at);
        Ok(())
    }

    /// Whether this process runs a consumer and a relay for its own events on the same tables. Received events would be
    /// published again, and those without a handler would be skipped.
    fn shares_tables(&self, control: &Control) -> bool {
        let receives = |handlers: &HandlerSets| handlers.contains_key(&UNREADABLE_MESSAGE.event_name());
        let ours = receives(&self.shared.router.handler_sets());
        let differs =
            |relay: &LiveRelay| is_of_this_process(&relay.name) && receives(&relay.handlers) != ours;
        control.relays.iter().any(differs)
    }

    /// Stores the handlers' subscriptions, and decides which events `Relay::pass` claims. Writes only if the stored
    /// subscriptions are incomplete or their timestamps are stale.
    pub(super) async fn register_for_pass(&self, control: Control) -> Result<(), StoreError> {
        if self.is_registered(&control, true, HEARTBEAT_INTERVAL) {
            return self.apply(control).await.map(drop);
        }
        self.register(true).await?;
        self.read_control().await.map(drop)
    }

    /// Whether the registry is up to date: registering would change only timestamps, each by less than `max_age`.
    fn is_registered(&self, control: &Control, is_start: bool, max_age: Duration) -> bool {
        let mut wanted = control.clone();
        self.add_to(&mut wanted, is_start);
        wanted.queues == control.queues && control.registry.is_within(max_age, &wanted.registry)
    }

    /// Whether a running relay has to [register](Self::register), according to its last read.
    pub(super) fn needs_registration(&self) -> bool {
        let control = self.cache.lock().control.clone();
        let has_cleanup = !control.ended().is_empty() || !control.idle_queues().is_empty();
        has_cleanup || !self.is_registered(&control, false, REGISTRATION_INTERVAL)
    }

    pub(super) async fn control(&self) -> Result<Control, StoreError> {
        with_time_limit(STORE_TIMEOUT, self.shared.store.control()).await
    }

    fn plan_for(&self, control: &Control) -> Plan {
        Planner {
            control,
            router: &self.shared.router,
            config: &self.shared.config,
            is_test_relay: self.shared.is_test,
        }
        .plan()
    }

    fn add_to(&self, control: &mut Control, is_start: bool) {
        register(control, &self.shared.router, &self.shared.config, is_start);
        self.plan_for(control).needed.iter().for_each(|handler| control.keep_queue_open(handler));
    }

    /// Stores the subscriptions of this relay's handlers, and opens the per-handler queues that the relay needs.
    /// Returns whether queued events of permanently removed handlers may be left to delete.
    pub(super) async fn register(&self, is_start: bool) -> Result<bool, StoreError> {
        let change = |control: &mut Control| self.add_to(control, is_start);
        let update = RegistryUpdate { change: &change };
        let deleted = with_time_limit(STORE_TIMEOUT, self.shared.store.update_registry(&update)).await?;
        if deleted > 0 {
            log!(
                warn,
                deliveries = deleted,
                "deleted deliveries that their handlers are no longer owed, with any uncertain ones"
            );
        }
        Ok(deleted >= u64::from(RegistryUpdate::MAX_DELETED))
    }

    /// Reads and applies the operators' pauses and the stored handler subscriptions.
    pub(super) async fn read_control(&self) -> Result<Arc<Plan>, StoreError> {
        self.cache.lock().read_attempted_at = Some(Instant::now());
        let control = self.control().await;
        self.cache.lock().read_attempted_at = Some(Instant::now());
        self.apply(control?).await
    }

    /// The time since the operators' pauses and the stored handler subscriptions were last read.
    pub(super) fn control_age(&self) -> Duration {
        self.cache.lock().read_at.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Reads the operators' pauses and the handler subscriptions before a claim, if the cached copy is stale. Returns
    /// false if the read fails.
    pub(super) async fn refresh_control(&self) -> bool {
        let is_current = {
            let cache = self.cache.lock();
            cache.read_attempted_at.or(cache.read_at).is_some_and(|at| at.elapsed() <= MAX_CONTROL_AGE)
        };
        is_current || self.shared.record(READ_CONTROL, Box::pin(self.read_control()).await).is_some()
    }

    async fn apply(&self, mut control: Control) -> Result<Arc<Plan>, StoreError> {
        let mut plan = self.plan_for(&control);
        if !plan.needed.is_subset(&control.queues) {
            self.register(false).await?;
            control = self.control().await?;
            plan = self.plan_for(&control);
        }
        let stored = |pause: &Pause| match pause {
            Pause::Handler(id) => {
                let own = self.shared.router.subscribers().find(|own| own.name == Some(id));
                // After a rollback, only the registry has the new id.
                Pause::Handler(own.map_or_else(|| control.registry.stored_id(id), |own| own.id).to_owned())
            }
            other => other.clone(),
        };
        let paused: BTreeSet<_> = control.pauses.iter().map(|entry| stored(&entry.pause)).collect();
        let text: Vec<_> = paused.iter().map(ToString::to_string).collect();
        if self.shared.gates.set_pauses(paused) {
            log!(warn, paused = text.join(", "), "the pauses have changed");
        }
        self.shared.health.set_blocked(self.shared.gates.blocked_reason(&self.shared.router, &plan.awaited));
        let plan = Arc::new(plan);
        let before = {
            let mut cache = self.cache.lock();
            cache.control = Arc::new(control);
            cache.read_at = Some(Instant::now());
            std::mem::replace(&mut cache.plan, plan.clone())
        };
        self.log_changes(&before, &plan);
        Ok(plan)
    }

    fn log_changes(&self, before: &Plan, plan: &Plan) {
        let relay = &self.shared.name;
        for event in before.deferred.keys().filter(|event| !plan.deferred.contains_key(event)) {
            log!(warn, relay, "{event} is now delivered by this relay again");
        }
        for (event, reason) in &plan.deferred {
            if before.deferred.get(event) != Some(reason) {
                log!(warn, relay, "{event} is left to other relays: {reason}");
            }
        }
    }

    /// Returns the routing decisions for rows that were claimed under this `version` of the stored handler
    /// subscriptions. `None` if the subscriptions can't be read.
    pub(super) async fn plan_of(&self, version: Option<&str>) -> Option<Arc<Plan>> {
        let plan = self.plan();
        if version.is_none_or(|version| version == plan.version) {
            return Some(plan);
        }
        self.shared.record(READ_CONTROL, self.read_control().await)
    }
}
