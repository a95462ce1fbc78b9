//! Finds the handlers and tenants that fail, each with the events that wait for it.
//!
//! A row has no column for its tenant. The relay therefore appends a tenant tag to the row's error, and stores group
//! and select rows by that tag.

use super::{EventSignals, ListFilter, Outage, Signals, StateFilter, WaitsFor};
use crate::{
    event::EventName,
    row::{RowId, last_error},
};
use chrono::{DateTime, TimeDelta, Utc};
use std::{cmp::Reverse, collections::BTreeMap};

/// A group of failing rows whose errors name the same handler and tenant. The handler was called either for all of the
/// rows or for none. For stores.
#[derive(Clone, Debug)]
pub struct FailingRows {
    /// The number of rows in the group.
    pub rows: u64,
    /// The number of rows that are blocked behind the group's rows by their ordering keys.
    pub behind: u64,
    /// When the first row of the group began to fail.
    pub since: DateTime<Utc>,
    /// The stored id of the group's newest row.
    pub id: RowId,
    /// The event name of the group's newest row, without the handler id that per-handler queues add to the name.
    pub event: EventName,
    /// Whether the error class is [`Unavailable`](crate::ErrorClass::Unavailable). Such an error begins with the handler id.
    pub is_unavailable: bool,
    /// The last error of the group's newest row.
    pub error: String,
}

impl FailingRows {
    /// Whether the error names a tenant.
    pub fn has_tenant(&self) -> bool {
        last_error::has_tenant(&self.error)
    }
}

impl WaitsFor {
    /// Returns the suffix that identifies this handler and tenant in stored error messages, or `None` without a tenant.
    /// For stores.
    #[doc(hidden)]
    pub fn mark(&self) -> Option<String> {
        self.tenant.as_ref().map(|tenant| last_error::tenant_tag(&self.handler, tenant))
    }
}

impl Signals {
    /// Outages that have lasted for a minute or longer. Shorter ones are ordinary, and need no attention.
    pub fn lasting_outages(&self) -> impl Iterator<Item = &Outage> {
        self.outages.iter().filter(|outage| self.at - outage.since >= TimeDelta::minutes(1))
    }

    /// Returns a filter for the rows that wait for `handler` (its id in the database), or for one tenant of that
    /// handler.
    pub fn backlog_filter(&self, handler: &str, tenant: Option<&str>) -> ListFilter {
        let events = self.shared_with(handler).map(EventSignals::event_name).collect();
        let waits_for = WaitsFor { handler: handler.to_owned(), tenant: tenant.map(str::to_owned), events };
        ListFilter { state: StateFilter::Backlog, waits_for: Some(waits_for), ..ListFilter::default() }
    }

    /// Returns the outbox counts of the events that a handler subscribes to. For an unregistered handler, falls back to
    /// the event of its last failure.
    fn shared_with(&self, id: &str) -> impl Iterator<Item = &EventSignals> {
        let handler = self.handlers.iter().find(|handler| handler.id == id);
        let failed = if handler.is_none() {
            self.failures.iter().find(|failures| failures.handler == id)
        } else {
            None
        };
        let own =
            failed.and_then(|failed| self.in_outbox.iter().find(|event| event.event_name() == failed.event));
        handler.into_iter().flat_map(|handler| &handler.shared).chain(own)
    }

    /// Fills in [`outages`](Self::outages), the list of failing handlers and tenants. Stores call it after setting
    /// [`failures`](Self::failures). `failing` supplies what the attempt history lacks: errors of class `unavailable`,
    /// and events postponed by an open circuit breaker. `has_all` is false if `failing` was truncated.
    #[doc(hidden)]
    pub fn find_outages(&mut self, mut failing: Vec<FailingRows>, has_all: bool) {
        failing
            .sort_by_key(|rows| (last_error::is_not_called(&rows.error), rows.rows == 0, Reverse(rows.id)));
        let mut outages = BTreeMap::new();
        for failed in self.failures.iter().filter(|failed| !last_error::has_tenant(&failed.error)) {
            let outage = self.outage(&failed.handler, None, &failed.event, &failed.error, failed.since);
            outages.insert((&*failed.handler, None), outage);
        }
        for rows in &failing {
            let Some((handler, tenant, error)) = last_error::split(&rows.error, rows.is_unavailable) else {
                continue;
            };
            if self.handlers.iter().all(|known| known.id != handler) {
                continue;
            }
            let new = || self.outage(handler, tenant, &rows.event, error, rows.since);
            let outage = outages.entry((handler, tenant)).or_insert_with(new);
            outage.since = outage.since.min(rows.since);
            if tenant.is_some() {
                outage.backlog += rows.rows;
                outage.behind += rows.behind;
                outage.is_complete = has_all;
            }
        }
        let mut outages: Vec<_> = outages.into_values().filter(|outage| outage.backlog > 0).collect();
        outages.sort_by_key(|outage| (Reverse(outage.backlog + outage.behind), outage.since));
        self.outages = outages;
    }

    fn outage(
        &self,
        handler: &str,
        tenant: Option<&str>,
        event: &EventName,
        error: &str,
        since: DateTime<Utc>,
    ) -> Outage {
        let mut backlog = 0;
        let mut is_complete = true;
        let filter = if let Some(tenant) = tenant {
            // The tenant tag is enough to select the tenant's rows.
            let waits_for =
                WaitsFor { handler: handler.to_owned(), tenant: Some(tenant.to_owned()), events: Vec::new() };
            ListFilter { state: StateFilter::Backlog, waits_for: Some(waits_for), ..ListFilter::default() }
        } else {
            let own =
                self.handlers.iter().filter(|known| known.id == handler).flat_map(|known| &known.deliveries);
            for event in self.shared_with(handler).chain(own) {
                backlog += event.backlog();
                is_complete &= event.is_complete;
            }
            self.backlog_filter(handler, None)
        };
        Outage {
            handler: handler.to_owned(),
            tenant: tenant.map(str::to_owned),
            event: event.clone(),
            backlog,
            behind: 0,
            is_complete,
            error: last_error::without_copied_error(error).to_owned(),
            since,
            filter,
        }
    }
}
