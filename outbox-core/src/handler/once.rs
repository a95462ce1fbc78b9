//! The argument of handlers whose effects mustn't repeat.

use super::HandlerError;
use crate::row::{ErrorClass, Failure};
use parking_lot::Mutex;
use std::sync::Arc;

/// Declares that the effect of a handler mustn't repeat, such as a payment at a provider without idempotency keys.
///
/// The relay records each call before it begins. After a crash, a timeout or a panic, the event becomes a dead letter of
/// class `uncertain`, unless the router can [ask the provider](crate::RouterBuilder::ask_provider).
///
/// **An error that the handler returns means that nothing has happened,** and is retried as usual. If a request may have
/// arrived, return [`HandlerError::uncertain`].
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// # async fn pay(_: i32) -> std::io::Result<String> { Ok(String::new()) }
/// use outbox_seaorm::{AtMostOnce, HandlerError, ResultExt};
///
/// async fn charge(order: OrderPlaced, once: AtMostOnce) -> Result<(), HandlerError> {
///     let payment = pay(order.order_id).await.uncertain()?;
///     once.receipt(&payment);
///     Ok(())
/// }
/// ```
///
/// `AtMostOnce::default()` is for a test that calls the function itself.
#[derive(Clone, Debug, Default)]
pub struct AtMostOnce(Arc<Mutex<ObservedEffect>>);

#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedEffect {
    pub(crate) happened: Happened,
    pub(crate) receipt: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Happened {
    #[default]
    No,
    Perhaps,
    Yes,
}

impl AtMostOnce {
    /// Records the provider's response, such as the id of a payment. It is stored when the call ends, up to 2,000
    /// characters, and operators see it with the event. An error after this makes the event `uncertain`.
    pub fn receipt(&self, text: &str) {
        let receipt = Some(Failure::new(ErrorClass::Uncertain, text).error);
        *self.0.lock() = ObservedEffect { happened: Happened::Yes, receipt };
    }

    /// Records the start of a call. Fails if an earlier call may have had its effect, for example when a layer retries.
    pub(super) fn begin(&self) -> Result<(), HandlerError> {
        let mut observed = self.0.lock();
        if observed.happened != Happened::No {
            return Err(HandlerError::uncertain(
                "a layer has tried to repeat a call that may have had its effect",
            ));
        }
        observed.happened = Happened::Perhaps;
        Ok(())
    }

    /// Records from the handler's result whether the effect has happened.
    pub(super) fn end(&self, error: Option<&HandlerError>) {
        let happened = &mut self.0.lock().happened;
        match error.map(HandlerError::class) {
            None => *happened = Happened::Yes,
            Some(class) if class != ErrorClass::Uncertain && *happened == Happened::Perhaps => {
                *happened = Happened::No;
            }
            Some(_) => {}
        }
    }

    pub(crate) fn observed(&self) -> ObservedEffect {
        self.0.lock().clone()
    }
}
