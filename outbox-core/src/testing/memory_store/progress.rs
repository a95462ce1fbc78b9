//! Stores the progress of a handler, as the commit of a `Tx` does.

use super::MemoryStore;
use crate::{
    handler::{HandledRow, HandlerError},
    row::{HandlerState, Transition},
    store::delivery::Table,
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
        let HandledRow { row, others, token, handler, dispatch } = handled;
        let now = self.now();
        let table = Table::of(*row);
        let ids: Vec<_> = [row].into_iter().chain(others).map(|id| table.id(*id)).collect();
        let mut tables = self.table(table);
        let rows = ids.iter().filter_map(|id| tables.rows.get(id));
        let leased = rows.filter(|row| row.lease.as_ref().is_some_and(|lease| lease.token == *token));
        let (done, open): (Vec<_>, Vec<_>) = leased.partition(|row| row.progress.contains_key(&**handler));
        if done.len() == ids.len() {
            return Ok(false);
        }
        if open.len() < ids.len() {
            return Err(HandlerError::lease_lost("the lease was lost, so the transaction was rolled back"));
        }
        for row in tables.rows.values_mut().filter(|row| ids.contains(&row.id)) {
            if dispatch.is_some() {
                apply(row, &Transition::Dispatched, now);
            } else {
                row.progress.insert(handler.to_string(), HandlerState::Done);
            }
        }
        Ok(true)
    }
}
