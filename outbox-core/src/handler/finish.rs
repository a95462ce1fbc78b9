//! Work that follows the success of a handler, such as committing the transaction that it used.

use super::{HandlerError, HandlerFuture};
use crate::{
    event::MessageId,
    row::{LeaseToken, RowId},
};
use parking_lot::Mutex;
use std::{
    any::Any,
    fmt,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

/// The last step of a handler call. An argument registers it with [`Call::finish_with`](super::Call::finish_with).
///
/// The step is part of the call: the handler's timeout, its lease and its panic handling include it. If the handler
/// panics or is cancelled, the step is dropped. Its `Drop` must then undo everything, as that of a transaction does.
pub trait Finish: Any + Send + Sync {
    /// Completes the call after the handler has returned `Ok`. Its future and arguments are already dropped. An error
    /// counts as the handler's error.
    fn finish(self: Arc<Self>, handled: HandledRow) -> HandlerFuture;

    /// Undoes the call after the handler has returned an error. The default drops the step; implement it if undoing
    /// needs to wait.
    fn undo(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move { drop(self) })
    }

    /// Whether it currently keeps the relay from writing to the store, as an open transaction on SQLite does.
    #[doc(hidden)]
    fn blocks_store(&self) -> bool {
        false
    }
}

/// A handled row and its handler.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandledRow {
    /// The id of the row.
    pub row: RowId,
    /// The remaining rows of the batch, which share the lease token. Empty for a single event.
    pub others: Vec<RowId>,
    /// The claim under which the row was handled. Use it in every write to the row.
    pub token: LeaseToken,
    /// The id of the handler.
    pub handler: Arc<str>,
    /// Permission for the handler's transaction to mark the rows as dispatched (finished for all handlers). With
    /// `None`, the transaction records only that this handler has succeeded.
    #[doc(hidden)]
    pub dispatch: Option<Dispatch>,
    /// The messages of all rows, if the relay can hand them over at any time. The transaction then records the success in each
    /// event that still has `token`, and for the other rows in the handler's deliveries that have it. Otherwise it is empty.
    #[doc(hidden)]
    pub moved: Vec<MessageId>,
}

/// Permission for a handler's transaction to mark its rows as dispatched (finished for all handlers). A relay grants it
/// if the rows need no other call, and the results of all earlier rows of their ordering keys are stored.
#[derive(Clone, Debug, Default)]
pub struct Dispatch(Arc<DispatchState>);

#[derive(Debug, Default)]
struct DispatchState {
    is_committing: AtomicBool,
    is_stored: AtomicBool,
}

impl Dispatch {
    /// Records that the handler's transaction has committed the rows as dispatched, so the relay skips that write.
    pub fn set_stored(&self) {
        self.0.is_stored.store(true, SeqCst);
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.0.is_stored.load(SeqCst)
    }

    pub(crate) fn set_committing(&self, is_committing: bool) {
        self.0.is_committing.store(is_committing, SeqCst);
    }

    /// Whether a transaction is using the permission. A mark of the relay would wait for its locks, and then be lost.
    pub(crate) fn is_committing(&self) -> bool {
        self.0.is_committing.load(SeqCst) && !self.is_stored()
    }
}

impl PartialEq for Dispatch {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Dispatch {}

/// Holds the registered [`Finish`] step of one call.
#[derive(Clone, Default)]
pub(super) struct FinishSlot(Arc<Mutex<Option<Arc<dyn Finish>>>>);

impl FinishSlot {
    pub(super) fn get_or_make<F: Finish>(&self, make: impl FnOnce() -> F) -> Result<Arc<F>, HandlerError> {
        // If `make` panics, the slot is unchanged.
        let mut slot = self.0.lock();
        let step: Arc<dyn Any + Send + Sync> = slot.get_or_insert_with(|| Arc::new(make())).clone();
        step.downcast::<F>().map_err(|_| {
            HandlerError::terminal(
                "two arguments of the handler register different final steps, which cannot be completed atomically; \
                 use only one of them",
            )
        })
    }

    pub(super) fn take(&self) -> Option<Arc<dyn Finish>> {
        self.0.lock().take()
    }

    pub(super) fn downgrade(&self) -> WeakFinishSlot {
        WeakFinishSlot(Arc::downgrade(&self.0))
    }
}

/// A reference to a [`FinishSlot`] that doesn't delay the rollback of a cancelled call.
#[derive(Debug)]
pub(super) struct WeakFinishSlot(Weak<Mutex<Option<Arc<dyn Finish>>>>);

impl WeakFinishSlot {
    pub(super) fn blocks_store(&self) -> bool {
        self.0.upgrade().is_some_and(|slot| slot.lock().as_ref().is_some_and(|finish| finish.blocks_store()))
    }
}

impl fmt::Debug for FinishSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FinishSlot")
    }
}
