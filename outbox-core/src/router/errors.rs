//! Errors in the configuration of a router.

use crate::{
    event::{EventDescriptor, EventName},
    router::CodeLocation,
};
use std::fmt;

/// An error in the configuration of a router.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RouterError {
    /// Two handlers have the same id.
    DuplicateHandler {
        /// The shared id.
        id: String,
        /// Where the two handlers are registered.
        locations: [CodeLocation; 2],
    },
    /// A handler needs a state that the router doesn't have.
    MissingState {
        /// The id of the handler.
        id: String,
        /// Where the handler is registered.
        location: CodeLocation,
        /// The Rust type of the state.
        state: &'static str,
    },
    /// The router was given two states of one type.
    DuplicateState {
        /// The Rust type of the state.
        state: &'static str,
        /// Where the second state was added.
        location: CodeLocation,
    },
    /// An expected handler is not registered.
    NotLinked {
        /// The id of the handler.
        id: String,
        /// Where the builder refers to the missing handler.
        location: CodeLocation,
    },
    /// A handler's `max_running` is 0.
    NoCalls {
        /// The id of the handler.
        id: String,
        /// Where `max_running` was called.
        location: CodeLocation,
    },
    /// The timeout of a handler can't be used.
    InvalidTimeout {
        /// The id of the handler.
        id: String,
        /// Where the timeout was set.
        location: CodeLocation,
        /// Why the setting is invalid.
        reason: String,
    },
    /// A tower layer was added to a broker publication. Only handlers support layers.
    LayeredPublication {
        /// The id of the publication.
        id: String,
        /// Where the tower layer was added.
        location: CodeLocation,
    },
    /// The retry policy of an event can't be used.
    InvalidRetry {
        /// Name and version of the event.
        event: EventName,
        /// Where the policy was given.
        location: CodeLocation,
        /// Why the setting is invalid.
        reason: String,
    },
    /// A publication or handler selects no events, or has a pattern that matches none.
    NoEvents {
        /// The id of the publication or handler.
        id: String,
        /// Where the publication or handler is registered.
        location: CodeLocation,
        /// The patterns that match no event. Empty if there is no pattern.
        patterns: Vec<String>,
    },
    /// A handler id is invalid.
    InvalidId {
        /// The invalid id.
        id: String,
        /// Where the handler is registered.
        location: CodeLocation,
        /// The naming rule that the id violates.
        reason: String,
    },
    /// Two event types have the same name and version.
    DuplicateEvent {
        /// The shared name and version.
        event: EventName,
        /// The two Rust types with their locations.
        types: [String; 2],
    },
    /// An event is both ignored and handled.
    Ignored {
        /// The id of the handler.
        id: String,
        /// Name and version of the event.
        event: EventName,
        /// Where the handler is registered, and where the event is ignored.
        locations: [CodeLocation; 2],
    },
    /// Two event types read the same stored rows because of a former name.
    AmbiguousAlias {
        /// The former name.
        alias: &'static str,
        /// The first stored event version that both conflicting event types would decode.
        version: u16,
        /// The two Rust types with their locations.
        types: [String; 2],
    },
    /// An event's chain of upcasts (conversions from older versions) omits versions that the program declares.
    UpcastGap {
        /// The name and version of the event whose conversions from older versions are incomplete.
        event: EventName,
        /// The event's Rust type and source location.
        declared: String,
        /// The event versions that have no conversion to the current version, each with its Rust type and source
        /// location.
        missing: Vec<(u16, String)>,
    },
    /// A setting such as `independent` or `formerly` names a handler that the router doesn't have.
    UnknownHandler {
        /// The handler id or pattern that matches no handler.
        id: String,
        /// Where the setting was made.
        location: CodeLocation,
        /// The registered handler id that is most similar to the unknown id.
        nearest: Option<String>,
    },
    /// A handler id that was declared obsolete with `formerly` or `retired` is still in use.
    IdInUse {
        /// The handler id that is still in use.
        id: String,
        /// Where `formerly` or `retired` was called.
        location: CodeLocation,
    },
    /// Two variants of a handler's enum read the same stored event.
    AmbiguousVariant {
        /// The id of the handler.
        id: String,
        /// Where the handler is registered.
        location: CodeLocation,
        /// The name and version of the stored event that both enum variants match.
        event: EventName,
    },
    /// A handler takes two `Step`s.
    SeveralSteps {
        /// The id of the handler.
        id: String,
        /// Where the handler was registered.
        location: CodeLocation,
    },
    /// A rate, `circuit_by` or the size of a batch can't be used.
    InvalidLimit {
        /// The id of the handler.
        id: String,
        /// Where the limit was given.
        location: CodeLocation,
        /// Why the setting is invalid.
        reason: String,
    },
    /// The name, cron expression or time zone of a recurring event can't be used.
    InvalidSchedule {
        /// The name of the schedule.
        name: String,
        /// Where the schedule was declared.
        location: CodeLocation,
        /// Why the setting is invalid.
        reason: String,
    },
    /// The function of `StartOptions::router_with` has returned an error.
    Failed {
        /// Where the function was added.
        location: CodeLocation,
        /// The text of its error.
        reason: String,
    },
}

impl RouterError {
    pub(crate) fn duplicate_event(first: &EventDescriptor, second: &EventDescriptor) -> Self {
        Self::DuplicateEvent { event: first.event_name(), types: [first.declared_at(), second.declared_at()] }
    }
}

const SEVERAL_STEPS: &str = "it has another `Step`; give each call a handler of its own";

