//! Keeps the marks of an ordering key in order.
//!
//! A row whose mark is late or lost runs again. If later rows of its key were marked by then, a handler would end on that old
//! event. So a mark is written only with or after those before it, and not at all after a lost one.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

/// The rows of one key in one claim.
#[derive(Debug, Default)]
struct Run {
    /// How many of their marks are stored.
    written: AtomicUsize,
    is_broken: AtomicBool,
    /// The index of its last row.
    last: AtomicUsize,
}

/// The place of a row in its run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    run: Arc<Run>,
    index: usize,
}

impl Place {
    pub(super) fn next(&self) -> Self {
        self.run.last.fetch_max(self.index + 1, SeqCst);
        Self { run: self.run.clone(), index: self.index + 1 }
    }

    pub(super) fn is_last(&self) -> bool {
        self.run.last.load(SeqCst) == self.index
    }

    /// Whether an earlier mark of the run may be lost.
    pub(super) fn is_broken(&self) -> bool {
        self.run.is_broken.load(SeqCst)
    }

    /// Whether all earlier marks are stored.
    pub(super) fn is_next(&self) -> bool {
        self.run.written.load(SeqCst) == self.index
    }

    pub(super) fn index(&self) -> usize {
        self.index
    }

    /// Identifies the run while it exists.
    pub(super) fn run(&self) -> usize {
        Arc::as_ptr(&self.run).addr()
    }
}

/// The place of a mark that is yet to be written. If it is dropped before, the run is broken.
#[derive(Debug)]
pub(super) struct Unwritten(pub(super) Place);

impl Unwritten {
    pub(super) fn written(&self) {
        self.0.run.written.fetch_max(self.0.index + 1, SeqCst);
    }
}

impl Drop for Unwritten {
    fn drop(&mut self) {
        if self.0.run.written.load(SeqCst) <= self.0.index {
            self.0.run.is_broken.store(true, SeqCst);
        }
    }
}
