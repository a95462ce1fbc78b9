//! Formats values for findings.

use super::{Context, Finding, OutboxTools};
pub(super) use crate::printed::{prose, shell};
use crate::time_span::exact_span;
use chrono::{DateTime, Utc};

/// Formats a time in UTC, for the text of a finding.
pub fn time(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Builds the finding about dispatched rows that are older than the retention. `has_more` is true if counting stopped
/// early.
pub fn purge_behind(
    cx: &Context<'_, impl OutboxTools>,
    rows: u64,
    has_more: bool,
    oldest: DateTime<Utc>,
) -> Finding {
    let more = if has_more { "at least " } else { "" };
    let retention = exact_span(cx.options.retention);
    Finding::warning(
        "purge-behind",
        format!(
            "dispatched rows older than the retention of {retention}: {more}{rows}, the oldest from {}",
            time(oldest)
        ),
        "no relay purges, or purges don't keep up, so the table grows",
        cx.store.command(&format!("purge --older-than {retention}")),
    )
}

/// Builds the suggestion to index the aggregates of a large outbox. `create` is the command that does so.
pub fn no_aggregate_index(rows: u64, create: String) -> Finding {
    Finding::warning(
        "aggregate-index",
        format!("the outbox has about {rows} rows, and no index of their aggregates"),
        "each search for an aggregate and each erasure reads all rows; with the index, each event writes a little more",
        create,
    )
}
