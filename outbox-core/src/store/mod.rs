//! The interface between a relay and its database.
//!
//! `outbox-seaorm` implements it with SQL, `outbox-mongodb` on MongoDB, and `testing::MemoryStore` in memory. One conformance suite
//! tests them all.

mod backfill;
pub mod catch_up;
mod control;
pub mod delivery;
mod effect;
pub(crate) mod erased;
mod error;
mod header;
mod job;
mod permits;
mod queue;
mod registry;
mod requests;
mod schedules;

pub(crate) use crate::tuning::{LOCK_TIMEOUT, STORE_TIMEOUT};
pub use backfill::{BackfillRun, BackfillState, BackfillWait, LeftOutRow};
pub(crate) use control::PLACEHOLDER_PROGRAM;
pub use control::{Announcement, Control, LiveRelay, Pause, PauseEntry, RegistryUpdate};
pub use effect::{Effect, EffectChange, EffectState, shown_as_uncertain};
pub(crate) use erased::DynStore;
pub use error::{MarksHeldUp, StoreError, StoreErrorKind, with_time_limit};
pub use header::HeaderFilter;
pub use permits::{PermitRequest, Permits, Rate};
pub use queue::{BLOCKED, Behind, JUST_CLAIMED, LockedRow, Queue, QueuedRow, Selection, WITHOUT_TURN};
pub use registry::{Ended, HandlerSets, Registry};
pub(crate) use registry::{Evidence, RegisteredHandler, suggestion};
pub use requests::{
    ClaimRequest, Claimed, Mark, MarkReport, Purge, PurgeReport, PurgeTarget, Renewal, RenewalReport,
    RetryFailing, RetryReport,
};
pub(crate) use schedules::Cursor;
pub use schedules::{ScheduleAdvance, ScheduleCursors};

use crate::{
    event::{EventName, MessageId},
    origin::Origin,
    row::{OutboxRow, Recovery, RowId},
    wake::OutboxName,
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, future::Future, time::Duration};

