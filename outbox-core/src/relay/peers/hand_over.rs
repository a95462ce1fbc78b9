//! Chooses the handlers of claimed rows that get deliveries instead of calls.
//!
//! A *delivery* is a copy of an event that waits for one handler, in a second table. A *hand-over* writes it, and counts
//! as that handler's success for the event's own row. It has these steps:
//!
//! 1. `plan` lists the handlers that are handed events: independent handlers, and handlers that this relay lacks.
//! 2. After a claim, [`HandOvers::read`] finds the handlers that are *behind*: they still have an open delivery with the
//!    ordering key of a claimed row. A call would overtake that delivery, so they get another one. So does a handler whose catch-up
//!    may still queue older events of the key.
//! 3. [`HandOvers::take`] chooses the handlers of each row. The row's task calls only the others. A chosen handler that is independent,
//!    healthy and not behind gets a `direct` call.
//! 4. When the row ends, `in_flight` wraps its next state in `Transition::HandOver`, without the handlers whose direct call has
//!    succeeded.
//! 5. The store inserts the deliveries in the transaction that marks the row, so a crash leaves both or neither.
//! 6. A relay that has the handler claims, calls and marks the delivery like any other row.
//!
//! A handler can get deliveries only while it has a *queue*, which is a control row that makes relays search the second table for it.
//!
//! Nothing waits for a handler that is behind. That would need an order across both tables, and let its dead letter
//! block the others.

use super::{overtaken, plan::Plan};
use crate::{
    relay::shared::RelayShared,
    router::Router,
    row::{ClaimedRow, HandlerState, RowId},
    store::{
        STORE_TIMEOUT,
        delivery::{Table, queue_key},
        with_time_limit,
    },
};
use std::collections::BTreeSet;

/// Decides, for the rows of one claim, which handlers get a delivery instead of a call.
pub(in crate::relay) struct HandOvers<'a> {
    plan: &'a Plan,
    router: &'a Router,
    /// The [`queue_key`] of each handler and ordering key that has an open delivery, or will have one when the earlier
    /// rows of this claim are marked.
    open_keys: BTreeSet<String>,
    /// The rows that a handler doesn't get, because it has had a later one of their key.
    overtaken: Vec<(RowId, &'a str)>,
    /// The handlers that are called directly unless they are behind, in ascending order.
    direct: Vec<usize>,
}

/// The handlers that a row is handed over to.
#[derive(Default)]
pub(in crate::relay) struct Chosen {
    pub(in crate::relay) ids: Vec<String>,
    /// The handlers among them that are called directly first, as indexes into the router.
    pub(in crate::relay) direct: Vec<usize>,
}

impl<'a> HandOvers<'a> {
    /// Queries which handlers are behind for these rows. Earlier rows were marked before the claim, so their deliveries
    /// are visible. The claim's report has already returned the `open_keys` of the handlers in `reported`.
    /// Returns `None` if the store fails.
    pub(in crate::relay) async fn read(
        shared: &'a RelayShared,
        plan: &'a Plan,
        table: Table,
        rows: &[ClaimedRow],
        direct: Vec<usize>,
        (reported, open_keys): (&[String], BTreeSet<String>),
    ) -> Option<Self> {
        let mut hand_overs = Self { plan, router: &shared.router, open_keys, overtaken: Vec::new(), direct };
        if table == Table::Deliveries {
            return Some(hand_overs);
        }
        match Box::pin(overtaken::find(shared, plan, rows)).await {
            Ok(overtaken) => hand_overs.overtaken = overtaken,
            Err(error) => return shared.record("claim", Err(error)),
        }
        let keys = hand_overs.keys_to_check(rows, reported);
        if !keys.is_empty() {
            let open = with_time_limit(STORE_TIMEOUT, shared.store.open_queue_keys(&keys)).await;
            // Recorded as a claim, so that the next successful claim restores the relay's health.
            hand_overs.open_keys.extend(shared.record("claim", open)?);
        }
        Some(hand_overs)
    }

    /// Whether this relay leaves the row's event type to other relays, which have handlers that it lacks.
    pub(in crate::relay) fn is_deferred(&self, row: &ClaimedRow) -> bool {
        !self.plan.deferred.is_empty() && self.plan.deferred.contains_key(&row.envelope.event_name())
    }

