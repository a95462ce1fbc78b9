//! Operator actions: inspect, replay, skip, retry, release, pause. An action that the row's state doesn't allow changes
//! nothing and returns the reason.

mod absence;
mod allowed;
mod blocked;
mod both_tables;
mod catch_up;
mod event_signals;
mod failures;
mod handlers;
mod list;
mod parse;
mod publish_again;
mod replay_plan;
mod signals;

pub use crate::{
    row::{HandlerState, Lease, OperatorAction, Progress, UnreadableRow},
    store::{
        Effect, EffectState, HandlerSets, LiveRelay, Pause, PauseEntry, Purge, PurgeReport, PurgeTarget,
    },
};
pub use absence::Absence;
pub use allowed::{Refusal, RowState};
pub use blocked::{BlockCause, BlockedKey};
#[doc(hidden)]
pub use both_tables::{list_both, only_for_events};
pub use catch_up::{CatchUp, CatchUpReport};
#[doc(hidden)]
pub use catch_up::{CatchUpStep, PastDelivery, PastRow};
pub use event_signals::EventSignals;
pub use failures::HandlerFailures;
pub use handlers::HandlerSignals;
#[doc(hidden)]
pub use handlers::update_fully;
pub use list::{
    ListFilter, ListPage, ListRequest, ListedAttempt, ListedRow, RowContents, RowDetails, StateFilter,
};
pub use parse::{SPAN_HINT, TIME_HINT, parse_event, parse_span, parse_time, stored_word};
pub use publish_again::PublishAgain;
pub use replay_plan::{ReplayPlan, ReplayReport};
pub use signals::{BlockedSignals, Signals, Throughput};

use crate::store::{OutboxStore, StoreError, StoreErrorKind};
use crate::{
    event::EventName,
    row::{MAX_REASON, RowId, Status},
};
use chrono::{DateTime, Utc};
use std::future::Future;

/// Operator actions on an outbox.
///
/// `by` and `reason` are stored with the row. Lists, signals and actions include [deliveries](RowId::is_delivery).
pub trait OutboxOperator: OutboxStore {
    /// Delivers a dead letter again, to the handlers that haven't succeeded yet. Returns the new row. It has the same
    /// `message_id`, so receivers recognise a copy. The dead letter is resolved once the replay is dispatched.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is dead, unresolved and not replayed yet; the store's error.
    fn replay(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
    ) -> impl Future<Output = Result<RowId, OperateError>> + Send;

    /// As [`replay`](Self::replay), but the handlers that have succeeded run again too. For programs of earlier releases.
    #[doc(hidden)]
    fn replay_all_handlers(
        &self,
        id: RowId,
        _by: &str,
        _reason: Option<&str>,
    ) -> impl Future<Output = Result<RowId, OperateError>> + Send {
        let text = format!("this store can't replay row {id} for all handlers; use `process_again`");
        async { Err(StoreError::new(StoreErrorKind::Setup, text).into()) }
    }

    /// Processes a dispatched event or a dead letter once more, **which repeats its effects.** Returns the row of a
    /// new event, with a new `message_id`, the same payload, and the old event as its cause. All handlers run. It is the
    /// last event of its ordering key. A dead letter is resolved at once.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] if the row is pending or claimed, or a dead letter whose replay isn't finished; the store's
    /// error.
    fn process_again(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
    ) -> impl Future<Output = Result<RowId, OperateError>> + Send;

