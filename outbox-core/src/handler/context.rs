//! Metadata of the message that a handler is called with.

use super::Deadline;
use crate::{
    event::{EventName, MessageId},
    raise::{
        Envelope,
        cause::{self, Cause},
    },
    row::{ClaimedRow, LeaseToken},
};
use chrono::{DateTime, Utc};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Instant,
};
use tokio::sync::watch;

/// The metadata of the message that is being handled. Cheap to clone.
///
/// Pass [`message_id`](Self::message_id) to other systems as the idempotency key, and
/// [`fencing_token`](Self::fencing_token) to those that support one.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-context.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// # async fn charge(_: i32, _: &str, _: Option<&str>) -> std::io::Result<()> { Ok(()) }
/// use outbox_seaorm::{HandlerError, MessageContext};
///
/// async fn collect(event: OrderPlaced, cx: &MessageContext) -> Result<(), HandlerError> {
///     // Each attempt has the same id, so the provider charges once.
///     let idempotency_key = cx.message_id().to_string();
///     Ok(charge(event.order_id, &idempotency_key, cx.header("tenant")).await?)
/// }
/// # fn main() {}
/// ```
#[derive(Clone, Debug)]
pub struct MessageContext {
    row: Arc<ClaimedRow>,
    handler: Arc<str>,
    /// The name and version that the handler receives, after aliases and upcasts are applied.
    event: EventName,
    lease: ActiveLease,
    deadline: Deadline,
    cause: Arc<Cause>,
}

/// The lease under which a row is handled.
#[derive(Clone, Debug)]
pub(crate) struct ActiveLease {
    pub(crate) token: LeaseToken,
    /// When the lease ends, by this process's monotonic clock. Changes when the lease is renewed or lost.
    pub(crate) lease_ends: watch::Receiver<Instant>,
    /// For a direct call, when its row stops waiting for it. That is known once the row's ordinary handlers have ended.
    pub(crate) goes_at: Option<Arc<OnceLock<Instant>>>,
}

impl ActiveLease {
    /// Whether the row of a direct call has waited for it as long as it may.
    pub(super) fn is_late(&self) -> bool {
        self.goes_at.as_ref().and_then(|at| at.get()).is_some_and(|at| *at <= crate::clock::now())
    }
}

impl MessageContext {
    /// Creates the context of a handler call. `event` is the event name and version that the handler receives.
    pub(crate) fn new(
        row: Arc<ClaimedRow>,
        handler: Arc<str>,
        event: EventName,
        lease: ActiveLease,
        deadline: Deadline,
        inherited: &[String],
    ) -> Self {
        let cause = Arc::new(row.envelope.cause(inherited));
        Self { row, handler, event, lease, deadline, cause }
    }

    pub(crate) fn cause(&self) -> &Arc<Cause> {
        &self.cause
    }

    /// Returns the context for another call, whose timeout starts now.
    pub(crate) fn restarted(&self) -> Self {
        Self { deadline: Deadline::after(self.deadline.timeout()), ..self.clone() }
    }

    pub(crate) fn shared_deadline(&self) -> &Deadline {
        &self.deadline
    }

    pub(crate) fn lease(&self) -> &ActiveLease {
        &self.lease
    }

    pub(crate) fn row(&self) -> &ClaimedRow {
        &self.row
    }

    fn envelope(&self) -> &Envelope {
        &self.row.envelope
    }

