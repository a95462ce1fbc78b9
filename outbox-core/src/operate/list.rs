//! The filters and results of row listings. Values that only a newer version defines are returned as stored.

use super::errors::{ErrorFilter, ErrorScope, LastFailure, RowErrors};
use crate::{
    event::{EventName, MessageId},
    raise::ReceiverIds,
    row::{ErrorClass, HandlerState, Progress, RowId, Status, UnreadableRow},
    store::HeaderFilter,
};
use chrono::{DateTime, Utc};
use std::time::Duration;

/// Conditions for listing rows. All of them must match; the default matches every row.
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// use outbox_seaorm::{ErrorClass, operate::{ListFilter, StateFilter}};
///
/// let mut timeouts = ListFilter::default();
/// timeouts.state = StateFilter::Replayable;
/// timeouts.event_type = Some("orders.order-placed".to_owned());
/// timeouts.class = Some(ErrorClass::Timeout);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListFilter {
    /// State of the row.
    pub state: StateFilter,
    /// Stored name of the event.
    pub event_type: Option<String>,
    /// Version of the event.
    pub event_version: Option<u16>,
    /// Only rows whose last attempt failed.
    pub failed: bool,
    /// Class of the last error.
    pub class: Option<ErrorClass>,
    /// Excludes rows whose last error has this class.
    pub not_class: Option<ErrorClass>,
    /// Ordering key as it is stored.
    pub ordering_key: Option<String>,
    /// Type of the aggregate that raised the event.
    pub aggregate_type: Option<String>,
    /// Id of the aggregate that raised the event.
    pub aggregate_id: Option<String>,
    /// Message id, which matches a message and its replays.
    pub message_id: Option<MessageId>,
    /// Only rows with this correlation id. If the value is a message id, the message with that id matches too.
    pub correlation_id: Option<String>,
    /// A header with its value, such as the tenant of an event or the endpoint of a webhook. Headers aren't indexed.
    pub header: Option<HeaderFilter>,
    /// Relay that claimed the row.
    pub claimed_by: Option<String>,
    /// Minimum time since the row was stored (database clock).
    pub older_than: Option<Duration>,
    /// Maximum time since the row was stored (database clock).
    pub newer_than: Option<Duration>,
    /// Dead letters that died before this time (database clock).
    pub dead_before: Option<DateTime<Utc>>,
    /// Dead letters that died at this time or later (database clock).
    pub dead_since: Option<DateTime<Utc>>,
    /// Only the rows in one handler's own queue. The value is the handler's id in the database.
    pub handler: Option<String>,
    /// With [`handler`](Self::handler): also the unfinished rows and dead letters of these events in the outbox, unless
    /// that handler has finished them. Other handlers share those rows. [`Control::events_of`](crate::spi::Control::events_of)
    /// returns the events of a handler.
    pub handler_events: Vec<EventName>,
    /// Only rows whose last error contains this text. It is case-sensitive, and has no wildcards.
    pub error: Option<String>,
    /// Whether to list only rows of the outbox table, and exclude their per-handler copies (deliveries).
    pub without_deliveries: bool,
    /// Only the events of a handler or of one of its tenants, from [`Signals::backlog_filter`](super::Signals::backlog_filter).
    pub waits_for: Option<WaitsFor>,
    /// Rows whose attempts have all failed for this long, or longer (database clock).
    pub failing_for: Option<Duration>,
    /// Unless it is empty, only the rows of aggregates with one of these ids. A store may ignore spaces at their ends.
    #[doc(hidden)]
    pub aggregate_ids: Vec<String>,
    /// The rows with this header, whatever its case, its hyphens and its surroundings are, also if its name has a prefix. A store may
    /// return further rows.
    #[doc(hidden)]
    pub similar_header: Option<HeaderFilter>,
    /// Only rows that were dispatched or became dead at this time or later (database clock).
    #[doc(hidden)]
    pub finished_since: Option<DateTime<Utc>>,
    /// Only rows that are replays.
    #[doc(hidden)]
    pub only_replays: bool,
    /// The conditions of the console and the command line on errors. Only [`search`](crate::spi::search()) is sure to apply them.
    #[doc(hidden)]
    pub errors: ErrorFilter,
}

/// A filter for the rows that wait for a handler: those in its own queue, and the outbox rows of its events. With a
/// tenant, it selects the rows that have failed for that tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitsFor {
    /// The stored id of the handler.
    pub handler: String,
    /// The tenant: a value of the handler's `circuit_by`.
    pub tenant: Option<String>,
    /// The events that the handler subscribes to. Ignored if there is a tenant.
    pub events: Vec<EventName>,
}

