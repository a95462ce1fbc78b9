//! Pauses by operators, the handlers of live relays, and the queues of handlers.

use super::{
    delivery::split_queue_name,
    header::HeaderFilter,
    job::Job,
    registry::{Ended, Evidence, HandlerSets, Registered, Registry, suggestion},
};
use crate::{
    event::{EventName, matches},
    tuning::{ABANDONED_AFTER, CHUNK, LINGER},
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

/// The program that keeps relays without deliveries from overtaking them. It has a handler for each event, and never runs. So
/// these relays wait for it.
pub const FENCE: &str = "newer-library";
const FENCE_HANDLER: &str = "outbox.deliveries";

/// Something that relays don't deliver until an operator resumes it. Producers aren't affected.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Pause {
    /// Everything. Nothing is claimed.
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

    /// The header, if the pause is for one.
    pub fn header(&self) -> Option<&HeaderFilter> {
        if let Self::Header(header) = self { Some(header) } else { None }
    }

    /// Whether its name has a `*` that stands for any characters. In a header, `*` is only itself.
    #[doc(hidden)]
    pub fn is_pattern(&self) -> bool {
        matches!(self, Self::Event(name) | Self::Handler(name) if name.contains('*'))
    }

    /// Whether another pause is of the same kind, and has a name that matches this one.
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
    /// The operator who paused it.
    pub by: String,
    /// The reason they gave.
    pub reason: Option<String>,
    /// When it began (database clock).
    pub since: DateTime<Utc>,
}

/// Announces a relay and its handlers to the others.
#[derive(Clone, Copy, Debug)]
pub struct Announcement<'a> {
    /// Name of the relay.
    pub relay: &'a str,
    /// Name of its program. If it is empty, the program isn't remembered.
    pub program: &'a str,
    /// Its handlers and publications.
    pub handlers: &'a HandlerSets,
    /// Which of them are publications.
    pub publications: &'a [&'a str],
    /// Event types whose dead letters don't block their ordering key.
    pub proceed: &'a [&'static str],
    /// How long the announcement is valid.
    pub lasts: Duration,
    /// Whether the others don't know it yet. Then the version of the announcements changes in the same transaction.
    pub is_new: bool,
    /// Replaces the database's clock in tests.
    pub now: Option<DateTime<Utc>>,
}

/// A relay with a valid announcement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveRelay {
    /// Its name.
    pub name: String,
    /// Name of its program.
    pub program: String,
    /// Its handlers and publications.
    pub handlers: HandlerSets,
    /// Which of them are publications.
    pub publications: BTreeSet<String>,
    /// Event types whose dead letters don't block their ordering key.
    pub proceed: BTreeSet<String>,
}

/// The pauses, the live relays and the registry.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Control {
    /// All pauses.
    pub pauses: Vec<PauseEntry>,
    /// All live relays, sorted by name.
    pub relays: Vec<LiveRelay>,
    /// All programs that have had relays, with the handlers and publications of the one that started last.
    pub programs: BTreeMap<String, HandlerSets>,
    /// Changes with each new announcement, subscription or queue. Claims return it too.
    pub version: String,
    /// When it was read (database clock).
    pub at: DateTime<Utc>,
    /// Which handler is owed which event.
    pub registry: Registry,
    /// The handlers that can have deliveries. Relays look for those of no others.
    pub queues: BTreeSet<String>,
    /// The names of live relays whose release has no deliveries.
    pub old_relays: BTreeSet<String>,
    /// The names of live relays whose release ignores [`Pause::Header`].
    #[doc(hidden)]
    pub ignore_headers: BTreeSet<String>,
    /// The handlers of the program [`FENCE`], which exists while there are queues.
    pub fence: HandlerSets,
    /// The catch-ups that haven't ended.
    #[doc(hidden)]
    pub catch_ups: Vec<Job>,
    /// The handlers of live relays without a program. They are owed events only while they run.
    strays: Registry,
}

