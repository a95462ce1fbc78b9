//! Limits the connections across all endpoints, idle ones included, so that webhooks can't exhaust the application's
//! file descriptors.
//!
//! Each request holds a [`PoolPermit`] while it has a connection. Idle connections use the remaining capacity.
//!
//! The pools of reqwest and hyper-util limit only the idle connections of each host. And reqwest's TLS features would
//! apply to the whole application.

use crate::{connection::Connection, locks::EndpointLocks};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore},
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use url::Origin;

/// How long an idle connection stays open. Load balancers often drop idle connections silently after a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Pool {
    pub(crate) limit: usize,
    capacity: Arc<Semaphore>,
    /// One lock per endpoint, held by the first of the endpoint's concurrent requests. Only the further requests need a
    /// permit from `extra_requests`.
    first: EndpointLocks,
    /// The permits for concurrent requests beyond each endpoint's first. They cover only half of the pool, so that
    /// hanging endpoints leave capacity for the first requests of other endpoints.
    extra_requests: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The idle connections, oldest first, each with its server and its expiry time.
    idle: VecDeque<(Origin, Connection, Instant)>,
    /// The task that closes expired idle connections. It runs while there are idle connections.
    closer: Option<JoinHandle<()>>,
}

/// A permit to use one connection of the pool.
pub(crate) struct PoolPermit {
    pool: Arc<Pool>,
    _first: Option<OwnedMutexGuard<()>>,
    _extra_request: Option<OwnedSemaphorePermit>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Pool {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        let semaphore = |permits: usize| Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)));
        Arc::new(Self {
            limit,
            capacity: semaphore(limit),
            first: EndpointLocks::default(),
            extra_requests: semaphore(limit / 2),
            state: Mutex::default(),
        })
    }

    /// Waits for a permit to use a connection to `endpoint`. Waiting requests are served in FIFO order.
    pub(crate) async fn acquire(self: &Arc<Self>, endpoint: &str) -> PoolPermit {
        let (first, extra_requests) = tokio::select! {
            biased;
            lock = self.first.take(endpoint) => (Some(lock), None),
            permit = self.extra_requests.clone().acquire_owned() => (None, permit.ok()),
        };
        let pool_permit = self.capacity.clone().acquire_owned().await.ok();
        PoolPermit { pool: self.clone(), _first: first, _extra_request: extra_requests, _permit: pool_permit }
    }

    /// Closes all idle connections to free their file descriptors.
    pub(crate) fn close_idle(&self) {
        self.state.lock().idle.clear();
    }
}

impl PoolPermit {
    /// Takes the newest idle connection to `server`. If there is none, closes the oldest idle connections until the
    /// pool has capacity for a new connection.
    pub(crate) fn reuse(&self, server: &Origin) -> Option<Connection> {
        let idle = &mut self.pool.state.lock().idle;
        if let Some(found) = idle.iter().rposition(|(origin, ..)| origin == server) {
            return idle.remove(found).map(|(_, connection, _)| connection);
        }
        idle.drain(..idle.len().saturating_sub(self.pool.capacity.available_permits()));
        None
    }

    /// Returns a connection to the pool for reuse, and releases the permit.
    pub(crate) fn keep(self, server: Origin, connection: Connection) {
        let mut state = self.pool.state.lock();
        state.idle.push_back((server, connection, Instant::now() + IDLE_TIMEOUT));
        // The task may have ended because its runtime was shut down.
        if state.closer.as_ref().is_none_or(JoinHandle::is_finished) {
            state.closer = Some(tokio::spawn(close_expired(Arc::downgrade(&self.pool))));
        }
    }
}

async fn close_expired(pool: Weak<Pool>) {
    let next = |pool: Arc<Pool>| {
        let mut state = pool.state.lock();
        state.idle.retain(|(.., until)| *until > Instant::now());
        let until = state.idle.front().map(|(.., until)| *until);
        if until.is_none() {
            state.closer = None;
        }
        until
    };
    while let Some(until) = pool.upgrade().and_then(next) {
        sleep_until(until).await;
    }
}
