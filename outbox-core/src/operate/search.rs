//! Lists rows by their errors as operators see them, on any store.

use super::{
    ErrorScope, LastFailure, ListPage, ListRequest, ListedRow, OperateError, OutboxOperator, RowErrors,
};
use crate::{row::RowId, store::StoreError};
use std::collections::BTreeMap;

/// The last failures of the handlers of some rows.
#[derive(Debug, Default)]
pub(super) struct LastFailures(BTreeMap<RowId, Vec<LastFailure>>);

impl LastFailures {
    /// Reads the history of the shared rows that have an error, unless the scope doesn't need it.
    pub(super) async fn read(
        store: &impl OutboxOperator,
        rows: &[ListedRow],
        scope: &ErrorScope,
    ) -> Result<Self, StoreError> {
        let failed = rows.iter().filter(|row| !row.id.is_delivery() && row.error_class.is_some());
        let ids: Vec<_> = failed.map(|row| row.id).collect();
        let mut all = Self::default();
        if *scope != ErrorScope::Row && !ids.is_empty() {
            for failure in store.last_failures(&ids).await? {
                all.0.entry(failure.row).or_default().push(failure);
            }
        }
        Ok(all)
    }

    pub(super) fn errors_of<'a>(&'a self, row: &'a ListedRow) -> RowErrors<'a> {
        row.errors(self.0.get(&row.id).map_or(&[], Vec::as_slice))
    }

    /// Replaces the row's error by the handler's. If only another handler has failed, the row keeps its error and names that handler.
    fn show_error_of(&self, handler: &str, row: &mut ListedRow) {
        let errors = self.errors_of(row);
        match errors.of(handler).map(|(class, text)| (class.to_owned(), text.to_owned())) {
            None => row.error_owner = errors.owner().map(str::to_owned),
            own => (row.error_class, row.last_error) = own.unzip(),
        }
    }
}

/// Lists a page like [`OutboxOperator::list`], and also applies the filter's [`errors`](super::ListFilter::errors). If their
/// scope is a handler, the rows have that handler's error.
///
/// # Errors
///
/// The store's error.
pub async fn search(store: &impl OutboxOperator, request: &ListRequest<'_>) -> Result<ListPage, StoreError> {
    let filter = &request.filter.errors;
    let limit = request.bounded_limit() as usize;
    let mut step = *request;
    let mut found = ListPage::default();
    let mut read = 0;
    loop {
        let page = store.list(&step).await?;
        let listed = page.rows.len() + page.unreadable.len();
        let failures = LastFailures::read(store, &page.rows, &filter.scope).await?;
        found.unreadable.extend(page.unreadable);
        found.next = page.next;
        for mut row in page.rows {
            if filter.matches(&failures.errors_of(&row)) {
                if let ErrorScope::Handler(handler) = &filter.scope {
                    failures.show_error_of(handler, &mut row);
                }
                found.rows.push(row);
            }
        }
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
    let mut last = BTreeMap::new();
    for &row in rows {
        let mut attempts = match store.show(row, false).await {
            Ok(details) => details.attempts,
            Err(OperateError::Store(error)) => return Err(error),
            // The row was purged meanwhile.
            Err(_) => continue,
        };
        attempts.sort_by_key(|attempt| (attempt.failed_at, attempt.attempt));
        last.extend(
            attempts.into_iter().filter_map(|own| Some(((row, own.handler?), (own.class, own.error)))),
        );
    }
    Ok(last
        .into_iter()
        .map(|((row, handler), (class, error))| LastFailure { row, handler, class, error })
        .collect())
}
