//! What the last claims say about the next one: whether there is a backlog, and where it begins.

use crate::{
    event::EventName,
    tuning::{FULL_LOOK, LATE_COMMIT},
};
use chrono::{DateTime, TimeDelta, Utc};
use tokio::time::Instant;

/// The claims of one kind: with or without ordering keys.
#[derive(Debug)]
pub(crate) struct ClaimHistory {
    pub(crate) has_backlog: bool,
    /// The events of the last claim.
    routes: Vec<EventName>,
    /// Where claims of these events begin, unless they look at all rows.
    since: Option<DateTime<Utc>>,
    next_full_look: Instant,
    /// When the full look began whose answer is awaited.
    looks_since: Option<Instant>,
}

impl ClaimHistory {
    pub(crate) fn new() -> Self {
        Self {
            has_backlog: false,
            routes: Vec::new(),
            since: None,
            next_full_look: Instant::now(),
            looks_since: None,
        }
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

    /// Notes when the oldest row that a claim has seen became due.
    pub(crate) fn claimed(&mut self, oldest: Option<DateTime<Utc>>) {
        if let Some(began) = self.looks_since.take() {
            self.next_full_look = began + (began.elapsed() * 20).clamp(FULL_LOOK, LATE_COMMIT);
        }
        // An empty claim doesn't change it: there is still nothing before.
        self.since = oldest
            .and_then(|oldest| oldest.checked_sub_signed(TimeDelta::from_std(LATE_COMMIT).ok()?))
            .or(self.since);
    }

    /// A smaller claim may succeed.
    pub(crate) fn failed(&mut self) {
        (self.has_backlog, self.since) = (false, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn claims_skip_what_is_older_than_the_last_one_except_once_a_second() {
        let mut history = ClaimHistory::new();
        let at = DateTime::UNIX_EPOCH + LATE_COMMIT;
        assert_eq!(history.since(&[]), None);
        history.claimed(Some(at));
        assert_eq!(history.since(&[]), Some(at - LATE_COMMIT));
        history.claimed(None);
        assert_eq!(history.since(&[]), Some(at - LATE_COMMIT), "after an empty claim too");
        tokio::time::advance(FULL_LOOK).await;
        assert_eq!(history.since(&[]), None);
        tokio::time::advance(Duration::from_millis(200)).await;
        history.claimed(None);
        tokio::time::advance(FULL_LOOK).await;
        assert_eq!(history.since(&[]), Some(at - LATE_COMMIT), "a slow look isn't repeated soon");
        tokio::time::advance(3 * FULL_LOOK).await;
        assert_eq!(history.since(&[]), None);
        history.claimed(None);
        assert_eq!(history.since(&[EventName::new("a.b", 1)]), None, "it can have older rows");
    }
}
