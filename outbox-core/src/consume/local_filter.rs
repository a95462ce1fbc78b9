//! Decides which events of a `LocalPublisher` have a handler.

use super::handled::handled_names;
use crate::{origin::log, publish::PublishError, relay::is_of_this_process, store::OutboxStore};
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// How long after its first event a `LocalPublisher` retries events without a handler instead of skipping them. A relay
/// with new handlers may still be starting.
const DEPLOY_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// How long a `LocalPublisher` initially waits for a relay to register on destination tables that never had a relay.
/// The wait is short, because tests run the publishing and the handling relay alternately.
const FIRST_RELAY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cached set of event names with a handler is valid. A name that isn't in the set forces a refresh.
const CACHE_TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Filter(Mutex<HandledCache>);

#[derive(Debug, Default)]
struct HandledCache {
    /// When the `LocalPublisher` received its first event.
    began: Option<Instant>,
    /// When the query that last refreshed `handled` started.
    refreshed_at: Option<Instant>,
    handled: BTreeSet<String>,
    /// Whether a relay of this process runs on the destination tables. If so, this build's handlers are registered.
    has_own_relay: bool,
    /// The names of the events for which the warning about a missing handler was already logged.
    reported: BTreeSet<String>,
}

impl Filter {
    /// Returns whether an event has to wait for a handler on the consumer's tables. Returns a retryable error while a relay
    /// that handles the event may still be starting.
    pub(super) async fn admits(&self, store: &dyn OutboxStore, name: &str) -> Result<bool, PublishError> {
        let arrived = Instant::now();
        let mut cache = self.0.lock().await;
        let began = *cache.began.get_or_insert(arrived);
        if cache.handled.contains(name)
            && cache.refreshed_at.is_some_and(|refreshed_at| refreshed_at.elapsed() < CACHE_TTL)
        {
            return Ok(true);
        }
        // Calls that waited for the lock share a refresh, but only if it started after their event arrived.
        if cache.refreshed_at.is_none_or(|refreshed_at| refreshed_at <= arrived) {
            cache.refresh(store).await?;
        }
        while cache.handled.is_empty() && began.elapsed() < FIRST_RELAY_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            cache.refresh(store).await?;
        }
        if cache.handled.is_empty() || cache.handled.contains(name) {
            return Ok(true);
        }
        if !cache.has_own_relay && began.elapsed() < DEPLOY_GRACE_PERIOD {
            return Err(PublishError::no_destination(format!(
                "no relay on the tables of the `LocalPublisher` handles {name}; it is skipped unless one starts within {DEPLOY_GRACE_PERIOD:?}"
            )));
        }
        if cache.reported.insert(name.to_owned()) {
            log!(
                warn,
                event = name,
                "no relay on the tables of the `LocalPublisher` handles this event; it is skipped, and kept for a catch-up until it is purged"
            );
        }
        Ok(false)
    }
}

impl HandledCache {
    async fn refresh(&mut self, store: &dyn OutboxStore) -> Result<(), PublishError> {
        let refreshed_at = Instant::now();
        let control = store.control().await.map_err(PublishError::unavailable)?;
        self.refreshed_at = Some(refreshed_at);
        self.handled = handled_names(&control);
        self.has_own_relay = control.relays.iter().any(|relay| is_of_this_process(&relay.name));
        Ok(())
    }
}
