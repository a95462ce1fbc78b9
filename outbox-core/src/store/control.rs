//! Pauses by operators, the handlers of live relays, and the queues of handlers.

use super::{
    backfill::{BackfillDefinition, BackfillRun},
    coverage,
    delivery::split_queue_name,
    header::HeaderFilter,
    job::Job,
    registry::{Ended, Evidence, HandlerSets, RegisteredHandler, Registry, suggestion},
};
use crate::{
    event::{EventName, matches},
    tuning::{ABANDONED_AFTER, MAX_CHUNK_ROWS, RESTART_GRACE_PERIOD},
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

/// The name of a `program` row that releases 0.1.2 to 0.1.8 have stored, with a placeholder handler for every event.
///
/// The row is ignored, because each event would otherwise collect a delivery for that handler for ever.
pub(crate) const PLACEHOLDER_PROGRAM: &str = "newer-library";

/// The scope of a pause: what relays don't deliver until an operator resumes it. Producers aren't affected.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Pause {
    /// Pauses all events, so relays claim nothing.
    All,
    /// One event type in all versions. Its rows aren't claimed.
    Event(String),
    /// One handler. It isn't called, and rows without another handler aren't claimed.
    Handler(String),
    /// The events with a header, such as those of one customer. No handler is called for them, and later events of their
    /// ordering keys wait too.
    Header(HeaderFilter),
}

impl Pause {
    /// The kind of pause: `all`, `event`, `handler` or `header`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Event(_) => "event",
            Self::Handler(_) => "handler",
            Self::Header(_) => "header",
        }
    }

    /// The event type, the handler id or `name=value`; `*` for all.
    pub fn name(&self) -> &str {
        match self {
            Self::All => "*",
            Self::Event(name) | Self::Handler(name) => name,
            Self::Header(header) => header.as_str(),
        }
    }

    /// Returns the filter of a [`Pause::Header`], or `None` for other kinds.
    pub fn header(&self) -> Option<&HeaderFilter> {
        if let Self::Header(header) = self { Some(header) } else { None }
    }

    /// Whether the paused name contains the wildcard `*`. In a header filter, `*` is a literal character.
    #[doc(hidden)]
    pub fn is_pattern(&self) -> bool {
        matches!(self, Self::Event(name) | Self::Handler(name) if name.contains('*'))
    }

    /// Whether this pause equals `other`, or is a wildcard pattern of the same kind that matches its name.
    #[doc(hidden)]
    pub fn covers(&self, other: &Self) -> bool {
        self == other
            || (self.is_pattern() && self.kind() == other.kind() && matches(self.name(), other.name()))
    }

    /// Creates a pause from its [`kind`](Self::kind) and [`name`](Self::name).
    pub fn from_parts(kind: &str, name: &str) -> Option<Self> {
        match kind {
            "all" => Some(Self::All),
            "event" => Some(Self::Event(name.to_owned())),
            "handler" => Some(Self::Handler(name.to_owned())),
            "header" => {
                name.split_once('=').map(|(name, value)| Self::Header(HeaderFilter::new(name, value)))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("everything"),
            Self::Event(name) => write!(f, "event {name}"),
            Self::Handler(id) => write!(f, "handler {id}"),
            Self::Header(header) => write!(f, "header {header}"),
        }
    }
}

/// An active pause.
#[derive(Clone, Debug, PartialEq)]
pub struct PauseEntry {
    /// What is paused.
    pub pause: Pause,
    /// The operator who created the pause.
    pub by: String,
    /// The reason that the operator gave.
    pub reason: Option<String>,
    /// When the pause began (database clock).
    pub since: DateTime<Utc>,
}