/// The storage side of a relay.
///
/// All times are the database's; a `now` in a request replaces its clock in tests. Every method can be dropped while it
/// runs: rows of a dropped claim are recovered when their lease expires, and a dropped mark is either written or not.
///
/// **Oldest first:** a claim takes the rows that became due first. Rows that can't be claimed, because of their
/// event, a blocked key or a later due time, cost it nothing or are read only once.
///
/// # Default methods
///
/// Every default method switches a feature off. **A store that wraps another store must forward all of them,** including
/// those that are hidden from this page. With `#[warn(clippy::missing_trait_methods)]` on its `impl`, clippy reports a missing one.
///
/// | method | with the default | fails with an error |
/// | --- | --- | --- |
/// | [`check_setup`](Self::check_setup) | Setups that hide, delay or reorder events aren't detected or repaired. | no |
/// | [`warn_of_setup`](Self::warn_of_setup) | Risky setups aren't logged. | no |
/// | [`check_states`](Self::check_states) | The router's states aren't checked against the store. | no |
/// | [`outbox_name`](Self::outbox_name) | Commits to any outbox of the process wake the relay, and can delay the wake-ups for its own. | no |
/// | [`claims_at_once`](Self::claims_at_once) | A relay doesn't scale up its claims for a backlog, so throughput can be lower. | no |
/// | [`may_have_due_rows`](Self::may_have_due_rows) | An idle relay sends all its claims and recoveries. | no |
/// | `origin` (hidden) | Logs and dead letters don't name the tables. | no |
/// | `has_archive` (hidden) | The relay's timeout applies to the whole purge, and can cancel a slow archive. | no |
/// | [`update_registry`](Self::update_registry) | No subscriptions are stored and no queues are opened, so there are no deliveries. | no |
/// | [`open_queue_keys`](Self::open_queue_keys) | A handler with a queue gets all its ordered events as deliveries. | no |
/// | [`correct_due_times`](Self::correct_due_times) | Rows that were stored while the clock was ahead wait until their stored time. | no |
/// | [`age_of`](Self::age_of) | A replay or catch-up doesn't restart the age limit of a handler, such as a webhook. | no |
/// | [`unfinished_rows`](Self::unfinished_rows) | A blocked schedule isn't reported. | no |
/// | `catch_up_step` (hidden) | Catch-ups make no progress. | yes |
/// | [`take_permits`](Self::take_permits) | A relay with a rate limit doesn't start. | yes |
/// | [`change_effect`](Self::change_effect) | Handlers with `AtMostOnce` aren't called. | yes |
/// | [`schedule_cursors`](Self::schedule_cursors) | A relay with a recurring event doesn't start. | yes |
/// | [`advance_schedule`](Self::advance_schedule) | No occurrences of recurring events are stored. | yes |
pub trait OutboxStore: Send + Sync + 'static {
    /// Checks that the tables exist and are compatible with this version. A relay calls it when it starts.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] with what to do, or the database's error.
    fn check(&self) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Checks that nothing in the database hides, delays or reorders events, and repairs such problems where possible.
    /// A relay calls this method at startup and every ten seconds. Default: no check.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] keeps a relay from starting. Any error makes the relay unhealthy.
    fn check_setup(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Logs warnings about a risky setup, from checks that [`check_setup`](Self::check_setup) omits to keep startup
    /// fast. A relay calls it after its first claim and then every ten seconds, so it should log each risk once.
    /// Default: no check.
    fn warn_of_setup(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Checks that a router's state values, such as the connection pool for handlers, work with this store. A relay
    /// calls it when it starts. Default: no check.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Setup`] with what to do, or the database's error.
    fn check_states(
        &self,
        _: &crate::handler::States,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        std::future::ready(Ok(()))
    }

    /// The names of the tables, for logs, dead letters and the commands that they suggest. Default: none.
    #[doc(hidden)]
    fn origin(&self) -> Origin {
        Origin::default()
    }

    /// The name under which commits wake the relays of this store. Default: none, so all commits wake them.
    fn outbox_name(&self) -> Option<OutboxName> {
        None
    }

    /// Claims due rows without an ordering key: counts the attempt and sets the lease.
    ///
    /// The claim begins with the event whose first row is the oldest, and skips rows that another relay is claiming.
    /// The rows are returned in the order in which they became due.
    ///
    /// # Errors
    ///
    /// The database's error. Then nothing is claimed, or only until the lease expires.
    fn claim(&self, request: &ClaimRequest<'_>) -> impl Future<Output = Result<Claimed, StoreError>> + Send;

    /// Whether a claim can run concurrently with other writes. Only then does a relay claim more than one batch. Default: no.
    fn claims_at_once(&self) -> bool {
        false
    }

    /// Claims due rows with an ordering key: for each key, consecutive rows starting at its first unfinished row (see
    /// `spi::key_order`). Keys of crashed relays are included, as far as `recovery` allows.
    ///
    /// The rows are returned in the order of their ids. The relay runs the rows of one key sequentially. If a row isn't
    /// dispatched, the relay releases the later rows of its key.
    ///
    /// # Errors
    ///
    /// As [`claim`](Self::claim).
    fn claim_ordered(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> impl Future<Output = Result<Claimed, StoreError>> + Send;

    /// Claims rows without an ordering key whose lease has expired, as far as `recovery` allows.
    ///
    /// # Errors
    ///
    /// As [`claim`](Self::claim).
    fn recover(
        &self,
        request: &ClaimRequest<'_>,
        recovery: Recovery,
    ) -> impl Future<Output = Result<Claimed, StoreError>> + Send;

    /// Returns whether a claim or a recovery of these events could find a row. An idle relay calls it instead of them. `routes` can
    /// name both events and [deliveries](delivery::queue_name). `now` replaces the clock in tests.
    ///
    /// It may wrongly return true, but never false. It only reads, and should take one request. Default: always true.
    ///
    /// # Errors
    ///
    /// The database's error. The relay then polls.
    fn may_have_due_rows(
        &self,
        _routes: &[EventName],
        _now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send {
        std::future::ready(Ok(true))
    }

    /// Writes the results of claimed rows, each under its lease token. A row whose token has changed is left alone and
    /// counted as lost. The later rows of its key are released, and counted too.
    ///
    /// # Errors
    ///
    /// The database's error; the call can be retried. If the error's source is [`MarksHeldUp`], only the rows that it
    /// lists need the retry.
    fn mark(
        &self,
        marks: &[Mark],
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<MarkReport, StoreError>> + Send;

    /// Extends leases. An expired lease isn't lost until another relay claims the row. Rows that another transaction
    /// has locked are skipped, so that the other leases don't expire during a lock wait.
    ///
    /// # Errors
    ///
    /// The database's error; it can be tried again.
    fn renew(&self, renewal: &Renewal<'_>) -> impl Future<Output = Result<RenewalReport, StoreError>> + Send;

    /// Ends the backoff of rows that wait for a handler that has recovered. Doing so uses none of their attempts. Rows
    /// that began to fail within `failing_for` are claimed in the order in which they were stored, and before newer
    /// rows.
    ///
    /// # Errors
    ///
    /// The database's error. The rows are retried later anyway.
    fn retry_failing(
        &self,
        request: &RetryFailing<'_>,
    ) -> impl Future<Output = Result<RetryReport, StoreError>> + Send;

    /// Deletes finished rows that are older than `older_than`. Only one purge runs at a time, and none deletes events while a
    /// [catch-up](catch_up) is stored.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn purge(&self, purge: &Purge) -> impl Future<Output = Result<PurgeReport, StoreError>> + Send;

    /// Whether purges pass rows to an archive before deleting them. If so, the store applies timeouts to its own
    /// statements, and a relay sets no timeout for the whole purge. Default: no.
    #[doc(hidden)]
    fn has_archive(&self) -> bool {
        false
    }

    /// Runs one step of a catch-up: reads the next rows, copies the chosen events into the handler's queue, and [stores
    /// the job](catch_up::Step::advance).
    #[doc(hidden)]
    fn catch_up_step(
        &self,
        _step: &mut catch_up::Step,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        let text = "this store has no deliveries, so it can't catch up";
        std::future::ready(Err(StoreError::new(StoreErrorKind::Setup, text)))
    }

    /// Announces the handlers of a relay to other relays, until the announcement expires.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn announce(
        &self,
        announcement: &Announcement<'_>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Removes a relay's announcement, so that the relay no longer counts as live.
    ///
    /// # Errors
    ///
    /// The database's error; the announcement expires anyway.
    fn withdraw(&self, relay: &str) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Reads the state that coordinates relays: operators' pauses, the live relays and the handlers' subscriptions.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn control(&self, now: Option<DateTime<Utc>>)
    -> impl Future<Output = Result<Control, StoreError>> + Send;

    /// Changes the stored subscriptions of handlers, while no other change or new relay announcement can happen. The
    /// same transaction deletes a batch of deliveries whose subscriptions have [ended](Control::ended), and closes
    /// empty [idle queues](Control::idle_queues). Returns the number of deleted deliveries.
    ///
    /// Default: nothing is stored. Subscriptions then exist only while their handlers or programs are announced, and
    /// relays don't dispatch events for which they lack a handler.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn update_registry(
        &self,
        _update: &RegistryUpdate<'_>,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send {
        std::future::ready(Ok(0))
    }

    /// Returns the subset of these [delivery keys](delivery::queue_key) that have an unfinished delivery or an
    /// unresolved dead letter. Default: all keys, which is always safe.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn open_queue_keys(
        &self,
        keys: &BTreeSet<String>,
    ) -> impl Future<Output = Result<BTreeSet<String>, StoreError>> + Send {
        std::future::ready(Ok(keys.clone()))
    }

    /// Takes permits from a handler's rate limit, as computed by [`PermitRequest::answer`]. No two requests get the same permit.
    ///
    /// # Errors
    ///
    /// The database's error. Default: always [`StoreErrorKind::Setup`], so that a relay with a rate doesn't start.
    fn take_permits(
        &self,
        request: &PermitRequest<'_>,
    ) -> impl Future<Output = Result<Permits, StoreError>> + Send {
        let text = format!("this store can't count calls; remove the `rate` of {}", request.handler);
        std::future::ready(Err(StoreError::new(StoreErrorKind::Setup, text)))
    }

    /// Applies and commits a compare-and-swap on the record of an at-most-once call. Returns the record that is stored
    /// afterwards.
    ///
    /// # Errors
    ///
    /// The database's error. Default: always [`StoreErrorKind::Setup`], so that a handler with `AtMostOnce` isn't called.
    fn change_effect(
        &self,
        change: &EffectChange<'_>,
    ) -> impl Future<Output = Result<Option<Effect>, StoreError>> + Send {
        let text = format!("this store can't record calls; remove `AtMostOnce` from {}", change.handler);
        std::future::ready(Err(StoreError::new(StoreErrorKind::Setup, text)))
    }

    /// Reads the stored position of each recurring event in its schedule.
    ///
    /// # Errors
    ///
    /// The database's error. Default: always [`StoreErrorKind::Setup`], so that a relay with a recurring event doesn't start.
    fn schedule_cursors(&self) -> impl Future<Output = Result<ScheduleCursors, StoreError>> + Send {
        std::future::ready(Err(schedules::unsupported()))
    }

    /// Returns the id and the stored event name of each unfinished row of a message, including its deliveries. Default: none, so a
    /// blocked schedule isn't reported.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn unfinished_rows(
        &self,
        _message: MessageId,
    ) -> impl Future<Output = Result<Vec<(RowId, EventName)>, StoreError>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Moves the cursor of a schedule and stores its occurrence, in one transaction. Returns false and changes nothing if the cursor
    /// isn't the expected one, or if the occurrence that it [follows](ScheduleAdvance::follows) is unfinished.
    ///
    /// # Errors
    ///
    /// As [`schedule_cursors`](Self::schedule_cursors).
    fn advance_schedule(
        &self,
        _advance: &ScheduleAdvance<'_>,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send {
        std::future::ready(Err(schedules::unsupported()))
    }

    /// Returns the events that have unfinished rows, and the [stored names](delivery::queue_name) of unfinished
    /// deliveries.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn unfinished_events(&self) -> impl Future<Output = Result<BTreeSet<EventName>, StoreError>> + Send;

    /// Makes rows due that wait only because the database's clock was ahead when they were stored, by more than
    /// [`CLOCK_TOLERANCE`]. Returns their number; call it again if that isn't 0. `now` replaces the clock in tests.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn correct_due_times(
        &self,
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<u64, StoreError>> + Send {
        let _ = now;
        std::future::ready(Ok(0))
    }

    /// Returns how long ago a row was stored, or `None` if the row doesn't exist. A delivery that a catch-up has made
    /// has the timestamps of its event, so its age counts from its first failure. `now` replaces the clock in tests.
    /// Default: always `None`.
    ///
    /// # Errors
    ///
    /// The database's error.
    fn age_of(
        &self,
        _id: RowId,
        _now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<Option<Duration>, StoreError>> + Send {
        std::future::ready(Ok(None))
    }

    /// Finds the newest row of a message: its last replay, if there is one.
    ///
    /// # Errors
    ///
    /// The database's error, or a row that this version can't read.
    fn find(&self, id: MessageId) -> impl Future<Output = Result<Option<OutboxRow>, StoreError>> + Send;
}

/// How far in the future an unscheduled row may be due before its due time is corrected. It allows for small clock adjustments.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);
