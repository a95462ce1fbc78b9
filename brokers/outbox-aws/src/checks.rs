//! Caches destination checks, so that publishing continues while AWS throttles them or doesn't respond. The calls that
//! checks use have much lower rate limits than the calls that publish.

use crate::{
    batches::DestinationCache,
    fault::{Fault, Kind},
};
use outbox_core::{SetupRisk, publish::PublishError};
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for rechecking a queue, topic or bus whose previous check result is cached as a fallback. It is shorter
/// than the relay's timeout for the check.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type Finding = Option<SetupRisk>;

/// A publisher that can check whether a queue, topic or event bus is ready to receive messages.
pub(crate) trait Inspect: Sync {
    /// The AWS CLI command that creates a destination, for use in error messages.
    const CREATE_COMMAND: &str;

    /// Whether publishing unchecked risks loss, because AWS could confirm a message and then drop it.
    const NEEDS_CHECK: bool;

    fn inspect(&self, destination: &str) -> impl Future<Output = Result<Finding, Fault>> + Send;
}

#[derive(Clone)]
struct CachedCheck {
    finding: Finding,
    /// Whether a later check couldn't be completed.
    is_stale: bool,
}

#[derive(Default)]
pub(crate) struct Checks(DestinationCache<CachedCheck>);

impl Checks {
    /// Checks the destinations and returns their risks. Returns an error only if no risk was found, so that a
    /// failed check doesn't hide the risks of other destinations.
    pub(crate) async fn all(
        &self,
        publisher: &impl Inspect,
        destinations: &[String],
    ) -> Result<Vec<SetupRisk>, PublishError> {
        let mut risks = Vec::new();
        let mut failure = None;
        for destination in destinations {
            match self.one(publisher, destination).await {
                Ok(finding) => risks.extend(finding),
                // Stop here, because the remaining checks would probably take as long to fail.
                Err(error @ PublishError::Unavailable(_)) => {
                    failure = Some(error);
                    break;
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        match failure {
            Some(error) if risks.is_empty() => Err(error),
            _ => Ok(risks),
        }
    }

    async fn one<P: Inspect>(&self, publisher: &P, destination: &str) -> Result<Finding, PublishError> {
        let last = self.0.get(destination);
        let check = publisher.inspect(destination);
        let response = if last.is_some() {
            timeout(RECHECK_TIMEOUT, check)
                .await
                .unwrap_or_else(|_| Err(Fault::temporary("no answer in time")))
        } else {
            check.await
        };
        let finding = match response {
            Ok(finding) => finding,
            Err(fault) if matches!(fault.kind, Kind::Throttled | Kind::Temporary) => {
                return self.handle_failed_check(destination, &fault, P::NEEDS_CHECK);
            }
            Err(fault) => Some(fault.into_risk(destination, P::CREATE_COMMAND)?),
        };
        self.0.set(destination, CachedCheck { finding: finding.clone(), is_stale: false });
        Ok(finding)
    }

    fn handle_failed_check(
        &self,
        destination: &str,
        fault: &Fault,
        needs_check: bool,
    ) -> Result<Finding, PublishError> {
        let Some(CachedCheck { finding, is_stale }) = self.0.get(destination) else {
            let waits = needs_check || fault.kind != Kind::Throttled;
            let text = format!("the check of {destination:?} has failed ({fault})");
            return Err(if waits { PublishError::unavailable(text) } else { PublishError::rejected(text) });
        };
        if !is_stale {
            tracing::warn!(destination, error = %fault, "the destination can't be checked now; its last result stands");
            self.0.set(destination, CachedCheck { finding: finding.clone(), is_stale: true });
        }
        Ok(finding)
    }
}
