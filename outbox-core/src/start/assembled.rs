//! The parts of a process, before they run.

use crate::{
    consume::ConsumerError,
    observe::Monitor,
    operate::OutboxOperator,
    origin::log,
    relay::{Relay, RelayError, RelayHandle, RiskGate, RiskWatch, Task, spawn_all},
    risk::{RiskScope, SetupRisk, SetupRisks},
    store::{LOCK_TIMEOUT, OutboxStore, StoreError, suggestion, with_time_limit},
    tuning::RISK_CHECK_TIMEOUT,
};
#[cfg(feature = "testing")]
use crate::{
    relay::run_all,
    testing::{Inspect, TestRelay},
};
use std::{fmt, future::pending};

/// What a process is prepared for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// It runs what its options describe.
    Run,
    /// It only reports what a run would meet, and repairs nothing.
    Inspect,
    /// It saves, and has a relay that it may never run.
    Save,
}

/// The relay, the consumers and the monitors of a process.
pub struct Assembled<S> {
    pub(super) risks: RiskWatch,
    /// The relay of the service's own events.
    pub(super) relay: Relay<S>,
    /// Whether that relay runs.
    pub runs_relay: bool,
    /// A relay with the consumers' store, router and settings.
    pub(super) relay_of_consumers: Relay<S>,
    pub(super) consumers: Vec<Task<ConsumerError>>,
    pub(super) monitors: Vec<Monitor<S>>,
    pub(super) background: Vec<Task<ConsumerError>>,
}

impl<S: OutboxStore + OutboxOperator> Assembled<S> {
    /// Judges the result of migrating the tables of received events. A process that runs no consumer migrates them for others, and
    /// starts even if its login may not.
    ///
    /// # Errors
    ///
    /// The error of the migration, if this process needs the tables.
    pub fn check_received_migration<E: fmt::Display>(&self, migrated: Result<(), E>) -> Result<(), E> {
        match migrated {
            Err(error) if self.consumers.is_empty() => {
                log!(warn, %error, "the tables of received events weren't migrated, so the process that consumes has to do it");
                Ok(())
            }
            migrated => migrated,
        }
    }

    /// Stores that purges need an archive, if this process has one but runs no relay, which would store it. A relay without the
    /// archive then deletes no event. A failure doesn't stop the start, because a login that only saves may not store this.
    pub async fn require_archive(self, require: impl AsyncFnOnce(&S) -> Result<(), StoreError>) -> Self {
        let store = self.relay.store();
        if store.has_archive()
            && !self.runs_relay
            && let Err(error) = with_time_limit(LOCK_TIMEOUT, require(store)).await
        {
            log!(
                warn,
                %error,
                "this process has an archive, but couldn't store that purges need one; the process with the relay needs \
                 `.archive`, or it purges events without archiving them"
            );
        }
        self
    }

    /// Whether a handler or publication with this id gets the service's own events. The registry is read only if this build lacks
    /// the id, because another program on the same tables can have it. The borrow is exclusive because this type isn't `Sync`.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn has_handler(&mut self, id: &str) -> Result<bool, StoreError> {
        if self.relay.router().names_in_build().any(|name| name == id) {
            return Ok(true);
        }
        Ok(with_time_limit(LOCK_TIMEOUT, self.relay.store().control()).await?.has_subscriber(id))
    }

    /// Returns the most similar id among the handlers of the service's own events, for suggestions in error messages.
    pub fn nearest_handler(&self, id: &str) -> Option<&str> {
        suggestion(id, self.relay.router().names_in_build())
    }

    /// Runs the checks for risks. One that fails or times out is logged, and [`spawn`](Self::spawn) repeats it.
    ///
    /// # Errors
    ///
    /// All risks that aren't accepted.
    pub async fn check_risks(mut self, preparation: Preparation) -> Result<Self, SetupRisks> {
        let (repairs, may_deliver) = (preparation == Preparation::Run, preparation != Preparation::Save);
        let scope = |delivers| RiskScope::Tables { repairs, delivers };
        self.risks.add_outbox(&self.relay.dyn_store(), scope(may_deliver && self.runs_relay));
        if may_deliver && self.runs_relay {
            self.risks.add_schedules(self.relay.dyn_store(), self.relay.router().clone());
        }
        if may_deliver && !self.consumers.is_empty() {
            self.risks.add_store(
                "the tables of received events",
                self.relay_of_consumers.dyn_store(),
                scope(true),
            );
        }
        self.risks.add_router(self.relay.router());
        self.risks.add_router(self.relay_of_consumers.router());
        self.risks.check_at_start(RISK_CHECK_TIMEOUT).await?;
        Ok(self)
    }

    /// Returns the warnings that the checks have found, and a start would log.
    pub fn warnings(&self) -> Vec<SetupRisk> {
        Vec::from_iter(self.risks.warnings())
    }

    /// Adds work that runs in a task of its own until the shutdown.
    pub fn add_task(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.background.push(Task::background(work));
    }

    /// Starts all parts. A process without a relay checks its outbox tables instead, so that it fails before its first save.
    ///
    /// # Errors
    ///
    /// The error of the first part that can't start. Then none runs.
    pub async fn spawn(self) -> Result<RelayHandle, ConsumerError> {
        spawn_all(self.into_tasks().await?).await
    }

    /// Runs all parts until `shutdown`. Dropping the future kills them, which a simulation needs.
    ///
    /// # Errors
    ///
    /// As [`spawn`](Self::spawn).
    #[cfg(feature = "testing")]
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), ConsumerError> {
        run_all(self.into_tasks().await?, shutdown).await
    }

    /// Returns the relay of the service's own events, without starting anything. It repeats the checks for risks if it is run.
    pub fn into_relay(mut self) -> Relay<S> {
        self.risks.log_warnings();
        self.relay.with_risk_gate(RiskGate::default())
    }

    async fn into_tasks(self) -> Result<Vec<Task<ConsumerError>>, ConsumerError> {
        let Self {
            mut risks,
            relay,
            runs_relay,
            relay_of_consumers,
            consumers: mut tasks,
            monitors,
            background,
        } = self;
        risks.log_warnings();
        // A worker can lack the privileges for the set of tables on which it runs nothing.
        let registered = match (runs_relay, !tasks.is_empty()) {
            (true, false) => relay_of_consumers.register_others().await,
            (false, true) => relay.register_others().await,
            _ => Ok(()),
        };
        if let Err(error) = registered {
            log!(warn, %error, "handlers of other processes weren't registered, so they get events only after their first start");
        }
        if runs_relay {
            tasks.insert(0, relay.into_task());
        } else {
            with_time_limit(LOCK_TIMEOUT, relay.store().check()).await.map_err(RelayError::from)?;
        }
        let is_periodic = !tasks.is_empty();
        tasks.push(risks.into_task(is_periodic));
        tasks.extend(monitors.into_iter().map(|monitor| Task::background(monitor.run(pending()))));
        tasks.extend(background);
        Ok(tasks)
    }
}

#[cfg(feature = "testing")]
impl<S: Inspect> Assembled<S> {
    /// Returns the relay of the service's own events, for a test to control.
    pub fn into_test_relay(mut self) -> TestRelay<S> {
        self.risks.log_warnings();
        TestRelay::of(self.relay)
    }

    /// Returns the relay of received events, for a test to control.
    pub fn into_test_consumer(mut self) -> TestRelay<S> {
        self.risks.log_warnings();
        TestRelay::of(self.relay_of_consumers)
    }
}

impl<S> fmt::Debug for Assembled<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Assembled").field("relay", &self.relay).finish_non_exhaustive()
    }
}
