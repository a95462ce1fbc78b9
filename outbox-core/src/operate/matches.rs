//! Reads all rows that match a filter, in linear time and bounded memory.
//!
//! No index has dead letters or unfinished rows in the order of their ids, so each page of a list sorts them all. This cursor
//! sorts them once for a large window of ids, and then looks the rows up in batches.

use super::{ListFilter, ListPage, ListRequest, ListedRow, OutboxOperator, Repair, search::keep_matching};
use crate::{
    row::{ErrorClass, RowId, UnreadableRow},
    store::StoreError,
};
use chrono::{DateTime, Utc};
use std::collections::VecDeque;

/// The most ids that a cursor holds.
const MAX_WINDOW_IDS: u32 = 100_000;

/// A cursor over all rows that match a filter: first the outbox and then the deliveries, each oldest first.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{
///     ErrorClass, OutboxOperator,
///     operate::{ListFilter, Matches, OperateError, Repair, Repeat, StateFilter},
/// };
///
/// async fn replay_timeouts(store: &impl OutboxOperator) -> Result<(), OperateError> {
///     let mut filter = ListFilter::default();
///     filter.state = StateFilter::Replayable;
///     filter.class = Some(ErrorClass::Timeout);
///     filter.not_class = Some(ErrorClass::Uncertain);      // for any handler of a row
///     filter.dead_before = Some(store.clock().await?);     // leaves out replays that fail again
///
///     let replay = Repair::Replay { repeat: Repeat::UncertainCalls, by: "ann", reason: None };
///     let mut matches = Matches::new(&filter);
///     while let Some(batch) = matches.next(store).await? {
///         for report in store.repair(replay, &batch.ids()).await? {
///             report.result?;
///         }
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Matches {
    filter: ListFilter,
    as_of: Option<DateTime<Utc>>,
    /// The last id that has been looked up.
    position: Option<RowId>,
    /// The ids that follow `position`.
    window: VecDeque<RowId>,
    /// The number of ids that the next query requests; `None` after the last window.
    next_window: Option<u32>,
}

/// Some of the rows that [`Matches`] reads.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MatchedRows {
    /// The matching rows. The list can be empty although more rows follow.
    pub rows: Vec<ListedRow>,
    /// Rows that may match, and have a column that can't be read.
    pub unreadable: Vec<UnreadableRow>,
    /// The rows that [`ListFilter::not_class`] has left out because a handler is uncertain, although they store another class.
    pub uncertain: Vec<ListedRow>,
}

impl MatchedRows {
    /// Returns the ids of [`rows`](Self::rows).
    pub fn ids(&self) -> Vec<RowId> {
        self.rows.iter().map(|row| row.id).collect()
    }
}

impl Matches {
    /// Creates a cursor that begins at the oldest row.
    pub fn new(filter: &ListFilter) -> Self {
        let next_window = Some(MAX_WINDOW_IDS);
        Self { filter: filter.clone(), as_of: None, position: None, window: VecDeque::new(), next_window }
    }

    /// Begins after this row instead.
    #[must_use]
    pub fn after(self, row: Option<RowId>) -> Self {
        Self { position: row, ..self }
    }

    /// Makes the first query cheaper, if you will stop after about this many rows. The cursor can still go on.
    #[must_use]
    pub fn expecting(self, rows: u32) -> Self {
        Self { next_window: Some(rows.saturating_add(1).min(MAX_WINDOW_IDS)), ..self }
    }

    /// Evaluates the filter's time spans and states at `now`, instead of the database's clock at each query.
    #[must_use]
    pub fn at(self, now: Option<DateTime<Utc>>) -> Self {
        Self { as_of: now, ..self }
    }

    /// Leaves out the rows that were stored, or became dead letters, at `time` or later. Implies [`at`](Self::at).
    #[doc(hidden)]
    #[must_use]
    pub fn before(mut self, time: DateTime<Utc>) -> Self {
        if self.filter.state == super::StateFilter::Replayable {
            self.filter.dead_before = Some(self.filter.dead_before.map_or(time, |own| own.min(time)));
        } else {
            self.filter.older_than.get_or_insert_default();
        }
        self.at(Some(time))
    }

    /// Returns the last row that has been examined, for [`after`](Self::after).
    pub fn position(&self) -> Option<RowId> {
        self.position
    }

    /// Whether all rows have been examined.
    pub fn is_finished(&self) -> bool {
        self.window.is_empty() && self.next_window.is_none()
    }

