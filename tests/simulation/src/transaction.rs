//! An argument of handlers that works like the `Tx` of `outbox-seaorm`: the effect is committed with the handler's progress.

use outbox_core::{
    BatchArgument, Call, FromMessage, HandlerError, Requirement,
    spi::{Finish, HandledRow, HandlerFuture},
};
use std::sync::{Arc, OnceLock};

pub(crate) struct Tx(Arc<Transaction>);

/// The state that a router needs for it.
#[derive(Clone)]
pub(crate) struct Pool;

type Commit = Box<dyn Fn(HandledRow) -> HandlerFuture + Send + Sync>;

/// The last step of a call. The relay drops it unless the handler succeeds.
#[derive(Default)]
struct Transaction(OnceLock<Commit>);

impl Tx {
    /// Sets the function that commits the call.
    pub(crate) fn begin(self, commit: impl Fn(HandledRow) -> HandlerFuture + Send + Sync + 'static) {
        self.0.0.get_or_init(|| Box::new(commit));
    }
}

impl FromMessage for Tx {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        call.finish_with(Transaction::default).map(Self)
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<Pool>().for_transaction()]
    }
}

impl BatchArgument for Tx {}

impl Finish for Transaction {
    fn finish(self: Arc<Self>, handled: HandledRow) -> HandlerFuture {
        self.0.get().expect("a handler that succeeds has begun its transaction")(handled)
    }
}
