//! Collects the results of a row's handlers.

use crate::row::{Failure, HandlerReport};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The results of a row's handlers so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports(Arc<Mutex<Results>>);

#[derive(Debug, Default)]
struct Results {
    reports: Vec<HandlerReport>,
    /// Whether a handler was called and hasn't ended.
    is_calling: bool,
    /// The handlers that couldn't be called for now.
    awaited: Vec<String>,
}

impl Reports {
    pub(super) fn set_calling(&self, is_calling: bool) {
        self.lock().is_calling = is_calling;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().reports.is_empty()
    }

    pub(crate) fn is_calling(&self) -> bool {
        self.lock().is_calling
    }

    pub(crate) fn push(&self, report: HandlerReport) {
        let mut results = self.lock();
        let waits = |failure: &Failure| failure.class.uses_no_attempt() && !failure.only_this_event;
        if report.result.as_ref().is_err_and(waits) {
            results.awaited.extend(report.handler.clone());
        }
        results.reports.push(report);
        results.is_calling = false;
    }

    pub(crate) fn take_awaited(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().awaited)
    }

    pub(crate) fn take(&self) -> Vec<HandlerReport> {
        std::mem::take(&mut self.lock().reports)
    }

    fn lock(&self) -> MutexGuard<'_, Results> {
        // The list is valid even if another thread panicked, because reports are added in one step.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