    /// Reads up to [`Repair::MAX_BATCH_ROWS`] further rows, or returns `None` at the end. A row that no longer matches is left out.
    ///
    /// # Errors
    ///
    /// The store's error. The call can be repeated.
    pub async fn next(&mut self, store: &dyn OutboxOperator) -> Result<Option<MatchedRows>, StoreError> {
        let request = ListRequest { as_of: self.as_of, ..ListRequest::new(&self.filter) };
        if let Some(limit) = self.next_window.filter(|_| self.window.is_empty()) {
            self.window =
                store.candidates(&ListRequest { after: self.position, limit, ..request }).await?.into();
            self.next_window = (self.window.len() >= limit as usize).then_some(MAX_WINDOW_IDS);
        }
        let ids: Vec<_> = self.window.iter().take(Repair::MAX_BATCH_ROWS).copied().collect();
        if ids.is_empty() {
            return Ok(None);
        }

        let ListPage { mut rows, unreadable, .. } = store.list_among(&request, &ids).await?;
        keep_matching(store, &self.filter.errors, &mut rows).await?;
        let excludes_uncertain = self.filter.not_class == Some(ErrorClass::Uncertain);
        let uncertain =
            rows.extract_if(.., |row| excludes_uncertain && !row.uncertain_handlers.is_empty()).collect();

        self.window.drain(..ids.len());
        self.position = ids.last().copied();
        Ok(Some(MatchedRows { rows, unreadable, uncertain }))
    }
}

/// Reads the rows with these ids, with the errors that operators see. Rows that don't exist or can't be read are left out.
///
/// # Errors
///
/// The store's error.
pub async fn rows_by_id(store: &dyn OutboxOperator, ids: &[RowId]) -> Result<Vec<ListedRow>, StoreError> {
    let mut ids = ids.to_vec();
    ids.sort_by_key(|id| list_order(*id));
    ids.dedup();
    let mut filter = ListFilter::default();
    // An uncertain handler can be in the history of any row.
    filter.errors.scope = super::errors::ErrorScope::Any;
    let mut matches = Matches { window: ids.into(), next_window: None, ..Matches::new(&filter) };
    let mut rows = Vec::new();
    while let Some(batch) = matches.next(store).await? {
        rows.extend(batch.rows);
    }
    Ok(rows)
}

/// Returns the key by which lists sort a row.
pub(super) fn list_order(id: RowId) -> (bool, u64) {
    (id.is_delivery(), id.0.unsigned_abs())
}

/// Implements [`OutboxOperator::candidates`] with the pages of a list.
pub(super) async fn listed_ids(
    store: &(impl OutboxOperator + ?Sized),
    request: &ListRequest<'_>,
) -> Result<Vec<RowId>, StoreError> {
    let mut ids = Vec::new();
    let mut next = *request;
    loop {
        let page = store.list(&next).await?;
        ids.extend(page.rows.iter().map(|row| row.id).chain(page.unreadable.iter().map(|row| row.id)));
        next.after = page.next;
        next.limit = request.limit.saturating_sub(u32::try_from(ids.len()).unwrap_or(u32::MAX));
        if next.after.is_none() || next.limit == 0 {
            ids.sort_by_key(|id| list_order(*id));
            return Ok(ids);
        }
    }
}

/// Implements [`OutboxOperator::list_among`] with the pages of a list.
pub(super) async fn listed_among(
    store: &(impl OutboxOperator + ?Sized),
    request: &ListRequest<'_>,
    ids: &[RowId],
) -> Result<ListPage, StoreError> {
    let mut found = ListPage::default();
    let is_wanted = |id| ids.binary_search_by_key(&list_order(id), |id| list_order(*id)).is_ok();
    let mut rest = ids;
    let mut after = None;
    while let Some(first) = rest.first() {
        // No id precedes the first delivery, so the list goes on from the end of the outbox.
        let previous = if first.0 == -1 { i64::MAX } else { first.0 - first.0.signum() };
        after = after.into_iter().chain([RowId(previous)]).max_by_key(|id| list_order(*id));
        let limit = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        let page = store.list(&ListRequest { after, limit, ..*request }).await?;
        found.rows.extend(page.rows.into_iter().filter(|row| is_wanted(row.id)));
        found.unreadable.extend(page.unreadable.into_iter().filter(|row| is_wanted(row.id)));

        let Some(next) = page.next else { break };
        rest = &rest[rest.partition_point(|id| list_order(*id) <= list_order(next))..];
        after = Some(next);
    }
    Ok(found)
}
