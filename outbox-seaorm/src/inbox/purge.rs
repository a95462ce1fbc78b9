//! Deletes old inbox records.

use super::{Inbox, InboxError};
use crate::{
    connection::{TransactionTimeouts, WatchedPool},
    sql::{Dialect, template::statement},
    store::conflict::retry_conflicts,
};
use outbox_core::spi::test_time;
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::time::Duration;

/// Maximum number of inbox records that a purge deletes in one transaction.
const BATCH: u32 = 1_000;

impl Inbox {
    /// Deletes all inbox records that are older than `older_than`, in batches, and returns their number. It never runs
    /// by itself: call it on a schedule.
    ///
    /// **`older_than` must be longer than the longest time between two deliveries of a message.** Without its record, a
    /// repeated message has its effect again. For messages from a relay of this crate, count the time from the first to the
    /// last attempt: more than three days with the default retries, up to a day for each `.retry_after`, and all pauses and
    /// outages. For a broker, add its retention, and the age of messages that operators send again. If in doubt, use 30 days;
    /// records are small.
    ///
    /// # Errors
    ///
    /// The database's error. Conflicts with other transactions are retried a few times. Batches that were deleted before
    /// stay deleted.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, some of the records may be deleted.
    pub async fn purge(self, db: &DatabaseConnection, older_than: Duration) -> Result<u64, InboxError> {
        self.purge_in_batches(db, older_than, BATCH).await
    }

    /// As [`purge`](Self::purge), with the size of a batch, for tests.
    ///
    /// # Errors
    ///
    /// See [`purge`](Self::purge).
    #[doc(hidden)]
    pub async fn purge_in_batches(
        self,
        db: &DatabaseConnection,
        older_than: Duration,
        batch: u32,
    ) -> Result<u64, InboxError> {
        let dialect = Dialect::of(db.get_database_backend())?;
        let params = dialect
            .at(test_time())
            .with("older_than", dialect.span_ago(older_than))
            .with("limit", i64::from(batch));
        let names = self.tables.for_backend(dialect.backend);
        let pool = WatchedPool::new(db.clone());
        let delete = || async {
            // At MySQL's default isolation level, the DELETE would block inserts of new records.
            let tx = pool.begin(TransactionTimeouts::DEFAULT, None).await?;
            let purge = statement(dialect.backend, &names, dialect.purge_inbox, &params);
            let deleted = tx.execute_raw(purge).await?.rows_affected();
            tx.commit().await?;
            Ok(deleted)
        };
        let mut total = 0;
        loop {
            let deleted = retry_conflicts(delete, InboxError::is_conflict).await?;
            total += deleted;
            if deleted < u64::from(batch) {
                return Ok(total);
            }
        }
    }
}
