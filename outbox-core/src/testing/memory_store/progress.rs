//! Stores the progress of a handler, as the commit of a `Tx` does.

use super::MemoryStore;
use crate::{
    handler::{HandledRow, HandlerError},
    row::{HandlerState, OutboxRow, Transition},
    store::delivery::{Table, split_queue_name},
    store_rules::apply,
};

impl MemoryStore {
    /// Atomically records that a handler has succeeded for all rows in `handled`, or marks the rows as dispatched if
    /// `handled.dispatch` is set. Returns `false` if an earlier commit already recorded that success.
    ///
    /// # Errors
    ///
    /// If the lease of a row was lost, or the success was already recorded for only some of the rows.
    #[doc(hidden)]
    pub fn commit_progress(&self, handled: &HandledRow) -> Result<bool, HandlerError> {
        let HandledRow { row, others, token, handler, dispatch, moved } = handled;
        let (now, table) = (self.now(), Table::of(*row));
        let ids: Vec<_> = [row].into_iter().chain(others).map(|id| table.id(*id)).collect();
        let mut tables = self.table(table);
        let mut deliveries = (!moved.is_empty()).then(|| self.table(Table::Deliveries));
        let is_moved = |row: &&mut OutboxRow| {
            moved.contains(&row.envelope.message_id)
                && split_queue_name(&row.envelope.event_type).is_some_and(|(id, _)| id == &**handler)
        };
        let moved = deliveries.iter_mut().flat_map(|tables| tables.rows.values_mut()).filter(is_moved);
        let rows = tables.rows.values_mut().filter(|row| ids.contains(&row.id)).chain(moved);
        let leased = rows.filter(|row| row.lease.as_ref().is_some_and(|lease| lease.token == *token));
        let (done, open): (Vec<_>, Vec<_>) = leased.partition(|row| row.progress.contains_key(&**handler));
        if done.len() == ids.len() {
            return Ok(false);
        }
        if open.len() < ids.len() {
            return Err(HandlerError::lease_lost("the lease was lost, so the transaction was rolled back"));
        }
        for row in open {
            if dispatch.is_some() {
                apply(row, &Transition::Dispatched, now);
            } else {
                row.progress.insert(handler.to_string(), HandlerState::Done);
            }
        }
        Ok(true)
    }
}
