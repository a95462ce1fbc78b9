//! Takes the permits of rate-limited handlers from the store, through which all relays share a rate.
//!
//! A permit is taken just before its call. If the claim took it, rows that wait for a slot would later start together.

use super::shared::RelayShared;
use crate::store::{PermitRequest, Permits, STORE_TIMEOUT, StoreError, with_time_limit};

pub(super) const TAKE_PERMITS: &str = "take permits";

/// Takes up to `wanted` permits of a handler's rate limit from the store. With 0, it only reads how many are available.
pub(super) async fn request_permits(
    shared: &RelayShared,
    handler: usize,
    wanted: u32,
) -> Result<Permits, StoreError> {
    let entry = shared.router.entry(handler);
    let Some(rate) = entry.rate else { return Ok(Permits::default()) };
    let request = PermitRequest { handler: &entry.id, rate, wanted };
    with_time_limit(STORE_TIMEOUT, shared.store.take_permits(&request)).await
}

/// Checks that the store supports rate limits, if any handler has one.
pub(super) async fn check_rates(shared: &RelayShared) -> Result<(), StoreError> {
    let Some(handler) = shared.router.entries().iter().position(|entry| entry.rate.is_some()) else {
        return Ok(());
    };
    request_permits(shared, handler, 0).await.map(drop)
}

/// Takes a rate permit for a call that starts now. Returns false if none is available.
pub(super) async fn take_permit(shared: &RelayShared, handler: usize) -> bool {
    let take = |wanted| async move {
        shared
            .record(TAKE_PERMITS, request_permits(shared, handler, wanted).await)
            .map_or(0, |permits| permits.taken)
    };
    shared.gates.get(handler).permits.take(take).await
}
