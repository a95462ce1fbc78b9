//! The arguments of a handler that gets several events in one call.

use super::{FromMessage, MessageContext, State};
use std::{ops::Deref, slice, vec};

/// The events of one call of an [`on_batch`](crate::RouterBuilder::on_batch) handler, each with its message. There is at least
/// one. Events of an ordering key are in their order.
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
#[doc(hidden)]
pub trait BatchArguments {}
