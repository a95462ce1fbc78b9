//! Builds a router and reports all its errors together.

use super::{
    Entry, Router, RouterError, RouterErrors,
    handler_id::check_id,
    names,
    recurring::Recurring,
    selection::{Purpose, Selection},
    settings::{Kind, Setting},
    subscriptions::Subscriptions,
    validated::Validated,
};
use crate::{
    event::{EventInfo, EventName, OutboxEvent, registered_events},
    handler::{Requirement, States},
    risk::AcceptedRisks,
    router::CodeLocation,
    row::RetryPolicy,
};
use std::{
    any::type_name,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Describes a function with `#[handler]`.
#[derive(Clone, Copy, Debug)]
pub struct HandlerDescriptor {
    /// The stable id of the handler.
    pub id: &'static str,
    /// The module that declares the handler.
    pub module: &'static str,
    /// The source file of the declaration.
    pub file: &'static str,
    /// The line number of the declaration.
    pub line: u32,
    /// Adds the handler to a router.
    pub install: fn(&mut RouterBuilder),
}

inventory::collect!(HandlerDescriptor);

/// All handlers that are linked into this binary, sorted by id and location.
pub(crate) fn discovered() -> Vec<&'static HandlerDescriptor> {
    let mut handlers: Vec<_> = inventory::iter::<HandlerDescriptor>.into_iter().collect();
    handlers.sort_by_key(|handler| (handler.id, handler.file, handler.line));
    handlers
}

/// Builds a [`Router`].
///
/// A setting for a handler, such as [`timeout`](Self::timeout), overrides the same setting in its `#[handler]` attribute,
/// whether it is made before or after [`discover`](Self::discover).
///
/// `start_with` and `StartOptions::router` pass you a builder that also finds all functions with `#[handler]`:
///
/// ```
/// # use outbox_core as outbox_seaorm;
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-builder.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-builder.order-viewed", version = 1, ordering = none)]
/// # struct OrderViewed { order_id: i32 }
/// use outbox_seaorm::{HandlerError, Router, RouterBuilder};
/// use std::time::Duration;
///
/// fn configure(router: RouterBuilder) -> RouterBuilder {
///     router
///         .on("mail.confirm", async |_: OrderPlaced| Ok::<_, HandlerError>(()))
///         .independent("mail.confirm")
///         .timeout("mail.confirm", Duration::from_secs(5))
///         .ignore::<OrderViewed>() // it has no handler, and must not block its key
/// }
///
/// # fn main() {
/// assert!(configure(Router::builder()).build().is_ok());
/// # }
/// ```
#[must_use]
#[derive(Debug, Default)]
pub struct RouterBuilder {
    pub(super) entries: Vec<(Entry, Vec<Requirement>)>,
    states: States,
    /// The states that differ for the handlers of consumers.
    consumer_states: States,
    pub(crate) selection: Selection,
    pub(super) settings: Vec<Setting>,
    retries: Vec<(EventInfo, RetryPolicy, CodeLocation)>,
    pub(super) errors: Vec<RouterError>,
    inherited: Vec<String>,
    /// The risks that the code accepts, as `code:subject`.
    pub(crate) accepted_risks: Vec<String>,
    pub(super) recurring: Vec<Recurring>,
    ignored: BTreeMap<EventName, CodeLocation>,
    /// The functions with `#[handler]` that are registered.
    discovered: Vec<&'static HandlerDescriptor>,
    /// Whether `discover` or `discover_only` was called.
    has_discovered: bool,
    pub(super) subscriptions: Subscriptions,
    #[cfg(feature = "tower")]
    pub(super) layers: super::layers::Layers,
}

