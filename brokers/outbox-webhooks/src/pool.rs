//! Limits the connections to all endpoints, idle ones included, so that the application keeps its file descriptors.
//!
//! Each request holds a [`Place`] while it has a connection. Idle connections fill the places that are free.

use crate::{connection::Connection, turns::Turns};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore},
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use url::Origin;

/// An idle connection is closed after this time. Load balancers often drop them after a minute, without a word.
const IDLE_TIME: Duration = Duration::from_secs(30);

pub(crate) struct Pool {
    pub(crate) limit: usize,
    places: Arc<Semaphore>,
    /// The right to each endpoint's first request.
    first: Turns,
    /// Half of the places. An endpoint needs one of these for each request besides its first, so endpoints that hang leave
    /// room for the first request of the others.
    further: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The oldest is first.
    idle: VecDeque<(Origin, Connection, Instant)>,
    /// The task that closes old connections. It runs while there are idle ones.
    closer: Option<JoinHandle<()>>,
}

/// The right to have one connection.
pub(crate) struct Place {
    pool: Arc<Pool>,
    _first: Option<OwnedMutexGuard<()>>,
    _further: Option<OwnedSemaphorePermit>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Pool {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        let semaphore = |permits: usize| Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)));
        Arc::new(Self {
            limit,
            places: semaphore(limit),
            first: Turns::default(),
            further: semaphore(limit / 2),
            state: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a place. Requests get them in the order in which they ask.
    pub(crate) async fn place(self: &Arc<Self>, endpoint: &str) -> Place {
        let (first, further) = tokio::select! {
            biased;
            turn = self.first.take(endpoint) => (Some(turn), None),
            permit = self.further.clone().acquire_owned() => (None, permit.ok()),
        };
        let place = self.places.clone().acquire_owned().await.ok();
        Place { pool: self.clone(), _first: first, _further: further, _permit: place }
    }

    /// Gives the application back all descriptors that no request needs.
    pub(crate) fn close_idle(&self) {
        self.lock().idle.clear();
    }
}

impl Place {
    /// Returns the newest idle connection to a server. Without one, it closes the oldest idle connections until there is
    /// room for a new one.
    pub(crate) fn reuse(&self, server: &Origin) -> Option<Connection> {
        let idle = &mut self.pool.lock().idle;
        if let Some(found) = idle.iter().rposition(|(origin, ..)| origin == server) {
            return idle.remove(found).map(|(_, connection, _)| connection);
        }
        idle.drain(..idle.len().saturating_sub(self.pool.places.available_permits()));
        None
    }

    /// Keeps the connection for the next request to its server.
    pub(crate) fn keep(self, server: Origin, connection: Connection) {
        let mut state = self.pool.lock();
        state.idle.push_back((server, connection, Instant::now() + IDLE_TIME));
        // A task also ends with its runtime.
        if state.closer.as_ref().is_none_or(JoinHandle::is_finished) {
            state.closer = Some(tokio::spawn(close_old(Arc::downgrade(&self.pool))));
        }
    }
}

async fn close_old(pool: Weak<Pool>) {
    let next = |pool: Arc<Pool>| {
        let mut state = pool.lock();
        state.idle.retain(|(.., until)| *until > Instant::now());
        let until = state.idle.front().map(|(.., until)| *until);
        state.closer.take_if(|_| until.is_none());
        until
    };
    while let Some(until) = pool.upgrade().and_then(next) {
        sleep_until(until).await;
    }
}
