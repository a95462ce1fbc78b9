//! Lists and details of rows.

use super::{MemoryStore, Tables};
use crate::{
    operate::{ListPage, ListRequest, OperateError, RowDetails},
    raise::{Envelope, ReceiverIds},
    row::{OutboxRow, RowId},
    store::delivery::Table,
    store_rules::{HistoryEntry, fits, is_replayed, is_unresolved, listed},
};

impl MemoryStore {
    pub(super) fn page(&self, table: Table, request: &ListRequest<'_>) -> ListPage {
        let now = request.as_of.unwrap_or_else(|| self.now());
        let tables = self.table(table);
        let is_after = |id: RowId| match request.after {
            Some(after) if request.newest_first => id < after,
            Some(after) => id > after,
            None => true,
        };
        let mut found: Vec<_> = tables.rows.values().filter(|row| is_after(row.id)).collect();
        if request.newest_first {
            found.reverse();
        }
        // This store has no indexes.
        let max_read = request.max_read.map_or(usize::MAX, |rows| rows as usize);
        let last_read = found.get(max_read.saturating_sub(1)).map(|row| row.id);
        found.truncate(max_read);
        found.retain(|row| fits(row, tables.is_replayed(row), request.filter, now));
        let limit = request.bounded_limit() as usize;
        let is_full = limit > 0 && found.len() >= limit;
        found.truncate(limit);
        let contents = request.contents || request.headers;
        let mut rows: Vec<_> =
            found.into_iter().map(|row| listed(row, &tables.copies(row), contents)).collect();
        if !request.contents {
            rows.iter_mut().flat_map(|row| &mut row.contents).for_each(|contents| contents.payload.clear());
        }
        let next = if is_full { rows.last().map(|row| row.id) } else { last_read };
        ListPage { next, rows, unreadable: Vec::new() }
    }

    pub(super) fn shown(&self, table: Table, id: RowId, contents: bool) -> Result<RowDetails, OperateError> {
        let tables = self.table(table);
        let row = tables.rows.get(&id).ok_or(OperateError::NotFound(id))?;
        let entries = tables.history.iter().filter(|entry| entry.id == id);
        Ok(RowDetails::new(
            listed(row, &tables.copies(row), contents),
            entries.map(HistoryEntry::listed).collect(),
            tables.of_message(&row.envelope).map(|row| row.id).collect(),
        )
        .with_receivers(ReceiverIds::of(&row.envelope.headers)))
    }
}

impl Tables {
    /// The rows of a message: the original one, then its replays.
    pub(super) fn of_message(&self, message: &Envelope) -> impl DoubleEndedIterator<Item = &OutboxRow> {
        // The deliveries of a message to different handlers have different names.
        let is_same = |row: &&OutboxRow| {
            row.envelope.message_id == message.message_id && row.envelope.event_type == message.event_type
        };
        self.rows.values().filter(is_same)
    }

    /// Returns all rows of the same message as `row`: the original, then its replays.
    pub(super) fn copies(&self, row: &OutboxRow) -> Vec<&OutboxRow> {
        self.of_message(&row.envelope).collect()
    }

    pub(super) fn is_replayed(&self, row: &OutboxRow) -> bool {
        is_unresolved(row) && is_replayed(row, &self.copies(row))
    }
}