    /// Makes this message the cause of all events that the future raises (see [`Envelope`]).
    ///
    /// A handler itself doesn't need this, but its spawned tasks do. Await them: the message counts as handled as soon
    /// as the handler returns.
    ///
    /// ```
    /// # use outbox_core as outbox_seaorm;
    /// use outbox_seaorm::MessageContext;
    ///
    /// async fn index_both(cx: &MessageContext) -> Result<(), tokio::task::JoinError> {
    ///     let first = tokio::spawn(cx.scope(async { /* … raises events … */ }));
    ///     let second = tokio::spawn(cx.scope(async { /* … */ }));
    ///     first.await?;
    ///     second.await
    /// }
    /// ```
    ///
    /// Code that has no `MessageContext` gets the same from [`EventMetadata::current`](crate::EventMetadata::current).
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        cause::scope(self.cause.clone(), future)
    }

    /// Like [`scope`](Self::scope), for work on another thread, for example in `spawn_blocking`.
    pub fn scope_sync<T>(&self, work: impl FnOnce() -> T) -> T {
        cause::scope_sync(&self.cause, work)
    }

    /// The id of the message. It is the same in every delivery, so use it as the idempotency key.
    pub fn message_id(&self) -> MessageId {
        self.envelope().message_id
    }

    /// The id of the handler that is called, as it is stored. After a [rename](crate::RouterBuilder::formerly), it is still the
    /// first id.
    pub fn handler_id(&self) -> &str {
        &self.handler
    }

    /// The name of the event that the handler receives, without the version.
    pub fn event_type(&self) -> &str {
        &self.event.name
    }

    /// The version of the event that the handler receives.
    pub fn event_version(&self) -> u16 {
        self.event.version
    }

    /// The name and version of the event that the handler receives, written `orders.order-placed.v2`.
    pub fn event_name(&self) -> EventName {
        self.event.clone()
    }

    /// The name and version under which the event was stored. It differs from that of the handler's event if the payload was
    /// converted from an older version.
    pub fn stored_as(&self) -> EventName {
        self.envelope().event_name()
    }

    /// The payload as JSON text, as it is stored.
    pub fn payload(&self) -> &str {
        &self.envelope().payload
    }

    /// The ordering key, or `None` for an unordered event. Events with the same key are delivered in order.
    pub fn ordering_key(&self) -> Option<&str> {
        self.envelope().ordering_key.as_deref()
    }

    /// The type of the aggregate that raised the event.
    pub fn aggregate_type(&self) -> Option<&str> {
        self.envelope().aggregate_type.as_deref()
    }

    /// The id of the aggregate that raised the event.
    pub fn aggregate_id(&self) -> Option<&str> {
        self.envelope().aggregate_id.as_deref()
    }

    /// The version of the aggregate that raised the event, if it has one. It counts saves, not events, so a gap doesn't
    /// mean that an event is missing.
    pub fn aggregate_version(&self) -> Option<i64> {
        self.envelope().aggregate_version
    }

    /// The sequence number of the event within its aggregate: from 1, without gaps. `None` unless the aggregate is `numbered`.
    pub fn event_number(&self) -> Option<u64> {
        self.header(Envelope::NUMBER_HEADER)?.parse().ok()
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.row.attempts
    }

    /// Whether this is the first claim of the original row, and so neither a retry, a replay nor a delivery. For adaptors.
    #[doc(hidden)]
    pub fn is_first_claim(&self) -> bool {
        self.row.claims == 1 && self.row.replay == 0 && !self.row.id.is_delivery()
    }

    /// A number that grows with each claim of the row. Other systems can reject smaller numbers than the highest they have
    /// seen: they come from a relay that has lost its lease.
    pub fn fencing_token(&self) -> i64 {
        self.row.claims
    }

    /// The correlation id, which related messages share, such as all events that one request caused.
    pub fn correlation_id(&self) -> Option<&str> {
        self.envelope().correlation_id.as_deref()
    }

    /// The message that caused this one.
    pub fn causation_id(&self) -> Option<MessageId> {
        self.envelope().causation_id
    }

    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.envelope().headers.get(name).map(String::as_str)
    }

    /// All headers.
    pub fn headers(&self) -> &BTreeMap<String, String> {
        &self.envelope().headers
    }

    /// When the event was raised, by the clock of the application that raised it.
    pub fn occurred_at(&self) -> DateTime<Utc> {
        self.envelope().occurred_at
    }

    /// The current time, by the application's clock. Unlike `Utc::now()`, it follows the clock of a test relay.
    pub fn now(&self) -> DateTime<Utc> {
        crate::clock::wall_time()
    }

    /// When this call is cancelled because of its timeout. Pass it on to the services that the handler calls.
    ///
    /// The deadline is extended by the time that the call waits for the connection of its `Tx`.
    pub fn deadline(&self) -> Instant {
        self.deadline.at()
    }

    /// When the lease of the row currently ends. The relay renews the lease while the handler runs. If that fails, the
    /// call is cancelled at this time, and another relay can handle the message.
    pub fn lease_ends(&self) -> Instant {
        *self.lease.lease_ends.borrow()
    }
}
