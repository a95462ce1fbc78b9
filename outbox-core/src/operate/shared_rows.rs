//! Corrects the backlogs of handlers that share rows. A row stays unfinished until its last handler is done, so the row counts of
//! an event are too high for the others.

use super::{EventSignals, ListFilter, ListRequest, ListedRow, OutboxOperator, Signals, StateFilter};
use crate::{
    row::{HandlerState, Status},
    store::StoreError,
};
use chrono::{DateTime, Utc};

impl Signals {
    /// Removes from each handler's backlog the shared rows that it has finished, or has as deliveries. It reads up to
    /// [`EventSignals::MAX_COUNTED`] rows that have failed or are paused, and none if the backlog is too large to be counted.
    ///
    /// # Errors
    ///
    /// The store's error.
    #[doc(hidden)]
    pub async fn subtract_finished(&mut self, store: &dyn OutboxOperator) -> Result<(), StoreError> {
        let has_rows = self.in_outbox.iter().any(|event| event.backlog() > 0);
        if !has_rows || self.in_outbox.iter().any(|event| !event.is_complete) {
            return Ok(());
        }
        let filter = ListFilter {
            state: StateFilter::Live,
            failed: true,
            without_deliveries: true,
            ..ListFilter::default()
        };
        let mut request = ListRequest {
            limit: ListRequest::MAX_LIMIT,
            max_read: Some(EventSignals::MAX_COUNTED),
            as_of: Some(self.at),
            ..ListRequest::new(&filter)
        };
        for _ in 0..EventSignals::MAX_COUNTED / ListRequest::MAX_LIMIT {
            let page = store.list(&request).await?;
            for row in &page.rows {
                self.subtract(row);
            }
            request.after = page.next;
            if page.next.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn subtract(&mut self, row: &ListedRow) {
        let progress = row.progress();
        let done = self.handlers.iter_mut().filter(|own| progress.get(&*own.id) == Some(&HandlerState::Done));
        for event in done.flat_map(|handler| &mut handler.shared) {
            if event.event_type == row.event_type && i32::from(event.event_version) == row.event_version {
                let count = count_of(event, row, self.at);
                *count = count.saturating_sub(1);
                if event.unfinished() == 0 {
                    (event.ready_since, event.oldest) = (None, None);
                }
            }
        }
    }
}

/// Returns the count that includes a failed row.
fn count_of<'a>(event: &'a mut EventSignals, row: &ListedRow, now: DateTime<Utc>) -> &'a mut u64 {
    match row.known_status() {
        Some(Status::Claimed) if row.lease_expires_at.is_some_and(|at| at <= now) => &mut event.expired,
        Some(Status::Claimed) => &mut event.claimed,
        _ if row.available_at > now => &mut event.retrying,
        _ if event.ready > 0 => &mut event.ready,
        _ => &mut event.blocked,
    }
}
