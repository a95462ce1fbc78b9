//! The requests and results of claims, marks, renewals, early retries and purges.

use crate::{
    event::{EventName, MessageId},
    row::{ClaimedRow, LeaseToken, RowId, Transition, UnreadableRow},
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, time::Duration};

/// The parameters of a claim of due rows.
#[derive(Clone, Copy, Debug)]
pub struct ClaimRequest<'a> {
    /// The relay's name, shown to operators.
    pub claimed_by: &'a str,
    /// A fresh token that identifies the lease on the claimed rows. Claims that a relay makes in one pass can share it.
    pub token: LeaseToken,
    /// The duration of the lease on the claimed rows.
    pub lease: Duration,
    /// Maximum number of rows to claim.
    pub limit: u32,
    /// Maximum number of claimed rows with the same event name and version, so that no event fills the whole relay.
    pub event_limit: u32,
    /// The total payload size at which the claim stops. A claim can always take at least one row.
    pub max_bytes: u64,
    /// The number of consecutive relay crashes after which a row becomes a dead letter.
    pub max_crashes: u32,
    /// The event names to claim. Either all are names in the outbox table, or all are names
    /// [of deliveries](super::delivery::queue_name), the copies of events for single handlers.
    pub routes: &'a [EventName],
    /// Event types whose dead letters don't block their ordering key.
    pub proceed: &'a [&'static str],
    /// A cursor: the claim skips rows that became due before this time. A relay that has claimed all older rows sets
    /// it, so the database doesn't scan their dead index entries, which remain while an old transaction is open.
    pub since: Option<DateTime<Utc>>,
    /// Asks an ordered claim of the outbox for a [`ClaimReport`], with the open deliveries of these handlers.
    pub report_on: Option<&'a [String]>,
}

/// The result of a claim.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Claimed {
    /// The rows to handle.
    pub rows: Vec<ClaimedRow>,
    /// Rows that this version can't read. They are claimed too, and fail without affecting other rows.
    pub unreadable: Vec<UnreadableRow>,
    /// Whether a row was skipped because, after repeated crashes, it must run alone in an idle relay.
    pub needs_idle_relay: bool,
    /// The due time of the oldest row that the claim found. Later claims can use it as their cursor.
    pub oldest: Option<DateTime<Utc>>,
    /// The [`Control::version`](super::Control::version), by which a relay detects that its view of other relays is
    /// stale. It is read with the claimed rows or after them, and is `None` if no rows were claimed.
    pub relays_version: Option<String>,
    /// The answer to [`ClaimRequest::report_on`]. A store leaves it out if it would take another request.
    pub report: Option<ClaimReport>,
}

/// What a store has read after an ordered claim. It spares the relay the requests that would find nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClaimReport {
    /// Whether the requested events have due, unclaimed rows without an ordering key. Rows before the request's cursor needn't count.
    pub has_unordered_rows: bool,
    /// The same for rows with an ordering key, including the first row that waits behind the claimed ones of its key.
    pub has_ordered_rows: bool,
    /// The result of [`open_queue_keys`](super::OutboxStore::open_queue_keys) for the requested handlers and the claimed keys.
    pub open_queue_keys: BTreeSet<String>,
}

impl Claimed {
    /// Adds the result of another claim, which began later.
    pub fn extend(&mut self, later: Self) {
        self.rows.extend(later.rows);
        self.unreadable.extend(later.unreadable);
        self.needs_idle_relay |= later.needs_idle_relay;
        self.oldest = self.oldest.or(later.oldest);
        self.report = None;
        self.relays_version = later.relays_version.or(self.relays_version.take());
    }
}

/// The result of handling one claimed row, to be written to the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Mark {
    /// The id of the row.
    pub id: RowId,
    /// The lease token of the claim under which the row was handled.
    pub token: LeaseToken,
    /// The state change to apply to the row.
    pub transition: Transition,
    /// Whether the row replays a dead letter. Once a replay succeeds, the dead letters of its message count as
    /// resolved.
    pub is_replay: bool,
}

/// The counts that a store returns after writing the results of handled rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MarkReport {
    /// The number of rows whose results were written.
    pub marked: u64,
    /// The number of rows whose lease was lost, because another relay has claimed or finished them.
    pub lost: u64,
}

/// Leases to extend.
#[derive(Clone, Copy, Debug)]
pub struct Renewal<'a> {
    /// Each row with the token of its claim.
    pub rows: &'a [(RowId, LeaseToken)],
    /// How long the leases last from now.
    pub lease: Duration,
}

/// The leases that a renewal couldn't extend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RenewalReport {
    /// Lost leases: another relay has claimed the rows, or they are finished.
    pub lost: Vec<(RowId, LeaseToken)>,
    /// Leases that are still held but weren't renewed, because another transaction has locked the rows.
    pub skipped: Vec<(RowId, LeaseToken)>,
}

/// A row that is pending or claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfinishedRow {
    /// The id of the row, which is negative for a delivery.
    pub id: RowId,
    /// The id of its message.
    pub message: MessageId,
    /// Its stored event name, which begins with the handler for a [delivery](super::delivery::queue_name).
    pub event: EventName,
}

/// What a purge deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeTarget {
    /// Dispatched rows, cancelled events, and events that were given up as too late. The age of a cancelled event counts
    /// from its due time, if that is later than the cancellation.
    Dispatched,
    /// Dead letters that were skipped, or whose replay was dispatched. They are kept as long as that replay. The age
    /// of an event that was skipped before its due time counts from that time.
    Resolved,
    /// The failure history of rows that are dispatched, resolved or deleted, and the [records](super::Effect) of
    /// the calls of steps for deleted messages.
    History,
    /// Lock records of ordering keys that no transaction has used recently.
    Keys,
}

/// A request to retry a handler's failing rows early. It excludes rows for which the handler requested a delay.
#[derive(Clone, Copy, Debug)]
pub struct RetryFailing<'a> {
    /// The id of the handler. Rows that it has already handled aren't selected.
    pub handler: &'a str,
    /// The events that the handler subscribes to.
    pub events: &'a [EventName],
    /// Selects only rows that began to fail within this period, because older failures have another cause. The limit
    /// doesn't apply to rows that wait for a paused or unavailable handler.
    pub failing_for: Duration,
    /// The longest delay of a retry. Rows that are due later aren't selected.
    pub longest_delay: Duration,
    /// Maximum number of rows to retry early.
    pub limit: u32,
}

/// The result of a request to retry a handler's failing rows before their backoff ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetryReport {
    /// The number of rows that were made due.
    pub rows: u64,
    /// Whether all matching rows were made due, so that no further request is needed.
    pub is_complete: bool,
}

/// A request to delete one batch of old rows.
#[derive(Clone, Copy, Debug)]
pub struct Purge {
    /// What to delete.
    pub target: PurgeTarget,
    /// Minimum time since the rows were finished or last used.
    pub older_than: Duration,
    /// Maximum number of rows to delete.
    pub limit: u32,
}

/// The result of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PurgeReport {
    /// The number of deleted rows.
    pub rows: u64,
    /// Whether the purge did nothing, because another purge or a catch-up was running.
    pub busy: bool,
}