/// A relay's heartbeat, which advertises its handlers to other relays.
#[derive(Clone, Copy, Debug)]
pub struct Announcement<'a> {
    /// Name of the relay.
    pub relay: &'a str,
    /// The name of the service that the relay belongs to. If the name is empty, the store doesn't record the service.
    pub program: &'a str,
    /// The ids of the relay's handlers and publications, by event.
    pub handlers: &'a HandlerSets,
    /// The handler ids that belong to publications, which send events to a broker.
    pub publications: &'a [&'a str],
    /// Event types whose dead letters don't block their ordering key.
    pub proceed: &'a [&'static str],
    /// The names of the relay's recurring events.
    pub schedules: &'a [&'a str],
    /// How long the relay counts as live after this heartbeat.
    pub lasts: Duration,
    /// Whether this heartbeat has content that is new to other relays. If so, the store changes [`Control::version`] in
    /// the same transaction, so that they reload it.
    pub is_new: bool,
}

/// A relay whose [`Announcement`] hasn't expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveRelay {
    /// Name of the relay.
    pub name: String,
    /// The name of the service that the relay belongs to.
    pub program: String,
    /// The ids of the relay's handlers and publications, by event.
    pub handlers: HandlerSets,
    /// The handler ids that belong to publications, which send events to a broker.
    pub publications: BTreeSet<String>,
    /// Event types whose dead letters don't block their ordering key.
    pub proceed: BTreeSet<String>,
}

/// A snapshot of the state that coordinates relays: pauses, live relays and the handler registry.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Control {
    /// The active pauses, with which operators hold back events or handlers.
    pub pauses: Vec<PauseEntry>,
    /// All live relays, sorted by name.
    pub relays: Vec<LiveRelay>,
    /// The name of every service that has run a relay, with the handler ids of its most recently started relay.
    pub programs: BTreeMap<String, HandlerSets>,
    /// An opaque version that changes when a relay starts or returns after missed heartbeats, or a handler gets a new
    /// subscription or queue. Claims return the version too, so a relay can detect that this snapshot is stale.
    pub version: String,
    /// When this snapshot was read (database clock).
    pub at: DateTime<Utc>,
    /// The stored subscriptions: the events that each handler must receive.
    pub registry: Registry,
    /// The ids of the handlers that have their own queue of event copies. Relays claim copies only for these handlers.
    pub queues: BTreeSet<String>,
    /// The names of the recurring events of each live relay.
    #[doc(hidden)]
    pub schedules: BTreeMap<String, BTreeSet<String>>,
    /// The unfinished catch-ups.
    #[doc(hidden)]
    pub catch_ups: Vec<Job>,
    /// The latest run of each backfill that was ever started, sorted by name.
    pub backfills: Vec<BackfillRun>,
    /// The names of the backfills that live relays, or the last relay of a stopped program, have announced.
    pub announced_backfills: BTreeSet<String>,
    /// The name and the definition of each backfill of each live relay.
    #[doc(hidden)]
    pub backfill_definitions: Vec<(String, BackfillDefinition)>,
    /// The handler subscriptions of live relays with an empty service name. They apply only while those relays run.
    strays: Registry,
}

impl Control {
    /// Completes the snapshot: registers the handlers of live relays and known services. A store calls this after it has
    /// filled the other fields.
    #[must_use]
    pub fn completed(mut self) -> Self {
        self.programs.remove(PLACEHOLDER_PROGRAM);
        for LiveRelay { program, handlers, .. } in &self.relays {
            let registry = if program.is_empty() { &mut self.strays } else { &mut self.registry };
            registry.add(program, handlers, Evidence::Announced, self.at);
        }
        for (program, handlers) in &self.programs {
            self.registry.add(program, handlers, Evidence::Remembered, self.at);
        }
        self
    }

    /// Returns the stored form of a pause. A renamed handler is paused under its original id, which all builds recognise.
    pub fn stored_pause(&self, pause: &Pause) -> Pause {
        match pause {
            Pause::Handler(id) => Pause::Handler(self.registry.stored_id(id).to_owned()),
            other => other.clone(),
        }
    }

