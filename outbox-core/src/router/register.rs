//! Adds handlers and publications to a router.

use super::{
    CodeLocation, Entry, RouterBuilder, RouterError, payload,
    settings::{TenantOf, check_batch_size},
};
use crate::{
    event::{EventSelection, OutboxEvent},
    handler::{
        Batch, BatchArguments, ErasedHandler, EventSet, FromBatch, Handler, HandlerError, HandlerFn,
        MessageContext, Requirement, SetVariant,
    },
    publish::{AnyPublication, CHECK_TIMEOUT, PUBLISH_TIMEOUT, Publication, Publisher},
};
use std::{collections::BTreeSet, sync::Arc};

impl RouterBuilder {
    /// Registers a function with a stable id. If the function has `#[handler]`, the id and the settings in that attribute
    /// don't apply; register it with [`discover_only`](Self::discover_only) instead.
    #[track_caller]
    pub fn on<Args, H: Handler<Args>>(mut self, id: &str, handler: H) -> Self {
        self.install(id, CodeLocation::caller(), handler);
        self
    }

    /// Registers a function whose first argument is an enum with `#[derive(EventSet)]`.
    #[track_caller]
    pub fn on_set<S: EventSet, Args, H: HandlerFn<S, Args>>(mut self, id: &str, handler: H) -> Self {
        self.install_set(id, CodeLocation::caller(), handler);
        self
    }

    /// Registers a function that gets up to `size` events in one call; 1 to 1,000. `S` is an event, or an enum with
    /// `#[derive(EventSet)]`.
    ///
    /// **It becomes [`independent`](Self::independent),** so it keeps no order with other handlers. Give it all events of its read model.
    ///
    /// A batch is what one claim has found; nothing waits for it to fill. After an error, the function is called with each
    /// event alone, so a bad one fails alone. `unavailable` and `uncertain` count for the first event of each key, and the others
    /// wait behind it.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # use outbox_core::OutboxEvent;
    /// # use schemars::JsonSchema;
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    /// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
    /// # struct OrderPlaced { order_id: i32 }
    /// use outbox_seaorm::{Batch, HandlerError, RouterBuilder};
    ///
    /// async fn export(orders: Batch<OrderPlaced>) -> Result<(), HandlerError> {
    ///     let ids: Vec<_> = orders.events().map(|order| order.order_id).collect();
    ///     // … one request for all of them …
    ///     # let _ = ids;
    ///     Ok(())
    /// }
    ///
    /// // Pass it to `start_with` or `StartOptions::router`.
    /// fn configure(router: RouterBuilder) -> RouterBuilder {
    ///     router.on_batch("statistics.export", 100, export)
    /// }
    /// ```
    #[track_caller]
    pub fn on_batch<S: EventSet, Args: BatchArguments, H: HandlerFn<Batch<S>, Args>>(
        mut self,
        id: &str,
        size: usize,
        handler: H,
    ) -> Self {
        self.install_batch(id, CodeLocation::caller(), size, handler);
        self
    }

    /// Registers a function for all events whose name matches. `*` stands for any characters.
    ///
    /// The function gets the message as it is stored: name, version, payload, headers and ordering key. Use it for
    /// targets that take any event, such as webhooks or an audit log. It can have more arguments, such as `State` or `Tx`.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # use outbox_core::OutboxEvent;
    /// # use schemars::JsonSchema;
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
    /// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
    /// # struct OrderPlaced { order_id: i32 }
    /// use outbox_seaorm::{HandlerError, MessageContext, RouterBuilder};
    ///
    /// async fn call_webhook(message: MessageContext) -> Result<(), HandlerError> {
    ///     let (id, name, body) = (message.message_id(), message.event_name(), message.payload());
    ///     // … POST the body, with the id as the idempotency key …
    ///     # let _ = (id, name, body);
    ///     Ok(())
    /// }
    ///
    /// // Pass it to `start_with` or `StartOptions::router`.
    /// fn configure(router: RouterBuilder) -> RouterBuilder {
    ///     router.on_any("webhooks.orders", "orders.*", call_webhook)
    /// }
    /// ```
    #[track_caller]
    pub fn on_any<Args, H: HandlerFn<MessageContext, Args>>(
        mut self,
        id: &str,
        pattern: &str,
        handler: H,
    ) -> Self {
        let run: Box<ErasedHandler> = Box::new(move |call| handler.call(call.context().clone(), call));
        let mut selection = EventSelection::default();
        selection.add_matching(pattern);
        self.push(id, CodeLocation::caller(), selection, run, H::requires(), None);
        self
    }

    /// Publishes events to a message broker; see [`Publication`]. A row is published before its handlers run.
    #[track_caller]
    pub fn publish<P: Publisher>(mut self, publication: Publication<P>) -> Self {
        let id = publication.id.clone();
        let events = publication.events.clone();
        let (run, check) = publication.into_parts();
        self.push(&id, CodeLocation::caller(), events, run, Vec::new(), Some(check));
        self
    }