    /// Returns the queue keys for which a call with these rows could overtake a delivery.
    fn keys_to_check(&self, rows: &[ClaimedRow], reported: &[String]) -> BTreeSet<String> {
        let mut keys = BTreeSet::new();
        if self.plan.queues.is_empty() {
            return keys;
        }
        for row in rows {
            let Some(key) = &row.envelope.ordering_key else { continue };
            let Some(route) = self.router.routes_in(Table::Outbox).of_message(&row.envelope) else {
                continue;
            };
            let is_called = |id: &&str| !self.plan.hand_over[route].iter().any(|handed| handed == id);
            let direct = self.direct_readers(route).map(|(_, id)| id);
            let called = self.with_queues(route).filter(is_called).chain(direct);
            keys.extend(
                called.filter(|id| !reported.iter().any(|known| known == id)).map(|id| queue_key(id, key)),
            );
        }
        keys
    }

    /// Returns this relay's handlers of an event that have a queue, and so can be behind.
    fn with_queues(&self, route: usize) -> impl Iterator<Item = &str> {
        self.router.readers(&self.router.routes()[route]).filter(|id| self.plan.queues.contains(*id))
    }

    /// Returns the index and the id of each handler of an event that can be called directly.
    fn direct_readers(&self, route: usize) -> impl Iterator<Item = (usize, &str)> {
        let readers = self.router.routes_in(Table::Outbox).readers(route).iter();
        let direct = readers.filter(|handler| self.direct.binary_search(handler).is_ok());
        direct.map(|handler| (*handler, &*self.router.entry(*handler).id))
    }

    /// Returns the handlers that get a delivery of this row, and records them in `row` as done, so that they aren't
    /// called. Rows must be passed in order.
    pub(in crate::relay) fn take(&mut self, route: usize, row: &mut ClaimedRow) -> Chosen {
        let overtaken = self.overtaken.iter().filter(|(id, _)| *id == row.id);
        row.progress.extend(overtaken.map(|(_, handler)| ((*handler).to_owned(), HandlerState::Done)));
        if self.plan.queues.is_empty() {
            return Chosen::default();
        }

        // Begin with the handlers that always get deliveries, and those that are behind.
        let key = row.envelope.ordering_key.as_deref();
        let is_behind = |id: &&str| {
            key.is_some_and(|key| !self.open_keys.is_empty() && self.open_keys.contains(&queue_key(id, key)))
                || self.plan.is_held(id, &row.envelope)
        };
        let always = self.plan.hand_over[route].iter().map(String::as_str);
        let mut handlers: BTreeSet<_> = self.with_queues(route).filter(is_behind).chain(always).collect();

        // Keep the handlers that are still owed the row. After `publish-again`, these are only the publications with the
        // state `Again`.
        let only_again = row.progress.values().any(|state| *state == HandlerState::Again);
        handlers
            .retain(|id| row.progress.get(*id).map_or(!only_again, |state| *state == HandlerState::Again));
        let handlers: Vec<_> = handlers.into_iter().map(str::to_owned).collect();

        // A row that is published again is owed only to that publication, so the other handlers count as done too.
        let mut done = handlers.clone();
        if only_again && !handlers.is_empty() {
            done.extend(self.router.readers(&self.router.routes()[route]).map(str::to_owned));
        }

        // A row that has failed or was in a crash gets no direct calls, so that each handler is judged alone.
        let is_new = (row.attempts, row.crashes, row.replay) == (1, 0, 0) && !only_again;
        let is_direct =
            |(_, id): &(usize, &str)| is_new && handlers.iter().any(|chosen| chosen == id) && !is_behind(id);
        let (direct, direct_ids): (Vec<_>, Vec<_>) = self.direct_readers(route).filter(is_direct).unzip();

        // The other chosen handlers are behind for the later rows of this key.
        let behind = handlers.iter().filter(|id| !direct_ids.contains(&id.as_str()));
        let keys: Vec<_> = behind.filter_map(|id| Some(queue_key(id, key?))).collect();
        self.open_keys.extend(keys);
        row.progress.extend(done.into_iter().map(|id| (id, HandlerState::Done)));
        Chosen { ids: handlers, direct }
    }
}
