//! A connection or a link that many messages share, and that the first of them opens.

use crate::fault::{Fault, Result};
use std::sync::Arc;
use tokio::{sync::Mutex, time::Instant};

pub(super) struct Cached<T>(Mutex<State<T>>);

enum State<T> {
    New,
    Open(Arc<T>),
    Failed(Instant, Fault),
}

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(Mutex::new(State::New))
    }
}

impl<T> Cached<T> {
    /// Callers that have waited for an attempt share its error, so that they don't make one attempt after the other.
    pub(super) async fn get(
        &self,
        works: fn(&T) -> bool,
        open: impl Future<Output = Result<T>>,
    ) -> Result<Arc<T>> {
        let asked = Instant::now();
        let mut state = self.0.lock().await;
        match &*state {
            State::Open(value) if works(value) => return Ok(value.clone()),
            State::Failed(at, fault) if *at > asked => return Err(fault.clone()),
            _ => *state = State::New,
        }
        let opened = open.await.map(Arc::new);
        *state = opened.clone().map_or_else(|fault| State::Failed(Instant::now(), fault), State::Open);
        opened
    }
}
