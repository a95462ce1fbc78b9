//! Collects events until their aggregate is saved.

use crate::{
    event::{EventError, MessageId, OrderingPolicy, OutboxEvent},
    raise::{
        Envelope, Raisable, Stamp,
        transaction_outcome::{OutcomeReader, TransactionOutcome},
    },
};
use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

type Lazy<M> = Box<dyn Fn(&M) -> Result<Envelope, EventError> + Send + Sync>;

enum PendingEvent<M> {
    Ready(Box<Result<Envelope, EventError>>),
    Lazy(MessageId, OrderingPolicy, Lazy<M>),
}

/// The state of the last save that used a buffer.
#[derive(Clone, Debug, Default)]
pub enum LastSave {
    /// The last save is known to have committed or failed, or there was no save yet.
    #[default]
    Settled,
    /// COMMIT was sent, but no success was reported. The messages may or may not be stored.
    CommitUnknown(Vec<MessageId>),
    /// The rows were written in the caller's transaction, which may have rolled back since.
    Joined {
        /// The ids of the saved messages. Empty if the save had no events.
        ids: Vec<MessageId>,
        /// The outcome of the caller's transaction, if it can be observed.
        outcome: Option<OutcomeReader>,
        /// The store's record of what was written without events.
        written: Option<Arc<dyn Any + Send + Sync>>,
    },
    /// The messages were already stored by an earlier save, so the aggregate in memory is stale.
    AlreadyStored {
        /// The id of one of the messages that were already stored.
        message_id: MessageId,
    },
}

/// The events that an aggregate has raised and not yet saved.
///
/// `M` is the saved model, which [`raise_with`](Self::raise_with) passes to its closure. The buffer isn't `Clone`,
/// because a copy would lose or duplicate events. Dropped with unsaved events, it counts them in [`dropped_events`] and
/// logs that at level debug: a request that fails before its save does this too.
///
/// It is a field of an aggregate, and the second argument of a function with `#[on_save]`:
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # struct Product { id: i32, price: i32 }
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-buffer.price-changed", version = 1)]
/// # struct PriceChanged { from: i32, to: i32 }
/// use outbox_seaorm::EventBuffer;
///
/// fn compare(before: &Product, after: &Product, events: &mut EventBuffer<Product>) {
///     if before.price != after.price {
///         events.raise(PriceChanged { from: before.price, to: after.price });
///     }
/// }
/// # fn main() {}
/// ```
pub struct EventBuffer<M> {
    pending: Vec<PendingEvent<M>>,
    headers: BTreeMap<String, String>,
    last_save: LastSave,
    /// The state that [`LastSave::CommitUnknown`] has replaced. It applies again if that commit has failed.
    before_commit: LastSave,
    /// Whether the last save failed. The caller has received an error, so the events don't count towards [`dropped_events`].
    last_save_failed: bool,
}

/// A marker trait without implementations. It produces a helpful compiler error when an aggregate derives `Clone`.
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "an aggregate cannot be cloned: its raised events would be lost or sent twice",
    label = "remove `Clone` from the derives of the aggregate"
)]
pub trait CloneableEvents {}

impl<M: CloneableEvents> Clone for EventBuffer<M> {
    fn clone(&self) -> Self {
        unreachable!("no type implements the trait")
    }
}

impl<M> EventBuffer<M> {
    /// Raises an event, or a [`Scheduled`](crate::Scheduled) one. Its id, time and payload are fixed now. In a handler,
    /// its cause is the handled message (see [`Envelope`]).
    ///
    /// If the event cannot be stored (see [`EventError`]), the next save fails. Use [`try_raise`](Self::try_raise) to
    /// get the error immediately.
    // Takes the event by value, because the caller should not use it after raising it.
    #[allow(clippy::needless_pass_by_value)]
    pub fn raise<E: Raisable>(&mut self, event: E) {
        self.push(PendingEvent::Ready(Box::new(Envelope::new(&event))));
    }

