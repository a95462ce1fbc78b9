//! The deadline of a call. It is paused while the call waits for a resource of the library, such as a connection for its `Tx`.

use crate::clock::now;
use parking_lot::Mutex;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep_until;

/// The cap on timeouts, about 100 years. A longer timeout could overflow `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_hours(24 * 36_500);

/// The deadline of one call. Clones share it.
#[derive(Clone, Debug)]
pub struct Deadline {
    timeout: Duration,
    state: Arc<Mutex<Countdown>>,
}

#[derive(Debug)]
struct Countdown {
    at: Instant,
    /// The number of `DeadlinePause` guards that stop the countdown. Middleware can run several calls concurrently.
    pauses: usize,
    paused_since: Instant,
}

/// A guard that pauses the countdown of a [`Deadline`] until it is dropped.
#[derive(Debug)]
pub struct DeadlinePause(Deadline);

impl Deadline {
    /// Starts the timeout of a call.
    pub(crate) fn after(timeout: Duration) -> Self {
        let timeout = timeout.min(MAX_TIMEOUT);
        let state = Countdown { at: now() + timeout, pauses: 0, paused_since: now() };
        Self { timeout, state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the timeout of the call, which excludes pauses.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns when the call times out. The instant moves later while the deadline is paused.
    pub(crate) fn at(&self) -> Instant {
        let state = self.state.lock();
        if state.pauses == 0 { state.at } else { state.at + (now() - state.paused_since) }
    }

    /// Pauses the deadline. The caller has to limit the wait itself.
    pub fn pause(&self) -> DeadlinePause {
        let mut state = self.state.lock();
        if state.pauses == 0 {
            state.paused_since = now();
        }
        state.pauses += 1;
        DeadlinePause(self.clone())
    }

    /// Waits until the deadline has passed. Cancel safe.
    pub(crate) async fn passed(&self) {
        loop {
            sleep_until(self.at().into()).await;
            if now() >= self.at() {
                return;
            }
        }
    }
}

impl Drop for DeadlinePause {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.pauses -= 1;
        if state.pauses == 0 {
            let paused = now() - state.paused_since;
            state.at += paused;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{sleep, timeout};

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn overlapping_pauses_postpone_the_deadline_once() {
        let started = now();
        let deadline = Deadline::after(2 * SECOND);
        sleep(SECOND).await;
        let pauses = [deadline.pause(), deadline.pause()];
        assert!(timeout(60 * SECOND, deadline.passed()).await.is_err());
        drop(pauses);
        deadline.passed().await;
        assert_eq!(now() - started, 62 * SECOND);
    }
}
