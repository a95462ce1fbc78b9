//! The router: maps stored events to their handlers and calls them.

mod builder;
mod caller;
mod calls;
mod circuit;
mod dispatch;
mod effects;
mod errors;
mod forgotten;
mod gates;
mod handler_id;
#[cfg(feature = "tower")]
mod layers;
mod limits;
mod location;
mod names;
mod options;
mod queues;
mod register;
mod reports;
mod runs;
mod start_limit;
mod subscriptions;
mod tenants;
mod waits;

pub(crate) use caller::Caller;
pub use circuit::CircuitPolicy;
pub(crate) use dispatch::{BatchEnd, Dispatch};
pub(crate) use gates::{ClaimableRoutes, HandlerGates, WaitingEvents};
pub(crate) use reports::Reports;
pub(crate) use waits::Wait;

pub use builder::{HandlerDescriptor, RouterBuilder};
pub use errors::{RouterError, RouterErrors};
#[cfg(feature = "tower")]
pub use layers::{CallError, HandlerService};
pub use location::CodeLocation;

pub(crate) use builder::discovered;
pub(crate) use start_limit::StartLimit;

use crate::{
    event::{EventInfo, EventName},
    handler::{Call, ErasedHandler, States, call_and_finish},
    publish::{AnyPublication, PublicationDescriptor},
    raise::Envelope,
    row::{ClaimedRow, HandlerState, RetryPolicy},
    store::{HandlerSets, Rate, delivery::split_queue_name},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Semaphore;

/// The handlers of all events, checked when it is built. Cheap to clone; several relays can share one.
#[derive(Clone, Debug)]
pub struct Router {
    /// Publications, then handlers, in registration order.
    entries: Arc<[Entry]>,
    states: Arc<States>,
    routes: Arc<[EventName]>,
    /// Indexes of the `entries` that read each of the `routes`.
    readers: Arc<[Vec<usize>]>,
    ignored: Arc<BTreeSet<EventName>>,
    /// Whether the functions with `#[handler]` were chosen, so that none can be forgotten.
    has_discovered: bool,
    proceed: Arc<[&'static str]>,
    /// Retry policies by event name.
    retries: Arc<BTreeMap<&'static str, RetryPolicy>>,
    /// The ids of handlers that are gone for good.
    retired: Arc<BTreeSet<String>>,
    /// The headers that new events take over from the handled one.
    inherited: Arc<[String]>,
}

/// One registered handler or publication.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are settings that don't depend on each other")]
pub(crate) struct Entry {
    /// The stored id.
    id: Arc<str>,
    /// The id in the code, if it isn't the stored one.
    name: Option<Arc<str>>,
    is_independent: bool,
    location: CodeLocation,
    events: Vec<EventInfo>,
    /// Whether it gets its events as Rust types, and not as they are stored.
    is_typed: bool,
    run: Arc<ErasedHandler>,
    /// How many calls may run at once, and a permit for each.
    running: Option<(usize, Arc<Semaphore>)>,
    /// The time limit of a call, if it isn't the relay's.
    timeout: Option<Duration>,
    rate: Option<Rate>,
    /// The function of `circuit_by`.
    tenant_of: Option<Arc<limits::TenantOf>>,
    /// The most events of a call, if it takes batches.
    batch_size: Option<usize>,
    /// Whether it takes `AtMostOnce`.
    is_once: bool,
    /// The function of `ask_provider`. It gives its answer to the `AtMostOnce` of its call.
    ask: Option<Arc<ErasedHandler>>,
    /// Whether a call counts for the relay's `concurrency`.
    takes_slot: bool,
    /// `None` for handlers.
    publication: Option<Arc<dyn AnyPublication>>,
}

impl Entry {
    fn new(id: &str, location: CodeLocation, events: Vec<EventInfo>, handler: Box<ErasedHandler>) -> Self {
        Self {
            id: id.into(),
            name: None,
            is_independent: false,
            location,
            events,
            is_typed: false,
            run: Arc::new(move |call: &Call| call_and_finish(&*handler, call)),
            running: None,
            timeout: None,
            rate: None,
            tenant_of: None,
            batch_size: None,
            is_once: false,
            ask: None,
            takes_slot: true,
            publication: None,
        }
    }

    /// The id in the code.
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.id)
    }

    /// All names and versions that it reads.
    fn readable(&self) -> impl Iterator<Item = EventName> {
        self.events.iter().flat_map(|event| event.readable())
    }

    /// The event that a call receives.
    fn event(&self, row: &ClaimedRow) -> EventName {
        let Envelope { event_type, event_version, .. } = &row.envelope;
        let reads = |event: &&EventInfo| {
            event.names().any(|name| name == event_type)
                && *event_version <= event.event_version
                && (event.reads)(*event_version)
        };
        let typed = if self.is_typed { self.events.iter().find(reads) } else { None };
        typed.map_or_else(|| row.envelope.event_name(), |event| event.event_name())
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.id, self.location)
    }
}

impl Router {
    /// Creates an empty builder.
    pub fn builder() -> RouterBuilder {
        RouterBuilder::default()
    }

    /// The events that this router handles or ignores, sorted. A relay claims only these. Other rows wait for a build
    /// that handles them.
    pub fn routes(&self) -> &[EventName] {
        &self.routes
    }

