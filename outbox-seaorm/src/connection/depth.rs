//! Detects when the driver's count of a transaction's savepoints may be wrong.
//!
//! SeaORM ends the innermost level, whichever handle is used. If a savepoint is dropped while a statement has the connection,
//! SeaORM panics and leaves it open. The COMMIT then only releases that savepoint, and the connection returns to its pool
//! inside the transaction. A cancelled `begin` can instead end one level too many.

use std::{
    mem::DropGuard,
    panic::{AssertUnwindSafe, catch_unwind},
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
        let mut work = DropGuard::new(Box::pin(work), |work| {
            self.set_lost();
            self.drop_level(|| drop(work));
        });
        let output = work.as_mut().await;
        drop(DropGuard::dismiss(work));
        output
    }
}