impl ListFilter {
    /// Applies `class` and `error` to the error that operators see, which is the handler's if the filter has one.
    #[doc(hidden)]
    pub fn use_shown_errors(&mut self) {
        self.errors.scope = self.handler.clone().map_or(ErrorScope::Row, ErrorScope::Handler);
        self.errors.class = self.class.take();
        self.errors.text = self.error.take();
    }

    /// Leaves the rows that are uncertain for any handler out of a bulk replay. Returns the filter for the rows that it leaves out.
    #[doc(hidden)]
    #[expect(clippy::return_self_not_must_use, reason = "the change of the filter is its purpose")]
    pub fn exclude_uncertain(&mut self) -> Self {
        let uncertain = Self { class: Some(ErrorClass::Uncertain), ..self.clone() };
        self.not_class = uncertain.class;
        uncertain
    }

    /// Leaves out of a handler's backlog the rows that only other handlers still need. A repair must not change them.
    #[doc(hidden)]
    pub fn narrow_backlog(&mut self) {
        if let (None, Some(backlog)) = (&self.handler, &self.waits_for) {
            self.handler = Some(backlog.handler.clone());
            self.handler_events.clone_from(&backlog.events);
        }
    }

    /// Selects the rows of one version of an event in a state.
    pub fn of_event(event: &EventName, state: StateFilter) -> Self {
        Self {
            state,
            event_type: Some(event.name.to_string()),
            event_version: Some(event.version),
            ..Self::default()
        }
    }

    /// Whether an index of aggregate ids can find the rows.
    #[doc(hidden)]
    pub fn has_aggregate_id(&self) -> bool {
        self.aggregate_id.is_some() || !self.aggregate_ids.is_empty()
    }

    /// Whether the filter has any condition besides the state.
    pub fn has_conditions(&self) -> bool {
        *self != Self { state: self.state, ..Self::default() }
    }
}

/// States of a row, for a [`ListFilter`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateFilter {
    /// Any state.
    #[default]
    Any,
    /// Pending or claimed.
    Live,
    /// Rows with exactly this stored status.
    Status(Status),
    /// Rows that are ready for a relay, blocked by their ordering key, or scheduled for later.
    Waiting,
    /// Due, and waiting for a relay.
    Ready,
    /// Due, but behind another row of its ordering key.
    Blocked,
    /// Failed, and retried later.
    Retrying,
    /// Not tried yet, and due later.
    Scheduled,
    /// Claimed by a relay whose lease has expired.
    Expired,
    /// Dead letters that were neither skipped nor successfully replayed.
    Unresolved,
    /// Dead letters that can be replayed: neither skipped nor replayed yet. [`Signals`](super::Signals) count these.
    Replayable,
    /// Given up by an operator: skipped, or processed again as a new event.
    Skipped,
    /// Pending or claimed rows, except those whose first attempt is scheduled for later.
    Backlog,
}

/// A request for one page of rows.
#[derive(Clone, Copy, Debug)]
pub struct ListRequest<'a> {
    /// Which rows to list.
    pub filter: &'a ListFilter,
    /// List the newest rows first.
    pub newest_first: bool,
    /// Continue after this row: [`ListPage::next`] of the previous page.
    pub after: Option<RowId>,
    /// Maximum number of rows, capped at [`MAX_LIMIT`](Self::MAX_LIMIT).
    pub limit: u32,
    /// The most rows that an unindexed search scans for one page. The page can then be short, and [`ListPage::next`]
    /// continues the search. Above 20,000, gaps between ids can count as rows. `None` searches until the page is full.
    pub max_read: Option<u32>,
    /// Also load payload and headers.
    pub contents: bool,
    /// Also load the headers. Without `contents`, the payload in [`ListedRow::contents`] is empty.
    pub headers: bool,
    /// The time at which the filter's time spans and states are evaluated, so that all pages agree. `None` is the store's time.
    pub as_of: Option<DateTime<Utc>>,
}

impl<'a> ListRequest<'a> {
    /// Maximum number of rows in a page.
    pub const MAX_LIMIT: u32 = 1_000;

    /// Requests the first page: the oldest 100 rows, without their contents.
    pub fn new(filter: &'a ListFilter) -> Self {
        Self {
            filter,
            newest_first: false,
            after: None,
            limit: 100,
            max_read: None,
            contents: false,
            headers: false,
            as_of: None,
        }
    }

    /// The limit, capped at [`MAX_LIMIT`](Self::MAX_LIMIT).
    pub fn bounded_limit(&self) -> u32 {
        self.limit.min(Self::MAX_LIMIT)
    }
}

/// A page of rows, sorted by id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListPage {
    /// The rows.
    pub rows: Vec<ListedRow>,
    /// Rows with a column that cannot be read. Their ids lie between those of `rows`.
    pub unreadable: Vec<UnreadableRow>,
    /// The cursor to pass as [`ListRequest::after`] for the next page; `None` on the last page. A page can be short, or
    /// empty, and still have a next one (see [`ListRequest::max_read`]).
    pub next: Option<RowId>,
}

