//! Deletes many finished rows for an operator, in short transactions.

use crate::store::{OutboxStore, Purge, PurgeCursor, StoreError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The most rows that one transaction deletes.
const BATCH_SIZE: u32 = 1_000;
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Why [`purge_in_batches`] has stopped early.
#[derive(Debug)]
pub enum PurgeStop {
    /// Another purge is running, or a catch-up needs the events.
    Busy,
    /// The store returned an error.
    Failed(StoreError),
}

/// Deletes up to `purge.limit` rows. Returns their number, and the reason if it stopped early. Only one purge runs at a
/// time, so each batch waits up to `busy_timeout` for that of a relay.
pub async fn purge_in_batches(
    store: &dyn OutboxStore,
    purge: Purge,
    busy_timeout: Duration,
) -> (u64, Option<PurgeStop>) {
    let mut deleted = 0;
    let mut left = purge.limit;
    let mut last_progress = Instant::now();
    let mut cursor = PurgeCursor::default();
    while left > 0 {
        let limit = left.min(BATCH_SIZE);
        match store.purge_from(&Purge { limit, ..purge }, &mut cursor).await {
            Err(error) => return (deleted, Some(PurgeStop::Failed(error))),
            Ok(report) if !report.busy => {
                deleted += report.rows;
                left = if report.rows < u64::from(limit) { 0 } else { left - limit };
                last_progress = Instant::now();
            }
            Ok(_) if last_progress.elapsed() > busy_timeout => return (deleted, Some(PurgeStop::Busy)),
            Ok(_) => sleep(BUSY_RETRY_INTERVAL).await,
        }
    }
    (deleted, None)
}
