//! Sends one request, and decides by its answer.

use crate::{
    Endpoints,
    client::{Answer, Client, NoAnswer},
    endpoint::Lookups,
    request,
};
use outbox_core::{ErrorClass, HandlerError, MessageContext};
use std::{sync::Arc, time::Duration};

pub(crate) struct Sender<E> {
    pub(crate) client: Client,
    pub(crate) endpoints: Arc<Lookups<E>>,
}

impl<E: Endpoints> Sender<E> {
    pub(crate) async fn send(self: Arc<Self>, row: MessageContext) -> Result<(), HandlerError> {
        let (Some(endpoint), Some(id)) = (row.header(request::ENDPOINT), row.header(request::ID)) else {
            return Err(HandlerError::terminal("the row lacks the headers of a webhook"));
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

    async fn try_once(&self, row: &MessageContext, endpoint: &str, id: &str) -> Result<(), HandlerError> {
        let slot = self.endpoints.slot().await;
        let Some(found) = self.endpoints.endpoints.find(endpoint).await? else {
            tracing::info!(
                endpoint,
                webhook_id = id,
                "the endpoint is deleted or disabled, so its request is dropped"
            );
            return Ok(());
        };
        drop(slot);
        let Answer { status, retry_after } = match self.client.post(&found, id, request::body(row)).await {
            Ok(answer) => answer,
            Err(NoAnswer::Refused(text)) => return Err(HandlerError::terminal(text)),
            Err(NoAnswer::Failed(text)) => return Err(HandlerError::unavailable(text)),
        };
        let text = format!("it answered {status}");
        let error = match status.as_u16() {
            200..300 => return Ok(()),
            410 => {
                let _slot = self.endpoints.slot().await;
                self.endpoints.endpoints.gone(endpoint).await?;
                HandlerError::terminal(text)
            }
            // A gateway also answers 502 or 504 for one request that its server can't handle, so these need that request's backoff.
            429 | 503 => {
                return Err(retry_after
                    .into_iter()
                    .fold(HandlerError::unavailable(text), HandlerError::retry_after));
            }
            300..400 => {
                HandlerError::transient(format!("{text}, and redirects aren't followed; correct its URL"))
            }
            _ => HandlerError::transient(text),
        };
        // With short waits, an endpoint could use up all attempts of a request in minutes.
        let backoff = Duration::from_secs(1 << row.attempt().min(12)).min(Duration::from_hours(1));
        Err(retry_after.into_iter().fold(error, |error, delay| error.retry_after(delay.max(backoff))))
    }
}
