//! Puts the dead letters of one command into the order of their events.
//!
//! Relays start the replays of one transaction before the next has stored its own, so older events have to be stored first. That is
//! the order of the ids, except that a replay which has failed is a newer row than its event was.

use super::{
    ListedRow, OutboxOperator,
    matches::{list_order, rows_by_id},
};
use crate::{row::RowId, store::StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// The failed replays among the dead letters that a command replays.
#[derive(Clone, Debug, Default)]
pub struct ReplayOrder {
    /// The first row of each failed replay's message.
    first_rows: BTreeMap<RowId, RowId>,
    /// The failed replays that are in no batch yet, sorted by their first rows.
    waiting: BTreeSet<((bool, u64), RowId)>,
}

impl ReplayOrder {
    /// Notes the failed replays among these rows. It reads further rows only for an event that was replayed several times.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn add(&mut self, store: &dyn OutboxOperator, rows: &[ListedRow]) -> Result<(), StoreError> {
        let ordered = rows.iter().filter(|row| row.ordering_key.is_some());
        let mut steps: Vec<_> = ordered.map(|row| (row.id, row.replay, row.replay_of)).collect();
        while !steps.is_empty() {
            let mut unread = BTreeMap::new();
            for (id, replay, previous) in steps {
                match previous {
                    Some(previous) if replay > 1 => drop(unread.insert(previous, id)),
                    Some(first) => {
                        self.first_rows.insert(id, first);
                        self.waiting.insert((list_order(first), id));
                    }
                    None => {}
                }
            }
            let earlier = rows_by_id(store, &Vec::from_iter(unread.keys().copied())).await?;
            steps = earlier.iter().map(|row| (unread[&row.id], row.replay, row.replay_of)).collect();
        }
        Ok(())
    }

    /// Sorts the next batch of a command, oldest event first. It adds the failed replays of events that precede the batch's newest
    /// event, and removes the failed replays that an earlier batch contained.
    pub fn arrange(&mut self, mut ids: Vec<RowId>) -> Vec<RowId> {
        let place = |id: &RowId| list_order(*self.first_rows.get(id).unwrap_or(id));
        let newest = ids.iter().map(place).max().unwrap_or_default();
        ids.retain(|id| !self.first_rows.contains_key(id));
        ids.extend(self.waiting.extract_if(..=(newest, RowId(i64::MAX)), |_| true).map(|(_, id)| id));
        ids.sort_by_key(place);
        ids
    }
}
