//! Chooses the handlers of claimed rows that get deliveries instead of calls.

use super::plan::Plan;
use crate::{
    router::Router,
    row::{ClaimedRow, HandlerState},
    store::delivery::queue_key,
};
use std::collections::BTreeSet;

/// The hand-overs of one claim.
pub(super) struct HandOvers<'a> {
    pub(super) plan: &'a Plan,
    pub(super) router: &'a Router,
    /// The keys of deliveries that are open, or will be when the earlier rows of this claim are marked. A handler gets the
    /// later events of such a key behind them.
    pub(super) behind: BTreeSet<String>,
}

impl HandOvers<'_> {
    /// The keys of deliveries that these rows would overtake if their handlers were called.
    pub(super) fn keys_to_check(&self, rows: &[ClaimedRow]) -> BTreeSet<String> {
        let mut keys = BTreeSet::new();
        for row in rows.iter().filter(|_| !self.plan.queues.is_empty()) {
            let (Some(key), Some(route)) = (&row.envelope.ordering_key, self.router.route_of(&row.envelope))
            else {
                continue;
            };
            let is_called = |id: &&str| !self.plan.hand_over[route].iter().any(|handed| handed == id);
            keys.extend(self.with_queues(route).filter(is_called).map(|id| queue_key(id, key)));
        }
        keys
    }

    fn with_queues(&self, route: usize) -> impl Iterator<Item = &str> {
        self.router.readers(&self.router.routes()[route]).filter(|id| self.plan.queues.contains(*id))
    }

    /// Returns the handlers that a row is handed over to, and marks them as done in it, so that they aren't called. Rows come in
    /// their order.
    pub(super) fn take(&mut self, route: usize, row: &mut ClaimedRow) -> Vec<String> {
        if self.plan.queues.is_empty() {
            return Vec::new();
        }
        let key = row.envelope.ordering_key.as_deref();
        let is_behind = |id: &&str| key.is_some_and(|key| self.behind.contains(&queue_key(id, key)));
        let always = self.plan.hand_over[route].iter().map(String::as_str);
        let mut handlers: BTreeSet<_> = self.with_queues(route).filter(is_behind).chain(always).collect();
        let only_again = row.progress.values().any(|state| *state == HandlerState::Again);
        handlers
            .retain(|id| row.progress.get(*id).map_or(!only_again, |state| *state == HandlerState::Again));
        let handlers: Vec<_> = handlers.into_iter().map(str::to_owned).collect();
        let mut done = handlers.clone();
        if only_again && !handlers.is_empty() {
            done.extend(self.router.readers(&self.router.routes()[route]).map(str::to_owned));
        }
        self.behind.extend(key.iter().flat_map(|key| handlers.iter().map(|id| queue_key(id, key))));
        row.progress.extend(done.into_iter().map(|id| (id, HandlerState::Done)));
        handlers
    }
}
