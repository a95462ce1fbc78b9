//! A lazily opened connection or link that many messages share.

use std::sync::Arc;
use tokio::{sync::RwLock, time::Instant};

/// A value that is opened on first use, and again when it has become unusable. `E` is the error of opening it.
#[derive(Debug)]
pub struct Cached<T, E>(RwLock<State<T, E>>);

#[derive(Debug)]
enum State<T, E> {
    New,
    Open(Arc<T>),
    Failed(Instant, E),
}

impl<T, E> Default for Cached<T, E> {
    fn default() -> Self {
        Self(RwLock::new(State::New))
    }
}

impl<T, E: Clone> Cached<T, E> {
    /// Returns the cached value if it passes `is_usable`, and otherwise replaces it by awaiting `open`.
    ///
    /// # Errors
    ///
    /// The error of `open`. Callers that waited during a failed attempt share its error, so that they don't each retry in
    /// turn.
    pub async fn get(
        &self,
        is_usable: fn(&T) -> bool,
        open: impl Future<Output = Result<T, E>>,
    ) -> Result<Arc<T>, E> {
        let requested_at = Instant::now();
        let known = |state: &State<T, E>| match state {
            State::Open(value) if is_usable(value) => Some(Ok(value.clone())),
            State::Failed(at, error) if *at > requested_at => Some(Err(error.clone())),
            _ => None,
        };
        // Each message comes here, so the usual case takes no exclusive lock.
        if let Some(result) = known(&*self.0.read().await) {
            return result;
        }
        let mut state = self.0.write().await;
        if let Some(result) = known(&state) {
            return result;
        }
        *state = State::New;
        let opened = open.await.map(Arc::new);
        *state = opened.clone().map_or_else(|error| State::Failed(Instant::now(), error), State::Open);
        opened
    }
}

#[cfg(test)]
mod tests {
    use super::Cached;
    use std::{cell::Cell, time::Duration};
    use tokio::{join, time::sleep};

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_one_attempt_and_a_later_caller_tries_again() {
        let (cached, attempts) = (Cached::default(), Cell::new(0));
        let get = |is_usable| {
            cached.get(is_usable, async {
                attempts.set(attempts.get() + 1);
                sleep(Duration::from_secs(1)).await;
                if attempts.get() == 1 { Err("down") } else { Ok(attempts.get()) }
            })
        };
        assert_eq!(join!(get(|_| true), get(|_| true)), (Err("down"), Err("down")));
        assert_eq!(join!(get(|_| true), get(|_| true)), (Ok(2.into()), Ok(2.into())));
        // All three find the value unusable, because they wait for the lock together.
        let held = cached.0.write().await;
        let replace = || get(|attempt| *attempt > 2);
        let (first, second, third, ()) = join!(biased; replace(), replace(), replace(), async { drop(held) });
        assert_eq!([first, second, third].map(|result| *result.unwrap()), [3; 3]);
    }
}
