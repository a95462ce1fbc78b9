//! Checks each destination before its first message, and again while it is used.
//!
//! The check at the start of a relay isn't enough: the broker can be down then, some destinations are chosen
//! for each message, and an operator can change their settings at any time.

use super::{PublishError, Publisher};
use crate::risk::AcceptedRisks;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The timeout for checking destinations on the broker.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a destination's check is cached if it succeeded or wasn't permitted.
const CHECK_TTL: Duration = Duration::from_secs(10);
/// The maximum number of destinations whose check results are cached.
const MAX_DESTINATIONS: usize = 10_000;

enum CheckOutcome {
    Safe,
    /// The check has logged a warning, or the login isn't permitted to make it. Messages are sent.
    Warned,
    /// The check didn't find the destination, but it may exist. Messages are sent, because publishing fails
    /// if it is really missing.
    NotVisible,
    Unsafe(String),
    NoAnswer(String),
}

/// The time and result of a destination's last check. The lock is held during a check, so that concurrent
/// messages share its result.
type LastCheck = tokio::sync::Mutex<Option<(Instant, CheckOutcome)>>;

#[derive(Default)]
pub(super) struct Checks {
    last: Mutex<HashMap<String, Arc<LastCheck>>>,
    /// Set when the router is built.
    pub(super) accepted: OnceLock<Arc<AcceptedRisks>>,
}

impl Checks {
    /// Checks that messages can be sent to the destination, using a cached result if it is recent.
    pub(super) async fn ensure_safe(
        &self,
        publisher: &impl Publisher,
        destination: &str,
    ) -> Result<(), PublishError> {
        if !publisher.is_valid_destination(destination) {
            return Ok(());
        }
        let requested_at = Instant::now();
        let last = self.last(destination);
        let mut last = last.lock().await;
        let is_current = |(at, outcome): &(Instant, CheckOutcome)| match outcome {
            CheckOutcome::Safe | CheckOutcome::Warned => at.elapsed() < CHECK_TTL,
            CheckOutcome::NotVisible | CheckOutcome::Unsafe(_) | CheckOutcome::NoAnswer(_) => {
                *at > requested_at
            }
        };
        if !last.as_ref().is_some_and(is_current) {
            let is_logged = matches!(*last, Some((_, CheckOutcome::Warned)));
            let outcome =
                check(publisher, destination, self.accepted.get_or_init(Arc::default), is_logged).await;
            *last = Some((Instant::now(), outcome));
        }
        match &*last {
            Some((_, CheckOutcome::Unsafe(problem))) => Err(PublishError::no_destination(problem.clone())),
            Some((_, CheckOutcome::NoAnswer(error))) => Err(PublishError::unavailable(error.clone())),
            _ => Ok(()),
        }
    }

    fn last(&self, destination: &str) -> Arc<LastCheck> {
        let mut all = self.last.lock();
        if let Some(last) = all.get(destination) {
            return last.clone();
        }
        if all.len() >= MAX_DESTINATIONS {
            all.clear();
        }
        all.entry(destination.to_owned()).or_default().clone()
    }
}

async fn check(
    publisher: &impl Publisher,
    destination: &str,
    accepted: &AcceptedRisks,
    is_logged: bool,
) -> CheckOutcome {
    match timeout(CHECK_TIMEOUT, publisher.check(&[destination.to_owned()])).await {
        Ok(Ok(mut risks)) => {
            risks.retain(|risk| !accepted.contains(risk));
            match accepted.judge(risks.iter()) {
                Ok(()) if risks.is_empty() => CheckOutcome::Safe,
                Ok(()) => {
                    for risk in risks.iter().filter(|_| !is_logged) {
                        tracing::warn!(destination, code = risk.code(), "{risk}");
                    }
                    CheckOutcome::Warned
                }
                Err(_) if risks.iter().all(|risk| publisher.is_found_by_publishing(risk)) => {
                    CheckOutcome::NotVisible
                }
                Err(refusal) => CheckOutcome::Unsafe(refusal.to_string()),
            }
        }
        Ok(Err(PublishError::Rejected(error))) => {
            if !is_logged {
                tracing::warn!(destination, %error, "messages are published without a check of their destination");
            }
            CheckOutcome::Warned
        }
        Ok(Err(PublishError::NoDestination(error))) => CheckOutcome::Unsafe(error.to_string()),
        Ok(Err(PublishError::Unavailable(error))) => CheckOutcome::NoAnswer(error.to_string()),
        Err(_) => {
            CheckOutcome::NoAnswer(format!("the broker didn't answer the check of {destination:?} in time"))
        }
    }
}