/// A row as it is stored; unknown statuses and error classes of newer versions are kept as text.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ListedRow {
    /// Id of the row.
    pub id: RowId,
    /// The handler's id, if the row is a delivery: a copy of an event that is queued for one handler.
    pub handler: Option<String>,
    /// Id of the message.
    pub message_id: MessageId,
    /// Stored name of the event.
    pub event_type: String,
    /// Version of the event, as it is stored.
    pub event_version: i32,
    /// Type of the aggregate that raised the event.
    pub aggregate_type: Option<String>,
    /// Id of the aggregate that raised the event.
    pub aggregate_id: Option<String>,
    /// Version of the aggregate that raised the event.
    pub aggregate_version: Option<i64>,
    /// Ordering key.
    pub ordering_key: Option<String>,
    /// Id shared by all messages of a conversation.
    pub correlation_id: Option<String>,
    /// The message that caused this one.
    pub causation_id: Option<MessageId>,
    /// The row's [`Status`], as stored text.
    pub status: String,
    /// Number of delivery attempts.
    pub attempts: i32,
    /// Number of claims.
    pub claims: i64,
    /// Earliest time of the next claim (database clock).
    pub available_at: DateTime<Utc>,
    /// The relay that claimed the row.
    pub claimed_by: Option<String>,
    /// When the row's lease expires (database clock).
    pub lease_expires_at: Option<DateTime<Utc>>,
    /// When the event was raised (application's clock).
    pub occurred_at: DateTime<Utc>,
    /// When the row was stored (database clock).
    pub created_at: DateTime<Utc>,
    /// When the row was dispatched or became dead (database clock).
    pub finished_at: Option<DateTime<Utc>>,
    /// When the dead letter was skipped, or its replay dispatched (database clock).
    pub resolved_at: Option<DateTime<Utc>>,
    /// The deadline from `give_up_after`.
    pub give_up_at: Option<DateTime<Utc>>,
    /// The states of the handlers that won't run again for this row, as a JSON object.
    pub handler_progress: Option<String>,
    /// Class of the last error: text of an [`ErrorClass`].
    pub error_class: Option<String>,
    /// Last error message.
    pub last_error: Option<String>,
    /// The handler that the error belongs to, in a search for a handler that hasn't failed on this row, or if the row is uncertain.
    pub error_owner: Option<String>,
    /// In a search or a [`ReplayPlan`](super::ReplayPlan): the handlers whose last call may or may not have had its effect.
    pub uncertain_handlers: Vec<String>,
    /// When the row's current series of failed attempts began (database clock).
    pub failing_since: Option<DateTime<Utc>>,
    /// The replay number: 0 for an original row, 1 for its first replay, and so on.
    pub replay: i16,
    /// The dead letter that this row replays, unless that was purged.
    pub replay_of: Option<RowId>,
    /// The row that replays this dead letter.
    pub replayed_as: Option<RowId>,
    /// The operator who skipped this row, or created it from another row, for example by a replay.
    pub operated_by: Option<String>,
    /// The reason that the operator gave for skipping or creating this row.
    pub operator_reason: Option<String>,
    /// Payload and headers, if requested.
    pub contents: Option<RowContents>,
}

/// Payload and headers of a message. `Debug` hides them, because they may be private.
#[derive(Clone, PartialEq, Eq)]
pub struct RowContents {
    /// The payload, exactly as it is stored.
    pub payload: String,
    /// The headers: a JSON object.
    pub headers: String,
}

impl std::fmt::Debug for RowContents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowContents").finish_non_exhaustive()
    }
}

impl ListedRow {
    /// Creates a pending row without optional values.
    #[doc(hidden)]
    pub fn pending(id: RowId, message_id: MessageId, event: (String, i32), at: DateTime<Utc>) -> Self {
        let (event_type, event_version) = event;
        Self {
            id,
            message_id,
            event_type,
            event_version,
            aggregate_type: None,
            aggregate_id: None,
            aggregate_version: None,
            ordering_key: None,
            correlation_id: None,
            causation_id: None,
            status: Status::Pending.as_str().to_owned(),
            attempts: 0,
            claims: 0,
            available_at: at,
            claimed_by: None,
            lease_expires_at: None,
            occurred_at: at,
            created_at: at,
            finished_at: None,
            resolved_at: None,
            give_up_at: None,
            handler: None,
            handler_progress: None,
            error_class: None,
            last_error: None,
            error_owner: None,
            uncertain_handlers: Vec::new(),
            failing_since: None,
            replay: 0,
            replay_of: None,
            replayed_as: None,
            operated_by: None,
            operator_reason: None,
            contents: None,
        }
    }

