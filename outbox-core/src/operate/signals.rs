//! A snapshot of the backlog, dead letters, blocked keys, pauses and live relays.

use super::{BlockCause, BlockedKey, HandlerFailures, HandlerSignals};
use crate::store::{
    Control, HandlerSets, LiveRelay, PauseEntry,
    delivery::{event_type_of, split_queue_name},
};
use crate::{event::EventName, row::ErrorClass};
use chrono::{DateTime, TimeDelta, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The state of an outbox at one moment.
///
/// Every unfinished row and delivery is counted once, in [`EventSignals`]. Of finished rows, only dead letters that wait for an operator
/// are counted; the others cost nothing.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Signals {
    /// When the snapshot was taken (database clock).
    pub at: DateTime<Utc>,
    /// Name of the outbox table, with the schema if one was given: `in_outbox`. Metrics have it as a label.
    pub tables: String,
    /// Events with unfinished rows or dead letters, sorted by name and version.
    pub events: Vec<EventSignals>,
    /// The same without the deliveries, which are in [`handlers`](Self::handlers).
    pub in_outbox: Vec<EventSignals>,
    /// Blocked ordering keys.
    pub blocked: BlockedSignals,
    /// Active pauses.
    pub pauses: Vec<PauseEntry>,
    /// Live relays.
    pub relays: Vec<LiveRelay>,
    /// Programs that had relays and have none now, with their handlers. Events wait for these.
    pub away: BTreeMap<String, HandlerSets>,
    /// Rows that were dispatched lately.
    pub throughput: Throughput,
    /// Handlers that fail at the moment, the one that began first at the front.
    pub failures: Vec<HandlerFailures>,
    /// All handlers and publications, sorted by id.
    pub handlers: Vec<HandlerSignals>,
    /// The names of live relays whose release has no deliveries. They deliver nothing while [`has_queues`](Self::has_queues),
    /// and otherwise keep all relays from handing events over.
    pub old_relays: BTreeSet<String>,
    /// Whether some handler can have deliveries.
    pub has_queues: bool,
}

/// Rows that were dispatched lately. Relays that delete dispatched rows at once leave no trace here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throughput {
    /// Rows dispatched within the last minute; counting stops at [`EventSignals::MAX_COUNTED`].
    pub last_minute: u64,
    /// When the last row was dispatched (database clock).
    pub last: Option<DateTime<Utc>>,
}

/// The rows of one event version.
///
/// [`ready`](Self::ready) to [`expired`](Self::expired) don't overlap. Counting stops at
/// [`MAX_COUNTED`](Self::MAX_COUNTED) rows; [`is_complete`](Self::is_complete) is then false and the counts are too low.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventSignals {
    /// Stored name of the event.
    pub event_type: String,
    /// Version of the event.
    pub event_version: u16,
    /// Whether a live relay reads this event; otherwise its rows wait for a build that does. `None` if no relay is live.
    pub is_routable: Option<bool>,
    #[doc(hidden)]
    #[deprecated(note = "use `is_routable`")]
    pub is_read: Option<bool>,
    /// Rows that are due and wait for a relay.
    pub ready: u64,
    /// When the first of them became due (database clock). Exact even if the counts are not.
    pub ready_since: Option<DateTime<Utc>>,
    /// Rows that are due but wait behind another row of their ordering key.
    pub blocked: u64,
    /// Rows that failed and will be retried later.
    pub retrying: u64,
    /// Rows that have not been tried and are due later.
    pub scheduled: u64,
    /// Rows claimed by a relay.
    pub claimed: u64,
    /// Claimed rows whose lease has expired; another relay recovers them.
    pub expired: u64,
    /// Whether all rows were counted.
    pub is_complete: bool,
    /// When the oldest counted row was stored (database clock).
    pub oldest: Option<DateTime<Utc>>,
    /// Dead letters that are neither resolved nor replayed, by error class. Counting stops at
    /// [`MAX_COUNTED`](Self::MAX_COUNTED) for all events together.
    pub dead: BTreeMap<ErrorClass, u64>,
    /// When the oldest of them died (database clock).
    pub dead_since: Option<DateTime<Utc>>,
    /// When the newest of them died (database clock).
    pub last_dead: Option<DateTime<Utc>>,
    /// Unfinished rows that have been failing for [`FAILING_AFTER`](Self::FAILING_AFTER) or longer. They are retried,
    /// but something probably needs to be fixed. Counted even if [`is_complete`](Self::is_complete) is false, up to
    /// [`MAX_COUNTED`](Self::MAX_COUNTED) for all events together.
    pub failing: u64,
    /// When the first of them began to fail (database clock).
    pub failing_since: Option<DateTime<Utc>>,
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
    /// Keys blocked by a row that no live relay reads.
    pub unroutable: u64,
    /// Rows waiting behind them.
    pub followers: u64,
    /// When the first of these keys was blocked (database clock).
    pub since: Option<DateTime<Utc>>,
    /// Whether all keys were checked and all rows behind them counted. Checking stops after a few thousand keys, and
    /// counting at [`MAX_FOLLOWERS`](BlockedKey::MAX_FOLLOWERS) of a key.
    pub is_complete: bool,
}

