//! The builder's settings for single handlers. Each overrides the same setting in `#[handler]`.

#[cfg(feature = "tower")]
use super::layers::{HandlerService, wrap};
use super::{
    CodeLocation, RouterBuilder,
    age_limit::AgeLimit,
    settings::{Kind, Setting},
};
#[cfg(feature = "tower")]
use crate::handler::Call;
use crate::handler::MessageContext;
use std::{sync::Arc, time::Duration};
#[cfg(feature = "tower")]
use tower::{BoxError, Layer, Service};

impl RouterBuilder {
    /// Gives a handler or publication its own queue, with its own order, retries and dead letters. When it fails, is
    /// slow or is paused, the others continue. Use it for each one that calls another system. `*` in the id stands for
    /// any characters, so `"*"` is all of them.
    ///
    /// **It keeps only its own order.** Even if nothing fails, it can get an event before another handler gets an earlier one of the
    /// same key. So give all events for one system to one handler, as an [`EventSet`](trait@crate::EventSet).
    ///
    /// Each event is copied for it, which costs three more writes.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # use outbox_core::OutboxEvent;
    /// # use schemars::JsonSchema;
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    /// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
    /// # struct OrderPlaced { order_id: i32 }
    /// # async fn send_mail(_: OrderPlaced) -> Result<(), outbox_core::HandlerError> { Ok(()) }
    /// use outbox_seaorm::RouterBuilder;
    ///
    /// // Pass it to `start_with` or `StartOptions::router`.
    /// fn configure(router: RouterBuilder) -> RouterBuilder {
    ///     router.on("mail.send", send_mail).independent("mail.send")
    /// }
    /// ```
    #[track_caller]
    pub fn independent(self, id: &str) -> Self {
        self.set(id, Kind::Independent)
    }

    /// Renames a handler from `first_id` to `id`, keeping its progress. Keep this call permanently, because tables,
    /// logs and metrics continue to use `first_id`. So no event is handled twice, and a deploy can be rolled back.
    /// Commands accept both ids.
    #[track_caller]
    pub fn formerly(mut self, id: &str, first_id: &str) -> Self {
        self.subscriptions.renamed.push((id.to_owned(), first_id.to_owned(), CodeLocation::caller()));
        self
    }

    /// Declares that a handler was removed permanently. Once no relay has the handler, its subscriptions end and **its
    /// deliveries are deleted.** Without this, a missing handler is treated as a rollback, and its events are kept for
    /// it.
    #[track_caller]
    pub fn retired(mut self, id: &str) -> Self {
        self.subscriptions.retired.push((id.to_owned(), CodeLocation::caller()));
        self
    }

    /// Limits how many calls of a handler run concurrently in this process, for example because a service behind it has
    /// limited capacity. Further events of the handler wait. Without a limit, an event can use three quarters of the
    /// relay's [`concurrency`](crate::RelayConfig::concurrency), or all of it if it is the only one.
    #[track_caller]
    pub fn max_running(self, id: &str, calls: usize) -> Self {
        self.set(id, Kind::MaxRunning(calls))
    }

    /// Changes the largest number of events in one call of a handler that takes a [`Batch`](crate::Batch); 1 to 1,000.
    #[track_caller]
    pub fn batch(self, id: &str, size: usize) -> Self {
        self.set(id, Kind::BatchSize(size))
    }

    /// Gives a handler its own timeout instead of [`RelayConfig::handler_timeout`](crate::RelayConfig::handler_timeout);
    /// more than zero, at most 24 h. It can be longer than the lease, which the relay renews.
    #[track_caller]
    pub fn timeout(self, id: &str, limit: Duration) -> Self {
        self.set(id, Kind::Timeout(limit))
    }

    /// Limits a handler or publication to `calls` calls in each period `per`, across all relays. The calls are spread
    /// evenly. Its events wait in the table, and use no attempt.
    ///
    /// **It becomes [`independent`](Self::independent),** so it keeps no order with other handlers.
    ///
    /// After an idle period, a burst can have 4 % of `calls` or 40 ms worth of calls, whichever is more. `per` is 1 ms to 24 h.
    #[track_caller]
    pub fn rate(self, id: &str, calls: u32, per: Duration) -> Self {
        self.set(id, Kind::Rate(calls, per))
    }

