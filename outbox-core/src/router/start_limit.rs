//! How long a claimed row waits until its next handler can start.

use std::{future::Future, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

/// Ends the wait of a row when its relay stops, or after half a lease. Then another relay can take the row.
#[derive(Clone, Debug)]
pub(crate) struct StartLimit {
    /// Has no permits, and is closed when the relay stops.
    pub(crate) stop: Arc<Semaphore>,
    pub(crate) longest: Duration,
}

impl StartLimit {
    /// Waits for a future. Returns `None` if that takes too long.
    pub(crate) async fn wait<T>(&self, ready: impl Future<Output = T>) -> Option<T> {
        self.wait_until(Instant::now() + self.longest, ready).await
    }

    /// As [`wait`](Self::wait), with another end.
    pub(crate) async fn wait_until<T>(&self, latest: Instant, ready: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.stop.acquire() => None,
            ready = timeout_at(latest, ready) => ready.ok(),
        }
    }
}
