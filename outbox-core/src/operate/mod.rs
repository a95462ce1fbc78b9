//! Operator actions: inspect, replay, skip, retry, release, pause. An action that the row's state doesn't allow changes
//! nothing and returns the reason.

mod absence;
pub(crate) mod allowed;
pub(crate) mod archive;
mod blocked;
mod blocked_schedules;
pub(crate) mod both_tables;
pub(crate) mod calls;
mod catch_up;
pub(crate) mod cause;
pub(crate) mod dead_groups;
mod erase;
mod erase_report;
mod error;
pub(crate) mod errors;
mod event_signals;
mod failures;
pub(crate) mod handlers;
mod history;
mod left_out;
mod list;
pub(crate) mod matches;
mod outage;
pub(crate) mod outages;
pub(crate) mod parse;
mod publish_again;
pub(crate) mod purge;
pub(crate) mod repair;
pub(crate) mod replay_order;
mod replay_plan;
pub(crate) mod search;
mod shared_rows;
mod signals;
pub(crate) mod tools;
mod undeclared;

pub use crate::{
    row::{HandlerState, Lease, OperatorAction, Progress, UnreadableRow},
    store::{
        BackfillBacklog, BackfillRun, BackfillState, BackfillWait, Effect, EffectState, HandlerSets,
        HeaderFilter, LeftOutRow, LiveRelay, Pause, PauseEntry, Purge, PurgeReport, PurgeTarget, Repeat,
        catch_up::{Omission, Repeats},
    },
};
pub use absence::Absence;
pub use blocked::{BlockCause, BlockedKey};
pub use blocked_schedules::BlockedSchedule;
pub(crate) use blocked_schedules::{blocked_schedules, overdue_schedules};
pub(crate) use catch_up::finish as finish_catch_up;
pub use catch_up::{CatchUp, CatchUpReport};
pub use erase::Erase;
pub use erase_report::{EraseReport, KeptReason, KeptRow, ReceivedMatches};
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
pub use matches::{MatchedRows, Matches};
pub use outage::Outage;
pub use publish_again::PublishAgain;
pub use repair::{Repair, RepairReport};
pub use replay_plan::{ReplayPlan, ReplayReport};
pub use signals::{BlockedSignals, Signals, Throughput};
pub(crate) use undeclared::{UndeclaredOccurrence, renamed_schedules, undeclared_occurrences};

use crate::store::{OutboxStore, StoreError};
use crate::{event::MessageId, row::RowId};
use async_trait::async_trait;
use errors::LastFailure;

