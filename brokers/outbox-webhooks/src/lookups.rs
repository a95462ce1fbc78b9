//! Calls the application's [`Endpoints`], a few at a time.

use crate::{Attempt, Endpoint, Endpoints};
use outbox_core::HandlerError;
use std::time::Duration;
use tokio::{sync::Semaphore, time::timeout};

/// How many calls run at once. A backlog would otherwise take all connections of the application's pool.
const MAX_CALLS: usize = 8;

/// How long one call can take, with its wait for the others.
pub(crate) const LOOKUP_TIME: Duration = Duration::from_secs(30);

pub(crate) struct Lookups<E> {
    pub(crate) endpoints: E,
    slots: Semaphore,
}

impl<E: Endpoints> Lookups<E> {
    pub(crate) fn new(endpoints: E) -> Self {
        Self { endpoints, slots: Semaphore::new(MAX_CALLS) }
    }

    /// Runs a call of the endpoints. `method` names it if it takes too long.
    pub(crate) async fn call<T>(
        &self,
        method: &str,
        call: impl Future<Output = Result<T, HandlerError>>,
    ) -> Result<T, HandlerError> {
        let in_turn = async {
            let _slot = self.slots.acquire().await;
            call.await
        };
        let late =
            |_| HandlerError::unavailable(format!("`Endpoints::{method}` took more than {LOOKUP_TIME:?}"));
        timeout(LOOKUP_TIME, in_turn).await.map_err(late)?
    }

    pub(crate) async fn find(&self, id: &str) -> Result<Option<Endpoint>, HandlerError> {
        self.call("find", self.endpoints.find(id)).await
    }

    /// Runs a call that only tells the application something. Its error mustn't repeat a request, so it is logged.
    pub(crate) async fn tell(
        &self,
        method: &str,
        endpoint: &str,
        call: impl Future<Output = Result<(), HandlerError>>,
    ) {
        if let Err(error) = self.call(method, call).await {
            tracing::warn!(endpoint, %error, "`Endpoints::{method}` has failed");
        }
    }

    pub(crate) async fn attempted(&self, attempt: &Attempt) {
        self.tell("attempted", &attempt.endpoint, self.endpoints.attempted(attempt)).await;
    }
}
