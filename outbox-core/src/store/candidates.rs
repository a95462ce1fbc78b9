//! Decides whether a step of a catch-up reads the outbox by id, or only its candidates.
//!
//! The *candidates* of a catch-up are the unfinished rows, the unresolved dead letters, and the rows that have ended since its start
//! time. Indexes find them, but not in the order of their ids, so each such step reads all of them.

use super::catch_up::{PastRow, Step};

/// The most candidates that a step sorts. It does so again while it keeps relays from claiming ordered rows.
pub const MAX_CANDIDATES: u64 = 100_000;

impl Step {
    fn candidates_among(&self, page: &[PastRow]) -> u64 {
        page.iter().filter(|row| row.ended_at.is_none_or(|at| at >= self.job.since)).count() as u64
    }

    /// Whether this page by id is full, and less than half of its rows are candidates.
    pub fn has_few_candidates(&self, page: &[PastRow]) -> bool {
        let rows = u64::from(self.rows);
        page.len() as u64 >= rows && self.candidates_among(page) * 2 < rows
    }

    /// Whether the store has to count the [`candidates`](Self::candidates), because this page by id has few of them.
    pub fn needs_count(&self, page: &[PastRow]) -> bool {
        self.candidates.is_none() && self.has_few_candidates(page)
    }

    /// Whether reading all candidates twice is cheaper than collecting a page of them from pages like this one.
    pub fn prefers_candidates(&self, page: &[PastRow]) -> bool {
        let rows = u64::from(self.rows);
        let is_cheaper =
            |all: u64| all < MAX_CANDIDATES && 2 * all.max(rows) * self.candidates_among(page) < rows * rows;
        page.len() as u64 >= rows && self.candidates.is_some_and(is_cheaper)
    }
}
