//! The size of one claim, and the request that it becomes.

use crate::{event::EventName, relay::shared::RelayShared, row::LeaseToken, store::ClaimRequest};

/// The event types, lease token and size limits of one claim.
#[derive(Clone, Copy)]
pub(super) struct ClaimSize<'a> {
    pub(super) routes: &'a [EventName],
    pub(super) token: LeaseToken,
    pub(super) rows: usize,
    pub(super) rows_per_event: usize,
    pub(super) payload_bytes: u64,
    /// Whether the claim's size is fixed by a rate limit or by the free concurrency slots. Such a claim doesn't move
    /// the cursor at which the next scan begins.
    pub(super) is_exact: bool,
    pub(super) wants_report: bool,
}

impl<'a> ClaimSize<'a> {
    pub(super) fn exactly(routes: &'a [EventName], rows: usize, payload_bytes: u64) -> Self {
        Self {
            routes,
            token: LeaseToken::new(),
            rows,
            rows_per_event: rows,
            payload_bytes,
            is_exact: true,
            wants_report: false,
        }
    }

    pub(super) fn may_grow(&self) -> bool {
        !self.is_exact && self.rows > 1
    }

    /// The most rows that the claim can return for one event type.
    pub(super) fn event_limit(&self) -> usize {
        self.rows.min(self.rows_per_event)
    }

    pub(super) fn request<'b>(&self, shared: &'b RelayShared) -> ClaimRequest<'b>
    where
        'a: 'b,
    {
        let limit = |rows| u32::try_from(rows).unwrap_or(u32::MAX);
        ClaimRequest {
            claimed_by: &shared.name,
            token: self.token,
            lease: shared.config.lease,
            limit: limit(self.rows),
            event_limit: limit(self.rows_per_event),
            max_bytes: self.payload_bytes,
            max_crashes: shared.config.max_crashes,
            routes: self.routes,
            proceed: shared.router.proceed(),
            since: None,
            report_on: None,
        }
    }
}
