//! What the console and the command line need from a store.

mod any;
pub mod doctor;

pub use any::AnyStore;

use crate::{
    archive::Archive,
    event::EventName,
    operate::{
        BackfillRun, ListFilter, ListRequest, OperateError, OutboxOperator, Signals, StateFilter,
        update_fully,
    },
    row::{ErrorClass, RowId},
    store::{
        OutboxStore, Purge, StoreError,
        delivery::{event_type_of, split_queue_name},
    },
};
use chrono::{DateTime, Utc};
use doctor::{Context, Diagnosis, DoctorOptions, ExpiredLease};
use std::{fmt, future::Future};

/// A store that the console and the command line can work with. Clones share the connection.
pub trait OutboxTools: OutboxOperator + Clone + fmt::Debug {
    /// Waits for a connection, and returns the time of the database's clock.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn clock(&self) -> impl Future<Output = Result<DateTime<Utc>, StoreError>> + Send;

    /// Counts the rows that this purge would delete, up to its limit. Deletes nothing.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn purgeable(&self, purge: &Purge) -> impl Future<Output = Result<u64, StoreError>> + Send;

    /// Unregisters a decommissioned program, so that no event waits for it. Handlers that only this program has
    /// registered are [retired](OutboxOperator::retire): their subscriptions end. Returns whether the program was
    /// known.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn forget_program(&self, program: &str) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Returns a store that archives events before it purges them. From then on, stores without an archive refuse to
    /// purge events.
    #[must_use]
    fn archived_to(self, archive: Archive) -> Self;

    /// Lifts the requirement to archive events before purging them. The requirement returns when a store with an
    /// archive next purges.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn end_archive(&self) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Formats an `outbox` command with the flags for this store: `outbox --prefix in_ replay 17`.
    fn command(&self, arguments: &str) -> String {
        self.origin().command(arguments)
    }

    /// Checks the outbox for all known problems. Default: the checks of [`doctor::check_delivery`] and
    /// [`doctor::check_catch_ups`], which work with each store.
    ///
    /// # Errors
    ///
    /// If the database is unreachable.
    fn examine(&self, options: &DoctorOptions) -> impl Future<Output = Result<Diagnosis, StoreError>> + Send {
        async move {
            self.check().await?;
            let cx = Context { store: self, options, at: options.now.unwrap_or(self.clock().await?) };
            let mut diagnosis = Diagnosis::new(cx.at);
            doctor::check_delivery(&cx, &mut diagnosis).await;
            doctor::check_catch_ups(&cx, &mut diagnosis).await;
            diagnosis.sort();
            Ok(diagnosis)
        }
    }

    /// Returns a snapshot of the outbox's state, counting up to `limit` unfinished rows of each event. The default
    /// implementation ignores `limit`.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn signals_up_to(&self, _limit: u32) -> impl Future<Output = Result<Signals, StoreError>> + Send {
        self.signals()
    }

    /// Returns the error of any unfinished row of the event `stored` whose last error has the class `unavailable`. The
    /// default lists the rows, which can be slow in a large backlog.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn unavailable_error(
        &self,
        stored: &EventName,
    ) -> impl Future<Output = Result<Option<String>, StoreError>> + Send {
        async move {
            let class = Some(ErrorClass::Unavailable);
            let filter = ListFilter { class, ..stored_filter(stored, StateFilter::Live) };
            let page = self.list(&ListRequest { limit: 1, ..ListRequest::new(&filter) }).await?;
            Ok(page.rows.into_iter().find_map(|row| row.last_error))
        }
    }

    /// Returns up to 1,000 rows of the event `stored` whose leases had expired by `at`. The default lists the rows,
    /// which can be slow in a large backlog.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn expired_leases(
        &self,
        stored: &EventName,
        at: DateTime<Utc>,
    ) -> impl Future<Output = Result<Vec<ExpiredLease>, StoreError>> + Send {
        async move {
            let filter = stored_filter(stored, StateFilter::Expired);
            let request =
                ListRequest { limit: ListRequest::MAX_LIMIT, now: Some(at), ..ListRequest::new(&filter) };
            let rows = self.list(&request).await?.rows.into_iter();
            let leases = rows.filter_map(|row| {
                Some(ExpiredLease { id: row.id, relay: row.claimed_by?, expired: row.lease_expires_at? })
            });
            Ok(leases.collect())
        }
    }

    /// Returns a sample of the rows that were stored while the database's clock was ahead, and that
    /// [`correct_due_times`](OutboxStore::correct_due_times) would make due. Default: none.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn stored_ahead(
        &self,
        _now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<Vec<RowId>, StoreError>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Starts a run of a backfill at the first row, which replaces any earlier run. A process that has the backfill does the work.
    /// The default is for stores without backfills, and rejects each name.
    ///
    /// # Errors
    ///
    /// [`OperateError::Backfill`] if no relay has announced the name, or the database's error.
    fn start_backfill(
        &self,
        name: &str,
        _by: &str,
    ) -> impl Future<Output = Result<BackfillRun, OperateError>> + Send {
        std::future::ready(Err(OperateError::Backfill { name: name.to_owned(), nearest: None }))
    }

    /// Cancels the run of a backfill. Its stored events are still delivered. For a finished run that has left out rows, it ends the
    /// doctor's report of them.
    ///
    /// # Errors
    ///
    /// [`OperateError::BackfillNotRunning`] if there is no such run, or the database's error.
    fn cancel_backfill(
        &self,
        name: &str,
        _by: &str,
    ) -> impl Future<Output = Result<BackfillRun, OperateError>> + Send {
        std::future::ready(Err(OperateError::BackfillNotRunning { name: name.to_owned() }))
    }
}

/// Removes `program` from the stored handler subscriptions, for [`OutboxTools::forget_program`]. Returns whether the
/// program is known, in which case the store must then delete the program's entry.
///
/// # Errors
///
/// The database's error.
pub async fn forget_handlers(store: &impl OutboxStore, program: &str) -> Result<bool, StoreError> {
    let is_known = store.control(None).await?.has_program(program);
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
