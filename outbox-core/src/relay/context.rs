//! The state that all parts of a relay share.

use super::{
    config::RelayConfig, health::RelayHealth, leases::Leases, log::log_failure, outage::Outage, plan::Plan,
    rates::Rates,
};
use crate::{
    observe::{Observed, Observers},
    router::{HandlerGates, Router},
    row::{ClaimedRow, HandlerReport, Transition, decide},
    store::{StoreError, delivery::Table},
};
use chrono::{DateTime, Utc};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

pub(crate) struct RelayContext<S> {
    pub(crate) store: Arc<S>,
    pub(crate) router: Router,
    /// The same handlers, for the table of deliveries.
    pub(crate) delivery_router: Router,
    pub(crate) config: RelayConfig,
    /// The name of this run in the tables.
    pub(crate) name: String,
    pub(crate) leases: Leases,
    pub(crate) gates: HandlerGates,
    pub(crate) rates: Rates,
    pub(crate) outage: Outage,
    pub(crate) health: RelayHealth,
    pub(crate) observers: Observers,
    pub(crate) known: Mutex<Known>,
    /// Replaces the database's clock in tests.
    pub(crate) now: Option<DateTime<Utc>>,
}

/// What a relay has last read and written of the table `outbox_control`.
#[derive(Debug, Default)]
pub(crate) struct Known {
    pub(super) plan: Arc<Plan>,
    pub(super) announced: Option<Instant>,
}

impl<S> RelayContext<S> {
    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        // No user code runs while the lock is held.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn plan(&self) -> Arc<Plan> {
        self.known().plan.clone()
    }

    pub(super) fn router_of(&self, table: Table) -> &Router {
        if table == Table::Outbox { &self.router } else { &self.delivery_router }
    }

    /// Decides the next state of a row by the retry policy of its event.
    pub(crate) fn decide(&self, row: &ClaimedRow, reports: &[HandlerReport]) -> Transition {
        let policy = self.router.retry(&row.envelope.event_type).unwrap_or(&self.config.retry);
        decide(row, reports, policy, fastrand::f64())
    }

    /// Reports the result of a store operation to health, outage detection, log and observers.
    pub(crate) fn record<T>(&self, operation: &'static str, result: Result<T, StoreError>) -> Option<T> {
        self.outage.record(&result);
        self.health.record(operation, &result);
        let failed = |error: &StoreError| {
            log_failure(operation, error);
            self.observers.notify(&Observed::StoreFailed { operation, error });
        };
        result.inspect_err(failed).ok()
    }
}
