//! A store whose type is chosen at run time.

use super::{
    OutboxTools,
    doctor::{Diagnosis, DoctorOptions, ExpiredLease},
};
use crate::{
    archive::Archive,
    event::{EventName, MessageId},
    handler::States,
    operate::{
        BackfillRun, BlockedKey, CatchUp, CatchUpReport, Erase, EraseReport, LastFailure, ListPage,
        ListRequest, OperateError, OutboxOperator, PublishAgain, RowDetails, Signals,
    },
    row::{OutboxRow, Recovery, RowId},
    store::{
        Announcement, ClaimRequest, Claimed, Control, Effect, EffectChange, Mark, MarkReport, OutboxStore,
        Pause, PermitRequest, Permits, Purge, PurgeReport, RegistryUpdate, Renewal, RenewalReport,
        RetryFailing, RetryReport, ScheduleAdvance, ScheduleCursors,
        catch_up::Step,
        erased::{Boxed, Now, StoreResult, argument, forward},
    },
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

type OperateResult<T> = Result<T, OperateError>;
/// The cutoff time for expired leases. This alias exists because the `forward!` macro accepts an owned argument type
/// only as a single identifier.
type ExpiredBy = DateTime<Utc>;

/// A type-erased store that implements [`OutboxTools`].
#[derive(Clone)]
pub struct AnyStore(Arc<dyn methods::Store>);

impl AnyStore {
    /// Wraps a store, erasing its type.
    pub fn new(store: impl OutboxTools) -> Self {
        Self(Arc::new(store))
    }
}

impl fmt::Debug for AnyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The synchronous methods of [`OutboxTools`], in a dyn-compatible form.
trait SyncMethods: fmt::Debug {
    fn command_with(&self, arguments: &str) -> String;
    fn with_archive(&self, archive: Archive) -> AnyStore;
}

impl<S: OutboxTools> SyncMethods for S {
    fn command_with(&self, arguments: &str) -> String {
        self.command(arguments)
    }

    fn with_archive(&self, archive: Archive) -> AnyStore {
        AnyStore::new(self.clone().archived_to(archive))
    }
}

forward! {
    AnyStore(OutboxTools, SyncMethods)

    OutboxOperator {
        fn replay(id: RowId, by: (&str), reason: (Option<&str>)) -> OperateResult<RowId>;
        fn process_again(id: RowId, by: (&str), reason: (Option<&str>)) -> OperateResult<RowId>;
        fn publish_again(request: (&PublishAgain<'_>), by: (&str), reason: (Option<&str>)) -> OperateResult<u64>;
        fn catch_up(request: (&CatchUp<'_>), by: (&str), reason: (Option<&str>)) -> OperateResult<CatchUpReport>;
        fn erase(request: (&Erase<'_>)) -> OperateResult<EraseReport>;
        fn erase_messages(request: (&Erase<'_>), messages: (&[MessageId])) -> StoreResult<u64>;
        fn retire(handler: (&str), event: (Option<&str>), by: (&str)) -> OperateResult<u64>;
        fn skip_at(id: RowId, by: (&str), reason: (Option<&str>), now: Now) -> OperateResult<()>;
        fn retry_now_at(id: RowId, now: Now) -> OperateResult<()>;
        fn release_at(id: RowId, now: Now) -> OperateResult<()>;
        fn blocked_keys_at(limit: u32, now: Now) -> StoreResult<Vec<BlockedKey>>;
        fn signals_at(now: Now) -> StoreResult<Signals>;
        fn list(request: (&ListRequest<'_>)) -> StoreResult<ListPage>;
        fn show(id: RowId, contents: bool) -> OperateResult<RowDetails>;
        fn last_failures(rows: (&[RowId])) -> StoreResult<Vec<LastFailure>>;
        fn pause(pause: (&Pause), by: (&str), reason: (Option<&str>)) -> OperateResult<()>;
        fn resume(pause: (&Pause)) -> OperateResult<bool>;
    } and {}

    OutboxTools {
        fn clock() -> StoreResult<DateTime<Utc>>;
        fn purgeable(purge: (&Purge)) -> StoreResult<u64>;
        fn forget_program(program: (&str)) -> StoreResult<bool>;
        fn end_archive() -> StoreResult<()>;
        fn examine(options: (&DoctorOptions)) -> StoreResult<Diagnosis>;
        fn signals_up_to(limit: u32) -> StoreResult<Signals>;
        fn unavailable_error(stored: (&EventName)) -> StoreResult<Option<String>>;
        fn expired_leases(stored: (&EventName), at: ExpiredBy) -> StoreResult<Vec<ExpiredLease>>;
        fn stored_ahead(now: Now) -> StoreResult<Vec<RowId>>;
        fn start_backfill(name: (&str), by: (&str)) -> OperateResult<BackfillRun>;
        fn cancel_backfill(name: (&str), by: (&str)) -> OperateResult<BackfillRun>;
    } and {
        fn command(&self, arguments: &str) -> String {
            self.0.command_with(arguments)
        }

        fn archived_to(self, archive: Archive) -> Self {
            self.0.with_archive(archive)
        }
    }
}
