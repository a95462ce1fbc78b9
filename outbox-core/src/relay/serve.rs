//! Starts a relay, and runs it until the shutdown or for one pass.

use super::{
    Boxed, ConfigError, PassReport, Relay, RelayError, destinations,
    gate::Gates,
    in_flight::RecoverySchedule,
    leases::Leases,
    log::log_start,
    outage::OutageBackoff,
    peers::{self, Peers},
    pump::Pump,
    rate_limit,
    risk_watch::RiskWatch,
    shared::RelayShared,
    shutdown::Shutdown,
    upkeep::{CHECK_SETUP, Schedules, Upkeep},
};
use crate::{
    clock::test_time,
    origin::log,
    risk::{RiskScope, SetupRisks},
    store::{Control, LOCK_TIMEOUT, OutboxStore, STORE_TIMEOUT, StoreErrorKind, with_time_limit},
    tuning::{CLEANUP_TIMEOUT, FINAL_WRITE_TIMEOUT, MAX_RISK_CHECK_DELAY, RISK_CHECK_TIMEOUT},
};
use parking_lot::Mutex;
use std::{future::pending, sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

// A future is compiled in the crate that boxes or awaits it, so boxing here shortens the builds of applications. The
// boxes also keep the caller's future small.
impl Relay<dyn OutboxStore> {
    pub(super) fn boxed_serve(
        self,
        shutdown: Shutdown,
        started: Box<dyn FnOnce() + Send>,
    ) -> Boxed<Result<(), RelayError>> {
        Box::pin(self.store.origin().scope(async move { self.serve(shutdown, started).await }))
    }

    pub(super) fn boxed_pass(
        self,
        gates: Arc<Gates>,
        retries_early: bool,
    ) -> Boxed<Result<PassReport, RelayError>> {
        Box::pin(self.store.origin().scope(async move { self.make_pass(gates, retries_early).await }))
    }

    async fn serve(&self, mut shutdown: Shutdown, started: impl FnOnce()) -> Result<(), RelayError> {
        let starting = async {
            self.check_parts().await?;
            let risks = self.check_risks(RISK_CHECK_TIMEOUT).await?;
            let (peers, control) =
                self.start(Arc::new(Gates::new(&self.router, &self.config)), false).await?;
            destinations::check(&self.router).await?;
            peers.join(&control).await?;
            Ok::<_, RelayError>((peers, risks))
        };
        let result = tokio::select! {
            biased;
            result = starting => result,
            () = shutdown.overdue() => return Ok(()),
        };
        // Log the error, because a caller that spawns the relay may never check its result.
        let (peers, mut risks) = result.inspect_err(|error| {
            log!(error, relay = self.config.name, %error, "the relay can't start, so it delivers nothing");
        })?;
        log_start(&peers.shared().name, &self.router);
        let _running = self.health.started();
        if let Some(risks) = &mut risks {
            risks.report(&self.health);
        }
        started();
        let watch_risks = async {
            let Some(risks) = &mut risks else { return pending().await };
            risks.repeat(&self.health, true).await;
        };
        tokio::select! {
            biased;
            () = self.deliver(&peers, shutdown) => {}
            () = watch_risks => {}
        }
        Ok(())
    }

    /// Waits for the checks for risks, and then delivers until the shutdown.
    async fn deliver(&self, peers: &Arc<Peers>, mut shutdown: Shutdown) {
        if !self.risk_gate.is_open() {
            // Other relays would leave events to an announced one.
            drop(timeout(CLEANUP_TIMEOUT, self.store.withdraw(&peers.shared().name)).await);
            tokio::select! {
                biased;
                _ = shutdown.signalled() => return,
                () = async { self.risk_gate.opened().await; drop(peers.announce().await) } => {}
            }
        }
        let (stop, stopped) = watch::channel(false);
        let upkeep = Upkeep::new(peers);
        let work = async {
            Pump::new(peers, RecoverySchedule::at_startup(self.config.lease, self.config.poll_max))
                .serve(&mut shutdown)
                .await;
            stop.send_replace(true);
            // The upkeep finishes what it is writing, unless the database doesn't respond.
            tokio::time::sleep(FINAL_WRITE_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = Box::pin(upkeep.run(stopped)) => {}
            () = work => {}
        }
    }

    /// Runs the checks that a start would run, unless one does. Returns them, to be repeated.
    async fn check_risks(&self, timeout: Duration) -> Result<Option<RiskWatch>, SetupRisks> {
        if self.risk_gate.is_of_process {
            return Ok(None);
        }
        let mut risks = RiskWatch::new(self.router.accepted().clone(), self.risk_gate.clone());
        risks.add_outbox(&self.store, RiskScope::Tables { repairs: true, delivers: true });
        risks.add_schedules(self.store.clone(), self.router.clone());
        risks.add_router(&self.router);
        risks.check_at_start(timeout).await?;
        risks.log_warnings();
        Ok(Some(risks))
    }

    async fn make_pass(&self, gates: Arc<Gates>, retries_early: bool) -> Result<PassReport, RelayError> {
        self.check_parts().await?;
        if !self.risk_gate.is_open() {
            self.check_risks(MAX_RISK_CHECK_DELAY).await?;
        }
        let (peers, control) = self.start(gates, test_time().is_some()).await?;
        peers.register_for_pass(control).await?;
        let (_, occurrences) = Box::pin(Schedules::new(None).store_occurrences(&peers)).await;
        let mut pump = Pump::new(&peers, RecoverySchedule::new(self.config.lease));
        let upkeep = Upkeep::new(&peers);
        let is_abandoned = peers.plan().has_abandoned_catch_up;
        let caught_up = if is_abandoned { Box::pin(upkeep.finish_abandoned()).await } else { Ok(()) };
        let (_stop, stopped) = watch::channel(false);
        if retries_early {
            Box::pin(upkeep.retry_failing(&stopped)).await?;
        }
        let report = tokio::select! {
            biased;
            report = pump.pass() => report?,
            () = upkeep.renew_leases(stopped) => unreachable!("the sender lives as long as this pass"),
        };
        // These errors are returned last, so that a failing schedule or catch-up delays no event.
        occurrences?;
        caught_up?;
        Ok(report)
    }

    /// Validates the configuration, the router and the store.
    async fn check_parts(&self) -> Result<(), RelayError> {
        self.config.validate()?;
        self.router.accepted().mistake().map_or(Ok(()), |mistake| Err(ConfigError::of(&mistake)))?;
        with_time_limit(LOCK_TIMEOUT, self.store.check()).await?;
        let forgotten = self.router.forgotten_handlers();
        if !forgotten.is_empty() {
            return Err(RelayError::ForgottenHandlers(forgotten));
        }
        Ok(with_time_limit(LOCK_TIMEOUT, self.store.check_states(self.router.states())).await?)
    }

    /// Builds the relay's shared state, and lets the store repair its tables.
    async fn start(&self, gates: Arc<Gates>, is_test: bool) -> Result<(Arc<Peers>, Control), RelayError> {
        if self.router.routes().is_empty() {
            log!(
                warn,
                "the router has no handlers, so this relay claims nothing; call .discover(), .on(...) or .publish(...)"
            );
        }
        let shared = Arc::new(RelayShared {
            store: self.store.clone(),
            router: self.router.clone(),
            config: self.config.clone(),
            name: self.config.unique_name(),
            leases: Leases::new(self.config.lease),
            gates,
            outage: OutageBackoff::default(),
            health: self.health.clone(),
            observers: self.observers.clone(),
            interrupted: Mutex::default(),
            is_test,
        });
        match with_time_limit(LOCK_TIMEOUT, self.store.check_setup()).await {
            Err(error) if error.kind() == StoreErrorKind::Setup => return Err(error.into()),
            checked => drop(shared.record(CHECK_SETUP, checked)),
        }
        rate_limit::check_rates(&shared).await?;
        if !self.router.recurring().is_empty() {
            with_time_limit(STORE_TIMEOUT, self.store.schedule_cursors()).await?;
        }
        let peers = Arc::new(Peers::new(shared));
        let control = peers.control().await?;
        let problems = peers::rename_problems(&control, &self.router, &self.config.program);
        if problems.is_empty() { Ok((peers, control)) } else { Err(RelayError::Renamed(problems)) }
    }
}
