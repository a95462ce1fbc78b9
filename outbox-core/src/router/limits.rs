//! How a handler is called: its rate, its tenants, its slots, and whom the relay asks before it repeats a call.

use super::{CodeLocation, Entry, RouterBuilder, RouterError};
use crate::{
    handler::{AtMostOnce, ErasedHandler, FromMessage, HandlerError, MessageContext},
    store::{Rate, suggestion},
};
use std::{fmt, sync::Arc, time::Duration};

pub(super) type TenantOf = dyn Fn(&MessageContext) -> Option<String> + Send + Sync;

/// A limit of a handler, with the place where it was given.
#[derive(Debug)]
pub(super) struct Limit {
    id: String,
    location: CodeLocation,
    kind: Kind,
}

enum Kind {
    Rate(u32, Duration),
    CircuitBy(Arc<TenantOf>),
    WithoutSlot,
    Ask(Arc<ErasedHandler>),
}

impl RouterBuilder {
    /// Calls a handler or publication at most so often, in all relays together. The calls are spread evenly. Its events wait
    /// in the table, and use no attempt. It becomes [`independent`](Self::independent).
    ///
    /// After a pause, 4 % of `calls` can come at once, or those of 40 ms. `per` is 1 ms to 24 h.
    #[track_caller]
    pub fn rate(mut self, id: &str, calls: u32, per: Duration) -> Self {
        self.of_calls.push(Limit {
            id: id.to_owned(),
            location: CodeLocation::caller(),
            kind: Kind::Rate(calls, per),
        });
        self
    }

    /// Gives a handler or publication a [circuit](crate::CircuitPolicy) for each value that the function returns: a tenant, an
    /// endpoint or a topic. When the calls for one fail or are slow, only its events wait. `None` is one more value.
    ///
    /// The calls for one value get at most a quarter of the relay's `concurrency`. Values appear in logs and in the errors of
    /// rows, so use no secrets.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # use outbox_core::OutboxEvent;
    /// # use schemars::JsonSchema;
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    /// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
    /// # struct OrderPlaced { order_id: i32 }
    /// # async fn call(_: OrderPlaced) -> Result<(), outbox_core::HandlerError> { Ok(()) }
    /// use outbox_seaorm::Router;
    ///
    /// let router = Router::builder()
    ///     .on("webhooks.call", call)
    ///     .circuit_by("webhooks.call", |message| message.header("tenant").map(str::to_owned))
    ///     .build()?;
    /// # let _ = router;
    /// # Ok::<(), outbox_core::RouterErrors>(())
    /// ```
    #[track_caller]
    pub fn circuit_by(
        mut self,
        id: &str,
        value: impl Fn(&MessageContext) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        let kind = Kind::CircuitBy(Arc::new(value));
        self.of_calls.push(Limit { id: id.to_owned(), location: CodeLocation::caller(), kind });
        self
    }

    /// Calls of this handler don't count for the relay's `concurrency`. After a second, they don't count for its `batch_size`
    /// either. Use it for a handler with [`circuit_by`](Self::circuit_by) that only waits for the network. Then tenants that
    /// hang leave room for the others.
    #[track_caller]
    pub fn without_slot(mut self, id: &str) -> Self {
        self.of_calls.push(Limit {
            id: id.to_owned(),
            location: CodeLocation::caller(),
            kind: Kind::WithoutSlot,
        });
        self
    }

    /// Gives a handler with [`AtMostOnce`] a function that asks the provider what has happened. After a call without a result,
    /// the next attempt runs it first, with the handler's time limit.
    ///
    /// | it returns | the relay |
    /// | --- | --- |
    /// | `Ok(Some(receipt))` | stores the receipt, and counts the handler as done without a call |
    /// | `Ok(None)`: nothing has happened, and nothing will | calls the handler |
    /// | an `uncertain` or `terminal` error | makes the event `uncertain` |
    /// | another error | asks again later |
    #[track_caller]
    pub fn ask_provider<F, Fut>(mut self, id: &str, ask: F) -> Self
    where
        F: Fn(MessageContext) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<String>, HandlerError>> + Send + 'static,
    {
        let ask: Arc<ErasedHandler> = Arc::new(move |call| {
            let (once, answer) = (AtMostOnce::from_message(call)?, ask(call.context().clone()));
            Ok(Box::pin(async move {
                if let Some(receipt) = answer.await? {
                    once.receipt(&receipt);
                }
                Ok(())
            }))
        });
        self.of_calls.push(Limit {
            id: id.to_owned(),
            location: CodeLocation::caller(),
            kind: Kind::Ask(ask),
        });
        self
    }
}

impl Limit {
    /// Changes the handler. The last limit of each kind counts.
    pub(super) fn apply(self, entries: &mut [Entry]) -> Result<(), RouterError> {
        let Self { id, location, kind } = self;
        let Some(entry) = entries.iter_mut().find(|entry| *entry.id == id) else {
            let nearest = suggestion(&id, entries.iter().map(|entry| &*entry.id)).map(str::to_owned);
            return Err(RouterError::UnknownHandler { id, location, nearest });
        };
        let periods = Duration::from_millis(1)..=Duration::from_hours(24);
        let reason = match kind {
            kind if entry.batch_size.is_some() => {
                format!("the handler takes batches, and `{kind:?}` is for single events; remove one of them")
            }
            Kind::Rate(calls, per) if calls == 0 || !periods.contains(&per) => {
                format!("a rate needs at least 1 call in 1 ms to 24 h, and this one has {calls} in {per:?}")
            }
            Kind::Rate(calls, per) => {
                (entry.rate, entry.is_independent) = (Some(Rate::new(calls, per)), true);
                return Ok(());
            }
            Kind::CircuitBy(tenant_of) => {
                entry.tenant_of = Some(tenant_of);
                return Ok(());
            }
            Kind::WithoutSlot => {
                entry.takes_slot = false;
                return Ok(());
            }
            Kind::Ask(_) if !entry.is_once => {
                "`ask_provider` is for a handler with the argument `AtMostOnce`; add that".to_owned()
            }
            Kind::Ask(ask) => {
                entry.ask = Some(ask);
                return Ok(());
            }
        };
        Err(RouterError::InvalidLimit { id, location, reason })
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rate(..) => "rate",
            Self::CircuitBy(_) => "circuit_by",
            Self::WithoutSlot => "without_slot",
            Self::Ask(_) => "ask_provider",
        })
    }
}
