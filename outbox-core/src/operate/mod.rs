//! Operator actions: inspect, replay, skip, retry, release, pause. An action that the row's state doesn't allow changes
//! nothing and returns the reason.

mod absence;
pub(crate) mod allowed;
pub(crate) mod archive;
mod blocked;
mod blocked_schedules;
pub(crate) mod both_tables;
mod catch_up;
pub(crate) mod cause;
pub(crate) mod dead_groups;
mod erase;
mod error;
pub(crate) mod errors;
mod event_signals;
mod failures;
pub(crate) mod handlers;
mod history;
mod left_out;
mod list;
mod outage;
pub(crate) mod outages;
pub(crate) mod parse;
mod publish_again;
pub(crate) mod purge;
mod replay_plan;
pub(crate) mod search;
mod signals;
pub(crate) mod tools;
mod undeclared;

pub use crate::{
    row::{HandlerState, Lease, OperatorAction, Progress, UnreadableRow},
    store::{
        BackfillRun, BackfillState, BackfillWait, Effect, EffectState, HandlerSets, HeaderFilter, LeftOutRow,
        LiveRelay, Pause, PauseEntry, Purge, PurgeReport, PurgeTarget,
        catch_up::{Omission, Repeats},
    },
};
pub use absence::Absence;
pub use blocked::{BlockCause, BlockedKey};
pub use blocked_schedules::BlockedSchedule;
pub(crate) use blocked_schedules::{blocked_schedules, overdue_schedules};
pub(crate) use catch_up::finish as finish_catch_up;
pub use catch_up::{CatchUp, CatchUpReport};
pub use erase::{Erase, EraseReport};
pub use error::OperateError;
pub use event_signals::EventSignals;
pub use failures::HandlerFailures;
pub use handlers::HandlerSignals;
pub use history::{HandlerHistory, HandlerOutcome};
pub use left_out::LeftOut;
pub use list::{
    ListFilter, ListPage, ListRequest, ListedAttempt, ListedRow, RowContents, RowDetails, StateFilter,
    WaitsFor,
};
pub use outage::Outage;
pub use publish_again::PublishAgain;
pub use replay_plan::{ReplayPlan, ReplayReport};
pub use signals::{BlockedSignals, Signals, Throughput};
pub(crate) use undeclared::{UndeclaredOccurrence, undeclared_occurrences};

use crate::store::{OutboxStore, StoreError};
use crate::{event::MessageId, row::RowId};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use errors::LastFailure;

