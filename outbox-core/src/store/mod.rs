//! The interface between a relay and its database.
//!
//! `outbox-seaorm` implements it with SQL, `outbox-mongodb` on MongoDB, and `testing::MemoryStore` in memory. One conformance suite
//! tests them all.

mod backfill;
mod candidates;
pub mod catch_up;
mod control;
mod coverage;
pub mod delivery;
mod effect;
mod error;
mod header;
mod job;
mod past;
mod permits;
mod purge_cursor;
mod queue;
mod receivers;
mod registry;
mod repeats;
mod requests;
mod schedules;

pub(crate) use crate::tuning::{LOCK_TIMEOUT, STORE_TIMEOUT};
pub use backfill::{
    BackfillBacklog, BackfillDefinition, BackfillRun, BackfillState, BackfillWait, LeftOutRow,
};
pub use candidates::MAX_CANDIDATES;
pub(crate) use control::PLACEHOLDER_PROGRAM;
pub use control::{Announcement, Control, LiveRelay, Pause, PauseEntry, RegistryUpdate};
pub use effect::{Consent, Effect, EffectChange, EffectState, Repeat, shown_as_uncertain};
pub use error::{MarksHeldUp, StoreError, StoreErrorKind, with_time_limit};
pub(crate) use header::is_owner_header;
pub use header::{HeaderFilter, RAISED_AGGREGATE_HEADER, RAISED_HEADER_PREFIX};
pub use permits::{PermitRequest, Permits, Rate};
pub use purge_cursor::{PurgeCursor, PurgePart};
pub use queue::{
    BLOCKED, Behind, JUST_CLAIMED, LockedRow, Queue, QueuedRow, Replays, Selection, WITHOUT_TURN,
};
pub use registry::{Ended, HandlerSets, Registry};
pub(crate) use registry::{Evidence, RegisteredHandler, suggestion};
pub use requests::{
    ClaimReport, ClaimRequest, Claimed, Mark, MarkReport, Purge, PurgeReport, PurgeTarget, Renewal,
    RenewalReport, RetryFailing, RetryReport, UnfinishedRow,
};
pub(crate) use schedules::{Cursor, DroppedOccurrences};
pub use schedules::{ScheduleAdvance, ScheduleCursors};