impl BlockedSignals {
    /// Counts keys by cause, and the rows behind them.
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

impl EventSignals {
    /// Maximum number of unfinished rows that are counted for an event.
    pub const MAX_COUNTED: u32 = 10_000;

    /// Time after which a row counts as [`failing`](Self::failing).
    pub const FAILING_AFTER: Duration = Duration::from_mins(10);

    /// Creates signals without any rows.
    #[doc(hidden)]
    pub fn empty(event_type: String, event_version: u16, is_routable: Option<bool>) -> Self {
        Self {
            event_type,
            event_version,
            is_routable,
            #[expect(deprecated)]
            is_read: is_routable,
            ready: 0,
            ready_since: None,
            blocked: 0,
            retrying: 0,
            scheduled: 0,
            claimed: 0,
            expired: 0,
            is_complete: true,
            oldest: None,
            dead: BTreeMap::new(),
            dead_since: None,
            last_dead: None,
            failing: 0,
            failing_since: None,
        }
    }

    /// Name and version of the event.
    pub fn event_name(&self) -> EventName {
        EventName::stored(self.event_type.clone(), self.event_version)
    }

    /// Number of unfinished rows.
    pub fn unfinished(&self) -> u64 {
        self.ready + self.blocked + self.retrying + self.scheduled + self.claimed + self.expired
    }

    /// Number of rows that no live relay reads.
    pub fn unroutable(&self) -> u64 {
        if self.is_routable == Some(false) { self.unfinished() } else { 0 }
    }

    /// Adds the rows of the same event in another queue.
    fn add(&mut self, other: &Self) {
        let earliest = |a: Option<DateTime<Utc>>, b| a.into_iter().chain(b).min();
        self.ready += other.ready;
        self.blocked += other.blocked;
        self.retrying += other.retrying;
        self.scheduled += other.scheduled;
        self.claimed += other.claimed;
        self.expired += other.expired;
        self.failing += other.failing;
        self.is_complete &= other.is_complete;
        self.ready_since = earliest(self.ready_since, other.ready_since);
        self.oldest = earliest(self.oldest, other.oldest);
        self.dead_since = earliest(self.dead_since, other.dead_since);
        self.failing_since = earliest(self.failing_since, other.failing_since);
        self.last_dead = self.last_dead.max(other.last_dead);
        other.dead.iter().for_each(|(class, rows)| *self.dead.entry(*class).or_default() += rows);
    }

    /// Number of dead letters of all error classes.
    pub fn dead_letters(&self) -> u64 {
        self.dead.values().sum()
    }
}

impl Signals {
    /// How long the first row has waited that is ready, or whose handler is unavailable: the most important signal to watch.
    /// Zero if no such row waits.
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

    /// Time elapsed since then, by the database's clock; zero for `None`.
    pub fn age(&self, since: Option<DateTime<Utc>>) -> Duration {
        since.and_then(|since| (self.at - since).to_std().ok()).unwrap_or_default()
    }

    /// Handlers that have failed for a minute or longer. Shorter failures are ordinary, and need no attention.
    pub fn lasting_failures(&self) -> impl Iterator<Item = &HandlerFailures> {
        self.failures.iter().filter(|failures| self.at - failures.since >= TimeDelta::minutes(1))
    }

    /// Sums a count over all events: `signals.total(|event| event.ready)`.
    pub fn total(&self, count: impl Fn(&EventSignals) -> u64) -> u64 {
        self.events.iter().map(count).sum()
    }

    /// For stores. `events` are those of both tables, with their stored names; `failures`, and other names of `tables`, are added afterwards.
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
        let (events, has_queues) = (events.into_values().collect(), !control.queues.is_empty());
        let away = control.away().map(|(program, handlers)| (program.clone(), handlers.clone())).collect();
        let Control { pauses, relays, old_relays, .. } = control;
        let (tables, failures) = ("outbox".to_owned(), Vec::new());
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
            handlers,
            old_relays,
            has_queues,
        }
    }
}