impl RouterBuilder {
    /// Adds a value that handlers receive as [`State<T>`](crate::State), at most one of each type.
    #[track_caller]
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, state: T) -> Self {
        if !self.states.insert(state) {
            self.errors.push(RouterError::DuplicateState {
                state: type_name::<T>(),
                location: CodeLocation::caller(),
            });
        }
        self
    }

    /// Replaces the state of type `T`, or adds one. The function gets the current state.
    #[doc(hidden)]
    pub fn map_state<T: Clone + Send + Sync + 'static>(mut self, map: impl FnOnce(Option<T>) -> T) -> Self {
        self.states.insert(map(self.states.get()));
        self
    }

    /// Adds a state that is computed for each call of a handler. A state of that type which the router has already is
    /// replaced only if `replaces` returns true for it.
    #[doc(hidden)]
    pub fn provide_state<T: Clone + Send + Sync + 'static>(
        mut self,
        replaces: impl FnOnce(T) -> bool,
        provide: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        if self.states.get().is_none_or(replaces) {
            self.states.provide(provide);
        }
        self
    }

    /// Adds a state that the handlers of consumers get instead of the router's state of that type.
    #[doc(hidden)]
    pub fn consumer_state<T: Clone + Send + Sync + 'static>(mut self, state: T) -> Self {
        self.consumer_states.insert(state);
        self
    }

    /// Registers every `#[handler]` that is linked into this binary. Repeated calls have no effect.
    pub fn discover(mut self) -> Self {
        self.selection.implicit.clear();
        self.discover_some(|_| true)
    }

    /// Creates the builder of `start`, which has every `#[handler]` unless `discover_only` is called.
    pub(crate) fn discovering_by_default() -> Self {
        let mut builder = Self::default().discover();
        builder.selection.implicit = builder.discovered.iter().map(|handler| handler.id).collect();
        builder
    }

    /// Registers only the functions with `#[handler]` that have exactly these ids, for example in a test.
    /// [`build`](Self::build) fails if one is missing.
    ///
    /// With `[]`, the router has none of them on purpose. In `start_with`, it replaces the default of running all.
    #[track_caller]
    pub fn discover_only<const N: usize>(mut self, ids: [&str; N]) -> Self {
        self.selection.implicit.retain(|id| !ids.contains(id));
        self.selection.omits_implicit = true;
        self.expect(ids).discover_some(|id| ids.contains(&id))
    }

    fn discover_some(mut self, is_wanted: impl Fn(&str) -> bool) -> Self {
        self.has_discovered = true;
        for handler in discovered() {
            let is_known = self.discovered.iter().any(|known| std::ptr::eq(*known, handler));
            if is_wanted(handler.id) && !is_known {
                self.discovered.push(handler);
                (handler.install)(&mut self);
            }
        }
        self
    }

    /// Makes [`build`](Self::build) fail if one of these handlers is missing. A crate that is never used in the code
    /// isn't linked, and its handlers would be missing without an error.
    #[track_caller]
    pub fn expect<const N: usize>(mut self, ids: [&str; N]) -> Self {
        for id in ids {
            self = self.set(id, Kind::Expected);
        }
        self
    }

    /// Retries this event by its own policy instead of [`RelayConfig::retry`](crate::RelayConfig::retry).
    #[track_caller]
    pub fn retry<E: OutboxEvent>(mut self, policy: RetryPolicy) -> Self {
        self.retries.push((EventInfo::of::<E>(), policy, CodeLocation::caller()));
        self
    }

    /// Marks all rows of the event `E` as dispatched without calling a handler, including the older versions and former
    /// names that `E` accepts. Without this, the rows stay pending for a build that handles them.
    #[track_caller]
    pub fn ignore<E: OutboxEvent>(mut self) -> Self {
        let location = CodeLocation::caller();
        self.ignored.extend(EventInfo::of::<E>().readable().map(|event| (event, location)));
        self
    }

    /// Like [`ignore`](Self::ignore), for events whose Rust type no longer exists.
    #[track_caller]
    pub fn ignore_versions(
        mut self,
        event_type: &'static str,
        versions: impl IntoIterator<Item = u16>,
    ) -> Self {
        let location = CodeLocation::caller();
        let events = versions.into_iter().map(|version| EventName::new(event_type, version));
        self.ignored.extend(events.map(|event| (event, location)));
        self
    }

    /// Passes these headers of a handled event on to the events that its handlers raise, for example `["tenant"]`. Other
    /// headers aren't, because they can be private. A header that the handler sets itself wins.
    pub fn inherit_headers<const N: usize>(mut self, names: [&str; N]) -> Self {
        self.inherited.extend(names.map(str::to_owned));
        self
    }

    /// Accepts a [risk](crate::SetupRisk) for each relay and consumer with this router: `.accept_risk("cascades:books")`. The error of
    /// a start has the code and the subject of each risk. In the subject, `*` stands for any characters.
    ///
    /// The environment variable `OUTBOX_ACCEPT_RISKS` accepts further ones, separated by commas.
    pub fn accept_risk(mut self, risk: impl Into<String>) -> Self {
        self.accepted_risks.push(risk.into());
        self
    }

    /// Checks the configuration and builds the router.
    ///
    /// # Errors
    ///
    /// All problems, with their locations:
    ///
    /// * handler ids that are invalid or used twice
    /// * missing or repeated states
    /// * expected handlers that are not linked
    /// * two event types with the same name, or with the same former name
    /// * versions that are missing from a chain of upcasts
    /// * timeouts that are invalid, or for publications
    /// * events that are both ignored and handled
    /// * retry policies that are invalid, or for events without a handler
    /// * patterns that match no event, and enums with two variants for one event
    /// * invalid rates and sizes of batches, and batch handlers with `rate` or `circuit_by`
    /// * recurring events with an invalid name, expression or time zone
    /// * unknown ids in settings such as `independent`, `rate` and `formerly`, and former or retired ids that are in use
    pub fn build(self) -> Result<Router, RouterErrors> {
        Ok(self.validate()?.router(Purpose::OwnEvents))
    }

    /// Checks the configuration, and applies the settings to the handlers.
    pub(crate) fn validate(self) -> Result<Validated, RouterErrors> {
        let Self {
            mut entries,
            states,
            consumer_states,
            selection,
            settings,
            retries,
            mut errors,
            ignored,
            has_discovered,
            subscriptions,
            inherited,
            recurring,
            accepted_risks,
            ..
        } = self.layered();
        for (entry, requirements) in &mut entries {
            entry.has_step = requirements.iter().any(Requirement::is_step);
            entry.has_transaction = requirements.iter().any(|requirement| requirement.is_for_transaction);
            entry.has_snapshot = requirements.iter().any(|requirement| requirement.has_snapshot);
        }
        errors.extend(names::errors(&registered_events()));
        errors.extend(entries.iter().flat_map(|(entry, requirements)| {
            let is_used = selection.purpose(entry).runs_here();
            entry_errors(entry, if is_used { requirements } else { &[] }, &states)
        }));
        errors.extend(duplicate_ids(&entries));
        errors.extend(
            ignored
                .iter()
                .flat_map(|(route, location)| ignored_errors(&entries, &selection, route, *location)),
        );
        errors.extend(retries.iter().filter_map(|retry| retry_error(&entries, retry)));
        let (mut entries, requirements): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        errors.extend(selection.errors(&entries));
        errors.extend(settings.iter().filter_map(|setting| setting.apply(&mut entries).err()));
        let retired = subscriptions.apply(&mut entries, &selection, &mut errors);
        if !errors.is_empty() {
            return Err(RouterErrors(errors));
        }
        let accepted = Arc::new(AcceptedRisks::with_environment(&accepted_risks));
        entries.iter().flat_map(|entry| &entry.publication).for_each(|each| each.accept(accepted.clone()));
        let with_purpose = |(mut entry, requirements): (Entry, _)| {
            entry.add_order_check(&accepted);
            let purpose = selection.purpose(&entry);
            (entry, requirements, purpose)
        };
        let retries = retries.iter().flat_map(|(event, policy, _)| event.names().map(|name| (name, *policy)));
        Ok(Validated {
            entries: entries.into_iter().zip(requirements).map(with_purpose).collect(),
            selection,
            states,
            consumer_states,
            retries: Arc::new(retries.collect()),
            ignored: Arc::new(ignored.into_keys().collect()),
            has_discovered,
            retired: Arc::new(retired),
            inherited: inherited.into(),
            recurring: recurring.into(),
            accepted,
        })
    }

    #[cfg(not(feature = "tower"))]
    fn layered(self) -> Self {
        self
    }

    /// Wraps the handlers in their tower middleware layers.
    #[cfg(feature = "tower")]
    fn layered(mut self) -> Self {
        let publishes = |id: &str| {
            let entry = self.entries.iter().find(|(entry, _)| &*entry.id == id);
            entry.map(|(entry, _)| entry.publication.is_some())
        };
        let errors: Vec<_> = self.layers.errors(publishes).collect();
        self.errors.extend(errors);
        for (entry, _) in self.entries.iter_mut().filter(|(entry, _)| entry.publication.is_none()) {
            entry.run = self.layers.around(&entry.id, entry.run.clone());
        }
        self
    }
}

