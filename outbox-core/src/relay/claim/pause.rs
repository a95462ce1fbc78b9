//! Lets rows accumulate under a steady load, so that they share a claim and a write of marks.

use crate::tuning::{CLAIM_PAUSE_PER_ROW, MAX_CLAIM_PAUSE, MAX_STEADY_GAP, STEADY_CLAIMS};
use std::time::Duration;
use tokio::time::Instant;

/// Recognises a steady load by claims that find rows and follow each other closely.
#[derive(Debug)]
pub(super) struct ClaimPause {
    longest: Duration,
    /// How many such claims there were in a row.
    streak: u32,
    /// When the pause after the last of them ends, or else when that claim ended.
    until: Instant,
}

impl ClaimPause {
    pub(super) fn new(poll_min: Duration) -> Self {
        Self { longest: MAX_CLAIM_PAUSE.min(poll_min), streak: 0, until: Instant::now() }
    }

    /// Records a claim that has found rows, and returns the end of the pause after it. `is_small` means that it has taken
    /// all due rows, and less than a batch.
    pub(super) fn after_claim(&mut self, began: Instant, rows: usize, is_small: bool) -> Instant {
        self.streak = if began <= self.until + MAX_STEADY_GAP { self.streak.saturating_add(1) } else { 1 };
        self.until = Instant::now();
        if is_small && self.streak > STEADY_CLAIMS {
            let others = u32::try_from(rows.saturating_sub(1)).unwrap_or(u32::MAX);
            self.until += CLAIM_PAUSE_PER_ROW.saturating_mul(others).min(self.longest);
        }
        self.until
    }
}
