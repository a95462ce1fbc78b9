//! Chooses the size of claims: one batch, or more while handlers are faster than claims.

use crate::{
    event::EventName,
    tuning::{FULL_LOOK, LATE_COMMIT, ORDERED_BATCHES, UNORDERED_BATCHES},
};
use chrono::{DateTime, TimeDelta, Utc};
use tokio::time::Instant;

/// The size of claims of one kind, and where they begin.
#[derive(Debug)]
pub(crate) struct ClaimSizer {
    steps: &'static [u32],
    step: usize,
    was_full: bool,
    /// The events of the last claim.
    routes: Vec<EventName>,
    /// Where claims of these events begin, unless they look at all rows.
    since: Option<DateTime<Utc>>,
    next_full_look: Instant,
    /// When the full look began whose answer is awaited.
    looks_since: Option<Instant>,
}

impl ClaimSizer {
    pub(crate) fn unordered() -> Self {
        Self {
            steps: &UNORDERED_BATCHES,
            step: 0,
            was_full: false,
            routes: Vec::new(),
            since: None,
            next_full_look: Instant::now(),
            looks_since: None,
        }
    }

    pub(crate) fn ordered() -> Self {
        Self { steps: &ORDERED_BATCHES, ..Self::unordered() }
    }

    /// The number of batches to claim at once.
    pub(crate) fn batches(&self) -> u32 {
        self.steps[self.step]
    }

    /// Where the next claim of these events begins; `None`: with the oldest row of all.
    pub(crate) fn since(&mut self, routes: &[EventName]) -> Option<DateTime<Utc>> {
        if self.routes != routes {
            (self.routes, self.since) = (routes.to_vec(), None);
        }
        let now = Instant::now();
        let since = self.since.filter(|_| now < self.next_full_look);
        self.looks_since = since.is_none().then_some(now);
        if since.is_none() {
            self.next_full_look = now + FULL_LOOK;
        }
        since
    }

    /// Adjusts the size after a claim. `is_idle`: all earlier rows have ended.
    pub(crate) fn claimed(&mut self, is_full: bool, is_idle: bool, oldest: Option<DateTime<Utc>>) {
        let grows = is_full && self.was_full && is_idle;
        self.step = if grows { (self.step + 1).min(self.steps.len() - 1) } else { 0 };
        self.was_full = is_full;
        if let Some(began) = self.looks_since.take() {
            self.next_full_look = began + (began.elapsed() * 20).clamp(FULL_LOOK, LATE_COMMIT);
        }
        // An empty claim doesn't change it: there is still nothing before.
        self.since = oldest
            .and_then(|oldest| oldest.checked_sub_signed(TimeDelta::from_std(LATE_COMMIT).ok()?))
            .or(self.since);
    }

    pub(crate) fn failed(&mut self) {
        (self.step, self.was_full, self.since) = (0, false, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn claims_grow_while_they_are_full_and_handlers_wait_for_rows() {
        let mut sizer = ClaimSizer::ordered();
        let mut steps = Vec::new();
        for (is_full, is_idle) in [(true, true), (true, true), (true, true), (true, true), (true, false)] {
            sizer.claimed(is_full, is_idle, None);
            steps.push(sizer.batches());
        }
        assert_eq!(
            steps,
            [1, 5, 20, 20, 1],
            "one full claim isn't enough, and handlers still run after the last"
        );
        sizer.claimed(true, true, None);
        assert_eq!(sizer.batches(), 5);
        sizer.claimed(false, true, None);
        assert_eq!(sizer.batches(), 1, "there are no more rows");
        (0..3).for_each(|_| sizer.claimed(true, true, None));
        sizer.failed();
        assert_eq!(sizer.batches(), 1, "a smaller claim may succeed");
    }

    #[tokio::test(start_paused = true)]
    async fn claims_skip_what_is_older_than_the_last_one_except_once_a_second() {
        let mut sizer = ClaimSizer::unordered();
        let at = DateTime::UNIX_EPOCH + LATE_COMMIT;
        assert_eq!(sizer.since(&[]), None);
        sizer.claimed(true, true, Some(at));
        assert_eq!(sizer.since(&[]), Some(at - LATE_COMMIT));
        sizer.claimed(false, true, None);
        assert_eq!(sizer.since(&[]), Some(at - LATE_COMMIT), "after an empty claim too");
        tokio::time::advance(FULL_LOOK).await;
        assert_eq!(sizer.since(&[]), None);
        tokio::time::advance(Duration::from_millis(200)).await;
        sizer.claimed(false, true, None);
        tokio::time::advance(FULL_LOOK).await;
        assert_eq!(sizer.since(&[]), Some(at - LATE_COMMIT), "a slow look isn't repeated soon");
        tokio::time::advance(3 * FULL_LOOK).await;
        assert_eq!(sizer.since(&[]), None);
        sizer.claimed(false, true, None);
        assert_eq!(sizer.since(&[EventName::new("a.b", 1)]), None, "it can have older rows");
    }
}
