//! Checks a relay, or all relays of a process, for risks.
//!
//! A start fails on the risks that it finds. If a check of the database takes too long for that, the [`RiskGate`] delays the first
//! claim instead. Risks that appear after the gate has opened are only reported, because stopping would turn them into an outage.

use super::{RelayHealth, spawned::Task};
use crate::{
    operate::renamed_schedules,
    origin::log,
    risk::{AcceptedRisks, RiskScope, RiskSeverity, SetupRisk, SetupRisks},
    router::Router,
    store::{OutboxStore, StoreError, with_time_limit},
    tuning::{CONTROL_INTERVAL, HEARTBEAT_INTERVAL, MAX_RISK_CHECK_DELAY, RISK_CHECK_INTERVAL},
};
use std::{collections::BTreeSet, future::pending, pin::Pin, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum GateState {
    /// A check hasn't been completed yet.
    #[default]
    Unchecked,
    /// A risk would have failed the start, if it had been found in time.
    Refused,
    Open,
}

/// Delays the first claim and the first received message until the database has been checked. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RiskGate {
    state: watch::Sender<GateState>,
    /// Whether the process runs the checks, so that its relays don't repeat them.
    pub(super) is_of_process: bool,
}

impl RiskGate {
    pub(crate) fn of_process() -> Self {
        Self { is_of_process: true, ..Self::default() }
    }

    pub(super) fn is_open(&self) -> bool {
        *self.state.borrow() == GateState::Open
    }

    /// Waits until the checks have passed. A check that never ends must not stop all delivery, so only a known risk keeps the gate
    /// closed for longer than [`MAX_RISK_CHECK_DELAY`].
    pub(crate) async fn opened(&self) {
        let mut state = self.state.subscribe();
        if timeout(MAX_RISK_CHECK_DELAY, state.wait_for(|state| *state == GateState::Open)).await.is_err() {
            drop(state.wait_for(|state| *state != GateState::Refused).await);
            self.state.send_replace(GateState::Open);
        }
    }
}

type CheckFuture = Pin<Box<dyn Future<Output = Result<Vec<SetupRisk>, StoreError>> + Send>>;

/// A search for risks in the database or in a broker.
struct RiskCheck {
    /// What it examines, such as "the outbox's tables".
    what: &'static str,
    run: Box<dyn Fn() -> CheckFuture + Send>,
    /// Whether the gate waits for it. A publication waits for its own broker instead.
    is_of_database: bool,
    /// The risks of the last complete run, or why no run has been completed.
    result: Result<Vec<SetupRisk>, String>,
}

impl RiskCheck {
    /// Stores a result. A failure keeps the last complete one, because the relay reports outages.
    fn record(&mut self, result: Result<Vec<SetupRisk>, StoreError>) {
        match result {
            Ok(risks) => self.result = Ok(risks),
            Err(error) if self.result.is_ok() => log!(debug, %error, "a check for risks has failed"),
            Err(error) => self.result = Err(format!("{} weren't checked for risks yet: {error}", self.what)),
        }
    }
}

/// The risks of a relay or a process, with the checks that find them.
pub(crate) struct RiskWatch {
    accepted: AcceptedRisks,
    gate: RiskGate,
    /// The risks in the program itself, which can't change while it runs.
    pub(crate) of_program: BTreeSet<SetupRisk>,
    checks: Vec<RiskCheck>,
    logged_warnings: BTreeSet<SetupRisk>,
    logged_refusal: Option<SetupRisks>,
}

impl RiskWatch {
    pub(crate) fn new(accepted: AcceptedRisks, gate: RiskGate) -> Self {
        let (of_program, logged_warnings) = Default::default();
        Self { accepted, gate, of_program, checks: Vec::new(), logged_warnings, logged_refusal: None }
    }

