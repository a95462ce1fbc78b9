//! Hands rows to an archive before a purge deletes them.

use crate::{
    handler::{Cancellable, Canceller},
    mask::masked_message,
    operate::ListedRow,
    origin::log,
    store::{PurgeTarget, StoreError, StoreErrorKind},
};
use std::{
    error::Error,
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

type ArchiveError = Box<dyn Error + Send + Sync>;

type ArchiveFn =
    dyn Fn(Vec<ListedRow>) -> Pin<Box<dyn Future<Output = Result<(), ArchiveError>> + Send>> + Send + Sync;

/// The number of rows in the first call of the archive function.
const INITIAL_BATCH_ROWS: usize = 100;
/// Maximum number of rows in one call of the archive function.
const MAX_BATCH_ROWS: usize = 1_000;
/// The total payload size at which a batch takes no further rows.
const MAX_BATCH_BYTES: i64 = 8 * 1024 * 1024;

/// The timeout of one call of the archive function. The batch size doubles after a call that takes less than a quarter of it.
const CALL_TIMEOUT: Duration = Duration::from_mins(2);

/// A function that gets rows before a purge deletes them, for [`OutboxTools::archived_to`](crate::OutboxTools::archived_to).
#[derive(Clone)]
pub struct Archive {
    function: Arc<ArchiveFn>,
    rows: Arc<AtomicUsize>,
}

impl Archive {
    /// Creates an archive from a function, which must return `Ok` only after it has stored the rows durably. After an
    /// error, a panic or a crash, the rows stay, and are passed to the function again.
    ///
    /// A call receives up to 1,000 rows with their payloads, or about 8 MiB. A row can be passed twice, so use its `id` as
    /// the key. A call that takes two minutes is cancelled, and its rows are passed again in smaller parts.
    pub fn new<F, Fut, E>(archive: F) -> Self
    where
        F: Fn(Vec<ListedRow>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<ArchiveError>,
    {
        let function: Arc<ArchiveFn> = Arc::new(move |rows| {
            let archived = archive(rows);
            Box::pin(async move { archived.await.map_err(Into::into) })
        });
        Self { function, rows: Arc::new(INITIAL_BATCH_ROWS.into()) }
    }

    /// Whether a purge of this kind deletes events.
    #[doc(hidden)]
    pub fn covers(target: PurgeTarget) -> bool {
        matches!(target, PurgeTarget::Dispatched | PurgeTarget::Resolved)
    }

    /// Returns the error for a purge that has no archive function, although this outbox requires archiving.
    #[doc(hidden)]
    pub fn refusal() -> StoreError {
        StoreError::new(
            StoreErrorKind::Other,
            "no rows were purged, because this outbox is archived first: give each relay the archive or `Retention::dispatched = None`, \
             and use `outbox purge --archive FILE`. To end the archive, run `outbox purge --without-archive` once",
        )
    }

    /// Returns the ids of the next batch to archive. `sizes` has the id and payload size of each candidate row.
    #[doc(hidden)]
    pub fn next_part(&self, sizes: &[(i64, i32)]) -> Vec<i64> {
        let mut bytes = 0;
        let has_capacity = |(_, size): &&(i64, i32)| {
            let before = bytes;
            bytes += i64::from(*size);
            before < MAX_BATCH_BYTES
        };
        sizes.iter().take(self.rows.load(Relaxed)).take_while(has_capacity).map(|(id, _)| *id).collect()
    }

    /// Passes rows to the archive function. Returns `false` if the call timed out, and the rows must be retried in
    /// smaller batches.
    ///
    /// # Errors
    ///
    /// If the function fails.
    #[doc(hidden)]
    pub async fn store(&self, rows: Vec<ListedRow>, canceller: Canceller) -> Result<bool, StoreError> {
        let function = self.function.clone();
        let count = rows.len();
        let started = Instant::now();
        // In a task of its own, a function that panics or blocks its thread doesn't stop the relay's renewals of leases.
        let mut task = JoinSet::new();
        task.spawn(async move { Cancellable::new(function(rows), canceller).await });
        let error = match timeout(CALL_TIMEOUT, task.join_next()).await {
            Ok(Some(Ok(Ok(())))) => {
                if started.elapsed() < CALL_TIMEOUT / 4 {
                    self.rows.fetch_max((count * 2).min(MAX_BATCH_ROWS), Relaxed);
                }
                return Ok(true);
            }
            Ok(Some(Ok(Err(error)))) => error,
            Ok(Some(Err(panic))) => panic.into(),
            _ if count > 1 => {
                log!(
                    warn,
                    rows = count,
                    "the archive didn't answer within {CALL_TIMEOUT:?}, so it gets fewer rows"
                );
                self.rows.store(count.div_ceil(10), Relaxed);
                return Ok(false);
            }
            _ => format!("it didn't store a single row within {CALL_TIMEOUT:?}").into(),
        };
        let text = "the archive has failed, so its rows were not purged";
        Err(StoreError::new(StoreErrorKind::Other, text).with_source(masked_message(&*error)))
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MessageId, RowId};

    /// Archives 2,000 rows with a function that takes `each` per row, and returns the batch sizes of the first calls.
    async fn calls(each: Duration) -> Result<Vec<usize>, StoreError> {
        let archive = Archive::new(move |rows: Vec<ListedRow>| async move {
            tokio::time::sleep(each * u32::try_from(rows.len())?).await;
            Ok::<_, ArchiveError>(())
        });
        let row = |id| {
            ListedRow::pending(RowId(id), MessageId::new(), ("a.b".into(), 1), chrono::DateTime::UNIX_EPOCH)
        };
        let mut calls = Vec::new();
        for _ in 0..6 {
            let rows: Vec<_> = archive.next_part(&vec![(1, 1); 2_000]).into_iter().map(row).collect();
            calls.push(rows.len());
            archive.store(rows, drop).await?;
        }
        Ok(calls)
    }

    #[tokio::test(start_paused = true)]
    async fn an_archive_gets_as_many_rows_as_it_can_store_in_time() {
        assert_eq!(calls(Duration::ZERO).await.unwrap(), [100, 200, 400, 800, 1_000, 1_000]);
        assert_eq!(calls(Duration::from_millis(40)).await.unwrap(), [100, 200, 400, 800, 800, 800]);
        assert_eq!(calls(Duration::from_secs(2)).await.unwrap(), [100, 10, 20, 20, 20, 20]);
        let error = calls(Duration::from_hours(1)).await.unwrap_err().to_string();
        assert!(error.starts_with("the archive has failed") && error.contains("a single row"), "{error}");
    }
}
