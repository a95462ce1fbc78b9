//! The state that keeps the marks of a run in order.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// The progress of a run's marks, which all its rows share.
#[derive(Debug, Default)]
pub(super) struct RunOrder {
    /// Whether marks of the run are being written, or are blocked by a row lock.
    is_writing: AtomicBool,
    is_broken: AtomicBool,
    /// How many of the run's first rows were marked as dispatched by batch handlers' transactions.
    committed: AtomicU64,
}

impl RunOrder {
    pub(super) fn is_writing(&self) -> bool {
        self.is_writing.load(SeqCst)
    }

    pub(super) fn set_writing(&self, is_writing: bool) {
        self.is_writing.store(is_writing, SeqCst);
    }

    /// Whether a mark may have been lost. The later rows of the run are then released.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken.load(SeqCst)
    }

    pub(super) fn set_broken(&self) {
        self.is_broken.store(true, SeqCst);
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed.load(SeqCst)
    }

    pub(super) fn add_committed(&self) {
        self.committed.fetch_add(1, SeqCst);
    }
}
