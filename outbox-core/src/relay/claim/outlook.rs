//! Remembers what the last claim has reported about other due rows, so that the relay sends no claim that would find nothing.
//!
//! Without a report, an ordered claim is followed by an unordered one, by another one after its marks, and by several polls.

use crate::store::ClaimReport;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Outlook {
    /// When the last poll got a report, and whether that has found ordered rows. `None` if it got none.
    ordered: Option<(Instant, bool)>,
    has_unordered_rows: bool,
    /// Whether the last unordered claim has found rows. The report can miss further ones, because it has the ordered cursor.
    pub(super) has_unordered_backlog: bool,
    /// Whether the last claim had half a batch or more. Its rows share the separate requests, so a report would save little.
    pub(super) was_large: bool,
}

impl Outlook {
    pub(super) fn record(&mut self, report: Option<&ClaimReport>) {
        self.ordered = report.map(|report| (Instant::now(), report.has_ordered_rows));
        self.has_unordered_rows = report.is_none_or(|report| report.has_unordered_rows);
    }

    pub(super) fn may_have_unordered_rows(&self) -> bool {
        self.has_unordered_rows || self.has_unordered_backlog
    }

    /// Whether the last poll has seen ordered rows that it couldn't claim. `None` if it has no report.
    pub(super) fn has_left_rows(&self) -> Option<bool> {
        self.ordered.map(|(_, has_rows)| has_rows)
    }

    /// Whether rows may be waiting behind the rows that were just marked. Later rows wake the relay of their own process. If that is
    /// another relay, it finds their key claimed, and polls again after `poll_min`. So an older report isn't trusted.
    pub(super) fn may_have_followers(&self, has_other_relays: bool, poll_min: Duration) -> bool {
        self.ordered.is_none_or(|(at, has_rows)| has_rows || (has_other_relays && at.elapsed() >= poll_min))
    }
}