impl Control {
    /// Adds the handlers to the registry that are only announced or remembered. A store calls it when it has read the rest.
    #[must_use]
    pub fn completed(mut self) -> Self {
        self.fence = self.programs.remove(FENCE).unwrap_or_default();
        for LiveRelay { name, program, handlers, .. } in &self.relays {
            // Old relays don't register themselves.
            let evidence =
                if self.old_relays.contains(name) { Evidence::Running } else { Evidence::Announced };
            let registry = if program.is_empty() { &mut self.strays } else { &mut self.registry };
            registry.add(program, handlers, evidence, self.at);
        }
        for (program, handlers) in &self.programs {
            self.registry.add(program, handlers, Evidence::Remembered, self.at);
        }
        self
    }

    /// A pause as it is stored: that of a renamed handler has the id that all its builds know.
    pub fn stored_pause(&self, pause: &Pause) -> Pause {
        match pause {
            Pause::Handler(id) => Pause::Handler(self.registry.stored_id(id).to_owned()),
            other => other.clone(),
        }
    }

    /// The active pauses that mean the same as this one. A handler can have been paused under its new id before the rename.
    pub fn pauses_like(&self, pause: &Pause) -> impl Iterator<Item = &PauseEntry> {
        let wanted = self.stored_pause(pause);
        self.pauses.iter().filter(move |entry| self.stored_pause(&entry.pause) == wanted)
    }

    /// The programs without a live relay.
    pub fn away(&self) -> impl Iterator<Item = (&String, &HandlerSets)> {
        let is_live = |program: &String| self.relays.iter().any(|relay| relay.program == *program);
        self.programs.iter().filter(move |(program, _)| !is_live(program))
    }

    /// The live relays that deliver events. Old ones don't while there are queues.
    pub(crate) fn delivering(&self) -> impl Iterator<Item = &LiveRelay> {
        self.relays.iter().filter(|relay| self.queues.is_empty() || !self.old_relays.contains(&relay.name))
    }

    /// The handlers that are owed an event. `names` are its name and then those that it has in other builds.
    pub(crate) fn owed<'a>(&'a self, names: &'a [&str], version: u16) -> BTreeSet<&'a str> {
        self.registry.owed(names, version).chain(self.strays.owed(names, version)).collect()
    }

    /// The subscriptions of a handler: those that relays without a program announce, then the lasting ones.
    pub(crate) fn registered(&self, id: &str) -> impl Iterator<Item = &Registered> {
        self.strays.handlers.get(id).into_iter().chain(self.registry.handlers.get(id))
    }

    /// Whether a live relay has the handler for an event that fits.
    pub(crate) fn runs(&self, handler: &str, fits: impl Fn(&EventName) -> bool) -> bool {
        let mut sets = self.relays.iter().flat_map(|relay| &relay.handlers);
        sets.any(|(event, ids)| ids.contains(handler) && fits(event))
    }

    /// Whether a live relay takes the rows of a stored event: it has each handler that is owed the event, or can hand it
    /// over. `None` if no relay is live.
    pub fn is_read(&self, event_name: &EventName) -> Option<bool> {
        let EventName { name, version } = event_name;
        if self.relays.is_empty() {
            return None;
        }
        if let Some((handler, name)) = split_queue_name(name) {
            let event = EventName::stored(name.to_owned(), *version);
            let mut sets = self.delivering().filter_map(|relay| relay.handlers.get(&event));
            return Some(sets.any(|ids| ids.contains(handler)));
        }
        let names = [&**name];
        let owed = self.owed(&names, *version);
        let mut sets = self.delivering().filter_map(|relay| relay.handlers.get(event_name));
        Some(sets.any(|own| owed.iter().all(|id| own.contains(*id) || self.queues.contains(*id))))
    }

    /// The names of the events that registered handlers are owed.
    pub fn subscribed(&self) -> impl Iterator<Item = &str> {
        let handlers = self.registry.handlers.values();
        handlers.flat_map(|handler| handler.subscriptions().map(|(name, _)| name.as_str()))
    }

    /// Event types whose dead letters don't block their ordering key.
    pub fn proceed(&self) -> BTreeSet<&str> {
        self.relays.iter().flat_map(|relay| &relay.proceed).map(String::as_str).collect()
    }

