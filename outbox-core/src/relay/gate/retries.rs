//! Schedules *early retries*, which make all postponed rows of a handler due before their delays have elapsed.
//!
//! Rows are made due when a probe succeeds, and after a new relay's first success, because the handler may have been down before.
//! That also wakes the rows of tenants that are still down, so it happens at most twice a minute while there are any.
//!
//! A relay that hasn't seen the end of an outage can postpone these rows again. So the success of a row that has waited triggers
//! another early retry: at most once a minute, or every ten minutes while a tenant is down.

use crate::{
    clock::circuit_time,
    tuning::{COSTLY_RETRY_INTERVAL, MAX_DESTINATION_BACKOFF, MAX_POSTPONEMENT},
};
use std::time::Duration;
use tokio::time::Instant;

/// A request to make the waiting rows of a handler due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::relay) struct EarlyRetry {
    /// When the handler's outage began. Rows that failed earlier have another cause. `None` if this process has seen no
    /// earlier success.
    pub(in crate::relay) failing_since: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct EarlyRetries {
    requested: Option<EarlyRetry>,
    last_retry_at: Option<Instant>,
    /// Whether a postponed row has succeeded since the handler's rows were last made due ahead of schedule. This
    /// suggests that other rows could succeed too, including rows that another relay postponed.
    pub(super) has_hint: bool,
    hint_applied_at: Option<Instant>,
    /// The number of postponed rows that have failed again, with the circuit closed, since the handler's rows were last
    /// made due ahead of schedule.
    pub(super) wasted_retries: u32,
}

impl EarlyRetries {
    pub(super) fn request(&mut self, failing_since: Option<Instant>) {
        self.requested = self.requested.into_iter().chain([EarlyRetry { failing_since }]).min();
    }

    /// Requests that the handler's postponed rows become due now, because an operator has ended a pause. The request
    /// bypasses [`COSTLY_RETRY_INTERVAL`].
    pub(super) fn resume(&mut self) {
        self.last_retry_at = None;
        self.request(Some(circuit_time()));
    }

    /// Requests that all postponed rows of the handler become due, if one such row has succeeded. This happens at most
    /// once a minute, or every ten minutes while a tenant is down. A success within that time is remembered, because no
    /// other row may be due soon.
    pub(super) fn apply_hint(&mut self, is_any_tenant_down: impl FnOnce() -> bool) {
        let elapsed = self.hint_applied_at.map_or(Duration::MAX, |at| circuit_time() - at);
        if self.has_hint
            && (elapsed >= MAX_POSTPONEMENT || (elapsed >= MAX_DESTINATION_BACKOFF && !is_any_tenant_down()))
        {
            self.hint_applied_at = Some(circuit_time());
            self.request(Some(circuit_time()));
        }
    }

    /// Whether a requested early retry should run now. The store can only retry all rows of a handler together. If many
    /// of them would be postponed again (`is_costly`), retries are limited to one per [`COSTLY_RETRY_INTERVAL`].
    pub(super) fn is_due(&self, is_costly: impl FnOnce() -> bool) -> bool {
        let has_cooled_down =
            self.last_retry_at.is_none_or(|at| circuit_time() - at >= COSTLY_RETRY_INTERVAL);
        self.requested.is_some() && (has_cooled_down || !is_costly())
    }

    pub(super) fn take(&mut self) -> Option<EarlyRetry> {
        self.last_retry_at = Some(circuit_time());
        self.wasted_retries = 0;
        self.has_hint = false;
        self.requested.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follows_hint(retries: &mut EarlyRetries) -> bool {
        retries.apply_hint(|| false);
        retries.is_due(|| false) && retries.take().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_hint_that_comes_too_early_is_followed_later_and_once() {
        let mut retries = EarlyRetries { has_hint: true, ..EarlyRetries::default() };
        assert!(follows_hint(&mut retries));
        retries.has_hint = true;
        assert!(!follows_hint(&mut retries));
        tokio::time::advance(MAX_DESTINATION_BACKOFF).await;
        assert!(follows_hint(&mut retries));
        tokio::time::advance(MAX_POSTPONEMENT).await;
        assert!(!follows_hint(&mut retries));
    }
}