    fn add_check<F>(&mut self, what: &'static str, is_of_database: bool, run: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = Result<Vec<SetupRisk>, StoreError>> + Send + 'static,
    {
        let result = Err(format!("{what} weren't checked for risks yet"));
        self.checks.push(RiskCheck { what, run: Box::new(move || Box::pin(run())), is_of_database, result });
    }

    /// Adds a check of a store. `what` is a plural, such as "the outbox's tables".
    pub(crate) fn add_store(&mut self, what: &'static str, store: Arc<dyn OutboxStore>, scope: RiskScope) {
        self.add_check(what, true, move || {
            let store = store.clone();
            async move { store.risks(scope).await }
        });
    }

    /// Adds the risks of a router's handlers and schedules, and the check that its brokers keep the order of events.
    pub(crate) fn add_router(&mut self, router: &Router) {
        self.of_program.extend(router.risks());
        if router.publication_entries().next().is_some() {
            let router = router.clone();
            self.add_check("the publications", false, move || {
                let router = router.clone();
                async move { Ok(router.destination_order_risks().await) }
            });
        }
    }

    /// Adds the checks of the outbox to which the application saves, and of its entities.
    pub(crate) fn add_outbox(&mut self, store: &Arc<dyn OutboxStore>, scope: RiskScope) {
        self.add_store("the outbox's tables", store.clone(), scope);
        self.add_store("the entities", store.clone(), RiskScope::Entities);
    }

    /// Adds the check that no schedule of the router repeats an occurrence that is stored under its former name.
    pub(crate) fn add_schedules(&mut self, store: Arc<dyn OutboxStore>, router: Router) {
        if !router.recurring().is_empty() {
            self.add_check("the schedules", true, move || {
                let (store, router) = (store.clone(), router.clone());
                async move { renamed_schedules(&*store, &router).await }
            });
        }
    }

    fn risks(&self) -> impl Iterator<Item = &SetupRisk> {
        self.of_program.iter().chain(self.checks.iter().flat_map(|check| check.result.iter().flatten()))
    }

    /// Returns the warnings that aren't accepted.
    pub(crate) fn warnings(&self) -> BTreeSet<SetupRisk> {
        let warnings = self.risks().filter(|risk| risk.severity() == RiskSeverity::Warning);
        warnings.filter(|risk| !self.accepted.contains(risk)).cloned().collect()
    }

    /// Logs each warning once.
    pub(crate) fn log_warnings(&mut self) {
        for warning in self.warnings() {
            if self.logged_warnings.insert(warning.clone()) {
                log!(warn, code = warning.code(), "{warning}");
            }
        }
    }

    /// Runs each check once. One that fails or exceeds the timeout is left to [`repeat`](Self::repeat).
    pub(crate) async fn check_at_start(&mut self, timeout: Duration) -> Result<(), SetupRisks> {
        self.gate.state.send_replace(GateState::Unchecked);
        for check in &mut self.checks {
            let run = (check.run)();
            check.record(with_time_limit(timeout, run).await);
            if let Err(reason) = &check.result {
                log!(warn, "{reason}");
            }
        }
        self.accepted.judge(self.risks())?;
        for risk in self.risks().filter(|risk| self.accepted.contains(risk)) {
            log!(info, risk = risk.id(), "a risk of the set-up is accepted");
        }
        self.update_gate();
        Ok(())
    }

    fn update_gate(&self) {
        let results = || self.checks.iter().filter(|check| check.is_of_database).map(|check| &check.result);
        let next = if self.accepted.judge(results().flatten().flatten()).is_err() {
            GateState::Refused
        } else if results().all(Result::is_ok) {
            GateState::Open
        } else {
            GateState::Unchecked
        };
        self.gate.state.send_modify(|state| *state = if *state == GateState::Open { *state } else { next });
    }

    /// Reports the risks that aren't accepted, or else an incomplete check, and logs new risks. Returns whether there is either.
    pub(super) fn report(&mut self, health: &RelayHealth) -> bool {
        self.update_gate();
        self.log_warnings();
        let risks = self.accepted.judge(self.risks()).err();
        if let Some(risks) = risks.as_ref().filter(|_| risks != self.logged_refusal) {
            let effect = if self.gate.is_open() { "" } else { "this process delivers nothing, and " };
            log!(error, "{effect}the next start will fail, because {risks}");
        }
        let incomplete = || self.checks.iter().find_map(|check| check.result.clone().err());
        let problem = risks.as_ref().map(SetupRisks::to_string).or_else(incomplete);
        self.logged_refusal = risks;
        health.record("check for risks", &problem.as_ref().map_or(Ok(()), Err));
        problem.is_some()
    }

    /// Repeats the checks: while they have something to report, and otherwise only if `is_periodic`. Never returns.
    pub(super) async fn repeat(&mut self, health: &RelayHealth, is_periodic: bool) {
        let mut has_problem = self.report(health);
        let mut retry_delay = CONTROL_INTERVAL;
        while has_problem || is_periodic {
            sleep(if has_problem { retry_delay } else { RISK_CHECK_INTERVAL }).await;
            retry_delay = HEARTBEAT_INTERVAL;
            for index in 0..self.checks.len() {
                // Without a timeout, because each abandoned query that waits for a lock would leave a session behind.
                let run = (self.checks[index].run)();
                let result = run.await;
                self.checks[index].record(result);
                has_problem = self.report(health);
            }
        }
        pending::<()>().await;
    }

    /// Returns the task that repeats the checks of a process.
    pub(crate) fn into_task<E: 'static>(mut self, is_periodic: bool) -> Task<E> {
        let health = RelayHealth::only_for_failures();
        Task::new(Some(health.clone()), move |shutdown, started| async move {
            let _running = health.started();
            self.report(&health);
            started();
            tokio::select! {
                biased;
                () = shutdown => {}
                () = self.repeat(&health, is_periodic) => {}
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        relay::{HealthStatus, RelayError, spawn_all},
        store::StoreErrorKind,
        tuning::RISK_CHECK_TIMEOUT,
    };
    use parking_lot::Mutex;

    /// The subjects of the risks that a check finds. With `None`, the check fails.
    type Subjects = Arc<Mutex<Option<Vec<&'static str>>>>;

    fn watch_of(subjects: &Subjects) -> RiskWatch {
        let accepted = AcceptedRisks::with_environment(&["test:accepted".to_owned()]);
        let mut watch = RiskWatch::new(accepted, RiskGate::of_process());
        let subjects = subjects.clone();
        watch.add_check("the tables", true, move || {
            let found =
                subjects.lock().clone().ok_or_else(|| StoreError::new(StoreErrorKind::Unavailable, "down"));
            let risk = |subject| SetupRisk::new("test", subject, "", "");
            async move { Ok(found?.into_iter().map(risk).collect()) }
        });
        watch
    }

    fn error(health: &RelayHealth) -> String {
        if let HealthStatus::Failing { error, .. } = health.status() { error } else { String::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_without_a_response_hides_no_risk_of_another() {
        let mut watch = watch_of(&Arc::new(Mutex::new(Some(vec!["accepted", "books"]))));
        watch.add_check("others", true, pending);
        watch.checks.reverse();
        let refused = watch.check_at_start(RISK_CHECK_TIMEOUT).await.unwrap_err();
        assert_eq!(refused.risks().iter().map(SetupRisk::id).collect::<Vec<_>>(), ["test:books"]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_health_reports_an_incomplete_check_and_each_later_risk_until_it_is_gone() {
        for is_periodic in [true, false] {
            let subjects = Subjects::default();
            let mut watch = watch_of(&subjects);
            watch.check_at_start(RISK_CHECK_TIMEOUT).await.unwrap();
            let handle = spawn_all::<RelayError>(vec![watch.into_task(is_periodic)]).await.unwrap();
            let health = handle.health();
            assert_eq!(error(&health), "the tables weren't checked for risks yet: down");
            let after = async |found| {
                *subjects.lock() = found;
                sleep(RISK_CHECK_INTERVAL * 2).await;
                error(&health)
            };
            assert!(after(Some(vec!["books"])).await.contains("test:books"));
            assert!(after(None).await.contains("test:books"));
            assert_eq!(after(Some(vec!["accepted"])).await, "");
            assert_eq!(after(None).await, "");
            assert_eq!(after(Some(vec!["maps"])).await.contains("test:maps"), is_periodic);
            handle.shutdown().await.unwrap();
            assert_eq!(health.status(), HealthStatus::Stopped);
        }
    }
}
