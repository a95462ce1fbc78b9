//! The state that all parts of a relay share.

use super::{
    config::RelayConfig, gate::Gates, health::RelayHealth, leases::Leases, log::log_failure,
    outage::OutageBackoff,
};
use crate::{
    handler::{Call, Deadline, MessageContext},
    observe::{Observed, Observers},
    router::{Entry, Router},
    row::{ClaimedRow, RetryPolicy},
    store::{OutboxStore, StoreError},
    tuning::{MAX_HELD_BATCHES, MAX_HELD_BATCHES_OF_ONE_WRITER},
};
use parking_lot::Mutex;
use std::sync::Arc;

/// The store, settings and state that the loop, the tasks and the background maintenance of a relay share.
pub(super) struct RelayShared {
    pub(super) store: Arc<dyn OutboxStore>,
    pub(super) router: Router,
    pub(super) config: RelayConfig,
    /// The name under which this relay appears in the tables.
    pub(super) name: String,
    pub(super) leases: Leases,
    pub(super) gates: Arc<Gates>,
    pub(super) outage: OutageBackoff,
    pub(super) health: RelayHealth,
    pub(super) observers: Observers,
    /// The number of rows whose calls were aborted by a shutdown. `None` until the tasks are aborted.
    pub(super) interrupted: Mutex<Option<usize>>,
    /// Whether this is a pass on the clock of a test.
    pub(super) is_test: bool,
}

impl RelayShared {
    /// The most events in one call of a batch handler, or `None` for another handler. With a single writer, a large claim must not
    /// lengthen the handler's transaction, which blocks the application.
    pub(super) fn max_batch_rows(&self, entry: &Entry) -> Option<usize> {
        let most = if self.store.claims_at_once() { usize::MAX } else { self.config.batch_size as usize };
        entry.batch_size.map(|size| size.min(most))
    }

    /// The most rows of a table that the relay holds during a backlog, as a multiple of `batch_size`.
    pub(super) fn max_held_batches(&self) -> usize {
        if self.store.claims_at_once() { MAX_HELD_BATCHES } else { MAX_HELD_BATCHES_OF_ONE_WRITER }
    }

    /// The deadline of a call that starts now.
    pub(super) fn deadline(&self, handler: &Entry) -> Deadline {
        Deadline::after(handler.timeout.unwrap_or(self.config.handler_timeout))
    }

    /// Creates a call of a handler. `batch` has all messages if the handler takes batches.
    pub(super) fn new_call(
        &self,
        entry: &Entry,
        message: MessageContext,
        batch: Option<Arc<[MessageContext]>>,
    ) -> Call {
        Call::new(entry.id.clone(), message, batch, self.router.states().clone(), self.store.canceller())
    }

    pub(super) fn retry_policy(&self, row: &ClaimedRow) -> &RetryPolicy {
        self.router.retry(&row.envelope.event_type).unwrap_or(&self.config.retry)
    }

    /// Reports the result of a store operation to health, outage detection, log and observers.
    pub(super) fn record<T>(&self, operation: &'static str, result: Result<T, StoreError>) -> Option<T> {
        self.outage.record(&result);
        self.health.record(operation, &result);
        let failed = |error: &StoreError| {
            log_failure(operation, error);
            self.observers.notify(&Observed::StoreFailed { operation, error });
        };
        result.inspect_err(failed).ok()
    }
}