    /// Lets a publication send delivered events again, with the same `message_id`. Their handlers don't run again. The events
    /// of an ordering key are published in their order. Returns their number.
    ///
    /// It is a [`catch_up`](Self::catch_up) with a limit, which also works while relays of older releases run.
    ///
    /// # Errors
    ///
    /// [`OperateError::Publication`], [`OperateError::TooMany`], [`OperateError::BusyKeys`]; the store's error.
    fn publish_again(
        &self,
        request: &PublishAgain<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> impl Future<Output = Result<u64, OperateError>> + Send;

    /// Gives one handler the events since some time, as far as they are kept: for example a new search index. **It repeats the
    /// effects of those that it had already,** also with `Tx`. Other handlers don't run again.
    ///
    /// The events become deliveries, in the order of their keys and without `give_up_after`. New events of these keys come
    /// after them. Events that the handler is still owed, or that an operator skipped, are left out.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`], [`OperateError::NotOwed`], [`OperateError::OldRelays`]; the store's error. Then some
    /// deliveries may exist; repeat the call.
    fn catch_up(
        &self,
        request: &CatchUp<'_>,
        by: &str,
        reason: Option<&str>,
    ) -> impl Future<Output = Result<CatchUpReport, OperateError>> + Send {
        catch_up::catch_up(self, request, by, reason)
    }

    /// Reads the next rows for a catch-up, and adds the deliveries that it chooses. Returns whether there may be more rows.
    #[doc(hidden)]
    fn catch_up_step(
        &self,
        _step: &mut CatchUpStep<'_>,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send {
        async {
            Err(StoreError::new(StoreErrorKind::Setup, "this store has no deliveries, so it can't catch up"))
        }
    }

    /// Ends the subscription of a handler to one event, or to all: it is owed no more of them, and **its deliveries are
    /// deleted.** Returns their number. A relay with the handler subscribes again when it starts.
    ///
    /// # Errors
    ///
    /// [`OperateError::Handler`], [`OperateError::NotOwed`], [`OperateError::Running`]; the store's error.
    fn retire(
        &self,
        handler: &str,
        event: Option<&str>,
        by: &str,
    ) -> impl Future<Output = Result<u64, OperateError>> + Send {
        handlers::retire(self, handler, event, by)
    }

    /// Resolves a dead letter, or a pending row that no relay reads any more, without delivering it. If it is a replay,
    /// the rows that it replays are resolved too.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] if a relay has the row, or if it is dispatched, already resolved, or replayed (skip the replay
    /// instead); the store's error.
    fn skip(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
    ) -> impl Future<Output = Result<(), OperateError>> + Send {
        self.skip_at(id, by, reason, None)
    }

    /// Like [`skip`](Self::skip), but `now` replaces the database's clock.
    #[doc(hidden)]
    fn skip_at(
        &self,
        id: RowId,
        by: &str,
        reason: Option<&str>,
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<(), OperateError>> + Send;

    /// Ends the backoff of a pending row, which makes it due now.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is pending; the store's error.
    fn retry_now(&self, id: RowId) -> impl Future<Output = Result<(), OperateError>> + Send {
        self.retry_now_at(id, None)
    }

    /// Like [`retry_now`](Self::retry_now), but `now` replaces the database's clock.
    #[doc(hidden)]
    fn retry_now_at(
        &self,
        id: RowId,
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<(), OperateError>> + Send;

    /// Releases a row of a crashed relay. Relays recover rows of the events that they read; this is for events that no
    /// relay reads any more. The lost attempt counts and is added to the history.
    ///
    /// # Errors
    ///
    /// [`OperateError::State`] unless the row is claimed and its lease has expired by the database's clock; the store's
    /// error.
    fn release(&self, id: RowId) -> impl Future<Output = Result<(), OperateError>> + Send {
        self.release_at(id, None)
    }

    /// Like [`release`](Self::release), but `now` replaces the database's clock.
    #[doc(hidden)]
    fn release_at(
        &self,
        id: RowId,
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<(), OperateError>> + Send;

    /// Lists up to `limit` blocked ordering keys, those behind dead letters first. It checks a few thousand keys, so it may
    /// miss some in a larger outbox.
    ///
    /// # Errors
    ///
    /// The store's error.
    fn blocked_keys(&self, limit: u32) -> impl Future<Output = Result<Vec<BlockedKey>, StoreError>> + Send {
        self.blocked_keys_at(limit, None)
    }

    /// Like [`blocked_keys`](Self::blocked_keys), but `now` replaces the database's clock.
    #[doc(hidden)]
    fn blocked_keys_at(
        &self,
        limit: u32,
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<Vec<BlockedKey>, StoreError>> + Send;

    /// Counts the backlog, dead letters and blocked keys. The cost grows with the number of events and of unfinished rows,
    /// up to [`EventSignals::MAX_COUNTED`] for each event, and not with history.
    ///
    /// # Errors
    ///
    /// The store's error.
    fn signals(&self) -> impl Future<Output = Result<Signals, StoreError>> + Send {
        self.signals_at(None)
    }

    /// Like [`signals`](Self::signals), but `now` replaces the database's clock.
    #[doc(hidden)]
    fn signals_at(
        &self,
        now: Option<DateTime<Utc>>,
    ) -> impl Future<Output = Result<Signals, StoreError>> + Send;

    /// Lists a page of rows, sorted by id: those of the outbox, and then the deliveries. Unreadable rows are reported in [`ListPage::unreadable`].
    ///
    /// Filters on live rows, dead letters or a message are fast whatever the history. Other conditions on finished rows
    /// scan by id until the page is full, which can take long if few rows match.
    ///
    /// # Errors
    ///
    /// The store's error.
    fn list(&self, request: &ListRequest<'_>) -> impl Future<Output = Result<ListPage, StoreError>> + Send;

    /// Returns a row with its failed attempts and replays; with `contents`, also its payload and headers.
    ///
    /// # Errors
    ///
    /// [`OperateError::NotFound`]; the store's error, also if a column of the row cannot be read.
    fn show(
        &self,
        id: RowId,
        contents: bool,
    ) -> impl Future<Output = Result<RowDetails, OperateError>> + Send;

    /// Pauses delivery of everything, one event or one handler. Relays follow within about a second. Repeating a pause
    /// replaces its operator and reason.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`]; [`OperateError::Version`] for a single version of an event; [`OperateError::Pattern`]; the store's
    /// error.
    fn pause(
        &self,
        pause: &Pause,
        by: &str,
        reason: Option<&str>,
    ) -> impl Future<Output = Result<(), OperateError>> + Send;

    /// Ends a pause. Returns `false` if it didn't exist.
    ///
    /// # Errors
    ///
    /// The store's error.
    fn resume(&self, pause: &Pause) -> impl Future<Output = Result<bool, OperateError>> + Send;
}

/// An operator action that was refused or failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperateError {
    /// The row doesn't exist.
    #[error("outbox row {0} not found; it may have been purged")]
    NotFound(RowId),
    /// The row's state doesn't allow the action.
    #[error("outbox row {id} is {status}, {problem}")]
    State {
        /// The row.
        id: RowId,
        /// Its status.
        status: Status,
        /// Why the action is not allowed, and what to do instead.
        problem: &'static str,
    },
    /// The operator's name, the reason or the paused name cannot be stored.
    #[error("{what} must have 1 to {limit} characters and no NUL")]
    Text {
        /// Which text.
        what: &'static str,
        /// Maximum length.
        limit: usize,
    },
    /// A pause named a single version of an event.
    #[error("all versions of an event are paused together; use {} instead of {event}", event.name)]
    Version {
        /// The event.
        event: EventName,
    },
    /// No live relay has this publication, or it doesn't send the event.
    #[error("no live relay has a publication {id:?}{}; check the name, and start a relay with it",
        event.as_ref().map(|event| format!(" that sends {event}")).unwrap_or_default())]
    Publication {
        /// The id.
        id: String,
        /// The wanted event.
        event: Option<String>,
    },
    /// More events match than the limit allows.
    #[error(
        "more than {limit} events match, so nothing was changed; choose a shorter time, or raise the limit"
    )]
    TooMany {
        /// The limit.
        limit: u32,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// No handler has this id.
    #[error("no relay has registered a handler {id:?}; {}", instead(nearest.as_deref(), "start a relay with it"))]
    Handler {
        /// The id.
        id: String,
        /// The most similar one that is known.
        nearest: Option<String>,
    },
    /// The handler isn't owed this event, or is retired.
    #[error("handler {id} isn't subscribed to {}; {}", event.as_deref().unwrap_or("any event"),
        instead(nearest.as_deref(), "start a relay with it"))]
    NotOwed {
        /// The handler.
        id: String,
        /// The wanted event.
        event: Option<String>,
        /// The most similar one that it reads.
        nearest: Option<String>,
    },
    /// A handler can't be retired, because it runs.
    #[error(
        "a running relay still has handler {id}; deploy a build without it first, or pause it with `outbox pause`"
    )]
    Running {
        /// The handler.
        id: String,
    },
    /// Deliveries can't be made, because relays run that would overtake them.
    #[error("relays of an older version of this library are running ({}); upgrade or stop them first", relays.join(", "))]
    OldRelays {
        /// Their names.
        relays: Vec<String>,
    },
    /// Some events weren't published again.
    #[error("{events} events are published again, but not all of {} ordering keys, which relays were handling for a minute; repeat the command", keys.len())]
    BusyKeys {
        /// The number of events that are published again.
        events: u64,
        /// The keys.
        keys: Vec<String>,
    },
    /// A pause named a pattern, which would pause nothing.
    #[error(
        "{name:?} is a pattern, and a pause needs a whole name; `outbox pause` pauses each name that matches"
    )]
    Pattern {
        /// The pattern.
        name: String,
    },
}

