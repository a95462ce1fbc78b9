//! Which events are published, where to, and in which form.

use super::{
    Order, Outgoing, PUBLISH_TIMEOUT, PublicationDescriptor, PublishError, Publisher, checks::Checks,
    cloud_event, descriptor::PublishedEvent,
};
use crate::{
    event::{EventSelection, OutboxEvent},
    handler::{Call, ErasedHandler, HandlerError, HandlerFuture, MessageContext},
    risk::{AcceptedRisks, SetupRisk},
    row::HandlerState,
    tuning::MAX_RUN_ENCODING_TIME,
};
use std::{
    collections::BTreeSet,
    fmt,
    pin::Pin,
    sync::{Arc, OnceLock},
};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// Publishes events to a message broker.
///
/// Like a handler, a publication has an id, its own progress in each row, retries, a circuit breaker and pauses. Keep
/// the id: under another one, unfinished events are published again.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{RouterBuilder, publish::{Publication, Publisher}};
///
/// // Call it in `start_with` or `StartOptions::router`.
/// fn configure(router: RouterBuilder, kafka: impl Publisher) -> RouterBuilder {
///     router.publish(Publication::new("broker.orders", kafka).events("orders.*").to("orders"))
/// }
/// ```
#[must_use]
pub struct Publication<P> {
    pub(crate) id: String,
    pub(crate) events: EventSelection,
    publisher: P,
    destination: Destination,
    key: Option<Box<KeyOf>>,
    source: Option<String>,
    is_structured: bool,
    encode: Option<Box<Encode>>,
    checks: Checks,
}

type Encode =
    dyn Fn(Outgoing) -> Pin<Box<dyn Future<Output = Result<Outgoing, PublishError>> + Send>> + Send + Sync;
type KeyOf = dyn Fn(&MessageContext) -> Option<String> + Send + Sync;

enum Destination {
    /// Each event goes to a destination with the event's name.
    Event,
    Fixed(String),
    Computed(Box<dyn Fn(&MessageContext) -> String + Send + Sync>),
}

impl<P: Publisher> Publication<P> {
    /// Creates a publication with a stable id, such as `broker.orders`. Select its events with
    /// [`events`](Self::events) or [`event`](Self::event).
    pub fn new(id: &str, publisher: P) -> Self {
        Self {
            id: id.to_owned(),
            events: EventSelection::default(),
            publisher,
            destination: Destination::Event,
            key: None,
            source: None,
            is_structured: false,
            encode: None,
            checks: Checks::default(),
        }
    }

    /// Adds all events whose name matches, in all versions. `*` stands for any characters.
    pub fn events(mut self, pattern: &str) -> Self {
        self.events.add_matching(pattern);
        self
    }

    /// Adds one event, in all versions that its type reads.
    pub fn event<E: OutboxEvent>(mut self) -> Self {
        self.events.add::<E>();
        self
    }

    /// Sets the topic, exchange or subject. Without it, each event goes to a destination with the name of the event,
    /// and a start fails if the broker keeps no order between those of ordered events.
    pub fn to(mut self, destination: impl Into<String>) -> Self {
        self.destination = Destination::Fixed(destination.into());
        self
    }

    /// Chooses the topic, exchange or subject for each message. A relay checks such a destination before the first
    /// message to it, not at startup. Each destination has its own circuit breaker.
    ///
    /// The function is called several times for a message, and should return the same name each time.
    pub fn to_each(mut self, choose: impl Fn(&MessageContext) -> String + Send + Sync + 'static) -> Self {
        self.destination = Destination::Computed(Box::new(choose));
        self
    }

    /// Replaces the key that chooses the partition. The default is the ordering key of the event, so that consumers
    /// receive events in the order in which they were committed.
    pub fn key(mut self, key: impl Fn(&MessageContext) -> Option<String> + Send + Sync + 'static) -> Self {
        self.key = Some(Box::new(key));
        self
    }