    /// Returns the active pauses that are equivalent to `pause`. A renamed handler can be paused under both of its ids.
    pub fn pauses_like(&self, pause: &Pause) -> impl Iterator<Item = &PauseEntry> {
        let wanted = self.stored_pause(pause);
        self.pauses.iter().filter(move |entry| self.stored_pause(&entry.pause) == wanted)
    }

    /// Returns the services that have run a relay before but have no live relay, with their handlers.
    pub fn away(&self) -> impl Iterator<Item = (&String, &HandlerSets)> {
        let is_live = |program: &String| self.relays.iter().any(|relay| relay.program == *program);
        self.programs.iter().filter(move |(program, _)| !is_live(program))
    }

    /// Returns the ids of the handlers that must receive an event. `names` has the event's name first, then its names
    /// in other builds.
    pub(crate) fn owed<'a>(&'a self, names: &'a [&str], version: u16) -> BTreeSet<&'a str> {
        self.registry.owed(names, version).chain(self.strays.owed(names, version)).collect()
    }

    /// Returns what is registered for a handler id: first the temporary entry from live relays with an empty service
    /// name, then the stored entry.
    pub(crate) fn registered(&self, id: &str) -> impl Iterator<Item = &RegisteredHandler> {
        self.strays.handlers.get(id).into_iter().chain(self.registry.handlers.get(id))
    }

    /// Whether a live relay has this handler for any event that satisfies the predicate.
    pub(crate) fn runs(&self, handler: &str, predicate: impl Fn(&EventName) -> bool) -> bool {
        let mut sets = self.relays.iter().flat_map(|relay| &relay.handlers);
        sets.any(|(event, ids)| ids.contains(handler) && predicate(event))
    }

    /// Whether a live relay can dispatch a stored event: it must be able to call each subscribed handler, or to copy
    /// the event into that handler's queue. Returns `None` if no relay is live.
    pub fn is_read(&self, event_name: &EventName) -> Option<bool> {
        let EventName { name, version } = event_name;
        if self.relays.is_empty() {
            return None;
        }
        if let Some((handler, name)) = split_queue_name(name) {
            let event = EventName::stored(name.to_owned(), *version);
            let mut sets = self.relays.iter().filter_map(|relay| relay.handlers.get(&event));
            return Some(sets.any(|ids| ids.contains(handler)));
        }
        let names = [&**name];
        let owed = self.owed(&names, *version);
        let mut sets = self.relays.iter().filter_map(|relay| relay.handlers.get(event_name));
        Some(sets.any(|own| owed.iter().all(|id| own.contains(*id) || self.queues.contains(*id))))
    }

    /// Whether rows with this stored name wait only for handlers that have never run.
    pub(crate) fn awaits_first_run(&self, stored: &EventName) -> bool {
        let names = [&*stored.name];
        let owed = split_queue_name(&stored.name)
            .map_or_else(|| self.owed(&names, stored.version), |(id, _)| [id].into());
        !owed.is_empty()
            && owed.iter().all(|id| self.registered(id).next().is_some_and(RegisteredHandler::has_never_run))
    }

    /// Returns the names of the events that registered handlers subscribe to.
    pub fn subscribed(&self) -> impl Iterator<Item = &str> {
        let handlers = self.registry.handlers.values();
        handlers.flat_map(|handler| handler.subscriptions().map(|(name, _)| name.as_str()))
    }

    /// Event types whose dead letters don't block their ordering key.
    pub fn proceed(&self) -> BTreeSet<&str> {
        self.relays.iter().flat_map(|relay| &relay.proceed).map(String::as_str).collect()
    }

    /// Returns the age of a timestamp at the moment when this snapshot was read.
    pub(crate) fn age(&self, time: DateTime<Utc>) -> Duration {
        (self.at - time).to_std().unwrap_or_default()
    }

    /// Returns the catch-ups that have stored no progress for `ABANDONED_AFTER`.
    pub(crate) fn abandoned_catch_ups(&self) -> impl Iterator<Item = &Job> {
        self.catch_ups.iter().filter(|job| self.age(job.stored_at) >= ABANDONED_AFTER)
    }

