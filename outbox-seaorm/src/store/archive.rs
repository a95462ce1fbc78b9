//! Hands rows to an archive before a purge deletes them.
//!
//! No transaction is open while the archive writes: it can be slow, and SQLite has one writer. So two purges can archive the same
//! row. A row of `outbox_control` keeps stores without the archive from deleting anything.

use super::{SeaOrmStore, convert::store_error};
use crate::sql::template::Params;
use outbox_core::{
    StoreError,
    operate::ListedRow,
    spi::{PurgeTarget, StoreErrorKind},
};
use sea_orm::{ConnectionTrait, DbErr};
use std::{
    error::Error,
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

type BoxError = Box<dyn Error + Send + Sync>;

type Function =
    dyn Fn(Vec<ListedRow>) -> Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send>> + Send + Sync;

/// The rows of the first call, and the most rows and bytes of payload of any call.
const FIRST_ROWS: usize = 100;
const MAX_ROWS: usize = 1_000;
const MAX_BYTES: i64 = 8 * 1024 * 1024;

/// How long a call can take. After one that takes less than a quarter of that, the next gets twice the rows.
const TIME_LIMIT: Duration = Duration::from_mins(2);

/// The application's function, and how many rows it gets at once.
pub(super) struct Archive {
    function: Arc<Function>,
    rows: AtomicUsize,
}

impl Archive {
    fn new(function: Arc<Function>) -> Self {
        Self { function, rows: FIRST_ROWS.into() }
    }

    /// The ids for the next call, of rows with these ids and sizes.
    pub(super) fn next_part(&self, sizes: &[(i64, i32)]) -> Vec<i64> {
        let mut bytes = 0;
        let has_room = |(_, size): &&(i64, i32)| {
            let before = bytes;
            bytes += i64::from(*size);
            before < MAX_BYTES
        };
        sizes.iter().take(self.rows.load(Relaxed)).take_while(has_room).map(|(id, _)| *id).collect()
    }

    /// Calls the function. Returns `false` if it took too long, and has to get these rows in smaller parts.
    pub(super) async fn store(&self, rows: Vec<ListedRow>) -> Result<bool, StoreError> {
        let (function, count, started) = (self.function.clone(), rows.len(), Instant::now());
        // In a task of its own, a function that panics or blocks its thread doesn't stop the relay's renewals of leases.
        let mut task = JoinSet::new();
        task.spawn(async move { function(rows).await });
        let error = match timeout(TIME_LIMIT, task.join_next()).await {
            Ok(Some(Ok(Ok(())))) => {
                if started.elapsed() < TIME_LIMIT / 4 {
                    self.rows.fetch_max((count * 2).min(MAX_ROWS), Relaxed);
                }
                return Ok(true);
            }
            Ok(Some(Ok(Err(error)))) => error,
            Ok(Some(Err(panic))) => panic.into(),
            _ if count > 1 => {
                tracing::warn!(
                    rows = count,
                    "the archive didn't answer within {TIME_LIMIT:?}, so it gets fewer rows"
                );
                self.rows.store(count.div_ceil(10), Relaxed);
                return Ok(false);
            }
            _ => format!("it didn't store a single row within {TIME_LIMIT:?}").into(),
        };
        let text = "the archive has failed, so its rows were not purged";
        Err(StoreError::new(StoreErrorKind::Other, text).with_source(error))
    }
}

const REQUIRE: &str = "INSERT INTO {control} (kind, name, updated_at) VALUES ('archive', 'required', :now)
    {on_conflict kind, name} updated_at = {new updated_at}";
const IS_REQUIRED: &str = "SELECT name FROM {control} WHERE kind = 'archive' AND name = 'required'";
const END: &str = "DELETE FROM {control} WHERE kind = 'archive' AND name = 'required'";

impl SeaOrmStore {
    /// Gives dispatched rows and resolved dead letters to a function before a purge deletes them. Return `Ok` only when the
    /// archive has stored them durably. After an error, a panic or a crash the rows stay, and come again.
    ///
    /// A call gets up to 1,000 rows with their payloads, or about 8 MiB. A row can come twice, so use its `id` as the key. A
    /// call that takes two minutes is cancelled, and its rows come again in smaller parts.
    ///
    /// **From then on, stores without an archive refuse to purge these rows,** until [`end_archive`](Self::end_archive).
    #[must_use]
    pub fn with_archive<F, Fut, E>(mut self, archive: F) -> Self
    where
        F: Fn(Vec<ListedRow>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError>,
    {
        self.archive = Some(Arc::new(Archive::new(Arc::new(move |rows| {
            let archived = archive(rows);
            Box::pin(async move { archived.await.map_err(Into::into) })
        }))));
        self
    }

    /// Lets purges delete rows without an archive, until a store with one purges again.
    ///
    /// # Errors
    ///
    /// The database's error.
    pub async fn end_archive(&self) -> Result<(), StoreError> {
        self.write(END, &Params::default(), false)
            .await
            .map(drop)
            .map_err(|error| store_error("end the archive", error))
    }
}

/// Whether a purge of this kind deletes events.
pub(super) fn covers(target: PurgeTarget) -> bool {
    matches!(target, PurgeTarget::Dispatched | PurgeTarget::Resolved)
}

/// Tells other stores that this one has an archive, if it has.
pub(super) async fn require(store: &SeaOrmStore) -> Result<(), StoreError> {
    if store.archive.is_some() {
        store
            .write(REQUIRE, &store.now(), false)
            .await
            .map_err(|error| store_error("archive finished rows", error))?;
    }
    Ok(())
}

pub(super) async fn is_required(store: &SeaOrmStore, db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    Ok(db.query_one_raw(store.statement(IS_REQUIRED, &Params::default())).await?.is_some())
}

/// The error of a purge without the archive.
pub(super) fn refusal() -> StoreError {
    StoreError::new(
        StoreErrorKind::Other,
        "no rows were purged, because this outbox is archived first: give each relay the archive or `Retention::dispatched = None`, \
         and use `outbox purge --archive FILE`. To end the archive, run `outbox purge --without-archive` once",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use outbox_core::{MessageId, RowId};

    /// Archives 2,000 rows with a function that needs this long for each, and returns the sizes of the first calls.
    async fn calls(each: Duration) -> Result<Vec<usize>, StoreError> {
        let archive = Archive::new(Arc::new(move |rows| {
            Box::pin(async move {
                tokio::time::sleep(each * u32::try_from(rows.len())?).await;
                Ok(())
            })
        }));
        let row = |id| {
            ListedRow::pending(RowId(id), MessageId::new(), ("a.b".into(), 1), chrono::DateTime::UNIX_EPOCH)
        };
        let mut calls = Vec::new();
        for _ in 0..6 {
            let rows: Vec<_> = archive.next_part(&vec![(1, 1); 2_000]).into_iter().map(row).collect();
            calls.push(rows.len());
            archive.store(rows).await?;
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
