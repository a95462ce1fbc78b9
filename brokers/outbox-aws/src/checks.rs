//! Keeps events moving while AWS doesn't answer checks. They have much lower rate limits than the calls that publish.

use crate::{
    batches::Remembered,
    fault::{Fault, Kind},
};
use outbox_core::publish::{DestinationProblem, PublishError};
use std::time::Duration;
use tokio::time::timeout;

/// How long messages wait for a check if there is an earlier result. Shorter than the time limit of the relay.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How many first checks of a destination can be throttled before its messages are published unchecked. A short burst of
/// throttling ends sooner.
const MAX_THROTTLED: u8 = 3;

pub(crate) type Finding = Option<DestinationProblem>;

/// A publisher that can check one destination.
pub(crate) trait Inspect: Sync {
    /// The command that creates a destination.
    const CREATE: &str;

    /// Whether AWS can confirm and drop a message that a check would have held back.
    fn needs_check(&self) -> bool;

    fn inspect(&self, destination: &str) -> impl Future<Output = Result<Finding, Fault>> + Send;
}

#[derive(Clone)]
enum Last {
    /// No check has had a result yet. The number counts the throttled ones.
    Throttled(u8),
    Found {
        finding: Finding,
        /// Whether a later check has failed.
        is_old: bool,
    },
}

#[derive(Default)]
pub(crate) struct Checks(Remembered<Last>);

impl Checks {
    /// A destination that can't be checked doesn't hide the problems of the others.
    pub(crate) async fn all(
        &self,
        publisher: &impl Inspect,
        destinations: &[String],
    ) -> Result<Vec<DestinationProblem>, PublishError> {
        let (mut problems, mut failure) = (Vec::new(), None);
        for destination in destinations {
            match self.one(publisher, destination).await {
                Ok(finding) => problems.extend(finding),
                // The others would probably take as long to fail.
                Err(error @ PublishError::Unavailable(_)) => {
                    failure = Some(error);
                    break;
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.filter(|_| problems.is_empty()).map_or(Ok(problems), Err)
    }

    async fn one<P: Inspect>(&self, publisher: &P, destination: &str) -> Result<Finding, PublishError> {
        let (last, check) = (self.0.get(destination), publisher.inspect(destination));
        let answer = if let Some(Last::Found { .. }) = last {
            timeout(TIMEOUT, check).await.unwrap_or_else(|_| Err(Fault::temporary("no answer in time")))
        } else {
            check.await
        };
        let finding = match answer {
            Ok(finding) => finding,
            Err(fault) if matches!(fault.kind, Kind::Throttled | Kind::Temporary) => {
                return self.without_answer(destination, &fault, publisher.needs_check());
            }
            Err(fault) => Some(fault.problem(destination, P::CREATE)?),
        };
        self.0.set(destination, Last::Found { finding: finding.clone(), is_old: false });
        Ok(finding)
    }

    fn without_answer(
        &self,
        destination: &str,
        fault: &Fault,
        needs_check: bool,
    ) -> Result<Finding, PublishError> {
        let throttled = match self.0.get(destination) {
            Some(Last::Found { finding, is_old }) => {
                if !is_old {
                    tracing::warn!(destination, error = %fault, "the destination can't be checked now; its last result stands");
                    self.0.set(destination, Last::Found { finding: finding.clone(), is_old: true });
                }
                return Ok(finding);
            }
            _ if fault.kind != Kind::Throttled => return Err(PublishError::unavailable(fault.to_string())),
            Some(Last::Throttled(count)) => count.saturating_add(1),
            None => 1,
        };
        self.0.set(destination, Last::Throttled(throttled));
        let text = format!("AWS throttles the check of {destination:?} ({fault})");
        let waits = needs_check && throttled < MAX_THROTTLED;
        Err(if waits { PublishError::unavailable(text) } else { PublishError::rejected(text) })
    }
}
