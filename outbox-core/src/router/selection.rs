//! Decides which registered handlers a process runs, and whether they get its own events or received ones.

use super::{CodeLocation, Entry, RouterError, settings::unknown_handler};
use crate::event::matches;

/// What a process does with a registered handler or publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It gets the service's own events.
    OwnEvents,
    /// It gets the events that consumers receive.
    ReceivedEvents,
    /// `discover_only` leaves it out. Its settings are still checked, but it needs no states.
    Unused,
    /// Another process runs it for the service's own events. It needs no states here.
    OwnElsewhere,
    /// Like `OwnElsewhere`, but it gets received events, which the consumers of this process have to store.
    ReceivedElsewhere,
}

impl Purpose {
    /// The purpose of the handlers that other processes run on the same tables.
    pub(super) fn elsewhere(self) -> Self {
        if self == Self::ReceivedEvents { Self::ReceivedElsewhere } else { Self::OwnElsewhere }
    }

    pub(super) fn runs_here(self) -> bool {
        matches!(self, Self::OwnEvents | Self::ReceivedEvents)
    }
}

/// A handler id in which `*` stands for any characters, with the source location that names it.
#[derive(Clone, Debug)]
pub(crate) struct IdPattern {
    text: String,
    location: CodeLocation,
}

impl IdPattern {
    #[track_caller]
    pub(crate) fn all_of(ids: impl IntoIterator<Item = impl Into<String>>) -> Vec<Self> {
        let location = CodeLocation::caller();
        ids.into_iter().map(|id| Self { text: id.into(), location }).collect()
    }

    pub(crate) fn matches(&self, id: &str) -> bool {
        matches(&self.text, id)
    }
}

/// The choices of `StartOptions`. By default, all handlers get the service's own events.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// The handlers that this process runs. `None` stands for all.
    pub(crate) chosen: Option<Vec<IdPattern>>,
    /// The handlers of consumers.
    pub(crate) received: Vec<IdPattern>,
    /// The functions with `#[handler]` that only the default of `start` has registered.
    pub(super) implicit: Vec<&'static str>,
    /// Whether `discover_only` was called, which replaces that default.
    pub(super) omits_implicit: bool,
}

impl Selection {
    pub(super) fn purpose(&self, entry: &Entry) -> Purpose {
        let id = entry.name();
        // A wildcard must not make a consumer publish received events again.
        let receives = |pattern: &IdPattern| match entry.publication {
            Some(_) => pattern.text == id,
            None => pattern.matches(id),
        };
        let is_received = self.received.iter().any(receives);
        let is_chosen =
            self.chosen.as_ref().is_none_or(|chosen| chosen.iter().any(|pattern| pattern.matches(id)));
        match (is_received, is_chosen) {
            (true, true) => Purpose::ReceivedEvents,
            (true, false) => Purpose::ReceivedElsewhere,
            _ if self.omits_implicit && self.implicit.contains(&id) => Purpose::Unused,
            (false, true) => Purpose::OwnEvents,
            (false, false) => Purpose::OwnElsewhere,
        }
    }

    /// Whether a consumer lists the handler by its exact id.
    pub(super) fn names_exactly(&self, entry: &Entry) -> bool {
        self.received.iter().any(|pattern| pattern.text == entry.name())
    }

    /// Returns an error for each pattern that matches no handler.
    pub(super) fn errors(&self, entries: &[Entry]) -> Vec<RouterError> {
        let patterns = self.chosen.iter().flatten().chain(&self.received);
        let unmatched = patterns.filter(|pattern| !entries.iter().any(|entry| pattern.matches(entry.name())));
        unmatched.map(|pattern| unknown_handler(&pattern.text, pattern.location, entries)).collect()
    }
}
