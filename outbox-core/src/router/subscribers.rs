//! The parts of a router that a relay writes to the registry.

use super::{Entry, Router};
use crate::event::EventName;
use std::collections::BTreeSet;

/// The properties of a handler or publication that the registry records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscriber<'a> {
    /// The id under which the handler is stored. It stays the same after a rename.
    pub(crate) id: &'a str,
    /// The handler's current id in the source code, if it was renamed.
    pub(crate) name: Option<&'a str>,
    pub(crate) is_independent: bool,
}

impl<'a> Subscriber<'a> {
    fn of(Entry { id, name, is_independent, .. }: &'a Entry) -> Self {
        Self { id, name: name.as_deref(), is_independent: *is_independent }
    }
}

impl Router {
    pub(crate) fn subscribers(&self) -> impl Iterator<Item = Subscriber<'_>> {
        self.entries.iter().map(Subscriber::of)
    }

    /// Returns the handlers of other processes, each with the events to keep for it. The event of a schedule with `without_overlap`
    /// isn't among them, because a handler that never starts would stop the schedule.
    pub(crate) fn elsewhere(&self) -> Vec<(Subscriber<'_>, Vec<EventName>)> {
        let stops_schedule = |name| {
            self.recurring
                .iter()
                .any(|schedule| !schedule.may_overlap && schedule.event.names().any(|own| own == name))
        };
        let kept = |entry: &Entry| -> Vec<_> {
            entry
                .events
                .iter()
                .filter(|event| !event.names().any(stops_schedule))
                .flat_map(|event| event.readable())
                .collect()
        };
        self.elsewhere
            .iter()
            .map(|entry| (Subscriber::of(entry), kept(entry)))
            .filter(|(_, events)| !events.is_empty())
            .collect()
    }

    /// Whether any process of this build runs a handler with this stored id on these tables.
    pub(crate) fn has_in_build(&self, id: &str) -> bool {
        self.of_build().any(|entry| *entry.id == *id)
    }

    /// Returns the ids in the source code of the handlers that any process of this build runs on these tables.
    pub(crate) fn names_in_build(&self) -> impl Iterator<Item = &str> {
        self.of_build().map(Entry::name)
    }

    /// Returns the handlers of this process, and then those of the others.
    pub(super) fn of_build(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.iter().chain(&*self.elsewhere)
    }

    /// Returns the event name of a route, followed by the other current and former names of the same event.
    pub(crate) fn names_of<'a>(&self, route: &'a EventName) -> Vec<&'a str> {
        let events = self.entries_for(route).flat_map(|entry| &entry.events);
        let same = events.filter(|event| event.names().any(|name| name == route.name));
        let others: BTreeSet<_> =
            same.flat_map(|event| event.names()).filter(|name| *name != route.name).collect();
        std::iter::once(&*route.name).chain(others.into_iter().map(|name| -> &'a str { name })).collect()
    }

    pub(crate) fn ignored(&self) -> &BTreeSet<EventName> {
        &self.ignored
    }

    pub(crate) fn retired(&self) -> &BTreeSet<String> {
        &self.retired
    }
}
