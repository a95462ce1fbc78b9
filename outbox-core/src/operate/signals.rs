//! A snapshot of the backlog, dead letters, blocked keys, pauses and live relays.

use super::{BlockCause, BlockedKey, BlockedSchedule, EventSignals, HandlerFailures, HandlerSignals, Outage};
use crate::event::EventName;
use crate::store::{
    BackfillRun, Control, HandlerSets, LiveRelay, Pause, PauseEntry,
    delivery::{event_type_of, split_queue_name},
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeMap, time::Duration};

/// The state of an outbox at one moment.
///
/// Every unfinished row of the outbox and of the per-handler queues is counted once, in [`EventSignals`]. Of finished
/// rows, only dead letters that wait for an operator are counted.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Signals {
    /// When the snapshot was taken (database clock).
    pub at: DateTime<Utc>,
    /// Name of the outbox table, with the schema if one was given: `in_outbox`. Metrics have it as a label.
    pub tables: String,
    /// Events with unfinished rows or dead letters, sorted by name and version.
    pub events: Vec<EventSignals>,
    /// The counts of each event in the outbox table alone. Deliveries are counted in [`handlers`](Self::handlers).
    pub in_outbox: Vec<EventSignals>,
    /// Blocked ordering keys.
    pub blocked: BlockedSignals,
    /// Active pauses.
    pub pauses: Vec<PauseEntry>,
    /// Live relays.
    pub relays: Vec<LiveRelay>,
    /// The handlers of each registered program that has no running relay, by program name. Events wait for these
    /// handlers.
    pub away: BTreeMap<String, HandlerSets>,
    /// The recent dispatch rate.
    pub throughput: Throughput,
    /// Handlers with recent failures, the longest-failing first.
    pub failures: Vec<HandlerFailures>,
    /// Handlers and tenants that fail or are unavailable, the one with the most waiting events first.
    pub outages: Vec<Outage>,
    /// All handlers and publications, sorted by id.
    pub handlers: Vec<HandlerSignals>,
    /// The schedules that a missing handler has stopped.
    pub blocked_schedules: Vec<BlockedSchedule>,
    /// The unfinished runs of backfills, sorted by name.
    pub backfills: Vec<BackfillRun>,
}

/// The recent dispatch rate. Rows that relays delete immediately after dispatch aren't counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throughput {
    /// Rows dispatched within the last minute; counting stops at [`EventSignals::MAX_COUNTED`].
    pub last_minute: u64,
    /// When the last row was dispatched (database clock).
    pub last: Option<DateTime<Utc>>,
}

/// Number of blocked ordering keys; [`blocked_keys`](super::OutboxOperator::blocked_keys) lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockedSignals {
    /// Keys blocked by a dead letter.
    pub dead: u64,
    /// Keys blocked by a dead letter that is being replayed.
    pub replaying: u64,
    /// Keys blocked by a row in backoff.
    pub backoff: u64,
    /// The number of ordering keys blocked by a row whose event no running relay handles.
    pub unroutable: u64,
    /// Number of rows waiting behind the blocking rows of all keys.
    pub followers: u64,
    /// When the longest-blocked key became blocked (database clock).
    pub since: Option<DateTime<Utc>>,
    /// Whether the counts are exact. The check stops after a few thousand ordering keys, and counts at most
    /// [`MAX_FOLLOWERS`](BlockedKey::MAX_FOLLOWERS) waiting rows per key.
    pub is_complete: bool,
}

impl BlockedSignals {
    /// Counts the blocked ordering keys by cause, and sums the rows that wait on those keys.
    #[doc(hidden)]
    pub fn count(keys: &[BlockedKey], is_complete: bool) -> Self {
        let mut blocked = Self { is_complete, ..Self::default() };
        for key in keys {
            match key.cause {
                BlockCause::Dead => blocked.dead += 1,
                BlockCause::Replaying => blocked.replaying += 1,
                BlockCause::Backoff { .. } => blocked.backoff += 1,
                BlockCause::Unroutable => blocked.unroutable += 1,
            }
            blocked.followers += key.followers;
            blocked.is_complete &= key.is_counted();
            blocked.since = blocked.since.into_iter().chain([key.since]).min();
        }
        blocked
    }

