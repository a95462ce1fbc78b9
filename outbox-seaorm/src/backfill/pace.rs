//! Holds a run back while its earlier pages wait for their handlers, or have become dead letters.

use super::{
    obstacle::Obstacle,
    page::{MIN_FAILED_PAGE, PAGE_ROWS},
};
use crate::store::{
    SeaOrmStore,
    pacing::{self, IdRange},
};
use outbox_core::{Envelope, MessageId, operate::BackfillBacklog, spi::Control};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// The bounds of the number of a run's events that may wait for their handlers when the next page is stored.
const MIN_LEAD: u64 = PAGE_ROWS as u64;
const MAX_LEAD: u64 = 4 * MIN_LEAD;

/// Within these bounds, as many events may wait as the handlers have finished in this time. A live event waits about as long.
const LEAD_TIME: Duration = Duration::from_millis(300);

/// The most pages that may have unhandled events. Each costs a query, and pages of a few events would hardly reach the other limit.
const MAX_UNHANDLED_PAGES: usize = 64;

/// The most pages that are checked only because their retries may end in dead letters.
const MAX_RETRIED_PAGES: usize = 4;

/// The recent rate of a run's handlers. If fast ones had only one page, they and the run would wait for each other.
#[derive(Debug, Default)]
pub(super) struct Lead {
    /// When each page was found to be handled, with the number of its events.
    handled: Vec<(Instant, IdRange, u64)>,
    /// When the pages last allowed a further one.
    passed_at: Option<Instant>,
}

impl Lead {
    /// Records a check that has passed, with the pages that it has found handled.
    fn record(&mut self, pages: impl Iterator<Item = (IdRange, u64)>) {
        let now = Instant::now();
        // After a longer wait, these pages can have been handled at any rate.
        if self.passed_at.replace(now).is_none_or(|at| now - at >= LEAD_TIME) {
            return;
        }
        for (ids, events) in pages {
            // A step that doesn't commit finds its pages again.
            if self.handled.iter().all(|(_, known, _)| *known != ids) {
                self.handled.push((now, ids, events));
            }
        }
    }

    /// Returns how many events may be unhandled now.
    fn allowed(&mut self) -> u64 {
        self.handled.retain(|(at, ..)| at.elapsed() < LEAD_TIME);
        self.handled.iter().map(|(.., events)| events).sum::<u64>().clamp(MIN_LEAD, MAX_LEAD)
    }
}

/// The pages of a run whose events may be unhandled or dead.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OpenPages {
    pages: Vec<IdRange>,
    /// The number of events of each page. If a stored cursor lacks it, its pages count as full.
    page_events: Vec<u64>,
}

impl OpenPages {
    pub(super) fn add(&mut self, events: &[Envelope]) {
        if let Some(ids) = IdRange::of(events) {
            self.pages.push(ids);
            self.page_events.push(events.len() as u64);
        }
    }

    /// Fails while most of a page is dead, or more events are unhandled than `lead` allows. Drops the pages that need no further check.
    pub(super) async fn check(
        &mut self,
        store: &SeaOrmStore,
        control: &Control,
        run: MessageId,
        lead: &mut Lead,
    ) -> Result<(), Obstacle> {
        self.page_events.resize(self.pages.len(), PAGE_ROWS as u64);
        let backlogs = pacing::of_pages(store, control, run, &self.pages).await?;
        let pages = self.pages.iter().zip(&self.page_events).zip(backlogs);
        let pages: Vec<_> =
            pages.map(|((&ids, &events), backlog)| CountedPage { ids, events, backlog }).collect();
        check_dead_letters(&pages, run)?;
        check_waiting(&pages, control, lead.allowed())?;
        lead.record(
            pages.iter().filter(|page| page.backlog.waiting == 0).map(|page| (page.ids, page.handled())),
        );

        // A dead page that is too small to stop the run counts with the next ones, until a page succeeds.
        let last_good = pages.iter().rposition(|page| page.backlog.waiting == 0 && !page.is_failing());
        let mut retried = 0;
        *self = Self::default();
        for (index, page) in pages.iter().enumerate() {
            let is_open = if page.backlog.waiting > 0 {
                true
            } else if page.is_dead() {
                Some(index) > last_good
            } else {
                retried += usize::from(page.is_failing());
                page.is_failing() && retried <= MAX_RETRIED_PAGES
            };
            if is_open {
                self.pages.push(page.ids);
                self.page_events.push(page.events);
            }
        }
        Ok(())
    }
}

