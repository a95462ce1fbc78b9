//! Lists rows by their errors as operators see them, on any store.

use super::{
    ListPage, ListRequest, ListedAttempt, ListedRow, OperateError, OutboxOperator, RowDetails,
    errors::{ErrorFilter, ErrorScope, LastFailure, RowErrors},
};
use crate::{
    row::{ErrorClass, HandlerState, RowId},
    store::StoreError,
};
use std::collections::BTreeMap;

/// The last failures of the handlers of some rows.
#[derive(Debug, Default)]
pub(super) struct LastFailures(BTreeMap<RowId, Vec<LastFailure>>);

impl LastFailures {
    /// Reads the history of the shared rows that have an error. For the row's own error, that is needed only if a handler may be
    /// uncertain.
    pub(super) async fn read(
        store: &dyn OutboxOperator,
        rows: &[ListedRow],
        scope: &ErrorScope,
    ) -> Result<Self, StoreError> {
        let is_needed = |row: &ListedRow| {
            *scope != ErrorScope::Row || row.progress().values().any(|state| *state == HandlerState::Refused)
        };
        let failed =
            rows.iter().filter(|row| !row.id.is_delivery() && row.error_class.is_some() && is_needed(row));
        let ids: Vec<_> = failed.map(|row| row.id).collect();
        let mut all = Self::default();
        if !ids.is_empty() {
            for failure in store.last_failures(&ids).await? {
                all.0.entry(failure.row).or_default().push(failure);
            }
        }
        Ok(all)
    }

    pub(super) fn errors_of<'a>(&'a self, row: &'a ListedRow) -> RowErrors<'a> {
        row.errors(self.0.get(&row.id).map_or(&[], Vec::as_slice))
    }

    /// Gives a row the error that operators see. With a `handler`, that is this handler's error, or else another handler's with its
    /// name. A row that is uncertain for any handler has that class, and names these handlers.
    fn show_error(&self, handler: Option<&str>, row: &mut ListedRow) {
        let errors = self.errors_of(row);
        let own =
            handler.and_then(|id| errors.of(id)).map(|(class, text)| (class.to_owned(), text.to_owned()));
        let is_uncertain = errors.is_uncertain();
        let uncertain: Vec<_> = errors.uncertain_handlers().into_iter().map(str::to_owned).collect();
        let owner = if own.is_some() { handler } else { errors.owner() };
        let names_owner = !uncertain.is_empty() || (handler.is_some() && own.is_none());
        row.error_owner = owner.filter(|_| names_owner).map(str::to_owned);
        row.uncertain_handlers = uncertain;
        if own.is_some() {
            (row.error_class, row.last_error) = own.unzip();
        }
        if is_uncertain {
            row.error_class = Some(ErrorClass::Uncertain.as_str().to_owned());
        }
    }
}

/// Returns the row of `details` as [`search`] lists it, for a confirmation.
pub fn as_listed(details: RowDetails) -> ListedRow {
    let RowDetails { mut row, attempts, .. } = details;
    LastFailures([(row.id, last_of(row.id, attempts))].into()).show_error(None, &mut row);
    row
}

/// Lists a page like [`OutboxOperator::list`], and also applies the filter's [`errors`](super::ListFilter::errors). If their
/// scope is a handler, the rows have that handler's error.
///
/// # Errors
///
/// The store's error.
pub async fn search(store: &dyn OutboxOperator, request: &ListRequest<'_>) -> Result<ListPage, StoreError> {
    let limit = request.bounded_limit() as usize;
    let mut step = *request;
    let mut found = ListPage::default();
    let mut read = 0;
    loop {
        let mut page = store.list(&step).await?;
        let listed = page.rows.len() + page.unreadable.len();
        keep_matching(store, &request.filter.errors, &mut page.rows).await?;
        found.rows.extend(page.rows);
        found.unreadable.extend(page.unreadable);
        found.next = page.next;
        read += listed;
        // A short page with a cursor means that the store has reached `max_read`.
        let has_paused = listed < step.bounded_limit() as usize
            || request.max_read.is_some_and(|max| read >= max as usize);
        if found.next.is_none() || has_paused || found.rows.len() + found.unreadable.len() >= limit {
            return Ok(truncated(found, request));
        }
        step.after = found.next;
        if !request.contents {
            step.limit = ListRequest::MAX_LIMIT;
        }
    }
}

/// Like [`search`], but continues until the page is full or no rows are left. `max_read` only limits each statement.
///
/// # Errors
///
/// The store's error.
pub async fn search_page(
    store: &dyn OutboxOperator,
    request: &ListRequest<'_>,
) -> Result<ListPage, StoreError> {
    let mut found = ListPage::default();
    let mut step = ListRequest { limit: request.bounded_limit(), ..*request };
    loop {
        let page = search(store, &step).await?;
        let listed = u32::try_from(page.rows.len() + page.unreadable.len()).unwrap_or(u32::MAX);
        step = ListRequest { after: page.next, limit: step.limit.saturating_sub(listed), ..step };
        found.rows.extend(page.rows);
        found.unreadable.extend(page.unreadable);
        if page.next.is_none() || step.limit == 0 {
            return Ok(ListPage { next: page.next, ..found });
        }
    }
}

/// Removes the rows whose errors don't match, and gives the others the error that operators see.
pub(super) async fn keep_matching(
    store: &dyn OutboxOperator,
    filter: &ErrorFilter,
    rows: &mut Vec<ListedRow>,
) -> Result<(), StoreError> {
    let handler = if let ErrorScope::Handler(handler) = &filter.scope { Some(&**handler) } else { None };
    let failures = LastFailures::read(store, rows, &filter.scope).await?;
    rows.retain(|row| filter.matches(&failures.errors_of(row)));
    for row in rows {
        failures.show_error(handler, row);
    }
    Ok(())
}

/// Cuts a page at the request's limit, and moves its cursor there.
fn truncated(mut page: ListPage, request: &ListRequest<'_>) -> ListPage {
    let limit = request.bounded_limit() as usize;
    let mut ids: Vec<_> =
        page.rows.iter().map(|row| row.id).chain(page.unreadable.iter().map(|row| row.id)).collect();
    if ids.len() > limit {
        ids.sort_by_key(|id| (id.is_delivery(), id.0.unsigned_abs()));
        if request.newest_first {
            ids.reverse();
        }
        ids.truncate(limit);
        page.rows.retain(|row| ids.contains(&row.id));
        page.unreadable.retain(|row| ids.contains(&row.id));
        page.next = ids.last().copied();
    }
    page
}

/// Implements [`OutboxOperator::last_failures`] with one `show` for each row.
pub(super) async fn shown_failures(
    store: &(impl OutboxOperator + ?Sized),
    rows: &[RowId],
) -> Result<Vec<LastFailure>, StoreError> {
    let mut last = Vec::new();
    for &row in rows {
        match store.show(row, false).await {
            Ok(details) => last.extend(last_of(row, details.attempts)),
            Err(OperateError::Store(error)) => return Err(error),
            // The row was purged meanwhile.
            Err(_) => {}
        }
    }
    Ok(last)
}

/// Returns the last failure of each handler in the history of a row.
fn last_of(row: RowId, mut attempts: Vec<ListedAttempt>) -> Vec<LastFailure> {
    attempts.sort_by_key(|attempt| (attempt.failed_at, attempt.attempt));
    let last: BTreeMap<_, _> =
        attempts.into_iter().filter_map(|own| Some((own.handler?, (own.class, own.error)))).collect();
    last.into_iter().map(|(handler, (class, error))| LastFailure { row, handler, class, error }).collect()
}
