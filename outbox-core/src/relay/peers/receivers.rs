//! Keeps the events of a backfill from the handlers that it doesn't name.
//!
//! The other handlers count as done, so they get neither a call nor a delivery. If the row fails, that is stored with its progress,
//! and lists of dead letters don't attribute the row to them.

use super::{Peers, Plan};
use crate::{
    raise::ReceiverIds,
    row::{ClaimedRow, ErrorClass, Failure, HandlerReport, HandlerState},
    store::delivery::Table,
};

impl Peers {
    /// Records the handlers that aren't receivers of this row as done. Removes the header from the claimed copy, so that handlers,
    /// their events and published messages don't inherit it.
    ///
    /// Returns the row's result if no receiver has ever subscribed to its event, because the event would otherwise be lost unnoticed.
    pub(in crate::relay) fn apply_receivers(
        &self,
        plan: Option<&Plan>,
        table: Table,
        route: Option<usize>,
        row: &mut ClaimedRow,
    ) -> Option<HandlerReport> {
        // Without either, the row isn't started.
        let (plan, route) = plan.zip(route)?;
        let named = ReceiverIds::of(&row.envelope.headers)?;
        row.envelope.headers.remove(ReceiverIds::HEADER);
        let control = self.cache.lock().control.clone();
        let router = &self.shared.router;
        // The registry lacks the new id of a renamed handler if the relay is unnamed, as in a test.
        let stored_id = |id| {
            let renamed = router.subscribers().find(|own| own.name == Some(id));
            renamed.map_or_else(|| control.registry.stored_id(id), |own| own.id)
        };
        let receivers: ReceiverIds = named.iter().map(stored_id).collect();

        let own = router.routes_in(table).readers(route).iter().map(|handler| &*router.entry(*handler).id);
        let handed_over = if table == Table::Outbox { &plan.hand_over[route][..] } else { &[] };
        let (included, excluded): (Vec<_>, Vec<_>) =
            own.chain(handed_over.iter().map(String::as_str)).partition(|id| receivers.contains(id));
        for id in excluded {
            row.progress.entry(id.to_owned()).or_insert(HandlerState::Done);
        }

        let event = &*row.envelope.event_type;
        let mut registered = receivers.iter().flat_map(|id| control.registered(id));
        if !included.is_empty() || registered.any(|handler| handler.events.contains_key(event)) {
            return None;
        }
        let error = format!("its backfill names {named}, but no such handler or publication reads {event}");
        Some(HandlerReport { handler: None, result: Err(Failure::new(ErrorClass::Unroutable, &error)) })
    }
}