    /// The place of a message's event in [`routes`](Self::routes).
    pub(crate) fn route_of(&self, envelope: &Envelope) -> Option<usize> {
        let name = (&*envelope.event_type, envelope.event_version);
        self.routes.binary_search_by(|route| (&*route.name, route.version).cmp(&name)).ok()
    }

    /// The ids of all handlers, by event.
    pub fn handlers(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let ids =
            |entry: &'_ Entry| entry.events.iter().map(|event| event.event_type).collect::<BTreeSet<_>>();
        let handlers =
            self.entries.iter().flat_map(|entry| ids(entry).into_iter().map(|event| (event, &*entry.id)));
        let mut handlers: Vec<_> = handlers.collect();
        handlers.sort_by_key(|(event, _)| *event);
        handlers.into_iter()
    }

    /// A copy of the router whose handlers are replaced by `make`. It is for a test, so it may lack linked handlers, and
    /// has no rates.
    #[cfg(feature = "testing")]
    pub(crate) fn with_handlers(&self, make: impl Fn(Arc<ErasedHandler>) -> Arc<ErasedHandler>) -> Self {
        let entry = |entry: &Entry| Entry { run: make(entry.run.clone()), rate: None, ..entry.clone() };
        Self { entries: self.entries.iter().map(entry).collect(), has_discovered: true, ..self.clone() }
    }

    /// Adds a handler for an event that has no Rust type.
    pub(crate) fn with_untyped(self, id: &str, event: EventInfo, run: Box<ErasedHandler>) -> Self {
        let (mut entries, mut routes, mut readers) =
            (self.entries.to_vec(), self.routes.to_vec(), self.readers.to_vec());
        let name = event.event_name();
        let place = routes.partition_point(|route| *route < name);
        routes.insert(place, name);
        readers.insert(place, vec![entries.len()]);
        entries.push(Entry::new(id, CodeLocation::new(file!(), line!()), vec![event], run));
        Self { entries: entries.into(), routes: routes.into(), readers: readers.into(), ..self }
    }

    /// The names of events that don't block their ordering key when they are dead letters.
    pub(crate) fn proceed(&self) -> &[&'static str] {
        &self.proceed
    }

    pub(crate) fn states(&self) -> &States {
        &self.states
    }

    /// The retry policy of an event, if it has its own.
    pub(crate) fn retry(&self, event_type: &str) -> Option<&RetryPolicy> {
        self.retries.get(event_type)
    }

    /// The ids of the publications and handlers that read this event.
    pub(crate) fn readers(&self, route: &EventName) -> impl Iterator<Item = &str> {
        let route = self.routes.binary_search(route).ok();
        self.entries_for(route).map(|entry| &*entry.id)
    }

    /// How many rows of the event at this place in [`routes`](Self::routes) can be handled at once.
    pub(crate) fn max_running(&self, route: usize) -> usize {
        let is_queue = split_queue_name(&self.routes[route].name).is_some();
        let called = self.entries_for(Some(route)).filter(|entry| is_queue || !entry.is_independent);
        let limits = called.filter_map(|entry| entry.running.as_ref());
        limits.map(|(limit, _)| *limit).min().unwrap_or(usize::MAX)
    }

    /// Whether a handler that takes no slot reads the event at this place in [`routes`](Self::routes).
    pub(crate) fn has_calls_without_slot(&self, route: usize) -> bool {
        self.entries_for(Some(route)).any(|entry| !entry.takes_slot && entry.publication.is_none())
    }

    /// The publications and handlers that read the event at this place in [`routes`](Self::routes).
    fn entries_for(&self, route: Option<usize>) -> impl Iterator<Item = &Entry> {
        let indexes = route.map(|route| &*self.readers[route]).unwrap_or_default();
        indexes.iter().map(|index| &self.entries[*index])
    }

    /// The publications and handlers that a row still needs. Publications come first.
    fn pending<'a>(&'a self, route: Option<usize>, row: &'a ClaimedRow) -> impl Iterator<Item = &'a Entry> {
        let is_again = |state: &HandlerState| *state == HandlerState::Again;
        let only_again = row.progress.values().any(is_again);
        let is_pending = move |entry: &&Entry| match row.progress.get(&*entry.id) {
            Some(state) => is_again(state) && entry.publication.is_some(),
            None => !only_again,
        };
        self.entries_for(route).filter(is_pending)
    }

    /// The handlers with a rate that read the event at this place in [`routes`](Self::routes), and whether they have tenants.
    pub(crate) fn rates(&self, route: usize) -> impl Iterator<Item = (&str, Rate, bool)> {
        self.entries_for(Some(route))
            .filter_map(|entry| Some((&*entry.id, entry.rate?, entry.tenant_of.is_some())))
    }

    /// What is published, and where to.
    pub fn publications(&self) -> Vec<PublicationDescriptor> {
        self.publication_entries().map(|(_, publication)| publication.describe()).collect()
    }

    /// The publications, with their ids.
    pub(crate) fn publication_entries(&self) -> impl Iterator<Item = (&str, &dyn AnyPublication)> {
        self.entries.iter().filter_map(|entry| Some((&*entry.id, &**entry.publication.as_ref()?)))
    }

    /// The handlers of each event. Relays compare them with those of other relays.
    pub(crate) fn handler_sets(&self) -> HandlerSets {
        let ids = |route: &EventName| self.readers(route).map(str::to_owned).collect();
        self.routes.iter().map(|route| (route.clone(), ids(route))).collect()
    }
}