    /// Raises an event, or returns an error if it cannot be stored. The buffer is then unchanged.
    ///
    /// # Errors
    ///
    /// The same as [`Envelope::new`].
    #[allow(clippy::needless_pass_by_value)]
    pub fn try_raise<E: Raisable>(&mut self, event: E) -> Result<MessageId, EventError> {
        let envelope = Envelope::new(&event)?;
        let id = envelope.message_id;
        self.push(PendingEvent::Ready(Box::new(Ok(envelope))));
        Ok(id)
    }

    /// Raises an event that needs values from the database, such as a generated id. The closure gets the saved model,
    /// inside the transaction. Id, time and cause are fixed now. If the save fails and is retried, the closure runs
    /// again.
    pub fn raise_with<E: Raisable>(&mut self, event: impl Fn(&M) -> E + Send + Sync + 'static) -> MessageId {
        let stamp = Stamp::now();
        let message_id = stamp.message_id;
        let lazy = Box::new(move |saved: &M| Envelope::raised(stamp.clone(), &event(saved)));
        self.push(PendingEvent::Lazy(message_id, E::Event::ORDERING, lazy));
        message_id
    }

    /// Gives all events of this buffer a header, such as their `tenant`, whether they are raised before or after this call. An
    /// aggregate keeps the header for its later saves.
    ///
    /// It replaces a header of the same name that the events inherit, or get from a column through `headers(…)`.
    pub fn set_header(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.headers.insert(name.into(), value.into());
    }

    /// The headers from [`set_header`](Self::set_header).
    #[doc(hidden)]
    pub fn headers(&self) -> &BTreeMap<String, String> {
        &self.headers
    }

    fn push(&mut self, entry: PendingEvent<M>) {
        self.pending.push(entry);
        self.last_save_failed = false;
    }

    /// The number of unsaved events.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether the buffer has no unsaved events.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Drops the unsaved events without counting them in [`dropped_events`].
    pub fn discard(&mut self) {
        self.pending.clear();
    }

    /// Returns the unsaved events as envelopes, in the order in which they were raised. They stay in the buffer.
    ///
    /// # Errors
    ///
    /// The first event that cannot be stored.
    #[doc(hidden)]
    pub fn resolve(&self, saved: &M) -> Result<Vec<Envelope>, EventError> {
        let resolve = |entry: &PendingEvent<M>| match entry {
            PendingEvent::Ready(envelope) => (**envelope).clone(),
            PendingEvent::Lazy(_, _, event) => event(saved),
        };
        with_headers(self.pending.iter().map(resolve).collect(), &self.headers)
    }

    /// Returns the unsaved events, or `None` if one of them can only be built from the aggregate's saved database row.
    #[cfg(feature = "testing")]
    pub(crate) fn ready(&self) -> Option<Result<Vec<Envelope>, EventError>> {
        let ready = |entry: &PendingEvent<M>| match entry {
            PendingEvent::Ready(envelope) => Some((**envelope).clone()),
            PendingEvent::Lazy(..) => None,
        };
        Some(with_headers(self.pending.iter().map(ready).collect::<Option<_>>()?, &self.headers))
    }