    /// Opens a handler's own queue of event copies and resets the queue's idle timeout.
    pub(crate) fn keep_queue_open(&mut self, handler: &str) {
        self.queues.insert(handler.to_owned());
        self.registry.handlers.entry(handler.to_owned()).or_default().needed_at = Some(self.at);
    }

    /// Records that a catch-up selects these events, so that later ones find their repeats.
    pub(crate) fn record_catch_up(&mut self, job: &Job, events: BTreeSet<String>) {
        let handler = self.registry.handlers.entry(job.handler.clone()).or_default();
        coverage::record(&mut handler.covered, job, events, self.at, &self.catch_ups);
    }

    /// Returns the ids of the handlers whose queue of event copies hasn't been needed for `RESTART_GRACE_PERIOD`. A
    /// store closes such a queue if nothing waits in it.
    pub fn idle_queues(&self) -> Vec<String> {
        let needed_at = |id: &String| self.registry.handlers.get(id)?.needed_at;
        let is_idle = |id: &&String| needed_at(id).is_none_or(|at| self.age(at) >= RESTART_GRACE_PERIOD);
        self.queues.iter().filter(is_idle).cloned().collect()
    }

    /// Returns the ranges of deliveries that a store must delete, because the handler no longer subscribes to that
    /// event type or version.
    pub fn ended(&self) -> Vec<Ended> {
        let queued = self.registry.handlers.iter().filter(|(id, _)| self.queues.contains(*id));
        let persistent = queued.filter(|(id, _)| !self.strays.handlers.contains_key(*id));
        persistent.flat_map(|(id, handler)| handler.ended(id)).collect()
    }

    /// Whether a service with this name is listed in `programs`, or has registered a handler.
    pub fn has_program(&self, program: &str) -> bool {
        let mut handlers = self.registry.handlers.values();
        self.programs.contains_key(program) || handlers.any(|handler| handler.programs.contains(program))
    }

    /// Returns the known service name that is most similar to `program`, for suggestions in error messages.
    pub fn nearest_program(&self, program: &str) -> Option<&str> {
        let registered = self.registry.handlers.values().flat_map(|handler| &handler.programs);
        suggestion(program, self.programs.keys().chain(registered).map(String::as_str))
    }

    /// Returns the announced backfill whose name is most similar to `name`, for suggestions in error messages.
    pub fn nearest_backfill(&self, name: &str) -> Option<&str> {
        suggestion(name, self.announced_backfills.iter().map(String::as_str))
    }

    /// Returns the ids of the subscribed handlers that only the service `program` has registered, and that no live relay has.
    pub fn handlers_only_in(&self, program: &str) -> Vec<&str> {
        let is_own = |(id, handler): &(&String, &RegisteredHandler)| {
            handler.programs.iter().eq([program]) && handler.retired_by.is_none() && !self.runs(id, |_| true)
        };
        self.registry.handlers.iter().filter(is_own).map(|(id, _)| id.as_str()).collect()
    }

    /// Removes the service `program` from the registered handlers. Their subscriptions stay.
    pub(crate) fn forget(&mut self, program: &str) {
        for handler in self.registry.handlers.values_mut() {
            handler.programs.remove(program);
        }
    }
}

/// A request to change the stored subscriptions of handlers, and to open queues for handlers.
#[derive(Clone, Copy)]
pub struct RegistryUpdate<'a> {
    /// The function that edits [`Control::registry`] and adds to [`Control::queues`]. The store can call the function
    /// again after a transaction conflict.
    pub change: &'a (dyn Fn(&mut Control) + Sync),
}

impl RegistryUpdate<'_> {
    /// Maximum number of queued event copies that one update deletes after their handlers have unsubscribed.
    pub const MAX_DELETED: u32 = MAX_CHUNK_ROWS;
}

impl fmt::Debug for RegistryUpdate<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryUpdate").finish_non_exhaustive()
    }
}
