//! Finds the handlers and tenants that fail, each with the events that wait for it.
//!
//! A row has no column for its tenant. The relay therefore appends a tenant tag to the row's error, and stores group
//! and select rows by that tag.

use super::{EventSignals, ListFilter, Outage, Signals, StateFilter, WaitsFor};
use crate::{
    event::EventName,
    row::{ErrorClass, MAX_ERROR_CHARS, NOT_CALLED, RowId},
};
use chrono::{DateTime, TimeDelta, Utc};
use std::{cmp::Reverse, collections::BTreeMap};

/// The start of the tag that is appended to a stored error message to name the failing tenant. The SQL of the stores
/// contains the same text.
pub(super) const TENANT_TAG_START: &str = " [tenant \"";

/// The text that relays up to release 0.1.3 append when they copy the error of another row.
const COPIED_ERROR: &str = " (not called for this event: ";

/// A group of failing rows whose errors name the same handler and tenant. The handler was called either for all of the
/// rows or for none. For stores.
#[derive(Clone, Debug)]
#[doc(hidden)]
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
    /// Whether the error class is [`ErrorClass::Unavailable`]. Such an error begins with the handler id.
    pub is_unavailable: bool,
    /// The last error of the group's newest row.
    pub error: String,
}

impl FailingRows {
    /// Whether the error names a tenant.
    pub fn has_tenant(&self) -> bool {
        self.error.contains(TENANT_TAG_START)
    }

    /// Splits the stored error into the handler, the tenant and the remaining message. Returns `None` if it names no
    /// handler.
    fn cause(&self) -> Option<(&str, Option<&str>, &str)> {
        let named = if self.is_unavailable { self.error.split_once(": ") } else { None };
        let error = named.map_or(&*self.error, |(_, error)| error);
        let Some((error, tag)) = error.split_once(TENANT_TAG_START) else {
            return Some((named?.0, None, error));
        };
        let (tenant, handler) = tag.strip_suffix(']')?.rsplit_once("\" of ")?;
        Some((handler, Some(tenant), error))
    }
}

fn tenant_tag(handler: &str, tenant: &str) -> String {
    format!("{TENANT_TAG_START}{}\" of {handler}]", tenant.replace('\0', "").trim())
}

/// Appends a tag that names the handler and tenant to an error message, truncating the message to fit. Does nothing if
/// the error isn't retryable, its class is `Paused`, or the tenant is blank.
pub(crate) fn mark_tenant(error: &mut String, class: ErrorClass, handler: &str, tenant: &str) {
    if class.is_final() || class == ErrorClass::Paused || tenant.trim().is_empty() {
        return;
    }
    let tag = tenant_tag(handler, tenant);
    // The stored error can also begin with the handler and a colon.
    let max_len = MAX_ERROR_CHARS.saturating_sub(tag.len() + handler.len() + 2);
    *error = error.replace(TENANT_TAG_START, " [tenant: \"");
    error.truncate(error.floor_char_boundary(max_len));
    error.push_str(&tag);
}

impl WaitsFor {
    /// Returns the suffix that identifies this handler and tenant in stored error messages, or `None` without a tenant.
    /// For stores.
    #[doc(hidden)]
    pub fn mark(&self) -> Option<String> {
        self.tenant.as_ref().map(|tenant| tenant_tag(&self.handler, tenant))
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
        let uncalled = format!(": {NOT_CALLED}");
        failing.sort_by_key(|rows| (rows.error.contains(&uncalled), rows.rows == 0, Reverse(rows.id)));
        let mut outages = BTreeMap::new();
        for failed in self.failures.iter().filter(|failed| !failed.error.contains(TENANT_TAG_START)) {
            let outage = self.outage(&failed.handler, None, &failed.event, &failed.error, failed.since);
            outages.insert((&*failed.handler, None), outage);
        }
        for rows in &failing {
            let Some((handler, tenant, error)) = rows.cause() else { continue };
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
            error: error.split(COPIED_ERROR).next().unwrap_or(error).to_owned(),
            since,
            filter,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{AttemptOutcome, FailedAttempt, Progress};

    #[test]
    fn the_mark_of_a_tenant_survives_any_error_and_any_name() {
        let errors =
            ["down".to_owned(), "ü".repeat(MAX_ERROR_CHARS), format!("a: b{}", tenant_tag("x.y", "other"))];
        for (mut error, tenant) in errors.into_iter().zip(["a\" of b]", "acme", "x [tenant \"y"]) {
            let class = ErrorClass::Unavailable;
            mark_tenant(&mut error, class, "hooks.call", tenant);
            let failed = FailedAttempt { handler: Some("hooks.call".to_owned()), class, error };
            let (_, error) = AttemptOutcome::new(Progress::new(), vec![failed]).last_error.unwrap();
            let since = DateTime::UNIX_EPOCH;
            let event = EventName::new("a.b", 1);
            let rows =
                FailingRows { rows: 1, behind: 0, since, id: RowId(1), event, is_unavailable: true, error };
            let (handler, found, _) = rows.cause().unwrap();
            assert_eq!((handler, found), ("hooks.call", Some(tenant)));
        }
    }
}
