//! Finds the handlers that have already had a later event of a claimed row's key.
//!
//! A handler with `Tx` or a `Step` stores its result before the marks of the earlier rows of its run are written. If those are lost,
//! the rows are claimed again. A deploy may meanwhile have subscribed the handler to their events, which it would then get after
//! the later one. So it counts as done with them, as it would be if the marks had been written.

use super::plan::Plan;
use crate::{
    relay::shared::RelayShared,
    row::{ClaimedRow, RowId},
    store::{STORE_TIMEOUT, StoreError, delivery::Table, with_time_limit},
};
use std::collections::BTreeMap;

/// Returns each row that a later one has overtaken, with the handler for which it has. Usually that needs no query.
pub(super) async fn find<'a>(
    shared: &RelayShared,
    plan: &'a Plan,
    rows: &[ClaimedRow],
) -> Result<Vec<(RowId, &'a str)>, StoreError> {
    let mut candidates = BTreeMap::<&str, BTreeMap<&str, Vec<RowId>>>::new();
    for row in rows.iter().filter(|row| row.claims > 1 && row.replay == 0) {
        let route = shared.router.routes_in(Table::Outbox).of_message(&row.envelope);
        let Some((key, route)) = row.envelope.ordering_key.as_deref().zip(route) else { continue };
        for (handler, added_until) in &plan.added[route] {
            if row.envelope.occurred_at <= *added_until && !row.progress.contains_key(handler) {
                candidates.entry(handler).or_default().entry(key).or_default().push(row.id);
            }
        }
    }
    let mut overtaken = Vec::new();
    for (handler, mut keys) in candidates {
        while !keys.is_empty() {
            let firsts: Vec<_> = keys.iter().map(|(key, ids)| ((*key).to_owned(), ids[0])).collect();
            let later = with_time_limit(STORE_TIMEOUT, shared.store.next_handled(handler, &firsts)).await?;
            keys.retain(|_, ids| {
                let Some(later) = later.get(&ids[0]) else { return false };
                overtaken.extend(ids.extract_if(.., |id| *id < *later).map(|id| (id, handler)));
                !ids.is_empty()
            });
        }
    }
    Ok(overtaken)
}
