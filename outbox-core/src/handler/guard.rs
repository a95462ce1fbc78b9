//! Runs a handler with a timeout, catches its panics, and completes its last step.

use super::{Call, Cancellable, HandlerError, HandlerFuture, MessageContext};
use crate::{
    mask::Opened,
    panics,
    raise::cause::{Cause, scope_sync},
    row::{ErrorClass, Failure},
};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};
use tokio::{sync::watch, time::sleep_until};

/// A type-erased handler: decodes the event, builds the arguments and starts the call.
pub(crate) type ErasedHandler = dyn Fn(&Call) -> Result<HandlerFuture, HandlerError> + Send + Sync;

/// The result of one call.
pub(crate) type CallResult = Result<(), Failure>;

/// Calls a handler until it returns, its deadline passes or its lease ends. Panics become failures, also in `Drop` and
/// in the error's `Display`. Events that the handler raises record the handled message as their cause, except in a
/// batch.
pub(crate) async fn run_handler(run: &ErasedHandler, call: Call) -> CallResult {
    let deadline = call.deadline().clone();
    let mut lease_ends = call.context().lease().lease_ends.clone();
    let batch = call.batch().cloned();
    if call.messages().iter().any(|message| crate::clock::now() >= message.lease_ends()) {
        return Err(lease_failure("before the handler could start"));
    }

    // The tenant of a batch's first message mustn't be passed on to the events that are raised for the others.
    let cause = if batch.is_some() { Arc::default() } else { call.context().cause().clone() };
    let lease_end = wait_for_lease_end(&mut lease_ends, batch.as_deref().unwrap_or_default());
    let scope = CallScope { cause, opened: Opened::of_call() };
    let started = scope.run(|| run(&call).map_err(HandlerError::into_failure))?;
    let verdicts = call.verdicts().clone();
    let canceller = call.canceller();
    drop(call);

    let mut future = CatchUnwind { future: Cancellable::new(started?, canceller), scope };
    let ended = tokio::select! {
        biased;
        ended = &mut future => Ok(ended),
        () = deadline.passed() => Err(Failure::new(ErrorClass::Timeout, TIMED_OUT)),
        () = lease_end => Err(lease_failure("while the handler ran, so it was cancelled")),
    };

    // Dropping the future can panic as well, so it is part of the attempt.
    let CatchUnwind { future, scope } = future;
    let dropped = scope.run(|| drop(future));
    match ended.and_then(|ended| ended.and_then(|outcome| dropped.and(outcome))) {
        Ok(()) => Ok(()),
        Err(failure) => Err(verdicts.correct(failure).await),
    }
}

const TIMED_OUT: &str = "the handler took too long and was cancelled; make it faster, or give it more time with `timeout` in `#[handler(…)]` or on the router";

fn lease_failure(when: &str) -> Failure {
    Failure::new(ErrorClass::LeaseExpired, &format!("the lease was lost or could not be renewed {when}"))
}

/// Waits until the call's lease, or the lease of any message in the batch, has expired. Renewals extend the wait.
async fn wait_for_lease_end(lease_ends: &mut watch::Receiver<Instant>, batch: &[MessageContext]) {
    loop {
        let own = *lease_ends.borrow_and_update();
        let ends = batch.iter().map(MessageContext::lease_ends).fold(own, Instant::min);
        if crate::clock::now() >= ends {
            return;
        }
        tokio::select! {
            biased;
            // If the sender is gone, the end no longer changes.
            Ok(()) = lease_ends.changed() => {}
            () = sleep_until(ends.into()) => {}
        }
    }
}

/// Runs user code and turns a panic into a failure.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Failure> {
    panics::catch_panic(run).map_err(|text| {
        let text = text.as_deref().unwrap_or("the handler panicked with a value that is not a string");
        Failure::new(ErrorClass::Panic, text)
    })
}

/// The task-local values of a call.
struct CallScope {
    cause: Arc<Cause>,
    opened: Opened,
}

impl CallScope {
    /// Runs a part of the call, and turns a panic into a failure.
    fn run<T>(&self, part: impl FnOnce() -> T) -> Result<T, Failure> {
        self.opened.scope(|| catch_panic(|| scope_sync(&self.cause, part)))
    }
}

struct CatchUnwind {
    future: Cancellable<Result<(), HandlerError>>,
    scope: CallScope,
}

impl Future for CatchUnwind {
    /// The outer error is a panic, the inner result that of the handler.
    type Output = Result<CallResult, Failure>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { future, scope } = &mut *self;
        let poll = || Pin::new(future).poll(cx).map(|result| result.map_err(HandlerError::into_failure));
        match scope.run(poll) {
            Ok(poll) => poll.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        }
    }
}

/// Calls a handler and then completes or undoes its registered `Finish`.
///
/// Each call starts without one, because a layer can call the handler several times for one message.
pub(crate) fn call_and_finish(run: &Arc<ErasedHandler>, call: &Call) -> Result<HandlerFuture, HandlerError> {
    let run = run.clone();
    let mut call = call.renewed();
    let mut handler = run(&call)?;
    Ok(Box::pin(async move {
        loop {
            let outcome = complete(handler, &call).await;
            if !call.verdicts().take_repeat() {
                return outcome;
            }
            call = call.renewed();
            handler = run(&call)?;
        }
    }))
}

async fn complete(handler: HandlerFuture, call: &Call) -> Result<(), HandlerError> {
    let mut outcome = match call.verdicts().check().await {
        Ok(()) => handler.await,
        uncertain => uncertain,
    };
    if let (Some(step), Ok(())) = (call.step(), &outcome) {
        outcome = step.check().await;
    }
    let Some(finish) = call.slot().take() else { return outcome };
    let outcome = match outcome {
        Ok(()) => finish.finish(call.handled()).await,
        Err(error) => {
            finish.undo().await;
            Err(error)
        }
    };
    // Layers must receive an uncertain result too, or they could call the handler again.
    call.verdicts().check().await.and(outcome)
}
