//! Checks a process for risks: at its start, which fails on them, and afterwards, when they are only reported.

use crate::{
    origin::log,
    relay::{RelayError, RelayHealth, Task},
    risk::{AcceptedRisks, SetupRisk, SetupRisks},
    store::{StoreError, with_time_limit},
    tuning::{CONTROL_INTERVAL, HEARTBEAT_INTERVAL, RISK_CHECK_INTERVAL, RISK_CHECK_TIMEOUT},
};
use std::{future::pending, pin::Pin};
use tokio::time::sleep;

type CheckFuture = Pin<Box<dyn Future<Output = Result<Vec<SetupRisk>, StoreError>> + Send>>;

/// A search for risks in the database.
struct RiskCheck {
    /// What it examines, such as "the outbox's tables".
    what: &'static str,
    run: Box<dyn Fn() -> CheckFuture + Send>,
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

/// The risks of a process, with the checks that find them.
pub(super) struct RiskWatch {
    accepted: AcceptedRisks,
    /// The risks in the program itself, which can't change while it runs.
    pub(super) of_program: Vec<SetupRisk>,
    checks: Vec<RiskCheck>,
}

impl RiskWatch {
    pub(super) fn new(accepted: AcceptedRisks) -> Self {
        Self { accepted, of_program: Vec::new(), checks: Vec::new() }
    }

    pub(super) fn add_check(&mut self, what: &'static str, run: impl Fn() -> CheckFuture + Send + 'static) {
        let result = Err(format!("{what} weren't checked for risks yet"));
        self.checks.push(RiskCheck { what, run: Box::new(run), result });
    }

    fn risks(&self) -> impl Iterator<Item = &SetupRisk> {
        self.of_program.iter().chain(self.checks.iter().flat_map(|check| check.result.iter().flatten()))
    }

    /// Runs each check once. One that fails or times out is left to [`into_task`](Self::into_task).
    pub(super) async fn check_at_start(&mut self) -> Result<(), SetupRisks> {
        for check in &mut self.checks {
            let run = (check.run)();
            check.record(with_time_limit(RISK_CHECK_TIMEOUT, run).await);
            if let Err(reason) = &check.result {
                log!(warn, "{reason}");
            }
        }
        self.accepted.judge(self.risks())?;
        for risk in self.risks() {
            log!(info, risk = risk.id(), "a risk of the set-up is accepted");
        }
        Ok(())
    }

    /// Reports the risks that aren't accepted, or else an incomplete check, and logs new risks.
    fn report(&self, health: &RelayHealth, logged: &mut Option<SetupRisks>) -> bool {
        let risks = self.accepted.judge(self.risks()).err();
        if let Some(risks) = risks.as_ref().filter(|_| risks != *logged) {
            log!(error, "the next start will fail, because {risks}");
        }
        let incomplete = || self.checks.iter().find_map(|check| check.result.clone().err());
        let problem = risks.as_ref().map(SetupRisks::to_string).or_else(incomplete);
        *logged = risks;
        health.record("check for risks", &problem.as_ref().map_or(Ok(()), Err));
        problem.is_some()
    }

    /// Returns the task that repeats the checks: while they have something to report, and otherwise only if `is_periodic`.
    pub(super) fn into_task<E: From<RelayError> + 'static>(mut self, is_periodic: bool) -> Option<Task<E>> {
        if self.checks.is_empty() {
            return None;
        }
        let health = RelayHealth::only_for_failures();
        Some(Task::new(Some(health.clone()), move |shutdown, started| async move {
            let _running = health.started();
            let mut logged = None;
            let mut has_problem = self.report(&health, &mut logged);
            started();
            let repeat = async {
                let mut retry_delay = CONTROL_INTERVAL;
                while has_problem || is_periodic {
                    sleep(if has_problem { retry_delay } else { RISK_CHECK_INTERVAL }).await;
                    retry_delay = HEARTBEAT_INTERVAL;
                    for check in &mut self.checks {
                        // Without a timeout, because each abandoned query that waits for a lock would leave a session behind.
                        let run = (check.run)();
                        check.record(run.await);
                    }
                    has_problem = self.report(&health, &mut logged);
                }
                pending::<()>().await;
            };
            tokio::select! {
                () = shutdown => {}
                () = repeat => {}
            }
            Ok(())
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        relay::{HealthStatus, spawn_all},
        store::StoreErrorKind,
    };
    use parking_lot::Mutex;
    use std::sync::Arc;

    /// The subjects of the risks that a check finds. With `None`, the check fails.
    type Subjects = Arc<Mutex<Option<Vec<&'static str>>>>;

    fn watch_of(subjects: &Subjects) -> RiskWatch {
        let mut watch = RiskWatch::new(AcceptedRisks::with_environment(&["test:accepted".to_owned()]));
        let subjects = subjects.clone();
        watch.add_check("the tables", move || {
            let found =
                subjects.lock().clone().ok_or_else(|| StoreError::new(StoreErrorKind::Unavailable, "down"));
            let risk = |subject| SetupRisk::new("test", subject, "", "");
            Box::pin(async move { Ok(found?.into_iter().map(risk).collect()) })
        });
        watch
    }

    fn error(health: &RelayHealth) -> String {
        if let HealthStatus::Failing { error, .. } = health.status() { error } else { String::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_without_a_response_hides_no_risk_of_another() {
        let mut watch = watch_of(&Arc::new(Mutex::new(Some(vec!["accepted", "books"]))));
        watch.add_check("others", || Box::pin(pending()));
        watch.checks.reverse();
        let refused = watch.check_at_start().await.unwrap_err();
        assert_eq!(refused.risks().iter().map(SetupRisk::id).collect::<Vec<_>>(), ["test:books"]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_health_reports_an_incomplete_check_and_each_later_risk_until_it_is_gone() {
        for is_periodic in [true, false] {
            let subjects = Subjects::default();
            let mut watch = watch_of(&subjects);
            watch.check_at_start().await.unwrap();
            let handle = spawn_all::<RelayError>(Vec::from_iter(watch.into_task(is_periodic))).await.unwrap();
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