    #[doc(hidden)]
    pub fn install<Args, H: Handler<Args>>(&mut self, id: &str, location: CodeLocation, handler: H) {
        // Only this closure is compiled for each handler.
        let run: Box<ErasedHandler> = Box::new(move |call| {
            handler.call(payload::decode(&call.context().row().envelope, H::Event::decode)?, call)
        });
        self.push_typed(id, location, H::Event::OUTBOX_VARIANTS, run, H::requires());
    }

    #[doc(hidden)]
    pub fn install_set<S: EventSet, Args, H: HandlerFn<S, Args>>(
        &mut self,
        id: &str,
        location: CodeLocation,
        handler: H,
    ) {
        let run: Box<ErasedHandler> = Box::new(move |call| handler.call(decode(call.context())?, call));
        self.push_typed(id, location, S::OUTBOX_VARIANTS, run, H::requires());
    }

    #[doc(hidden)]
    pub fn install_batch<B: FromBatch, Args, H: HandlerFn<B, Args>>(
        &mut self,
        id: &str,
        location: CodeLocation,
        size: usize,
        handler: H,
    ) {
        let invalid = |reason| RouterError::InvalidLimit { id: id.to_owned(), location, reason };
        self.errors.extend(check_batch_size(size).err().map(invalid));
        let run: Box<ErasedHandler> = Box::new(move |call| {
            let events = call.messages().iter().map(|message| Ok((decode(message)?, message.clone())));
            handler.call(B::from_batch(Batch(events.collect::<Result<_, HandlerError>>()?)), call)
        });
        self.push_typed(id, location, B::Events::OUTBOX_VARIANTS, run, H::requires());
        if let Some((entry, _)) = self.entries.last_mut() {
            entry.batch_size = Some(size);
            entry.is_independent = true;
        }
    }

    /// Adds the settings of a `#[handler]` attribute. They precede all others, because the last setting of each kind wins.
    #[doc(hidden)]
    pub fn install_defaults(&mut self, settings: fn(Self) -> Self) {
        self.settings.splice(..0, settings(Self::default()).settings);
    }

    /// Adds a handler that gets its events converted to their Rust types.
    fn push_typed(
        &mut self,
        id: &str,
        location: CodeLocation,
        variants: &[SetVariant],
        handler: Box<ErasedHandler>,
        requires: Vec<Requirement>,
    ) {
        let events = variants.iter().map(|variant| variant.0).collect::<Vec<_>>();
        let mut read = BTreeSet::new();
        let twice =
            events.iter().flat_map(|event| event.readable()).find(|event| !read.insert(event.clone()));
        self.errors.extend(twice.map(|event| RouterError::AmbiguousVariant {
            id: id.to_owned(),
            location,
            event,
        }));
        self.entries.push((Entry { is_typed: true, ..Entry::new(id, location, events, handler) }, requires));
    }

    fn push(
        &mut self,
        id: &str,
        location: CodeLocation,
        selection: EventSelection,
        handler: Box<ErasedHandler>,
        requires: Vec<Requirement>,
        publication: Option<Arc<dyn AnyPublication>>,
    ) {
        let EventSelection { events, unmatched } = selection;
        if events.is_empty() || !unmatched.is_empty() {
            self.errors.push(RouterError::NoEvents { id: id.to_owned(), location, patterns: unmatched });
        }
        // A publisher must reach its own timeout first, so that it can discard the message.
        let timeout = publication.is_some().then_some(PUBLISH_TIMEOUT * 2 + CHECK_TIMEOUT);
        let takes_slot = publication.is_none();
        let tenant_of = publication.clone().and_then(circuit_by_destination);
        let entry = Entry {
            timeout,
            tenant_of,
            takes_slot,
            publication,
            ..Entry::new(id, location, events, handler)
        };
        self.entries.push((entry, requires));
    }
}

/// Returns the default `circuit_by` of a publication, so that one failing destination doesn't delay the others.
fn circuit_by_destination(publication: Arc<dyn AnyPublication>) -> Option<Arc<TenantOf>> {
    if !publication.has_several_destinations() {
        return None;
    }
    Some(Arc::new(move |message| Some(publication.destination(message))))
}

fn decode<S: EventSet>(message: &MessageContext) -> Result<S, HandlerError> {
    let variant = stored_variant(S::OUTBOX_VARIANTS, message);
    payload::decode(&message.row().envelope, |version, payload| S::decode_variant(variant, version, payload))
}

/// Returns the index of the enum variant that matches a message. A handler is called only for its variants.
fn stored_variant(variants: &[SetVariant], cx: &MessageContext) -> usize {
    let is_read = |SetVariant(event): &SetVariant| {
        (event.event_type, event.event_version) == (cx.event_type(), cx.event_version())
    };
    variants.iter().position(is_read).unwrap_or_default()
}