impl fmt::Display for RouterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateHandler { id, locations: [first, second] } => write!(
                f,
                "handler id {id:?} is used twice, at {first} and at {second}; give each handler and publication its own id"
            ),
            Self::MissingState { id, location, state } => write!(
                f,
                "handler {id:?} ({location}) needs a state of type {state}, but the router has none of exactly this type; add `.state::<{state}>(...)`"
            ),
            Self::DuplicateState { state, location } => write!(
                f,
                "the router was given a second state of type {state} at {location}; wrap one of the two in its own type"
            ),
            Self::NotLinked { id, location } => not_linked(f, id, *location),
            Self::NoCalls { id, location } => write!(
                f,
                "max_running at {location} lets handler {id:?} run 0 calls; use at least 1, or pause it with `outbox pause`"
            ),
            Self::SeveralSteps { id, location: at } => unusable(f, "step", id, *at, SEVERAL_STEPS),
            Self::InvalidTimeout { id, location: at, reason } => unusable(f, "time limit", id, *at, reason),
            Self::InvalidLimit { id, location: at, reason } => unusable(f, "limit", id, *at, reason),
            Self::InvalidSchedule { name, location, reason } => {
                write!(f, "the schedule {name:?} at {location} can't be used: {reason}")
            }
            Self::Failed { location, reason } => {
                write!(f, "`router_with` at {location} has failed: {reason}")
            }
            Self::LayeredPublication { id, location } => {
                write!(f, "publication {id:?} can't have a layer; remove the one at {location}")
            }
            Self::InvalidRetry { event, location, reason } => {
                write!(f, "the retry policy of {event} at {location} can't be used: {reason}")
            }
            Self::NoEvents { id, location, patterns } if patterns.is_empty() => {
                write!(f, "publication {id:?} ({location}) has no events; add `.events(\"orders.*\")`")
            }
            Self::NoEvents { id, location, patterns } => write!(
                f,
                "{id:?} ({location}): no event of this program matches {}; correct the name, and if the crate of the events isn't linked, add `use that_crate as _;`",
                patterns.iter().map(|pattern| format!("{pattern:?}")).collect::<Vec<_>>().join(" or ")
            ),
            Self::InvalidId { id, location, reason } => {
                write!(f, "handler id {id:?} ({location}) is invalid: {reason}")
            }
            Self::DuplicateEvent { event, types: [first, second] } => write!(
                f,
                "event {event} is declared by two types, {first} and {second}, so stored rows are ambiguous; rename one of them"
            ),
            Self::Ignored { id, event, locations: [handler, ignored] } => write!(
                f,
                "event {event} is ignored at {ignored}, but handler {id:?} ({handler}) handles it; remove one of them"
            ),
            Self::AmbiguousAlias { alias, version, types: [first, second] } => write!(
                f,
                "rows stored as {alias}.v{version} could be read as {first} or as {second}; remove `alias = {alias:?}` from one of them"
            ),
            Self::UpcastGap { event, declared, missing } => upcast_gap(f, event, declared, missing),
            Self::UnknownHandler { id, location, nearest } => unknown(f, id, *location, nearest.as_deref()),
            Self::AmbiguousVariant { id, location, event } => ambiguous(f, id, *location, event),
            Self::IdInUse { id, location } => write!(
                f,
                "{id:?} is called a former or retired id at {location}, but this router uses it; remove that line, or the handler"
            ),
        }
    }
}

fn not_linked(f: &mut fmt::Formatter<'_>, id: &str, location: CodeLocation) -> fmt::Result {
    if id.contains('*') {
        return write!(
            f,
            "{id:?} at {location} is a pattern, but `discover_only`, `expect`, `max_running` and `timeout` take exact ids; name each handler"
        );
    }
    write!(
        f,
        "handler {id:?}, expected at {location}, is not registered; correct the id, or call `.discover()`, and if its crate isn't linked, add `use that_crate as _;`"
    )
}

fn unusable(f: &mut fmt::Formatter<'_>, what: &str, id: &str, at: CodeLocation, reason: &str) -> fmt::Result {
    write!(f, "the {what} of {id:?} at {at} can't be used: {reason}")
}

fn ambiguous(f: &mut fmt::Formatter<'_>, id: &str, location: CodeLocation, event: &EventName) -> fmt::Result {
    write!(
        f,
        "two variants of the enum of handler {id:?} ({location}) read {event}, so one would never get it; keep only the newest version"
    )
}

fn upcast_gap(
    f: &mut fmt::Formatter<'_>,
    event: &EventName,
    declared: &str,
    missing: &[(u16, String)],
) -> fmt::Result {
    write!(f, "event {event}, declared by {declared}, reads older versions, but not ")?;
    for (i, (version, location)) in missing.iter().enumerate() {
        write!(f, "{}v{version} of {location}", if i == 0 { "" } else { " and " })?;
    }
    write!(f, "; rows with these versions would never be handled, so add them to the `upcast_from` chain")
}

fn unknown(
    f: &mut fmt::Formatter<'_>,
    id: &str,
    location: CodeLocation,
    nearest: Option<&str>,
) -> fmt::Result {
    write!(f, "the router has no handler {id:?}, which is named at {location}; ")?;
    match nearest {
        Some(nearest) => write!(f, "did you mean {nearest:?}?"),
        None => write!(f, "register it with `.on(…)` or `.discover()`"),
    }
}

/// All errors in the configuration of a router.
#[derive(Clone, PartialEq, Eq)]
pub struct RouterErrors(pub(crate) Vec<RouterError>);

impl RouterErrors {
    /// The errors. There is at least one.
    pub fn errors(&self) -> &[RouterError] {
        &self.0
    }
}

impl fmt::Display for RouterErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the router cannot be built:")?;
        self.0.iter().try_for_each(|error| write!(f, "\n  - {error}"))
    }
}

impl std::error::Error for RouterErrors {}

/// Prints the message, because a `main` that returns this error shows its `Debug` form.
impl fmt::Debug for RouterErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