struct CountedPage {
    ids: IdRange,
    events: u64,
    backlog: BackfillBacklog,
}

impl CountedPage {
    /// Whether `count` is at least half of the events that can have reached a handler.
    fn is_most(&self, count: u64) -> bool {
        count > 0 && 2 * count + self.backlog.blocked + self.backlog.scheduled >= self.events
    }

    fn handled(&self) -> u64 {
        let BackfillBacklog { waiting, retried, dead, blocked, scheduled, .. } = self.backlog;
        self.events.saturating_sub(waiting + retried + dead + blocked + scheduled)
    }

    fn is_dead(&self) -> bool {
        self.is_most(self.backlog.dead)
    }

    fn is_failing(&self) -> bool {
        self.is_most(self.backlog.dead + self.backlog.retried)
    }
}

fn check_dead_letters(pages: &[CountedPage], run: MessageId) -> Result<(), Obstacle> {
    let dead = || pages.iter().filter(|page| page.is_dead()).map(|page| &page.backlog);
    if dead().map(|backlog| backlog.dead).sum::<u64>() < MIN_FAILED_PAGE as u64 {
        return Ok(());
    }
    let error = dead().find_map(|backlog| backlog.dead_error.clone()).unwrap_or_default();
    Err(Obstacle::DeadLetters { run, error })
}

fn check_waiting(pages: &[CountedPage], control: &Control, allowed: u64) -> Result<(), Obstacle> {
    let waiting = || pages.iter().map(|page| &page.backlog).filter(|backlog| backlog.waiting > 0);
    let events: u64 = waiting().map(|backlog| backlog.waiting).sum();
    if events <= allowed && waiting().count() < MAX_UNHANDLED_PAGES {
        return Ok(());
    }
    let scopes: Vec<_> = control.pauses.iter().map(|entry| entry.pause.to_string()).collect();
    let paused = (!scopes.is_empty()).then(|| format!("paused: {}", scopes.join(", ")));
    Err(Obstacle::Handlers(waiting().find_map(|backlog| backlog.waiting_error.clone()).or(paused)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;
    use uuid::Uuid;

    fn page(number: u128) -> (IdRange, u64) {
        let id = Uuid::from_u128(number);
        (serde_json::from_value(serde_json::json!([id, id])).unwrap(), 500)
    }

    /// Returns the lead after ten pages that the handlers finish at this interval.
    async fn lead_at(interval_ms: u64) -> Lead {
        let mut lead = Lead::default();
        for number in 0..10 {
            advance(Duration::from_millis(interval_ms)).await;
            lead.record([page(number)].into_iter());
        }
        lead
    }

    #[tokio::test(start_paused = true)]
    async fn only_fast_handlers_get_more_than_a_page_and_only_while_they_are_fast() {
        assert_eq!(lead_at(400).await.allowed(), 500);
        assert_eq!(lead_at(110).await.allowed(), 1_500);
        let mut lead = lead_at(10).await;
        assert_eq!(lead.allowed(), 2_000);

        advance(Duration::from_secs(20)).await;
        lead.record((10..14).map(page));
        assert_eq!(lead.allowed(), 500, "four slow pages");
        for _ in 0..4 {
            lead.record([page(14)].into_iter());
        }
        assert_eq!(lead.allowed(), 500, "one page that is found again");
    }
}
