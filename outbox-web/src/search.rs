//! Continues a listing for a few seconds, and reports how far it got if that wasn't enough.

use crate::{context::Context, failure::Failure, parts::date, text::plural};
use maud::{Html, html};
use outbox_core::{
    RowId,
    operate::{ListPage, ListRequest, ListedRow},
};
use std::time::{Duration, Instant};

/// The most rows that one query of an unindexed search scans. Other pages get their turn between two queries.
pub(crate) const MAX_SCAN_ROWS: u32 = 20_000;
/// The time after which a search starts no further query.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// A page of rows, which may have ended early.
pub(crate) struct SearchResult {
    pub(crate) page: ListPage,
    /// The last row that was read, if the time was over before the page was full.
    pub(crate) stopped_at: Option<RowId>,
}

/// Lists the rows of `request` that `is_wanted` accepts, until the page is full, the tables end or the time is over.
pub(crate) async fn run(
    cx: &Context,
    request: &ListRequest<'_>,
    is_wanted: impl Fn(&ListedRow) -> bool,
) -> Result<SearchResult, Failure> {
    let started = Instant::now();
    let mut step = ListRequest { max_read: Some(MAX_SCAN_ROWS), ..*request };
    let mut page = ListPage::default();
    loop {
        let part = cx.shared.list(&step).await?;
        page.rows.extend(part.rows.into_iter().filter(&is_wanted));
        page.unreadable.extend(part.unreadable);
        page.next = part.next;
        let found = u32::try_from(page.rows.len() + page.unreadable.len()).unwrap_or(u32::MAX);
        (step.after, step.limit) = (page.next, request.limit.saturating_sub(found));
        if page.next.is_none() || step.limit == 0 {
            return Ok(SearchResult { page, stopped_at: None });
        }
        if started.elapsed() > SEARCH_TIMEOUT {
            return Ok(SearchResult { stopped_at: page.next, page });
        }
    }
}

impl SearchResult {
    /// Renders how a list of the newest rows goes on, or nothing if it is complete. `link` returns the URL of the page after a
    /// cursor.
    pub(crate) async fn rest(&self, cx: &Context, link: impl FnOnce(&str) -> String) -> Html {
        let Some(next) = self.page.next else { return html! {} };
        let href = link(&next.to_string());
        let Some(last) = self.stopped_at else { return html! { a href=(href) { "Older events" } } };
        // The row may have been purged since.
        let shown = cx.shared.query(|store| async move { store.show(last, false).await }).await.ok();
        html! {
            strong { "The search is not complete." } " It has found " (plural(self.page.rows.len() as u64, "event"))
            ", and has read back to " @if last.is_delivery() { "delivery " } @else { "event " } (last)
            @if let Some(shown) = shown { ", stored " (date(shown.row.created_at)) } ". "
            @if last.is_delivery() { "The events themselves come after the deliveries. " }
            a.button href=(href) { "Continue the search" }
        }
    }
}
