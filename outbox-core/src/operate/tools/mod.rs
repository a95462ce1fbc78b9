//! What the console and the command line need from a store.

pub(crate) mod doctor;

use crate::{
    event::{EventName, MessageId},
    operate::{
        BackfillBacklog, BackfillRun, ListFilter, ListRequest, OperateError, OutboxOperator, Signals,
        StateFilter, archive::Archive, handlers::update_fully,
    },
    row::{ErrorClass, RowId},
    store::{
        OutboxStore, Purge, StoreError,
        delivery::{event_type_of, split_queue_name},
    },
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use doctor::{Diagnosis, DoctorOptions, ExpiredLease, UnhandledEvents};
use std::{fmt, time::Duration};

/// A store that the console and the command line can work with.
#[async_trait]
pub trait OutboxTools: OutboxOperator + fmt::Debug {
    /// Counts the rows that this purge would delete, up to its limit. Deletes nothing.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn purgeable(&self, purge: &Purge) -> Result<u64, StoreError>;

    /// Unregisters a decommissioned program, so that no event waits for it. Returns whether the program was known.
    ///
    /// # Errors
    ///
    /// [`OperateError::OwnHandlers`] if no other program has one of its handlers; [retire](OutboxOperator::retire) that first. The
    /// database's error.
    async fn forget_program(&self, program: &str) -> Result<bool, OperateError>;

    /// Counts the received events that are stored without having had a handler.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn unhandled_events(&self) -> Result<Vec<UnhandledEvents>, StoreError>;

    /// Returns a store that archives events before it purges them. From then on, stores without an archive refuse to
    /// purge events.
    #[must_use]
    fn archived_to(self, archive: Archive) -> Self
    where
        Self: Sized;

    /// Lifts the requirement to archive events before purging them. The requirement returns when a store with an
    /// archive next purges.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn end_archive(&self) -> Result<(), StoreError>;

    /// Formats an `outbox` command with the flags for this store: `outbox --prefix in_ replay 17`.
    fn command(&self, arguments: &str) -> String {
        self.origin().command(arguments)
    }

    /// Checks the outbox for all known problems. The checks that work with each store are in `spi::doctor`.
    ///
    /// # Errors
    ///
    /// If the database is unreachable.
    async fn examine(&self, options: &DoctorOptions) -> Result<Diagnosis, StoreError>;

    /// Returns a snapshot of the outbox's state, counting up to `limit` unfinished rows of each event.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn signals_up_to(&self, limit: u32) -> Result<Signals, StoreError>;

    /// Returns the error of any unfinished row of the event `stored` whose last error has the class `unavailable`. The
    /// default lists the rows, which can be slow in a large backlog.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn unavailable_error(&self, stored: &EventName) -> Result<Option<String>, StoreError> {
        let class = Some(ErrorClass::Unavailable);
        let filter = ListFilter { class, ..stored_filter(stored, StateFilter::Live) };
        let page = self.list(&ListRequest { limit: 1, ..ListRequest::new(&filter) }).await?;
        Ok(page.rows.into_iter().find_map(|row| row.last_error))
    }

    /// Returns up to 1,000 rows of the event `stored` whose leases had expired by `at`. The default lists the rows,
    /// which can be slow in a large backlog.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn expired_leases(
        &self,
        stored: &EventName,
        at: DateTime<Utc>,
    ) -> Result<Vec<ExpiredLease>, StoreError> {
        let filter = stored_filter(stored, StateFilter::Expired);
        let request =
            ListRequest { limit: ListRequest::MAX_LIMIT, as_of: Some(at), ..ListRequest::new(&filter) };
        let rows = self.list(&request).await?.rows.into_iter();
        let leases = rows.filter_map(|row| {
            Some(ExpiredLease { id: row.id, relay: row.claimed_by?, expired: row.lease_expires_at? })
        });
        Ok(leases.collect())
    }

    /// Returns a sample of the rows that were stored while the database's clock was ahead, and that
    /// [`correct_due_times`](OutboxStore::correct_due_times) would make due.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn stored_ahead(&self) -> Result<Vec<RowId>, StoreError>;

    /// Starts a run of a backfill at the first row, which replaces any earlier run. A process that has the backfill does the work.
    /// A store without backfills rejects each name.
    ///
    /// # Errors
    ///
    /// [`OperateError::Backfill`] if no relay has announced the name, [`OperateError::BackfillDiffers`] during a deploy that changes
    /// the backfill, or the database's error.
    async fn start_backfill(&self, name: &str, by: &str) -> Result<BackfillRun, OperateError>;

    /// Cancels the run of a backfill. Its stored events are still delivered. For a finished run that has left out rows, it ends the
    /// doctor's report of them.
    ///
    /// # Errors
    ///
    /// [`OperateError::BackfillNotRunning`] if there is no such run, or the database's error.
    async fn cancel_backfill(&self, name: &str, by: &str) -> Result<BackfillRun, OperateError>;

    /// Counts the events of the run with this [id](BackfillRun::id) that their handlers haven't finished. It reads all unfinished rows
    /// and dead letters.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn backfill_backlog(&self, run: MessageId) -> Result<BackfillBacklog, StoreError>;

    /// Records that a form of the console was submitted, and keeps the record for `retention`. Returns `false` if it exists
    /// already, so that only one of several concurrent calls returns `true`. Also deletes the expired records.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn begin_submission(&self, id: MessageId, retention: Duration) -> Result<bool, StoreError>;

    /// Stores the result of a submission. Without a result, deletes the record, so that the form can be submitted again.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn end_submission(&self, id: MessageId, result: Option<&str>) -> Result<(), StoreError>;

    /// Returns the stored result of a submission, or `None` if it is unknown or hasn't ended.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn submission_result(&self, id: MessageId) -> Result<Option<String>, StoreError>;
}

/// Removes `program` from the stored handler subscriptions, for [`OutboxTools::forget_program`]. Returns whether the
/// program is known, in which case the store must then delete the program's entry.
///
/// # Errors
///
/// As [`OutboxTools::forget_program`].
pub async fn forget_handlers(store: &dyn OutboxStore, program: &str) -> Result<bool, OperateError> {
    let control = store.control().await?;
    let handlers: Vec<_> = control.handlers_only_in(program).into_iter().map(str::to_owned).collect();
    if !handlers.is_empty() {
        return Err(OperateError::OwnHandlers { program: program.to_owned(), handlers });
    }
    let is_known = control.has_program(program);
    if is_known {
        update_fully(store, &|control| control.forget(program)).await?;
    }
    Ok(is_known)
}

/// Returns the filter for the rows of the event `stored` in `state`. If the name includes a handler id, the filter
/// selects that handler's own queue, and otherwise the outbox.
fn stored_filter(stored: &EventName, state: StateFilter) -> ListFilter {
    let handler = split_queue_name(&stored.name).map(|(handler, _)| handler.to_owned());
    let event = EventName::stored(event_type_of(&stored.name).to_owned(), stored.version);
    ListFilter { without_deliveries: handler.is_none(), handler, ..ListFilter::of_event(&event, state) }
}