/// Returns an error for each handler of an event that is also ignored, unless `discover_only` leaves the handler out.
fn ignored_errors(
    entries: &[(Entry, Vec<Requirement>)],
    selection: &Selection,
    route: &EventName,
    location: CodeLocation,
) -> Vec<RouterError> {
    let reads = |entry: &Entry| {
        selection.purpose(entry) != Purpose::Unused && entry.readable().any(|event| event == *route)
    };
    let error = |entry: &Entry| RouterError::Ignored {
        id: entry.id.to_string(),
        event: route.clone(),
        locations: [entry.location, location],
    };
    entries.iter().map(|(entry, _)| entry).filter(|entry| reads(entry)).map(error).collect()
}

/// Returns an error if a retry policy is invalid, or its event has no handler.
fn retry_error(
    entries: &[(Entry, Vec<Requirement>)],
    (event, policy, location): &(EventInfo, RetryPolicy, CodeLocation),
) -> Option<RouterError> {
    let is_handled = entries.iter().any(|(entry, _)| entry.readable().any(|read| read == event.event_name()));
    let mut reasons = policy.problems();
    reasons.extend((!is_handled).then(|| "no handler of this router reads the event".to_owned()));
    let event = event.event_name();
    let location = *location;
    (!reasons.is_empty()).then(|| RouterError::InvalidRetry { event, location, reason: reasons.join(", ") })
}

fn entry_errors(entry: &Entry, requirements: &[Requirement], states: &States) -> Vec<RouterError> {
    let Entry { id, location, .. } = entry;
    let mut errors = Vec::new();
    if let Err(reason) = check_id(id) {
        errors.push(RouterError::InvalidId { id: id.to_string(), location: *location, reason });
    }
    if requirements.iter().filter(|requirement| requirement.is_step()).count() > 1 {
        errors.push(RouterError::SeveralSteps { id: id.to_string(), location: *location });
    }
    let missing = requirements.iter().filter(|requirement| !states.meets(requirement));
    errors.extend(missing.map(|requirement| RouterError::MissingState {
        id: id.to_string(),
        location: *location,
        state: requirement.type_name,
    }));
    errors
}

fn duplicate_ids(entries: &[(Entry, Vec<Requirement>)]) -> Vec<RouterError> {
    let mut seen: HashMap<&str, CodeLocation> = HashMap::new();
    let mut errors = Vec::new();
    for (Entry { id, location, .. }, _) in entries {
        if let Some(first) = seen.insert(id, *location) {
            errors.push(RouterError::DuplicateHandler { id: id.to_string(), locations: [first, *location] });
        }
    }
    errors
}
