//! The router: maps stored events to their handlers. It never changes after it is built.

pub(crate) mod age_limit;
mod builder;
mod circuit;
#[cfg(feature = "cron")]
mod cron;
mod destination_order;
mod errors;
mod forgotten;
mod handler_id;
#[cfg(feature = "tower")]
mod layers;
mod location;
mod names;
mod options;
mod order;
pub(crate) mod payload;
pub(crate) mod recurring;
mod register;
mod risks;
mod routes;
mod selection;
mod settings;
mod subscribers;
mod subscriptions;
mod validated;

pub use builder::{HandlerDescriptor, RouterBuilder};
pub use circuit::CircuitPolicy;
pub use errors::{RouterError, RouterErrors};
#[cfg(feature = "tower")]
pub use layers::{CallError, HandlerService};
pub use location::CodeLocation;

pub(crate) use builder::discovered;
pub(crate) use routes::Routes;
pub(crate) use selection::{IdPattern, Purpose};
pub(crate) use subscribers::Subscriber;

use crate::{
    event::{EventInfo, EventName},
    handler::{Call, ErasedHandler, States, call_and_finish},
    publish::{AnyPublication, PublicationDescriptor},
    raise::Envelope,
    risk::{AcceptedRisks, SetupRisk},
    row::{ClaimedRow, HandlerState, RetryPolicy},
    store::{HandlerSets, Rate, delivery::Table},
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
    /// The handlers that other processes of this build run on the same tables.
    elsewhere: Arc<[Entry]>,
    states: Arc<States>,
    /// The mapping from event types to handlers for each table, in the order of `Table::ALL`.
    routes: Arc<[Routes; 2]>,
    ignored: Arc<BTreeSet<EventName>>,
    /// Whether `discover` or `discover_only` was called. If so, an unregistered `#[handler]` isn't reported as forgotten.
    has_discovered: bool,
    proceed: Arc<[&'static str]>,
    /// Retry policies by event name.
    retries: Arc<BTreeMap<&'static str, RetryPolicy>>,
    /// The ids of handlers that were permanently removed with `RouterBuilder::retired`.
    retired: Arc<BTreeSet<String>>,
    /// The names of the headers that events raised by a handler inherit from the handled event.
    inherited: Arc<[String]>,
    recurring: Arc<[recurring::Recurring]>,
    accepted: Arc<AcceptedRisks>,
}

/// One registered handler or publication.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are settings that don't depend on each other")]
pub(crate) struct Entry {
    /// The id under which the handler is stored. It stays the same after a rename.
    pub(crate) id: Arc<str>,
    /// The handler's current id in the source code, if it was renamed.
    name: Option<Arc<str>>,
    pub(crate) is_independent: bool,
    order_check: Option<Arc<destination_order::OrderCheck>>,
    location: CodeLocation,
    events: Vec<EventInfo>,
    /// Whether the handler receives decoded Rust types instead of raw messages.
    is_typed: bool,
    pub(crate) run: Arc<ErasedHandler>,
    /// The `max_running` limit on concurrent calls, and the semaphore that enforces it.
    pub(crate) running: Option<(usize, Arc<Semaphore>)>,
    /// The timeout of a call, if it overrides the relay's `handler_timeout`.
    pub(crate) timeout: Option<Duration>,
    pub(crate) rate: Option<Rate>,
    /// The `circuit_by` function, which maps a message to the tenant whose circuit breaker applies.
    pub(crate) tenant_of: Option<Arc<settings::TenantOf>>,
    pub(crate) age_limit: Option<age_limit::AgeLimit>,
    /// Maximum number of events in one call, or `None` if the handler doesn't take batches.
    pub(crate) batch_size: Option<usize>,
    /// Whether the handler's transaction can't see rows that were stored after it began.
    has_snapshot: bool,
    pub(crate) has_step: bool,
    pub(crate) has_transaction: bool,
    /// Whether a call counts towards the relay's `concurrency`.
    pub(crate) takes_slot: bool,
    /// The publication, or `None` if this entry is a handler.
    pub(crate) publication: Option<Arc<dyn AnyPublication>>,
}

impl Entry {
    fn new(id: &str, location: CodeLocation, events: Vec<EventInfo>, handler: Box<ErasedHandler>) -> Self {
        let handler: Arc<ErasedHandler> = handler.into();
        Self {
            id: id.into(),
            name: None,
            is_independent: false,
            order_check: None,
            location,
            events,
            is_typed: false,
            run: Arc::new(move |call: &Call| call_and_finish(&handler, call)),
            running: None,
            timeout: None,
            rate: None,
            tenant_of: None,
            age_limit: None,
            batch_size: None,
            has_snapshot: false,
            has_step: false,
            has_transaction: false,
            takes_slot: true,
            publication: None,
        }
    }

    /// Whether the handler is independent, and a relay may call it before it has a delivery. Steps, rates and tenants need the stored
    /// row. A transaction with a snapshot couldn't commit after its call has let the row go.
    pub(crate) fn allows_direct_calls(&self) -> bool {
        let needs_row =
            self.has_step || self.rate.is_some() || self.tenant_of.is_some() || self.age_limit.is_some();
        self.is_independent && !needs_row && !self.has_snapshot
    }

    /// Returns the handler's id in the source code, which differs from the stored id after a rename.
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.id)
    }

    /// Returns the first part of the handler's id, which names the system that it feeds.
    fn system(&self) -> &str {
        self.name().split('.').next().unwrap_or_default()
    }

    /// Whether the risk with this code is accepted for the handler.
    fn is_accepted(&self, code: &'static str, accepted: &AcceptedRisks) -> bool {
        accepted.contains(&SetupRisk::new(code, self.name(), "", ""))
    }

    /// Returns every stored event name and version that the handler accepts.
    fn readable(&self) -> impl Iterator<Item = EventName> {
        self.events.iter().flat_map(|event| event.readable())
    }

    /// Returns the name and version under which the handler receives a row, after aliases and upcasts are applied.
    pub(crate) fn event(&self, row: &ClaimedRow) -> EventName {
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
        self.routes_in(Table::Outbox).names()
    }

    pub(crate) fn routes_in(&self, table: Table) -> &Routes {
        &self.routes[table as usize]
    }

    /// Returns all publications and handlers. Relays identify each by its index in this slice.
    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(crate) fn entry(&self, handler: usize) -> &Entry {
        &self.entries[handler]
    }

    pub(crate) fn recurring(&self) -> &[recurring::Recurring] {
        &self.recurring
    }

    /// Returns the risks that the code and the environment accept.
    pub(crate) fn accepted(&self) -> &AcceptedRisks {
        &self.accepted
    }

    pub(crate) fn inherited(&self) -> &[String] {
        &self.inherited
    }

    /// Returns pairs of event type and handler id, sorted by event type.
    pub fn handlers(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let ids =
            |entry: &'_ Entry| entry.events.iter().map(|event| event.event_type).collect::<BTreeSet<_>>();
        let handlers =
            self.entries.iter().flat_map(|entry| ids(entry).into_iter().map(|event| (event, &*entry.id)));
        let mut handlers: Vec<_> = handlers.collect();
        handlers.sort_by_key(|(event, _)| *event);
        handlers.into_iter()
    }

    /// Returns a copy of the router for tests, with each handler replaced by `make`. The copy has no rate limits, keeps no
    /// events for other processes, and doesn't report unregistered `#[handler]` functions.
    #[cfg(feature = "testing")]
    pub(crate) fn with_handlers(&self, make: impl Fn(Arc<ErasedHandler>) -> Arc<ErasedHandler>) -> Self {
        let entry = |entry: &Entry| Entry { run: make(entry.run.clone()), rate: None, ..entry.clone() };
        Self {
            entries: self.entries.iter().map(entry).collect(),
            elsewhere: Arc::default(),
            has_discovered: true,
            ..self.clone()
        }
    }

    /// Adds a handler for an event that has no Rust type.
    pub(crate) fn with_untyped(self, id: &str, event: EventInfo, run: Box<ErasedHandler>) -> Self {
        let mut entries = self.entries.to_vec();
        entries.push(Entry::new(id, CodeLocation::new(file!(), line!()), vec![event], run));
        Self {
            routes: Arc::new(Routes::of_both_tables(&entries, &self.ignored)),
            entries: entries.into(),
            ..self
        }
    }

    /// The names of events that don't block their ordering key when they are dead letters.
    pub(crate) fn proceed(&self) -> &[&'static str] {
        &self.proceed
    }

    pub(crate) fn states(&self) -> &Arc<States> {
        &self.states
    }

    /// The retry policy of an event, if it has its own.
    pub(crate) fn retry(&self, event_type: &str) -> Option<&RetryPolicy> {
        self.retries.get(event_type)
    }

    /// The ids of the publications and handlers that read this event.
    pub(crate) fn readers(&self, route: &EventName) -> impl Iterator<Item = &str> {
        self.entries_for(route).map(|entry| &*entry.id)
    }

    fn entries_for(&self, event: &EventName) -> impl Iterator<Item = &Entry> + use<'_> {
        let routes = self.routes_in(Table::Outbox);
        let readers = routes.of_event(event).map_or_default(|route| routes.readers(route));
        readers.iter().map(|handler| self.entry(*handler))
    }

    /// Returns the [group](Routes::groups) index of each event type in `table`, and the handlers of each group. The
    /// event types of a group share one concurrency quota.
    pub(crate) fn groups(&self, table: Table) -> (Vec<usize>, Vec<Vec<&Entry>>) {
        let routes = self.routes_in(table);
        let groups = routes.groups();
        let handlers =
            |route: usize| routes.readers(route).iter().map(|handler| self.entry(*handler)).collect();
        let count = groups.last().map_or(0, |last| last + 1);
        let handlers =
            (0..count).map(|group| handlers(groups.partition_point(|other| *other < group))).collect();
        (groups, handlers)
    }

    /// Returns the indexes of the publications and handlers that a row still needs. Publications come first.
    pub(crate) fn pending(&self, table: Table, route: Option<usize>, row: &ClaimedRow) -> Vec<usize> {
        let is_again = |state: &HandlerState| *state == HandlerState::Again;
        let only_again = row.progress.values().any(is_again);
        let is_pending = |handler: &usize| {
            let entry = self.entry(*handler);
            row.progress
                .get(&*entry.id)
                .map_or(!only_again, |state| is_again(state) && entry.publication.is_some())
        };
        let readers = route.map_or_default(|route| self.routes_in(table).readers(route));
        readers.iter().copied().filter(is_pending).collect()
    }

    /// Describes each publication: its events and their destinations.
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
        self.routes().iter().map(|route| (route.clone(), ids(route))).collect()
    }
}