    /// Checks for events that were invalid when they were raised: every save would fail.
    ///
    /// # Errors
    ///
    /// The error of the first such event.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), EventError> {
        self.pending.iter().try_for_each(|entry| match entry {
            PendingEvent::Ready(envelope) => envelope.as_ref().as_ref().map(drop).map_err(EventError::clone),
            PendingEvent::Lazy(..) => Ok(()),
        })
    }

    fn ids(&self) -> Vec<MessageId> {
        let id = |entry: &PendingEvent<M>| match entry {
            PendingEvent::Ready(envelope) => {
                envelope.as_ref().as_ref().ok().map(|envelope| envelope.message_id)
            }
            PendingEvent::Lazy(id, ..) => Some(*id),
        };
        self.pending.iter().filter_map(id).collect()
    }

    /// Whether the buffer has an unsaved event with this id.
    #[doc(hidden)]
    pub fn holds(&self, message_id: MessageId) -> bool {
        self.ids().contains(&message_id)
    }

    /// Whether any unsaved event is built from the aggregate's saved database row, as with `raise_with`.
    #[doc(hidden)]
    pub fn needs_model(&self) -> bool {
        self.pending.iter().any(|entry| matches!(entry, PendingEvent::Lazy(..)))
    }

    /// Whether any unsaved event is ordered by its aggregate.
    #[doc(hidden)]
    pub fn has_ordered(&self) -> bool {
        self.pending.iter().any(|entry| match entry {
            PendingEvent::Ready(envelope) => {
                envelope.as_ref().as_ref().is_ok_and(Envelope::is_ordered_by_aggregate)
            }
            PendingEvent::Lazy(_, ordering, _) => *ordering == OrderingPolicy::Aggregate,
        })
    }

    /// The state of the last save.
    #[doc(hidden)]
    pub fn last_save(&self) -> &LastSave {
        &self.last_save
    }

    /// The state of the last save, apart from those whose commit is unknown.
    #[doc(hidden)]
    pub fn last_successful_save(&self) -> &LastSave {
        if matches!(self.last_save, LastSave::CommitUnknown(_)) {
            &self.before_commit
        } else {
            &self.last_save
        }
    }

    /// Records that COMMIT is about to be sent. Until it succeeds, the outcome is unknown.
    #[doc(hidden)]
    pub fn commit_sent(&mut self) {
        let ids = self.ids();
        if !ids.is_empty() {
            self.before_commit = self.last_successful_save().clone();
            self.last_save = LastSave::CommitUnknown(ids);
        }
    }

    /// Records a committed save.
    #[doc(hidden)]
    pub fn saved(&mut self) {
        self.last_save = LastSave::Settled;
        self.pending.clear();
        self.last_save_failed = false;
    }

    /// Records a save inside the caller's transaction, with the outcome of that transaction if it can be observed.
    #[doc(hidden)]
    pub fn saved_within(
        &mut self,
        outcome: Option<OutcomeReader>,
        written: Option<Arc<dyn Any + Send + Sync>>,
    ) {
        let mut ids = self.ids();
        // Without events or an outcome of its own, an earlier uncertain outcome stays.
        if ids.is_empty()
            && outcome.is_none()
            && let LastSave::Joined { ids: earlier, outcome, .. } = self.last_successful_save()
            && outcome.as_ref().map(OutcomeReader::outcome) != Some(TransactionOutcome::Committed)
        {
            ids.clone_from(earlier);
        }
        self.saved();
        if outcome.is_some() || written.is_some() || !ids.is_empty() {
            self.last_save = LastSave::Joined { ids, outcome, written };
        }
    }

    /// Records a failed save. The events stay for the next try.
    #[doc(hidden)]
    pub fn save_failed(&mut self) {
        self.last_save_failed = true;
    }

    /// Records that the messages were already stored by an earlier save.
    #[doc(hidden)]
    pub fn already_stored(&mut self, message_id: MessageId) {
        self.last_save = LastSave::AlreadyStored { message_id };
        self.last_save_failed = true;
    }
}

/// Adds headers to resolved events. It isn't a method, so that it isn't compiled for each model.
fn with_headers(
    events: Result<Vec<Envelope>, EventError>,
    headers: &BTreeMap<String, String>,
) -> Result<Vec<Envelope>, EventError> {
    let mut events = events?;
    for event in &mut events {
        event.headers.extend(headers.clone());
    }
    Ok(events)
}

impl<M> Default for EventBuffer<M> {
    fn default() -> Self {
        Self {
            pending: Vec::new(),
            headers: BTreeMap::new(),
            last_save: LastSave::Settled,
            before_commit: LastSave::Settled,
            last_save_failed: false,
        }
    }
}

impl<M> fmt::Debug for EventBuffer<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventBuffer")
            .field("pending", &self.pending.len())
            .field("last_save", &self.last_save)
            .finish_non_exhaustive()
    }
}

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The number of raised events that this process dropped without saving or discarding them.
pub fn dropped_events() -> u64 {
    DROPPED.load(Relaxed)
}

impl<M> Drop for EventBuffer<M> {
    fn drop(&mut self) {
        if self.pending.is_empty() || self.last_save_failed || std::thread::panicking() {
            return;
        }
        let events = self.pending.len();
        DROPPED.fetch_add(events as u64, Relaxed);
        tracing::debug!(
            events,
            model = std::any::type_name::<M>(),
            "an aggregate was dropped without a save, so neither its changes nor its events are stored"
        );
    }
}
