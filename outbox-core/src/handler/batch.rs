//! The arguments of a handler that gets several events in one call.

use super::{Call, EventSet, FromMessage, HandlerError, MessageContext, State};
use std::{ops::Deref, slice, vec};

/// The events of one call of a handler with `#[handler(batch = 100)]` or [`on_batch`](crate::RouterBuilder::on_batch), each
/// with its message. There is at least one. Events of an ordering key are in their order.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-batch.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// # async fn upload(_: &[i32]) -> std::io::Result<()> { Ok(()) }
/// use outbox_seaorm::{Batch, HandlerError, Router};
///
/// /// Sends one request for up to 100 events. After an error, it is called with each event separately.
/// async fn export(events: Batch<OrderPlaced>) -> Result<(), HandlerError> {
///     let ids: Vec<_> = events.events().map(|event| event.order_id).collect();
///     Ok(upload(&ids).await?)
/// }
///
/// # fn main() {
/// assert!(Router::builder().on_batch("warehouse.export", 100, export).build().is_ok());
/// # }
/// ```
#[derive(Debug)]
pub struct Batch<E>(pub(crate) Vec<(E, MessageContext)>);

impl<E> Batch<E> {
    /// The events without their messages.
    pub fn events(&self) -> impl ExactSizeIterator<Item = &E> {
        self.0.iter().map(|(event, _)| event)
    }
}

impl<E> Deref for Batch<E> {
    type Target = [(E, MessageContext)];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<E> IntoIterator for Batch<E> {
    type Item = (E, MessageContext);
    type IntoIter = vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, E> IntoIterator for &'a Batch<E> {
    type Item = &'a (E, MessageContext);
    type IntoIter = slice::Iter<'a, (E, MessageContext)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

/// An argument that doesn't depend on the message, so that the handler of a [`Batch`] can take it.
#[diagnostic::on_unimplemented(
    message = "the handler of a batch can't take `{Self}`, which belongs to one message",
    label = "not the same for all events of a batch",
    note = "each event has its own `MessageContext`: `for (event, message) in batch`",
    note = "if your own type doesn't read the message, implement `BatchArgument` for it"
)]
pub trait BatchArgument: FromMessage {}

impl<T: Clone + Send + Sync + 'static> BatchArgument for State<T> {}

/// A tuple of [`BatchArgument`]s.
pub trait BatchArguments {}

/// Builds an argument of a function with `#[handler(batch = …)]`.
///
/// # Errors
///
/// Those of [`FromMessage::from_message`].
pub fn batch_argument<T: BatchArgument>(call: &Call) -> Result<T, HandlerError> {
    T::from_message(call)
}

/// The first argument of a function with `#[handler(batch = …)]`. Only [`Batch`] implements it.
#[diagnostic::on_unimplemented(
    message = "a handler with `batch` takes a `Batch` of events, and this one takes `{Self}`",
    label = "not a batch",
    note = "write `Batch<{Self}>`, or remove `batch` from `#[handler(…)]`"
)]
pub trait FromBatch {
    /// The event, or the enum of events.
    type Events: EventSet;

    /// Returns the batch as it is.
    fn from_batch(batch: Batch<Self::Events>) -> Self;
}

impl<S: EventSet> FromBatch for Batch<S> {
    type Events = S;

    fn from_batch(batch: Self) -> Self {
        batch
    }
}