    /// How long ago something was.
    pub(crate) fn age(&self, time: DateTime<Utc>) -> Duration {
        (self.at - time).to_std().unwrap_or_default()
    }

    /// The catch-ups that no process seems to work on.
    pub(crate) fn abandoned_catch_ups(&self) -> impl Iterator<Item = &Job> {
        self.catch_ups.iter().filter(|job| self.age(job.stored_at) >= ABANDONED_AFTER)
    }

    /// Whether queues can be opened. An old relay would deliver past the first one until it has seen the fence.
    pub(crate) fn allows_queues(&self) -> bool {
        self.old_relays.is_empty() || !self.queues.is_empty()
    }

    /// Opens the queue of a handler if that is allowed, and keeps it open for a while.
    pub(crate) fn need_queue(&mut self, handler: &str) {
        if self.allows_queues() {
            self.queues.insert(handler.to_owned());
            self.registry.handlers.entry(handler.to_owned()).or_default().needed_at = Some(self.at);
        }
    }

    /// The queues that a store closes if they have no open deliveries.
    pub fn idle_queues(&self) -> Vec<String> {
        let needed_at = |id: &String| self.registry.handlers.get(id)?.needed_at;
        let is_idle = |id: &&String| needed_at(id).is_none_or(|at| self.age(at) >= LINGER);
        self.queues.iter().filter(is_idle).cloned().collect()
    }

    /// The deliveries that a store deletes, because a person has ended their subscriptions.
    pub fn ended(&self) -> Vec<Ended> {
        let queued = self.registry.handlers.iter().filter(|(id, _)| self.queues.contains(*id));
        let lasting = queued.filter(|(id, _)| !self.strays.handlers.contains_key(*id));
        lasting.flat_map(|(id, handler)| handler.ended(id)).collect()
    }

    /// The fence that fits the queues and the registry.
    pub fn next_fence(&self) -> HandlerSets {
        if self.queues.is_empty() {
            return HandlerSets::new();
        }
        let registered = self.registry.handlers.values().flat_map(Registered::reads);
        let announced = self.relays.iter().flat_map(|relay| relay.handlers.keys());
        let events = announced.chain(self.fence.keys()).cloned().chain(registered);
        events.map(|event| (event, [FENCE_HANDLER.to_owned()].into())).collect()
    }

    /// Whether a program is remembered, or has registered a handler.
    pub fn has_program(&self, program: &str) -> bool {
        let mut handlers = self.registry.handlers.values();
        self.programs.contains_key(program) || handlers.any(|handler| handler.programs.contains(program))
    }

    /// The known program whose name is most like this one.
    pub fn nearest_program(&self, program: &str) -> Option<&str> {
        let registered = self.registry.handlers.values().flat_map(|handler| &handler.programs);
        suggestion(program, self.programs.keys().chain(registered).map(String::as_str))
    }

    /// Retires the handlers that only this program has registered, and that don't run. With [`FENCE`], lets all empty
    /// queues close.
    pub fn forget(&mut self, program: &str) {
        let ids: Vec<_> = self.registry.handlers.keys().cloned().collect();
        for id in ids {
            let runs = self.runs(&id, |_| true);
            let Some(handler) = self.registry.handlers.get_mut(&id) else { continue };
            if program == FENCE {
                handler.needed_at = None;
            } else if handler.programs.remove(program) && handler.programs.is_empty() && !runs {
                handler.retire(None, &format!("outbox forget {program}"));
            }
        }
    }
}

/// A change of the registry and the queues.
#[derive(Clone, Copy)]
pub struct RegistryUpdate<'a> {
    /// Changes [`Control::registry`] and adds to [`Control::queues`]. It can be called again after a conflict.
    pub change: &'a (dyn Fn(&mut Control) + Sync),
    /// Replaces the database's clock in tests.
    pub now: Option<DateTime<Utc>>,
}

impl RegistryUpdate<'_> {
    /// Maximum number of deliveries that one update deletes.
    pub const MAX_DELETED: u32 = CHUNK;
}

impl fmt::Debug for RegistryUpdate<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryUpdate").finish_non_exhaustive()
    }
}
