//! Sends one stored request: looks up its endpoint, waits for the rate limit, posts the request, notifies the
//! application, and classifies the response.

use crate::{
    Attempt, Endpoint, Endpoints, SEND,
    client::{ACQUIRE_TIMEOUT, Client, Message, NoResponse, NotSent, ResponseHead},
    endpoint::{MAX_TIMEOUT, Watch},
    locks::EndpointLocks,
    lookups::{LOOKUP_TIMEOUT, Lookups},
    pool::PoolPermit,
    request,
};
use outbox_core::{
    ErrorClass, HandlerError, MessageContext, MessageId, OutboxStore,
    operate::{Pause, PauseEntry},
    spi::{PermitRequest, Rate, STORE_TIMEOUT, with_time_limit},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

const DAMAGED: &str = "the row lacks the headers of a webhook";

/// The longest time that a request waits in memory for its endpoint's rate limit. For a longer wait, the row is
/// rescheduled.
const MAX_RATE_LIMIT_WAIT: Duration = Duration::from_secs(10);

/// The waiting time after which a request rechecks whether its endpoint was changed, disabled or paused.
const STALE_AFTER: Duration = Duration::from_millis(500);

/// The age from which even the first attempt of a request checks that the endpoint should still get its event.
const RECIPIENT_STALE_AFTER: Duration = Duration::from_secs(10);

/// Returns the timeout of the sending handler, given the default request `timeout`. It covers the timeouts of all the
/// handler's steps.
pub(crate) fn handler_timeout(timeout: Duration) -> Duration {
    timeout.max(MAX_TIMEOUT) + 2 * (STORE_TIMEOUT + ACQUIRE_TIMEOUT) + 7 * LOOKUP_TIMEOUT
}

pub(crate) struct Sender<S, E> {
    pub(crate) store: S,
    pub(crate) client: Client,
    pub(crate) lookups: Arc<Lookups<E>>,
    /// Per-endpoint locks that queue requests for rate limit permits. Without them, newer requests could starve a
    /// request until it times out.
    pub(crate) rate_locks: EndpointLocks,
}

impl<S: OutboxStore, E: Endpoints> Sender<S, E> {
    pub(crate) async fn send(self: Arc<Self>, row: MessageContext) -> Result<(), HandlerError> {
        let (Some(endpoint), Some(id)) = (row.header(request::ENDPOINT), row.header(request::ID)) else {
            return Err(HandlerError::terminal(DAMAGED));
        };
        let Err(error) = self.try_once(&row, endpoint, id).await else { return Ok(()) };
        let text = format!("endpoint {endpoint:?}: {error}");
        let named = match error.class() {
            class if class.is_final() => HandlerError::terminal(text),
            ErrorClass::Unavailable => HandlerError::unavailable(text),
            _ => HandlerError::transient(text),
        };
        Err(error.delay().into_iter().fold(named, HandlerError::retry_after))
    }

    async fn try_once(&self, row: &MessageContext, to: &str, id: &str) -> Result<(), HandlerError> {
        let Some(mut endpoint) = self.find(to, id).await? else { return Ok(()) };
        let found_at = Instant::now();
        let pool_permit = self.acquire_permits(to, endpoint.rate).await?;
        if found_at.elapsed() >= STALE_AFTER {
            self.check_pauses(row).await?;
            let Some(current) = self.find(to, id).await? else { return Ok(()) };
            endpoint = current;
        }
        if !row.is_first_claim() || request::age(row) >= RECIPIENT_STALE_AFTER {
            self.check_recipient(row, to).await?;
        }
        let message = Message { to, id, body: &request::body(row) };
        let sent =
            self.client.post(pool_permit, &endpoint, message).await.map_err(NotSent::into_handler_error)?;
        let attempt = Attempt::of(message, row.header(request::EVENT).unwrap_or_default(), &sent);
        self.lookups.attempted(&attempt).await;
        self.watch(&endpoint, &attempt).await;
        match sent.result {
            Ok(head) => self.decide(row, to, &head).await,
            Err(NoResponse::Refused(refused)) => Err(HandlerError::terminal(refused)),
            Err(NoResponse::Failed(text)) => Err(HandlerError::unavailable(text)),
        }
    }

    /// Looks up an endpoint, and fails if it is disabled. Returns `None` if it was deleted, which drops the request.
    async fn find(&self, endpoint: &str, webhook_id: &str) -> Result<Option<Endpoint>, HandlerError> {
        let found = self.lookups.find(endpoint).await?;
        match &found {
            None => {
                tracing::info!(endpoint, webhook_id, "the endpoint is deleted, so its request is dropped");
            }
            Some(found) if found.is_disabled => {
                return Err(HandlerError::unavailable("it is disabled, so its requests wait"));
            }
            Some(_) => {}
        }
        Ok(found)
    }

    /// Fails unless the endpoint should still get the request's event. It must run after the last [`find`](Self::find), or the id
    /// could pass to another customer between the two.
    async fn check_recipient(&self, row: &MessageContext, endpoint: &str) -> Result<(), HandlerError> {
        let event = request::event(row, endpoint).ok_or_else(|| HandlerError::terminal(DAMAGED))?;
        let ids = self.lookups.call("of_event", self.lookups.endpoints.of_event(&event)).await?;
        if ids.iter().any(|id| id == endpoint) {
            return Ok(());
        }
        Err(HandlerError::terminal(
            "it wasn't called, because `Endpoints::of_event` no longer returns it for this event; skip the request, or correct \
             the endpoint and replay it",
        ))
    }

    /// Waits for a pool permit, and then for a permit of the endpoint's rate limit, which all relays share through the
    /// store. The rate permit comes last, so that requests that waited for connections aren't sent in a burst.
    async fn acquire_permits(&self, endpoint: &str, rate: Option<Rate>) -> Result<PoolPermit, HandlerError> {
        let Some(rate) = rate else {
            return self.client.acquire(endpoint).await.map_err(NotSent::into_handler_error);
        };
        // Hash the endpoint id, which can be too long for a name in the store.
        let name = format!("{SEND}/{}", MessageId::from_name(endpoint));
        let request = PermitRequest { handler: &name, rate, wanted: 1 };
        let started = Instant::now();
        let used_up = || HandlerError::unavailable("it wasn't called, because its rate is used up");
        let _lock = timeout(ACQUIRE_TIMEOUT, self.rate_locks.take(endpoint)).await.map_err(|_| used_up())?;
        loop {
            let pool_permit = self.client.acquire(endpoint).await.map_err(NotSent::into_handler_error)?;
            let permits = with_time_limit(STORE_TIMEOUT, self.store.take_permits(&request)).await;
            let permits = permits.map_err(HandlerError::unavailable)?;
            if permits.taken > 0 {
                return Ok(pool_permit);
            }
            if started.elapsed() + permits.next > MAX_RATE_LIMIT_WAIT {
                return Err(used_up().retry_after(permits.next));
            }
            drop(pool_permit);
            sleep(permits.next).await;
        }
    }

    /// Fails if an operator has paused this request. The relay checks pauses only before it calls the handler, so it
    /// misses a pause that begins during a wait.
    async fn check_pauses(&self, row: &MessageContext) -> Result<(), HandlerError> {
        let control = with_time_limit(STORE_TIMEOUT, self.store.control()).await;
        let holds = |entry: &PauseEntry| match &entry.pause {
            Pause::Event(name) => name == row.event_type(),
            Pause::Handler(id) => id == SEND,
            Pause::Header(header) => header.matches(row.headers()),
            other => *other == Pause::All,
        };
        if control.map_err(HandlerError::unavailable)?.pauses.iter().any(holds) {
            return Err(HandlerError::unavailable("it wasn't called, because an operator has paused it"));
        }
        Ok(())
    }

    /// Notifies the application when a watched endpoint begins to fail, recovers, or has been failing for its
    /// configured limit.
    async fn watch(&self, endpoint: &Endpoint, attempt: &Attempt) {
        let Some(Watch { failing_since, limit }) = endpoint.watch else { return };
        let id = &*attempt.endpoint;
        let endpoints = &self.lookups.endpoints;
        let since = attempt.error.as_ref().map(|_| failing_since.unwrap_or(attempt.at));
        if since != failing_since {
            self.lookups.notify("set_failing_since", id, endpoints.set_failing_since(id, since)).await;
        }
        if since.is_some_and(|since| (attempt.at - since).to_std().unwrap_or_default() >= limit) {
            self.lookups.notify("keeps_failing", id, endpoints.keeps_failing(attempt)).await;
        }
    }

    async fn decide(
        &self,
        row: &MessageContext,
        endpoint: &str,
        head: &ResponseHead,
    ) -> Result<(), HandlerError> {
        let text = head.problem();
        let retry_after = head.retry_after.into_iter();
        let error = match head.status.as_u16() {
            200..300 => return Ok(()),
            410 => {
                self.lookups.call("gone", self.lookups.endpoints.gone(endpoint)).await?;
                HandlerError::terminal(text)
            }
            // 502 and 504 don't count as outages: a gateway also returns them for a single request that its server
            // can't handle, so they need per-request backoff.
            429 | 503 => {
                return Err(retry_after.fold(HandlerError::unavailable(text), HandlerError::retry_after));
            }
            _ => HandlerError::transient(text),
        };
        // With a short `Retry-After`, an endpoint could otherwise use up all attempts of a request in minutes.
        let backoff = Duration::from_secs(1 << row.attempt().min(12)).min(Duration::from_hours(1));
        Err(retry_after.fold(error, |error, delay| error.retry_after(delay.max(backoff))))
    }
}
