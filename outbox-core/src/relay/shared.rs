//! The state that all parts of a relay share.

use super::{
    config::RelayConfig, gate::Gates, health::RelayHealth, leases::Leases, log::log_failure,
    outage::OutageBackoff,
};
use crate::{
    handler::{Call, MessageContext},
    observe::{Observed, Observers},
    router::{Entry, Router},
    store::{OutboxStore, StoreError},
};
use chrono::{DateTime, Utc};
use std::sync::Arc;

/// The store, settings and state that the loop, the tasks and the background maintenance of a relay share.
pub(super) struct RelayShared {
    pub(super) store: Arc<dyn OutboxStore>,
    pub(super) router: Router,
    pub(super) config: RelayConfig,
    /// The name under which this relay appears in the tables.
    pub(super) name: String,
    pub(super) leases: Leases,
    pub(super) gates: Gates,
    pub(super) outage: OutageBackoff,
    pub(super) health: RelayHealth,
    pub(super) observers: Observers,
    /// A fixed time that replaces the database's clock in tests.
    pub(super) now: Option<DateTime<Utc>>,
}

impl RelayShared {
    /// Creates a call of a handler. `batch` has all messages if the handler takes batches.
    pub(super) fn new_call(
        &self,
        entry: &Entry,
        message: MessageContext,
        batch: Option<Arc<[MessageContext]>>,
    ) -> Call {
        Call::new(entry.id.clone(), message, batch, self.router.states().clone(), self.store.canceller())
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