/// Operator actions on an outbox.
///
/// `by` and `reason` are stored with the row. Lists, signals and actions include [deliveries](RowId::is_delivery).
///
/// The `outbox` command and the console call these methods. In your own code, get the store from `StartOptions::store`.
/// [`Matches`] has an example that replays all dead letters of a class.
#[async_trait]
pub trait OutboxOperator: OutboxStore {
    /// Delivers a dead letter again, to the handlers that haven't succeeded yet. Returns the new row. It has the same
    /// `message_id`, so receivers recognise a copy. The dead letter is resolved once the replay is dispatched.
    ///
    /// Replaying a dead letter of class `uncertain` permits repeating the calls that it lists as uncertain, unless they
    /// have a result or their provider can be asked.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is dead, unresolved and not replayed yet; the store's error.
    async fn replay(&self, id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError> {
        self.replay_repeating(id, Repeat::UncertainCalls, by, reason).await
    }

    /// Like [`replay`](Self::replay), with a choice of the calls of steps that are repeated.
    ///
    /// # Errors
    ///
    /// Those of [`replay`](Self::replay).
    async fn replay_repeating(
        &self,
        id: RowId,
        repeat: Repeat,
        by: &str,
        reason: Option<&str>,
    ) -> Result<RowId, OperateError> {
        repair::repair_one(self, Repair::Replay { repeat, by, reason }, id).await
    }

    /// Replays, skips or retries these rows in this order, with the checks of the method for one row. Returns a report for each.
    /// It continues if a row is refused, and stops at a [failure](RepairReport::is_failure) of the store.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`], before anything is written.
    ///
    /// # Cancel safety
    ///
    /// Each batch of up to [`Repair::MAX_BATCH_ROWS`] rows is a transaction. The committed ones stay if the future is dropped.
    async fn repair(&self, repair: Repair<'_>, ids: &[RowId]) -> Result<Vec<RepairReport>, OperateError> {
        repair::repair_all(self, repair, ids).await
    }

    /// Carries out one transaction of [`repair`](Self::repair). For stores: `ids` are distinct and of one table, and the texts are
    /// valid.
    ///
    /// Returns the [result](RepairReport::result) of each row in the order of `ids`. A store may handle only the first rows, and
    /// at least one, if the transaction would be too large.
    ///
    /// # Errors
    ///
    /// The store's error. Fail with a conflict rather than wait long for a lock; the caller splits a batch of several rows.
    async fn repair_batch(
        &self,
        repair: Repair<'_>,
        ids: &[RowId],
    ) -> Result<Vec<Result<RowId, OperateError>>, StoreError>;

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
    /// It is a [`catch_up`](Self::catch_up) that repeats events, with a limit.
    ///
    /// # Errors
    ///
    /// [`OperateError::Publication`], [`OperateError::TooMany`], [`OperateError::WaitingDeliveries`], [`OperateError::BusyKeys`],
    /// [`OperateError::LeftOut`]; the store's error.
    async fn publish_again(
        &self,
        request: &PublishAgain<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<u64, OperateError> {
        request.run(self, by, reason).await
    }

    /// Delivers retained past events to one handler, for example to fill a new search index. It is refused if the handler may
    /// have had some of them, unless you set [`CatchUp::repeat`]. Other handlers don't run again.
    ///
    /// The events are copied into the handler's own queue, in order within each ordering key and without a
    /// `give_up_after` deadline. New events and waiting deliveries of these keys come after them. **Check [`CatchUpReport::is_complete`]:**
    /// some events can be left out, such as those that an operator skipped.
    ///
    /// The catch-up is stored. No events are purged until it has ended, and a relay finishes it if this call fails or is dropped.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`], [`OperateError::NotOwed`], [`OperateError::Repeats`], [`OperateError::WaitingDeliveries`],
    /// [`OperateError::TakenOver`]; the store's error.
    async fn catch_up(
        &self,
        request: &CatchUp<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> Result<CatchUpReport, OperateError> {
        catch_up::catch_up(self, request, by, reason).await
    }

    /// Deletes the events of an aggregate, or those with a header, with their deliveries, failed attempts and receipts. Nothing is
    /// archived.
    ///
    /// **Events that are still owed to a handler stay,** such as the one that announces the deletion. So do scheduled events and
    /// dead letters, unless the request includes them. Don't call it in the handler of a selected event, which is owed until that
    /// handler returns.
    ///
    /// The call scans the whole outbox once, unless it selects an aggregate and you have created the index that `outbox doctor` offers.
    ///
    /// # Errors
    ///
    /// [`OperateError::Incomplete`] if matching events stay, also among the received events; a dry run returns that report as `Ok`.
    /// [`OperateError::Ambiguous`], [`OperateError::Misspelled`], [`OperateError::Selection`], [`OperateError::Text`]. The store's
    /// error if row-level security can hide rows. After another error of the store, some events may be deleted; repeat the call.
    async fn erase(&self, request: &Erase<'_>) -> Result<EraseReport, OperateError> {
        erase::erase(self, request).await
    }

    /// Fails with [`StoreErrorKind::Denied`](crate::StoreErrorKind::Denied) if the database can silently hide rows from an erasure.
    #[doc(hidden)]
    async fn check_erasure(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Locks all rows of these messages, and deletes those that `Erase::erasable` returns, with their failed attempts and receipts.
    /// A message with an unreadable row stays. Returns the number of deleted messages.
    async fn erase_messages(&self, request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError>;

    /// Returns the store in which this service's consumers keep the events that they receive, or `None` if it has no such tables.
    async fn received_events(&self) -> Result<Option<Box<dyn OutboxOperator>>, StoreError>;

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
        repair::repair_one(self, Repair::Skip { by, reason }, id).await.map(drop)
    }

    /// Ends the backoff of a pending row, which makes it due now.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is pending; the store's error.
    async fn retry_now(&self, id: RowId) -> Result<(), OperateError> {
        repair::repair_one(self, Repair::RetryNow, id).await.map(drop)
    }

    /// Releases a crashed relay's claim on a row. Use it for events that no relay handles any more; relays recover
    /// other rows themselves. The lost attempt counts and is added to the history.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is claimed and its lease has expired by the database's clock; the store's
    /// error.
    async fn release(&self, id: RowId) -> Result<(), OperateError>;

    /// Lists up to `limit` blocked ordering keys, those behind dead letters first. It checks a few thousand keys, so it may
    /// miss some in a larger outbox.
    ///
    /// # Errors
    ///
    /// The store's error.
    async fn blocked_keys(&self, limit: u32) -> Result<Vec<BlockedKey>, StoreError>;

    /// Counts the backlog, dead letters and blocked keys. The cost grows with the number of events and of unfinished rows,
    /// up to [`EventSignals::MAX_COUNTED`] for each event, and not with history.
    ///
    /// # Errors
    ///
    /// The store's error.
    async fn signals(&self) -> Result<Signals, StoreError>;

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

    /// Returns the ids of the rows that may match, oldest first, for [`Matches`]. The request's limit isn't capped, and fewer ids
    /// mean that no row follows. The default reads the pages of a list.
    async fn candidates(&self, request: &ListRequest<'_>) -> Result<Vec<RowId>, StoreError> {
        matches::listed_ids(self, request).await
    }

    /// Lists those of these rows that match the request's filter, for [`Matches`]. The ids are in the order of a list, and at most
    /// [`Repair::MAX_BATCH_ROWS`]. The default reads the pages of a list.
    async fn list_among(&self, request: &ListRequest<'_>, ids: &[RowId]) -> Result<ListPage, StoreError> {
        matches::listed_among(self, request, ids).await
    }

    /// Returns the [recorded calls](RowDetails::effects) of each of these rows, without the results of steps. The default shows
    /// each row.
    async fn effects_of(&self, rows: &[ListedRow]) -> Result<Vec<Vec<Effect>>, OperateError> {
        let mut effects = Vec::new();
        for row in rows {
            effects.push(self.show(row.id, false).await?.effects);
        }
        Ok(effects)
    }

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