fn instead(nearest: Option<&str>, otherwise: &str) -> String {
    nearest.map_or_else(|| otherwise.to_owned(), |nearest| format!("did you mean {nearest:?}?"))
}

/// Maximum length of an operator's name, in characters.
const MAX_BY: usize = 200;
/// Maximum length of an event name or a handler id, in bytes.
const MAX_PAUSED: usize = 200;

impl OperateError {
    /// Checks the operator's name and reason before anything is written.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`].
    #[doc(hidden)]
    pub fn check_texts(by: &str, reason: Option<&str>) -> Result<(), Self> {
        let fits = |text: &str, limit| (1..=limit).contains(&text.chars().count()) && !text.contains('\0');
        if !fits(by, MAX_BY) {
            return Err(Self::Text { what: "the operator's name", limit: MAX_BY });
        }
        if reason.is_some_and(|reason| !fits(reason, MAX_REASON)) {
            return Err(Self::Text { what: "the reason", limit: MAX_REASON });
        }
        Ok(())
    }

    /// Rejects names that can't match any event or handler, so that no pause is silently without effect.
    ///
    /// # Errors
    ///
    /// [`OperateError::Text`], [`OperateError::Version`].
    #[doc(hidden)]
    pub fn check_pause(pause: &Pause) -> Result<(), Self> {
        let name = pause.name();
        if !(1..=MAX_PAUSED).contains(&name.len()) || name.contains('\0') {
            return Err(Self::Text { what: "the paused name", limit: MAX_PAUSED });
        }
        if *pause != Pause::All && name.contains('*') {
            return Err(Self::Pattern { name: name.to_owned() });
        }
        match name.parse() {
            Ok(event) if matches!(pause, Pause::Event(_)) => Err(Self::Version { event }),
            _ => Ok(()),
        }
    }
}