/// Operator actions on an outbox.
///
/// `by` and `reason` are stored with the row. Lists, signals and actions include [deliveries](RowId::is_delivery).
///
/// The `outbox` command and the console call these methods. In your own code, get the store from `StartOptions::store`:
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{
///     OutboxOperator,
///     operate::{ListFilter, ListRequest, OperateError, StateFilter},
/// };
///
/// /// Replays the first page of dead letters, except those whose call may have had its effect.
/// async fn replay_some(store: &impl OutboxOperator) -> Result<(), OperateError> {
///     let mut filter = ListFilter::default();
///     filter.state = StateFilter::Replayable;
///     for row in store.list(&ListRequest::new(&filter)).await?.rows {
///         if row.error_class.as_deref() != Some("uncertain") {
///             store.replay(row.id, "ann", Some("the mail server is back")).await?;
///         }
///     }
///     Ok(())
/// }
/// ```
#[async_trait]
pub trait OutboxOperator: OutboxStore {
    /// Delivers a dead letter again, to the handlers that haven't succeeded yet. Returns the new row. It has the same
    /// `message_id`, so receivers recognise a copy. The dead letter is resolved once the replay is dispatched.
    ///
    /// Replaying a dead letter of class `uncertain` permits repeating the `AtMostOnce` calls that it lists as
    /// uncertain.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is dead, unresolved and not replayed yet; the store's error.
    async fn replay(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError>;

    /// Processes a dispatched event or a dead letter once more, **which repeats its effects.** Returns the row of a new
    /// event, with a new `message_id`, the same payload, and the old event as its cause. All handlers run. The new
    /// event goes to the end of its ordering key. A dead letter is resolved immediately.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] if the row is pending or claimed, or a dead letter whose replay isn't finished; the store's
    /// error.
    async fn process_again(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError>;

    /// Sends delivered events to a broker again, with the same `message_id`, and returns their number. Their handlers
    /// don't run again. The events of an ordering key are published in their order.
    ///
    /// It is a [`catch_up`](Self::catch_up) with a limit.
    ///
    /// # Errors
    ///
    /// [`OperateError::Publication`], [`OperateError::TooMany`], [`OperateError::BusyKeys`], [`OperateError::LeftOut`]; the
    /// store's error.
    async fn publish_again(
        &self,
        request: &PublishAgain<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<u64, OperateError> {
        request.run(self, by, reason).await
    }

    /// Delivers retained past events to one handler, for example to fill a new search index. **This repeats the effects
    /// of events that the handler has already handled,** even with `Tx`. Other handlers don't run again.
    ///
    /// The events are copied into the handler's own queue, in order within each ordering key and without a
    /// `give_up_after` deadline. New events of these keys come after them. **Check [`CatchUpReport::is_complete`]:**
    /// some events can be left out, such as those that an operator skipped.
    ///
    /// The catch-up is stored. No events are purged until it has ended, and a relay finishes it if this call fails or is dropped.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`], [`OperateError::NotOwed`], [`OperateError::TakenOver`]; the store's error.
    async fn catch_up(
        &self,
        request: &CatchUp<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<CatchUpReport, OperateError> {
        catch_up::catch_up(self, request, by, reason).await
    }

    /// Deletes the events of an aggregate from all tables, with their deliveries, failed attempts and receipts.
    /// **Unfinished events are never delivered,** and nothing is archived. Events that a relay is handling stay, and
    /// are reported.
    ///
    /// The call scans the whole outbox, because aggregates aren't indexed.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`]; the store's error. Then some events may be deleted; repeat the call.
    async fn erase(&self, request: &Erase<'_>) -> Result<EraseReport, OperateError> {
        erase::erase(self, request).await
    }

    /// Deletes all data of the given messages of an aggregate, except messages with a row that a relay holds. Returns
    /// the number of deleted messages.
    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError>;

    /// Ends the subscription of a handler to one event, or to all. No more such events are kept for the handler, and
    /// **the copies queued for it (deliveries) are deleted.** Returns the number of deleted copies. A relay with the
    /// handler subscribes again when it starts.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`], [`OperateError::NotOwed`], [`OperateError::Running`]; the store's error.
    async fn retire(&self, handler: &str, event: Option<&str>, by: &str) -> Result<u64, OperateError> {
        handlers::retire(self, handler, event, by).await
    }

    /// Gives up on a dead letter, or on a pending row that no relay handles any more: marks the row as resolved without
    /// delivering it. If the row is a replay, the dead letters that it replays are marked too.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] if a relay has the row, or if it is dispatched, already resolved, or replayed (skip the replay
    /// instead); the store's error.
    async fn skip(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<(), OperateError> {
        self.skip_at(id, by, reason, None).await
    }

    /// Like [`skip`](Self::skip), but `now` replaces the database's clock.
    async fn skip_at(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
        now: Option<DateTime<Utc>>,
    ) -> Result<(), OperateError>;

    /// Ends the backoff of a pending row, which makes it due now.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is pending; the store's error.
    async fn retry_now(&self, id: RowId) -> Result<(), OperateError> {
        self.retry_now_at(id, None).await
    }

    /// Like [`retry_now`](Self::retry_now), but `now` replaces the database's clock.
    async fn retry_now_at(&self, id: RowId, now: Option<DateTime<Utc>>) -> Result<(), OperateError>;

    /// Releases a crashed relay's claim on a row. Use it for events that no relay handles any more; relays recover
    /// other rows themselves. The lost attempt counts and is added to the history.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is claimed and its lease has expired by the database's clock; the store's
    /// error.
    async fn release(&self, id: RowId) -> Result<(), OperateError> {
        self.release_at(id, None).await
    }

    /// Like [`release`](Self::release), but `now` replaces the database's clock.
    async fn release_at(&self, id: RowId, now: Option<DateTime<Utc>>) -> Result<(), OperateError>;

    /// Lists up to `limit` blocked ordering keys, those behind dead letters first. It checks a few thousand keys, so it may
    /// miss some in a larger outbox.
    ///
    /// # Errors
    ///
    /// The store's error.
    async fn blocked_keys(&self, limit: u32) -> Result<Vec<BlockedKey>, StoreError> {
        self.blocked_keys_at(limit, None).await
    }

    /// Like [`blocked_keys`](Self::blocked_keys), but `now` replaces the database's clock.
    async fn blocked_keys_at(
        &self,
        limit: u32,
        now: Option<DateTime<Utc>>,
    ) -> Result<Vec<BlockedKey>, StoreError>;

    /// Counts the backlog, dead letters and blocked keys. The cost grows with the number of events and of unfinished rows,
    /// up to [`EventSignals::MAX_COUNTED`] for each event, and not with history.
    ///
    /// # Errors
    ///
    /// The store's error.
    async fn signals(&self) -> Result<Signals, StoreError> {
        self.signals_at(None).await
    }

    /// Like [`signals`](Self::signals), but `now` replaces the database's clock.
    async fn signals_at(&self, now: Option<DateTime<Utc>>) -> Result<Signals, StoreError>;

    /// Lists a page of rows, sorted by id: first the outbox, then the deliveries. Unreadable rows are reported in
    /// [`ListPage::unreadable`].
    ///
    /// Filters on live rows, dead letters or a message are fast whatever the history. Other conditions on finished rows
    /// scan by id until the page is full, which can take long if few rows match.
    ///
    /// # Errors
    ///
    /// The store's error.
    async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, StoreError>;

    /// Returns a row with its failed attempts and replays; with `contents`, also its payload and headers.
    ///
    /// # Errors
    ///
    /// [`OperateError::NotFound`]; the store's error, also if a column of the row cannot be read.
    async fn show(&self, id: RowId, contents: bool) -> Result<RowDetails, OperateError>;

    /// Returns the last failure of each handler of these rows, which aren't deliveries. The default shows each row.
    async fn last_failures(&self, rows: &[RowId]) -> Result<Vec<LastFailure>, StoreError> {
        search::shown_failures(self, rows).await
    }

    /// Pauses delivery of everything, one event, one handler or the events with a header. Relays apply the pause within
    /// about a second. Repeating a pause replaces its operator and reason. A renamed handler is paused under its stored
    /// id, which all builds share.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`]; [`OperateError::Version`] for a single version of an event; [`OperateError::Pattern`];
    /// the store's error.
    async fn pause(&self, pause: &Pause, by: &str, reason: Option<&str>) -> Result<(), OperateError>;

    /// Ends a pause, and returns `false` if there was none. For a renamed handler, covers both its old and its new id.
    ///
    /// # Errors
    ///
    /// The store's error.
    async fn resume(&self, pause: &Pause) -> Result<bool, OperateError>;
}
