//! Detects when the driver's count of a transaction's savepoints may be wrong.
//!
//! SeaORM ends the innermost level, whichever handle is used. If a savepoint is dropped while a statement has the connection,
//! SeaORM panics and leaves it open. The COMMIT then only releases that savepoint, and the connection returns to its pool
//! inside the transaction. A cancelled `begin` can instead end one level too many.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

/// Records whether the driver has lost count of the savepoints on one connection.
#[derive(Debug, Default)]
pub(super) struct DepthWatch {
    is_lost: AtomicBool,
}

impl DepthWatch {
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(SeqCst)
    }

    pub(super) fn set_lost(&self) {
        self.is_lost.store(true, SeqCst);
    }

    /// Runs code that drops a transaction or savepoint of SeaORM, and catches its panic. A second one would abort the process.
    pub(super) fn drop_level(&self, drop_level: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(drop_level)).is_err() {
            self.is_lost.store(true, SeqCst);
        }
    }

    /// Awaits the creation or the end of a savepoint. Cancelling it loses the count.
    pub(super) async fn change<F: Future>(&self, work: F) -> F::Output {
        struct Change<'a, F>(&'a DepthWatch, Option<Pin<Box<F>>>);
        impl<F> Drop for Change<'_, F> {
            fn drop(&mut self) {
                if let Some(work) = self.1.take() {
                    self.0.is_lost.store(true, SeqCst);
                    self.0.drop_level(|| drop(work));
                }
            }
        }
        let mut change = Change(self, None);
        let output = change.1.insert(Box::pin(work)).await;
        change.1 = None;
        output
    }
}