    /// Returns the name and version, such as `orders.order-placed.v2`. The result is a string, because this build may
    /// not accept the stored version.
    pub fn event_name(&self) -> String {
        format!("{}.v{}", self.event_type, self.event_version)
    }

    /// Parses [`handler_progress`](Self::handler_progress). The result is empty if this version can't read it.
    pub fn progress(&self) -> Progress {
        self.handler_progress.as_deref().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    /// Whether a handler's call may have had its effect. Only a search gives this class to each such row.
    pub(super) fn is_uncertain(&self) -> bool {
        self.error_class.as_deref() == Some(ErrorClass::Uncertain.as_str())
    }

    /// Returns the last error for display, after the ids of the uncertain handlers of a shared row, and of the error's
    /// [owner](Self::error_owner).
    #[doc(hidden)]
    pub fn displayed_error(&self) -> Option<String> {
        let error = self.last_error.as_ref()?;
        let uncertain = self.uncertain_handlers.join(", ");
        let owner = self.error_owner.as_ref().filter(|owner| !self.uncertain_handlers.contains(owner));
        Some(match (owner, uncertain.is_empty() || self.id.is_delivery()) {
            (None, true) => error.clone(),
            (None, false) => format!("{uncertain}: {error}"),
            (Some(owner), true) => format!("{owner}: {error}"),
            (Some(owner), false) => format!("{uncertain}; {owner}: {error}"),
        })
    }

    /// Combines the row's error with the last failures of its handlers.
    #[doc(hidden)]
    pub fn errors<'a>(&'a self, failures: &'a [LastFailure]) -> RowErrors<'a> {
        let stored =
            self.error_class.as_deref().map(|class| (class, self.last_error.as_deref().unwrap_or_default()));
        RowErrors { stored, progress: self.progress(), failures }
    }

    /// Parses the status. Returns `None` for a status that only a newer version defines.
    pub fn known_status(&self) -> Option<Status> {
        self.status.parse().ok()
    }
}

/// A row with its history.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RowDetails {
    /// The row.
    pub row: ListedRow,
    /// The row's last [`MAX_ATTEMPTS`](Self::MAX_ATTEMPTS) distinct failures, in the order in which they first
    /// happened.
    pub attempts: Vec<ListedAttempt>,
    /// The original dead letter and its successive replays, oldest first, including this row. Purged rows are missing.
    pub replay_chain: Vec<RowId>,
    /// The recorded calls that handlers with a `Step` made for the row's message.
    pub effects: Vec<super::Effect>,
    /// The only handlers that get the event, if its backfill has named them.
    #[doc(hidden)]
    pub receivers: Option<ReceiverIds>,
}

impl RowDetails {
    /// Maximum number of failures in [`attempts`](Self::attempts).
    pub const MAX_ATTEMPTS: u32 = 1_000;

    /// Creates the details of a row, with an empty `effects` list. For stores.
    #[doc(hidden)]
    pub fn new(row: ListedRow, attempts: Vec<ListedAttempt>, replay_chain: Vec<RowId>) -> Self {
        Self { row, attempts, replay_chain, effects: Vec::new(), receivers: None }
    }

    /// Sets the receivers of a backfill's event. Removes the other handlers from the row's progress, which lists them as done although
    /// they never ran. For stores.
    #[doc(hidden)]
    #[must_use]
    pub fn with_receivers(mut self, receivers: Option<ReceiverIds>) -> Self {
        let mut progress = self.row.progress();
        if let Some(receivers) = receivers.as_ref().filter(|_| !progress.is_empty()) {
            progress.retain(|id, state| receivers.contains(id) || *state != HandlerState::Done);
            self.row.handler_progress =
                (!progress.is_empty()).then(|| serde_json::json!(progress).to_string());
        }
        Self { receivers, ..self }
    }

    /// Sets the recorded calls. For stores.
    #[doc(hidden)]
    #[must_use]
    pub fn with_effects(self, effects: Vec<super::Effect>) -> Self {
        Self { effects, ..self }
    }
}

/// A failure of a row. Equal failures in a row's attempts are listed once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedAttempt {
    /// Number of the last attempt that failed with this error.
    pub attempt: i32,
    /// The relay that made the attempt.
    pub relay: String,
    /// The handler that failed; `None` if the failure was not a handler's.
    pub handler: Option<String>,
    /// Error class: text of an [`ErrorClass`].
    pub class: String,
    /// Error message.
    pub error: String,
    /// How many attempts failed with this error.
    pub times: i32,
    /// When this error first occurred (database clock).
    pub first_failed_at: DateTime<Utc>,
    /// When this error last occurred (database clock).
    pub failed_at: DateTime<Utc>,
}
