//! Explains why a bulk replay found fewer dead letters than its confirmation page counted.

use crate::{context::Context, failure::Failure, text::number};
use chrono::{DateTime, Utc};
use outbox_core::{
    Status,
    operate::{ListFilter, ListRequest, ListedRow, StateFilter},
    spi::ErrorFilter,
};
use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

/// Lists who has replayed or skipped matching dead letters since `since`, such as `5 replayed by ann`. `own` is the
/// number of replays made by the current bulk replay, which aren't counted. The list is incomplete if there are many
/// events.
pub(super) async fn by_operator(
    cx: &Context,
    matching: &ListFilter,
    since: DateTime<Utc>,
    own: u64,
) -> Result<Vec<String>, Failure> {
    let mut dead = matching.clone();
    let mut copies = matching.clone();
    dead.state = StateFilter::Status(Status::Dead);
    copies.state = StateFilter::Any;
    copies.errors = ErrorFilter::default();
    copies.failed = false;
    // The replay of a shared row has left that handler's filter once it is dispatched.
    copies.handler = None;
    copies.not_class = None;
    copies.dead_before = None;
    copies.dead_since = None;
    let age = (cx.snapshot()?.now() - since).to_std().unwrap_or_default();
    copies.older_than = None;
    copies.newer_than = Some(age + Duration::from_secs(1));
    let copies = newest(cx, &copies, None).await?;
    let copies: HashMap<_, _> = copies.iter().map(|row| (row.id, row)).collect();
    let mut counts = BTreeMap::new();
    for row in newest(cx, &dead, Some(since)).await? {
        let copy = row.replayed_as.and_then(|id| copies.get(&id)).filter(|copy| copy.created_at >= since);
        let is_skipped = row.replayed_as.is_none() && row.resolved_at.is_some_and(|at| at >= since);
        let action = match copy {
            Some(copy) => Some(("replayed", copy.operated_by.clone())),
            None => is_skipped.then(|| ("skipped", row.operated_by.clone())),
        };
        if let Some((verb, Some(by))) = action {
            *counts.entry((verb, by)).or_insert(0_u64) += 1;
        }
    }
    if let Some(n) = counts.get_mut(&("replayed", cx.operator.name().to_owned())) {
        *n = n.saturating_sub(own);
    }
    let counts = counts.into_iter().filter(|(_, n)| *n > 0);
    Ok(counts.map(|((verb, by), n)| format!("{} {verb} by {by}", number(n))).collect())
}

async fn newest(
    cx: &Context,
    filter: &ListFilter,
    as_of: Option<DateTime<Utc>>,
) -> Result<Vec<ListedRow>, Failure> {
    let max_read = Some(crate::search::MAX_SCAN_ROWS);
    let request = ListRequest {
        newest_first: true,
        limit: ListRequest::MAX_LIMIT,
        max_read,
        as_of,
        ..ListRequest::new(filter)
    };
    Ok(cx.shared.list(&request).await?.rows)
}
