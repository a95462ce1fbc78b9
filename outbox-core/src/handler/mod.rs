//! Handlers: async functions with extractors, or structs.

mod batch;
mod cancel;
mod context;
mod deadline;
mod error;
mod extract;
mod finish;
mod guard;
mod set;
mod step;
mod verdict;

pub(crate) use batch::FromBatch;
pub use batch::batch_argument;
pub use batch::{Batch, BatchArgument, BatchArguments};
pub use cancel::Canceller;
pub use context::MessageContext;
pub use deadline::{Deadline, DeadlinePause};
pub use error::{HandlerError, ResultExt};
pub use extract::{Call, FromMessage, Requirement, State, States};
pub use finish::{Dispatch, Finish, HandledRow};
pub use set::{EventSet, SetVariant};
pub use step::{Step, StepCall};
pub use verdict::{Verdict, Verdicts};

pub(crate) use cancel::Cancellable;
pub(crate) use context::ActiveLease;
pub(crate) use guard::{ErasedHandler, call_and_finish, catch_panic, run_handler};
pub(crate) use step::{NOT_STORED, StepFunctions, StepRunner, StepSlot};

use crate::event::OutboxEvent;
use std::pin::Pin;

/// A boxed handler call.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<(), HandlerError>> + Send + 'static>>;

/// Handles one type of event.
///
/// Implemented for functions `async fn(Event, A, B, …) -> Result<(), E>` with up to six more arguments that implement
/// [`FromMessage`]. The type parameter `Args` only keeps these implementations apart.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler of an outbox event",
    label = "not a handler",
    note = "a handler is `async fn(Event, ...) -> Result<(), E>`: the first argument is the event by value (it derives OutboxEvent), the others are `MessageContext`, `State<T>` (not that of axum), `Step`, `Tx` of outbox-seaorm or your own `FromMessage` type, `E` is any error, and the future is Send",
    note = "`.on` passes all arguments by value, also to a function with `#[handler]`: write `MessageContext` and `Tx`, not `&MessageContext` and `&Tx`; if something else does not fit, put `#[handler(id = \"...\")]` on the function to learn what",
    note = "for an enum whose variants hold events, write `#[derive(EventSet)]` and use `.on_set`"
)]
pub trait Handler<Args>: Send + Sync + 'static {
    /// The event type that it handles.
    type Event: OutboxEvent;

    /// Builds the arguments and starts the call.
    ///
    /// # Errors
    ///
    /// If an argument cannot be built.
    fn call(&self, event: Self::Event, call: &Call) -> Result<HandlerFuture, HandlerError>;

    /// The state that the arguments need. Checked when the router is built.
    #[doc(hidden)]
    fn requires() -> Vec<Requirement> {
        Vec::new()
    }
}

/// A function like a [`Handler`], whose first argument needn't be a single event.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler whose first argument is `{First}`",
    label = "not a handler",
    note = "a handler is `async fn(First, ...) -> Result<(), E>`: the other arguments are `MessageContext`, `State<T>` (not that of axum), `Step`, `Tx` of outbox-seaorm or your own `FromMessage` type, all by value; `E` is any error, and the future is Send"
)]
pub trait HandlerFn<First, Args>: Send + Sync + 'static {
    /// Builds the other arguments and starts the call.
    ///
    /// # Errors
    ///
    /// If an argument cannot be built.
    fn call(&self, first: First, call: &Call) -> Result<HandlerFuture, HandlerError>;

    /// The state that the arguments need. Checked when the router is built.
    #[doc(hidden)]
    fn requires() -> Vec<Requirement> {
        Vec::new()
    }
}

/// The return type of a function with `#[handler]`. The expansions share this trait, which compiles faster than a bound
/// in each of them.
#[diagnostic::on_unimplemented(
    message = "a handler returns `Result<(), E>`, and this one returns `{Self}`",
    label = "not the result of a handler",
    note = "`E` is `HandlerError`, `anyhow::Error`, or any `std::error::Error` that is `Send` and `Sync`"
)]
pub trait HandlerOutput {
    /// Converts the handler's error to a [`HandlerError`].
    #[allow(clippy::missing_errors_doc)]
    fn outcome(self) -> Result<(), HandlerError>;
}

#[diagnostic::do_not_recommend]
impl<E: Into<HandlerError>> HandlerOutput for Result<(), E> {
    fn outcome(self) -> Result<(), HandlerError> {
        self.map_err(Into::into)
    }
}

macro_rules! functions {
    ($($arg:ident)*) => {
        impl<$($arg: BatchArgument),*> BatchArguments for ($($arg,)*) {}

        #[diagnostic::do_not_recommend]
        impl<F, Fut, Err, Event, $($arg),*> Handler<(Event, $($arg,)*)> for F
        where
            F: Fn(Event, $($arg),*) -> Fut + Send + Sync + 'static,
            Fut: Future<Output = Result<(), Err>> + Send + 'static,
            Err: Into<HandlerError>,
            Event: OutboxEvent,
            $($arg: FromMessage,)*
        {
            type Event = Event;

            fn call(&self, event: Event, call: &Call) -> Result<HandlerFuture, HandlerError> {
                <F as HandlerFn<Event, ($($arg,)*)>>::call(self, event, call)
            }

            fn requires() -> Vec<Requirement> {
                <F as HandlerFn<Event, ($($arg,)*)>>::requires()
            }
        }

        #[diagnostic::do_not_recommend]
        impl<F, Fut, Err, First, $($arg),*> HandlerFn<First, ($($arg,)*)> for F
        where
            F: Fn(First, $($arg),*) -> Fut + Send + Sync + 'static,
            Fut: Future<Output = Result<(), Err>> + Send + 'static,
            Err: Into<HandlerError>,
            $($arg: FromMessage,)*
        {
            #[allow(non_snake_case, unused_variables)]
            fn call(&self, first: First, call: &Call) -> Result<HandlerFuture, HandlerError> {
                $(let $arg = $arg::from_message(call)?;)*
                let future = self(first, $($arg),*);
                Ok(Box::pin(async move { future.await.map_err(Into::into) }))
            }

            fn requires() -> Vec<Requirement> {
                let requirements: Vec<Vec<Requirement>> = vec![$($arg::requires()),*];
                requirements.into_iter().flatten().collect()
            }
        }
    };
}

functions!();
functions!(A1);
functions!(A1 A2);
functions!(A1 A2 A3);
functions!(A1 A2 A3 A4);
functions!(A1 A2 A3 A4 A5);
functions!(A1 A2 A3 A4 A5 A6);
