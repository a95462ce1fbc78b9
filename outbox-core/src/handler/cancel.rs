//! Lets a store clean up after application code that the relay cancels, such as a handler that has timed out.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

/// A function that drops an unfinished future of the application.
pub type Canceller = fn(Box<dyn Send>);

/// A future that is passed to a [`Canceller`] if it is dropped before its end.
pub(crate) struct Cancellable<T: 'static> {
    future: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    /// `None` once the future has ended.
    canceller: Option<Canceller>,
}

impl<T> Cancellable<T> {
    pub(crate) fn new(future: Pin<Box<dyn Future<Output = T> + Send>>, canceller: Canceller) -> Self {
        Self { future: Some(future), canceller: Some(canceller) }
    }
}

impl<T> Future for Cancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(future) = &mut self.future else { unreachable!("only the drop takes the future") };
        let poll = future.as_mut().poll(cx);
        if poll.is_ready() {
            self.canceller = None;
        }
        poll
    }
}

impl<T> Drop for Cancellable<T> {
    fn drop(&mut self) {
        if let Some(cancel) = self.canceller {
            cancel(Box::new(self.future.take()));
        }
    }
}