use crate::{
    event::{EventName, MessageId},
    handler::{Canceller, States},
    origin::Origin,
    risk::{RiskScope, SetupRisk},
    row::{OutboxRow, Recovery, RowId},
    wake::OutboxName,
};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The storage side of a relay.
///
/// All times are the database's; in tests, [`test_time`](crate::spi::test_time) replaces its clock. Every method can be dropped while it
/// runs: rows of a dropped claim are recovered when their lease expires, and a dropped mark is either written or not.
///
/// **Oldest first:** a claim takes the rows that became due first. Rows that can't be claimed, because of their
/// event, a blocked key or a later due time, cost it nothing or are read only once.
///
/// Implement the trait with `#[async_trait]`. It has no default methods, so a store that wraps another can't omit one.
#[async_trait]
pub trait OutboxStore: Send + Sync + 'static {
    /// Checks that the tables exist and are compatible with this version. A relay calls it when it starts.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] with what to do, or the database's error.
    async fn check(&self) -> Result<(), StoreError>;

    /// Checks that nothing in the database hides, delays or reorders events, and repairs such problems where possible.
    /// A relay calls this method at startup and every ten seconds.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] keeps a relay from starting. Any error makes the relay unhealthy.
    async fn check_setup(&self) -> Result<(), StoreError>;

    /// Finds the set-ups with which events can be lost, repeated, reordered or held up. A start and a relay call it before the first
    /// claim, and then every minute.
    ///
    /// # Errors
    ///
    /// The database's error. The check is then repeated, and the first claim waits for up to a minute.
    async fn risks(&self, scope: RiskScope) -> Result<Vec<SetupRisk>, StoreError>;

    /// Checks that a router's state values, such as the connection pool for handlers, work with this store. A relay
    /// calls it when it starts.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] with what to do, or the database's error.
    async fn check_states(&self, states: &States) -> Result<(), StoreError>;

    /// The names of the tables, for logs, dead letters and the commands that they suggest.
    fn origin(&self) -> Origin;

    /// The name under which commits wake the relays of this store. With `None`, all commits wake them.
    fn outbox_name(&self) -> Option<OutboxName>;

    /// Returns the function that drops a handler call after a timeout, a lost lease or a shutdown. It is `drop`, unless
    /// the driver would return a broken connection to its pool.
    fn canceller(&self) -> Canceller;

    /// Claims due rows without an ordering key: counts the attempt and sets the lease.
    ///
    /// The claim begins with the event whose first row is the oldest, and skips rows that another relay is claiming.
    /// The rows are returned in the order in which they became due.
    ///
    /// # Errors
    ///
    /// The database's error. Then nothing is claimed, or only until the lease expires.
    async fn claim(&self, request: &ClaimRequest<'_>) -> Result<Claimed, StoreError>;

    /// Whether a claim can run concurrently with other writes. If not, a relay claims at most five batches at a time.
    fn claims_at_once(&self) -> bool;

    /// Claims due rows with an ordering key: for each key, consecutive rows starting at its first unfinished row (see
    /// `spi::key_order`). Keys of crashed relays are included, as far as `recovery` allows. The replays of a key are a
    /// sequence of their own, in the order of their dead letters.
    ///
    /// The rows are returned in the order of their ids. The relay runs the rows of one key sequentially. If a row isn't
    /// dispatched, the relay releases the later rows of its key.
    ///
    /// # Errors
    ///
    /// As [`claim`](Self::claim).
    async fn claim_ordered(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> Result<Claimed, StoreError>;

    /// Claims rows without an ordering key whose lease has expired, as far as `recovery` allows.
    ///
    /// # Errors
    ///
    /// As [`claim`](Self::claim).
    async fn recover(&self, request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError>;

    /// Returns whether a claim or a recovery of these events could find a row. An idle relay calls it instead of them. `routes` can
    /// name both events and [deliveries](delivery::queue_name).
    ///
    /// It may wrongly return true, but never false. It only reads, and should take one request. A store whose claims are as cheap
    /// as such a check returns true.
    ///
    /// # Errors
    ///
    /// The database's error. The relay then polls.
    async fn may_have_due_rows(&self, routes: &[EventName]) -> Result<bool, StoreError>;

    /// Writes the results of claimed rows, each under its lease token. A row whose token has changed is left alone and
    /// counted as lost. The later rows of its key are released, and counted too.
    ///
    /// # Errors
    ///
    /// The database's error; the call can be retried. If the error's source is [`MarksHeldUp`], only the rows that it
    /// lists need the retry.
    async fn mark(&self, marks: &[Mark]) -> Result<MarkReport, StoreError>;

    /// Extends leases. An expired lease isn't lost until another relay claims the row. Rows that another transaction
    /// has locked are skipped, so that the other leases don't expire during a lock wait.
    ///
    /// # Errors
    ///
    /// The database's error; it can be tried again.
    async fn renew(&self, renewal: &Renewal<'_>) -> Result<RenewalReport, StoreError>;

    /// Ends the backoff of rows that wait for a handler that has recovered. Doing so uses none of their attempts. Rows
    /// that began to fail within `failing_for` are claimed in the order in which they were stored, and before newer
    /// rows.
    ///
    /// # Errors
    ///
    /// The database's error. The rows are retried later anyway.
    async fn retry_failing(&self, request: &RetryFailing<'_>) -> Result<RetryReport, StoreError>;

    /// Deletes finished rows that are older than `older_than`. Only one purge runs at a time, and none deletes events while a
    /// [catch-up](catch_up) is stored.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn purge(&self, purge: &Purge) -> Result<PurgeReport, StoreError>;

    /// Like [`purge`](Self::purge), but doesn't read the rows again that earlier calls with this cursor have kept. The default
    /// ignores the cursor.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn purge_from(&self, purge: &Purge, _cursor: &mut PurgeCursor) -> Result<PurgeReport, StoreError> {
        self.purge(purge).await
    }

    /// Whether purges pass rows to an archive before deleting them. If so, the store applies timeouts to its own
    /// statements, and a relay sets no timeout for the whole purge.
    fn has_archive(&self) -> bool;

    /// Runs one step of a catch-up: reads the next rows, copies the chosen events into the handler's queue, and [stores
    /// the job](catch_up::Step::advance).
    async fn catch_up_step(&self, step: &mut catch_up::Step) -> Result<(), StoreError>;

    /// Announces the handlers of a relay to other relays, until the announcement expires.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn announce(&self, announcement: &Announcement<'_>) -> Result<(), StoreError>;

    /// Removes a relay's announcement, so that the relay no longer counts as live.
    ///
    /// # Errors
    ///
    /// The database's error; the announcement expires anyway.
    async fn withdraw(&self, relay: &str) -> Result<(), StoreError>;

    /// Reads the state that coordinates relays: operators' pauses, the live relays and the handlers' subscriptions.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn control(&self) -> Result<Control, StoreError>;

    /// Changes the stored subscriptions of handlers, while no other change or new relay announcement can happen. The
    /// same transaction deletes a batch of deliveries whose subscriptions have [ended](Control::ended), and closes
    /// empty [idle queues](Control::idle_queues). Returns the number of deleted deliveries.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn update_registry(&self, update: &RegistryUpdate<'_>) -> Result<u64, StoreError>;

    /// Returns the subset of these [delivery keys](delivery::queue_key) that have an unfinished delivery or an
    /// unresolved dead letter.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn open_queue_keys(&self, keys: &BTreeSet<String>) -> Result<BTreeSet<String>, StoreError>;

    /// Returns, for each of these outbox rows, the next unfinished row of its ordering key that the handler has already had: the
    /// row's progress lists the handler, or the call of a step is recorded. Replays don't count, nor do rows whose
    /// [receivers](crate::spi::ReceiverIds) omit the handler. A search can stop at a row that was never claimed. `rows` has each row with
    /// its key.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn next_handled(
        &self,
        handler: &str,
        rows: &[(String, RowId)],
    ) -> Result<BTreeMap<RowId, RowId>, StoreError>;

    /// Takes permits from a handler's rate limit, as computed by [`PermitRequest::answer`]. No two requests get the same permit.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn take_permits(&self, request: &PermitRequest<'_>) -> Result<Permits, StoreError>;

    /// Returns the time of the database's clock.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn clock(&self) -> Result<DateTime<Utc>, StoreError>;

    /// Applies a compare-and-swap on the record of a call that mustn't repeat, and commits it durably. Returns the record
    /// that is stored afterwards. A change from `None` to `None` only reads.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn change_effect(&self, change: &EffectChange<'_>) -> Result<Option<Effect>, StoreError>;

    /// Reads the stored position of each recurring event in its schedule.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn schedule_cursors(&self) -> Result<ScheduleCursors, StoreError>;

    /// Returns the unfinished rows of these messages, including their deliveries. There are at most 512 messages, and at least one.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn unfinished_rows(&self, messages: &[MessageId]) -> Result<Vec<UnfinishedRow>, StoreError>;

    /// Moves the cursor of a schedule and stores its occurrence, in one transaction. Returns false and changes nothing if the cursor
    /// isn't the expected one, or if the occurrence that it [follows](ScheduleAdvance::follows) is unfinished.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn advance_schedule(&self, advance: &ScheduleAdvance<'_>) -> Result<bool, StoreError>;

    /// Returns the events that have unfinished rows, and the [stored names](delivery::queue_name) of unfinished
    /// deliveries.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn unfinished_events(&self) -> Result<BTreeSet<EventName>, StoreError>;

    /// Makes rows due that wait only because the database's clock was ahead when they were stored, by more than
    /// [`CLOCK_TOLERANCE`]. Returns their number; call it again if that isn't 0.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn correct_due_times(&self) -> Result<u64, StoreError>;

    /// Returns how long ago a row was stored, or `None` if the row doesn't exist. A delivery that a catch-up has made
    /// has the timestamps of its event, so its age counts from its first failure.
    ///
    /// # Errors
    ///
    /// The database's error.
    async fn age_of(&self, id: RowId) -> Result<Option<Duration>, StoreError>;

    /// Finds the newest row of a message: its last replay, if there is one.
    ///
    /// # Errors
    ///
    /// The database's error, or a row that this version can't read.
    async fn find(&self, id: MessageId) -> Result<Option<OutboxRow>, StoreError>;
}

/// How far in the future an unscheduled row may be due before its due time is corrected. It allows for small clock adjustments.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);
