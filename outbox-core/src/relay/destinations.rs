//! Checks the destinations of all publications when a relay starts.
//!
//! This check only makes a deploy fail early. Each publication checks a destination again before its first message, so a slow broker
//! needn't delay the handlers and the other publications any longer.

use crate::{
    origin::log, panics::catch_async_panic, publish::PublishError, risk::SetupRisks, router::Router,
};
use std::time::Duration;
use tokio::{task::JoinSet, time::timeout};

/// How long a start waits for the brokers, which are checked concurrently.
const START_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn check(router: &Router) -> Result<(), SetupRisks> {
    let mut checks = JoinSet::new();
    for entry in router.entries() {
        let Some(publication) = entry.publication.clone() else { continue };
        let id = entry.id.clone();
        let late = |_| Err(PublishError::unavailable(format!("it didn't answer within {START_TIMEOUT:?}")));
        let panicked = |text: Option<String>| {
            Err(PublishError::unavailable(format!("it panicked: {}", text.unwrap_or_default())))
        };
        let check = async move { timeout(START_TIMEOUT, publication.check()).await.unwrap_or_else(late) };
        checks.spawn(async move { (id, catch_async_panic(check).await.unwrap_or_else(panicked)) });
    }
    let mut risks = Vec::new();
    for (id, result) in checks.join_all().await {
        let (error, effect) = match result.map(|found| risks.extend(found)) {
            Ok(()) => continue,
            Err(error @ PublishError::Rejected(_)) => (error, "publishes without a check"),
            // The handlers and the other publications don't need this broker.
            Err(error) => (error, "their events wait until the broker accepts them"),
        };
        log!(warn, publication = &*id, %error, "the destinations can't be checked; the relay starts, and {effect}");
    }
    router.accepted().judge(risks.iter())
}