    /// Number of blocked keys; a minimum if [`is_complete`](Self::is_complete) is false.
    pub fn keys(&self) -> u64 {
        self.by_cause().iter().map(|(_, keys)| keys).sum()
    }

    /// Blocked keys by cause, with the names that metrics use.
    pub fn by_cause(&self) -> [(&'static str, u64); 4] {
        [
            ("dead", self.dead),
            ("replaying", self.replaying),
            ("backoff", self.backoff),
            ("unroutable", self.unroutable),
        ]
    }
}

impl Signals {
    /// Returns the longest wait of any row that is ready or whose handler is unavailable, or zero if there is none.
    /// This is the most important signal to watch.
    ///
    /// Other rows that are due later, blocked, dead or unroutable don't count as lag; each has its own signal.
    pub fn lag(&self) -> Duration {
        let routable = self.events.iter().filter(|event| event.is_routable != Some(false));
        self.age(routable.filter_map(|event| event.ready_since).min())
    }

    /// How long the first ready row of an event has waited.
    pub fn lag_of(&self, event: &EventSignals) -> Duration {
        self.age(event.ready_since)
    }

    /// Returns the time from `since` to the snapshot, by the database's clock; zero for `None`.
    pub fn age(&self, since: Option<DateTime<Utc>>) -> Duration {
        since.and_then(|since| (self.at - since).to_std().ok()).unwrap_or_default()
    }

    /// Sums a count over all events: `signals.total(|event| event.ready)`.
    pub fn total(&self, count: impl Fn(&EventSignals) -> u64) -> u64 {
        self.events.iter().map(count).sum()
    }

    /// Whether all dead letters were counted. Counting stops at [`EventSignals::MAX_COUNTED`].
    pub fn has_all_dead(&self) -> bool {
        self.total(EventSignals::dead_letters) < u64::from(EventSignals::MAX_COUNTED)
    }

    /// Returns the pause of this handler, or else that of all delivery.
    pub fn pause_of(&self, handler: &HandlerSignals) -> Option<&PauseEntry> {
        let is_own = |entry: &&PauseEntry| matches!(&entry.pause, Pause::Handler(id) if *id == handler.id || id == handler.name());
        self.pauses.iter().find(is_own).or_else(|| self.pauses.iter().find(|entry| entry.pause == Pause::All))
    }

    /// Builds a snapshot of an outbox's state. `events` holds the row counts of the outbox and of the per-handler
    /// queues, whose event names include the handler. The store sets `failures`, `outages`, `blocked_schedules` and a
    /// non-default `tables` afterwards.
    #[doc(hidden)]
    pub fn new(
        at: DateTime<Utc>,
        events: Vec<EventSignals>,
        blocked: BlockedSignals,
        control: Control,
        throughput: Throughput,
    ) -> Self {
        let mut stored = events;
        stored.sort_by(|a, b| (&a.event_type, a.event_version).cmp(&(&b.event_type, b.event_version)));
        let handlers = HandlerSignals::of(&control, &stored);
        let (deliveries, in_outbox): (Vec<_>, Vec<_>) =
            stored.into_iter().partition(|event| split_queue_name(&event.event_type).is_some());
        let mut events: BTreeMap<_, _> =
            in_outbox.iter().map(|event| (event.event_name(), event.clone())).collect();
        for queued in deliveries {
            let name = EventName::stored(event_type_of(&queued.event_type).to_owned(), queued.event_version);
            let none = EventSignals::empty(name.name.to_string(), name.version, control.is_read(&name));
            events.entry(name).or_insert(none).add(&queued);
        }
        let events = events.into_values().collect();
        let away = control.away().map(|(program, handlers)| (program.clone(), handlers.clone())).collect();
        let Control { pauses, relays, mut backfills, .. } = control;
        backfills.retain(BackfillRun::is_running);
        let tables = "outbox".to_owned();
        let failures = Vec::new();
        Self {
            at,
            tables,
            events,
            in_outbox,
            blocked,
            pauses,
            relays,
            away,
            throughput,
            failures,
            outages: Vec::new(),
            handlers,
            blocked_schedules: Vec::new(),
            backfills,
        }
    }
}