    /// Gives a handler or publication a [circuit](crate::CircuitPolicy) for each value that the function returns: a
    /// tenant, an endpoint or a topic. When the calls for one value fail or are slow, only its events wait. `None` has
    /// a circuit too.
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
    /// use outbox_seaorm::RouterBuilder;
    ///
    /// // Pass it to `start_with` or `StartOptions::router`.
    /// fn configure(router: RouterBuilder) -> RouterBuilder {
    ///     router
    ///         .on("webhooks.call", call)
    ///         .circuit_by("webhooks.call", |message| message.header("tenant").map(str::to_owned))
    /// }
    /// ```
    #[track_caller]
    pub fn circuit_by(
        self,
        id: &str,
        value: impl Fn(&MessageContext) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.set(id, Kind::CircuitBy(Arc::new(value)))
    }

    /// Exempts the calls of a handler from the relay's `concurrency` and, after a second, from its `batch_size`. Use it
    /// for a handler with [`circuit_by`](Self::circuit_by) that only waits for the network, so that hanging tenants
    /// leave capacity for the others.
    #[track_caller]
    pub fn without_slot(self, id: &str) -> Self {
        self.set(id, Kind::WithoutSlot)
    }

    /// Makes an event a dead letter if it fails, or waits for the handler's circuit, once its `age` has reached
    /// `limit`. The stored row must have reached that age too, so the period restarts when an operator has an old event
    /// delivered again.
    #[doc(hidden)]
    #[track_caller]
    pub fn fail_at_most(self, id: &str, limit: Duration, age: fn(&MessageContext) -> Duration) -> Self {
        self.set(id, Kind::AgeLimit(AgeLimit { limit, age }))
    }

    #[track_caller]
    pub(super) fn set(mut self, id: &str, kind: Kind) -> Self {
        self.settings.push(Setting { id: id.to_owned(), location: CodeLocation::caller(), kind });
        self
    }
}

#[cfg(feature = "tower")]
impl RouterBuilder {
    /// Adds a layer around every handler of this router, including those that are registered later. The layer that is
    /// added last is outermost. Needs the feature `tower`.
    ///
    /// Each handler gets its own service: `ConcurrencyLimitLayer::new(2)` allows two calls of each handler. To limit
    /// all handlers together, use tower's `GlobalConcurrencyLimitLayer`.
    ///
    /// Publications have no layers: a [`Publisher`](crate::publish::Publisher) has a timeout of its own, and sends
    /// many messages concurrently.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// use outbox_seaorm::RouterBuilder;
    /// use std::time::Duration;
    /// use tower::timeout::TimeoutLayer;
    ///
    /// // Pass it to `start_with` or `StartOptions::router`.
    /// fn configure(router: RouterBuilder) -> RouterBuilder {
    ///     router.layer(TimeoutLayer::new(Duration::from_secs(5)))
    /// }
    /// ```
    ///
    /// The result of the layered service counts as the handler's result. The handler's timeout, the lease and the
    /// panic handling include the layers. While a service isn't ready, calls of its handler wait. Errors are
    /// classified like this:
    ///
    /// | error | class |
    /// | --- | --- |
    /// | the handler's own, directly or as a source | the handler's class ([`CallError`](super::CallError)) |
    /// | tower's `Elapsed`, directly or as a source | `timeout` |
    /// | an `anyhow::Error` that was made from a [`HandlerError`](crate::HandlerError) | that error's class |
    /// | any other | `transient` |
    ///
    /// A layer can call the handler several times for one message, as tower's `RetryLayer` does. Each call gets new
    /// arguments. If the handler uses a transaction, each failed call rolls back its own, and only the successful one
    /// commits.
    pub fn layer<L>(mut self, layer: L) -> Self
    where
        L: Layer<HandlerService> + Send + Sync + 'static,
        L::Service: Service<Call, Response = (), Error: Into<BoxError>, Future: Send> + Send + 'static,
    {
        self.layers.0.push((None, wrap(layer)));
        self
    }

    /// Like [`layer`](Self::layer), for one handler.
    #[track_caller]
    pub fn layer_for<L>(mut self, id: &str, layer: L) -> Self
    where
        L: Layer<HandlerService> + Send + Sync + 'static,
        L::Service: Service<Call, Response = (), Error: Into<BoxError>, Future: Send> + Send + 'static,
    {
        self.layers.0.push((Some((id.to_owned(), CodeLocation::caller())), wrap(layer)));
        self
    }
}
