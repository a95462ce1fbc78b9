//! Presents the outbox and the deliveries to operators as one set of rows. For stores.

use super::{BlockedKey, Effect, ListPage, ListRequest, ListedRow, OperateError, RowDetails};
use crate::{
    event::EventName,
    row::{RowId, Status},
    store::{
        StoreError,
        delivery::{Table, event_type_of, key_of, split_queue_name},
    },
};

impl Table {
    /// Converts a stored row into the form that operators see. A row of a per-handler queue gets negative ids, and the
    /// handler id moves from its event name to `row.handler`. Its ordering key loses the handler's prefix.
    pub fn listed(self, row: &mut ListedRow) {
        if self != Self::Deliveries {
            return;
        }
        let Some((handler, name)) = split_queue_name(&row.event_type) else {
            return;
        };
        row.handler = Some(handler.to_owned());
        row.event_type = name.to_owned();
        row.ordering_key = row.ordering_key.as_deref().map(|key| key_of(key).to_owned());
        let replays = row.replay_of.iter_mut().chain(&mut row.replayed_as);
        replays.chain([&mut row.id]).for_each(|id| *id = self.id(*id));
    }

    /// Converts a stored row and its history into the form that operators see. A row of a per-handler queue gets
    /// negative ids, and keeps only the recorded call of its own handler. The result of a step is shown only with the payload.
    pub fn shown(self, details: RowDetails) -> RowDetails {
        let RowDetails { mut row, attempts, replay_chain, effects, receivers } = details;
        self.listed(&mut row);
        let effects = shown_effects(&row, effects);
        RowDetails::new(row, attempts, replay_chain.into_iter().map(|id| self.id(id)).collect())
            .with_effects(effects)
            .with_receivers(receivers)
    }

    /// Converts a blocked ordering key into the form that operators see. For a per-handler queue, row ids become
    /// negative, and the handler's prefixes are removed from the key and the event name.
    pub fn blocked(self, blocked: BlockedKey) -> BlockedKey {
        if self == Self::Outbox {
            return blocked;
        }
        BlockedKey {
            key: key_of(&blocked.key).to_owned(),
            head: self.id(blocked.head),
            newest: self.id(blocked.newest),
            event: EventName::stored(event_type_of(&blocked.event.name).to_owned(), blocked.event.version),
            ..blocked
        }
    }

    /// Replaces the row id in `error` with the id that operators see, which is negative for a per-handler queue.
    pub fn refused(self, error: OperateError) -> OperateError {
        match error {
            OperateError::NotFound(id) => OperateError::NotFound(self.id(id)),
            OperateError::State { id, status, problem } => {
                OperateError::State { id: self.id(id), status, problem }
            }
            other => other,
        }
    }
}

/// Converts the recorded calls of a row's message into the form that operators see. A delivery keeps only the call of its own
/// handler, and the result of a step is shown only with the payload.
pub fn shown_effects(row: &ListedRow, mut effects: Vec<Effect>) -> Vec<Effect> {
    effects.retain(|effect| row.handler.as_ref().is_none_or(|own| *own == effect.handler));
    for effect in effects
        .iter_mut()
        .filter(|effect| effect.is_step() && !effect.lacks_value() && row.contents.is_none())
    {
        effect.receipt.iter_mut().for_each(String::clear);
    }
    effects
}

/// Returns the error for `process_again` on a row of a per-handler queue. Only outbox rows support that action.
pub fn only_for_events(id: RowId, status: Status) -> OperateError {
    let problem = "and a delivery to one handler; replay it, or process its event again for all handlers";
    OperateError::State { id, status, problem }
}

/// Lists one page across both tables: the outbox and then the deliveries, or the reverse with `newest_first`. The
/// callback `page` lists one table, with row ids as they are stored.
///
/// # Errors
///
/// The error that `page` returns.
pub async fn list_both<'a, F>(
    request: &ListRequest<'a>,
    page: impl Fn(Table, ListRequest<'a>) -> F,
) -> Result<ListPage, StoreError>
where
    F: Future<Output = Result<ListPage, StoreError>>,
{
    let mut all = ListPage::default();
    for (table, after) in tables_of(request) {
        let found = u32::try_from(all.rows.len() + all.unreadable.len()).unwrap_or(u32::MAX);
        let limit = request.bounded_limit().saturating_sub(found);
        let mut part = page(table, ListRequest { after, limit, ..*request }).await?;
        append(&mut all, table, &mut part);
        all.next = part.next.map(|next| table.id(next));
        if all.next.is_some() {
            break;
        }
    }
    Ok(all)
}

/// Finds candidates across both tables. The callback `find` searches one table, with row ids as they are stored.
///
/// # Errors
///
/// The error that `find` returns.
pub async fn candidates_of_both<'a, F>(
    request: &ListRequest<'a>,
    find: impl Fn(Table, ListRequest<'a>) -> F,
) -> Result<Vec<RowId>, StoreError>
where
    F: Future<Output = Result<Vec<RowId>, StoreError>>,
{
    let mut all = Vec::new();
    for (table, after) in tables_of(request) {
        let limit = request.limit.saturating_sub(u32::try_from(all.len()).unwrap_or(u32::MAX));
        if limit > 0 {
            let ids = find(table, ListRequest { after, limit, ..*request }).await?;
            all.extend(ids.into_iter().map(|id| table.id(id)));
        }
    }
    Ok(all)
}

/// Lists given rows of both tables. The callback `list` reads those of one table, with row ids as they are stored.
///
/// # Errors
///
/// The error that `list` returns.
pub async fn list_among_both<F>(
    request: &ListRequest<'_>,
    ids: &[RowId],
    list: impl Fn(Table, Vec<RowId>) -> F,
) -> Result<ListPage, StoreError>
where
    F: Future<Output = Result<ListPage, StoreError>>,
{
    let mut all = ListPage::default();
    for (table, _) in tables_of(request) {
        let own: Vec<_> = ids.iter().filter(|id| Table::of(**id) == table).map(|id| table.id(*id)).collect();
        if !own.is_empty() {
            let mut part = list(table, own).await?;
            append(&mut all, table, &mut part);
        }
    }
    Ok(all)
}

/// Returns the tables that a request reads, in its order, each with the stored id after which it continues.
fn tables_of(request: &ListRequest<'_>) -> Vec<(Table, Option<RowId>)> {
    let mut tables = Table::ALL.to_vec();
    if request.newest_first {
        tables.reverse();
    }
    let has_shared_rows = request.filter.handler.is_none() || !request.filter.handler_events.is_empty();
    tables.retain(|table| *table == Table::Deliveries || has_shared_rows);
    tables.retain(|table| *table == Table::Outbox || !request.filter.without_deliveries);
    let first = request.after.and_then(|after| tables.iter().position(|table| *table == Table::of(after)));
    let after =
        |table: Table| request.after.filter(|after| Table::of(*after) == table).map(|id| table.id(id));
    tables.into_iter().skip(first.unwrap_or(0)).map(|table| (table, after(table))).collect()
}

/// Moves the rows of one table to `all`, in the form that operators see.
fn append(all: &mut ListPage, table: Table, part: &mut ListPage) {
    part.rows.iter_mut().for_each(|row| table.listed(row));
    part.unreadable.iter_mut().for_each(|row| row.id = table.id(row.id));
    all.rows.append(&mut part.rows);
    all.unreadable.append(&mut part.unreadable);
}