    /// Sets the `source` of the CloudEvents, such as `/shop`. The default is the first part of the event's name:
    /// `/orders` for `orders.order-placed`. For consumers, a copy with another source is a new event.
    pub fn source(mut self, source: impl Into<String>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Puts the attributes of the CloudEvent into the payload instead of the headers (*structured* instead of *binary*
    /// content mode).
    pub fn structured(mut self) -> Self {
        self.is_structured = true;
        self
    }

    /// Changes each message before it is sent, for example into the format of a schema registry. Without this, the payload
    /// is sent as it is stored.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// # fn build(kafka: impl outbox_core::publish::Publisher) {
    /// use outbox_seaorm::publish::{Outgoing, Publication};
    ///
    /// /// The wire format of Confluent's registry: a zero byte and the id of the schema before the payload.
    /// async fn with_schema(mut message: Outgoing) -> Result<Outgoing, outbox_seaorm::publish::PublishError> {
    ///     let schema_id = 7_u32; // look it up with a client of the registry
    ///     message.payload.splice(..0, [0].into_iter().chain(schema_id.to_be_bytes()));
    ///     Ok(message)
    /// }
    ///
    /// let publication = Publication::new("broker.orders", kafka).events("orders.*").to("orders").encode(with_schema);
    /// # }
    /// ```
    ///
    /// [`PublishError::Unavailable`] delays the message, [`PublishError::Rejected`] makes it a dead letter.
    pub fn encode<F>(mut self, encode: impl Fn(Outgoing) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Outgoing, PublishError>> + Send + 'static,
    {
        self.encode = Some(Box::new(move |message| Box::pin(encode(message))));
        self
    }

    /// Splits the publication into the handler that publishes one message, and a type-erased handle for
    /// checks and metadata.
    pub(crate) fn into_parts(self) -> (Box<ErasedHandler>, Arc<dyn AnyPublication>) {
        let publication = Arc::new(self);
        let other = publication.clone();
        let run = move |call: &Call| {
            let publication = publication.clone();
            let message = publication.message(call.context());
            let publish = async move {
                let message = publication.encoded(message).await.map_err(handler_error)?;
                publication.send(message).await.map_err(handler_error)
            };
            Ok(Box::pin(publish) as _)
        };
        (Box::new(run), other)
    }

    async fn send(&self, message: Outgoing) -> Result<(), PublishError> {
        self.checks.ensure_safe(&self.publisher, &message.destination).await?;
        self.publisher.publish(message).await
    }

    /// Returns a part of the id by which brokers drop duplicates. It stays the same across retries, and changes when an
    /// operator replays the message, or sends it again with a catch-up.
    fn send_id(&self, cx: &MessageContext) -> u64 {
        let row = cx.row();
        // A row doesn't count how often it was published again, so each of these attempts is a send of its own.
        let is_again = row.progress.values().any(|state| *state == HandlerState::Again);
        // Each catch-up makes a new delivery. Their ids are negative, so they differ from the claims.
        let round = if is_again { row.claims } else { row.id.0.min(0) };
        // Two outboxes can have the same message id, if it comes from a name.
        let raised = cx.occurred_at().timestamp_micros();
        xxh3_64(format!("{} {raised} {} {round}", self.id, row.replay).as_bytes())
    }

    async fn encoded(&self, message: Outgoing) -> Result<Outgoing, PublishError> {
        let Some(encode) = &self.encode else { return Ok(message) };
        let late = |_| Err(PublishError::unavailable("the encoding of the message took too long"));
        timeout(PUBLISH_TIMEOUT, encode(message)).await.unwrap_or_else(late)
    }

    /// Returns the destination of an event type, or `None` if it is chosen for each message.
    fn destination_of(&self, event_type: &str) -> Option<String> {
        match &self.destination {
            Destination::Event => Some(event_type.to_owned()),
            Destination::Fixed(name) => Some(name.clone()),
            Destination::Computed(_) => None,
        }
    }

    fn message(&self, cx: &MessageContext) -> Outgoing {
        let destination = self.destination(cx);
        let key = match &self.key {
            Some(key) => key(cx),
            None => cx.ordering_key().map(str::to_owned),
        };
        cloud_event::message(
            cx,
            self.send_id(cx),
            destination,
            key,
            self.source.as_deref(),
            self.is_structured,
        )
    }
}

/// A [`Publication`] whose publisher type is erased.
pub(crate) trait AnyPublication: Send + Sync {
    fn describe(&self) -> PublicationDescriptor;

    fn publisher_type(&self) -> std::any::TypeId;

    fn has_several_destinations(&self) -> bool;

    /// Returns the topic, exchange or subject of a message, before the user's `encode` function can change it.
    fn destination(&self, cx: &MessageContext) -> String;

    fn keeps_order(&self) -> bool;

    /// Publishes the leading messages of `run` that share a partition key and destination, without waiting
    /// for each confirmation. Sets `confirmed` to the number that the broker confirmed. Sends nothing if
    /// fewer than two qualify.
    fn publish_run(self: Arc<Self>, run: &[MessageContext], confirmed: Arc<OnceLock<usize>>)
    -> HandlerFuture;

    /// Sets the risks that the router accepts.
    fn accept(&self, risks: Arc<AcceptedRisks>);

    /// Checks the destinations that are known in advance. A relay calls it when it starts.
    fn check(&self) -> Pin<Box<dyn Future<Output = Result<Vec<SetupRisk>, PublishError>> + Send + '_>>;

    fn order_of<'a>(&'a self, destinations: &'a [String]) -> OrderFuture<'a>;
}

type OrderFuture<'a> = Pin<Box<dyn Future<Output = Result<Order, PublishError>> + Send + 'a>>;

impl<P: Publisher> AnyPublication for Publication<P> {
    fn publisher_type(&self) -> std::any::TypeId {
        std::any::TypeId::of::<P>()
    }

    fn has_several_destinations(&self) -> bool {
        match self.destination {
            Destination::Event => {
                self.events.events.windows(2).any(|pair| pair[0].event_type != pair[1].event_type)
            }
            Destination::Fixed(_) => false,
            Destination::Computed(_) => true,
        }
    }

    fn destination(&self, cx: &MessageContext) -> String {
        match &self.destination {
            Destination::Event => cx.event_type().to_owned(),
            Destination::Fixed(name) => name.clone(),
            Destination::Computed(choose) => choose(cx),
        }
    }

    fn keeps_order(&self) -> bool {
        self.publisher.keeps_order()
    }

    fn publish_run(
        self: Arc<Self>,
        run: &[MessageContext],
        confirmed: Arc<OnceLock<usize>>,
    ) -> HandlerFuture {
        let run = run.to_vec();
        Box::pin(async move {
            let mut messages = Vec::<Outgoing>::new();
            let started = Instant::now();
            for cx in run.iter().take_while(|_| started.elapsed() < MAX_RUN_ENCODING_TIME) {
                let Ok(message) = self.encoded(self.message(cx)).await else { break };
                let first = messages.first().unwrap_or(&message);
                if message.key.is_none()
                    || (&message.key, &message.destination) != (&first.key, &first.destination)
                {
                    break;
                }
                messages.push(message);
            }
            if let [first, _, ..] = &messages[..] {
                self.checks.ensure_safe(&self.publisher, &first.destination).await.map_err(handler_error)?;
                let sent = messages.len();
                let _ = confirmed.set(self.publisher.publish_in_order(messages).await.min(sent));
            }
            Ok(())
        })
    }

    fn accept(&self, risks: Arc<AcceptedRisks>) {
        self.checks.accepted.get_or_init(|| risks);
    }

    fn describe(&self) -> PublicationDescriptor {
        let events = self.events.events.iter().flat_map(|event| {
            let versions = event.readable().filter(|name| name.name == event.event_type);
            versions.map(|event| PublishedEvent { destination: self.destination_of(&event.name), event })
        });
        let events: BTreeSet<_> = events.collect();
        PublicationDescriptor {
            id: self.id.clone(),
            events: events.into_iter().collect(),
            is_structured: self.is_structured,
            has_own_key: self.key.is_some(),
            is_encoded: self.encode.is_some(),
            is_local: self.publisher.is_local(),
        }
    }

    fn check(&self) -> Pin<Box<dyn Future<Output = Result<Vec<SetupRisk>, PublishError>> + Send + '_>> {
        let events = self.events.events.iter();
        let destinations: BTreeSet<_> =
            events.filter_map(|event| self.destination_of(event.event_type)).collect();
        let destinations: Vec<_> = destinations.into_iter().collect();
        Box::pin(async move { self.publisher.check(&destinations).await })
    }

    fn order_of<'a>(&'a self, destinations: &'a [String]) -> OrderFuture<'a> {
        Box::pin(async move { self.publisher.order_of(destinations).await })
    }
}

fn handler_error(error: PublishError) -> HandlerError {
    match error {
        PublishError::Rejected(error) => HandlerError::terminal(error),
        PublishError::Unavailable(error) => HandlerError::unavailable(error),
        PublishError::NoDestination(error) => HandlerError::unavailable_for_this_event(error),
    }
}

impl<P> fmt::Debug for Publication<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publication")
            .field("id", &self.id)
            .field("events", &self.events)
            .finish_non_exhaustive()
    }
}
