//! What a relay registers of its router, and the router of its deliveries.

use super::{Entry, Router};
use crate::{
    event::EventName,
    store::delivery::{queue_event, split_queue_name},
};
use std::collections::{BTreeMap, BTreeSet};

/// A handler or publication, as the registry knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscriber<'a> {
    /// The stored id.
    pub(crate) id: &'a str,
    /// The id in the code, if it was renamed.
    pub(crate) name: Option<&'a str>,
    pub(crate) is_independent: bool,
}

impl Router {
    /// The router of the table of deliveries. It has a route for each handler and each event that this reads.
    pub(crate) fn of_deliveries(&self) -> Self {
        let mut routes = BTreeMap::new();
        for (route, readers) in self.routes.iter().zip(&*self.readers) {
            routes.extend(
                readers.iter().map(|index| (queue_event(&self.entries[*index].id, route), vec![*index])),
            );
        }
        Self {
            routes: routes.keys().cloned().collect(),
            readers: routes.into_values().collect(),
            ..self.clone()
        }
    }

    /// For each route, the number of the group with which it shares its part of a relay's slots and rows. Each event of the
    /// outbox is a group, and so are all deliveries of a handler.
    pub(crate) fn groups(&self) -> Vec<usize> {
        let handler = |route: &EventName| split_queue_name(&route.name).map(|(id, _)| id.to_owned());
        let groups = self.routes.chunk_by(|a, b| handler(a).is_some() && handler(a) == handler(b));
        groups.enumerate().flat_map(|(group, routes)| routes.iter().map(move |_| group)).collect()
    }

    pub(crate) fn subscribers(&self) -> impl Iterator<Item = Subscriber<'_>> {
        self.entries.iter().map(|Entry { id, name, is_independent, .. }| Subscriber {
            id,
            name: name.as_deref(),
            is_independent: *is_independent,
        })
    }

    /// The name of a route, and then the other names of its event.
    pub(crate) fn names_of<'a>(&self, route: &'a EventName) -> Vec<&'a str> {
        let events = self.entries_for(self.routes.binary_search(route).ok()).flat_map(|entry| &entry.events);
        let same = events.filter(|event| event.names().any(|name| name == route.name));
        let others: BTreeSet<_> =
            same.flat_map(|event| event.names()).filter(|name| *name != route.name).collect();
        std::iter::once(&*route.name).chain(others.into_iter().map(|name| -> &'a str { name })).collect()
    }

    /// The handlers that share an ordered event with another one, and aren't independent.
    pub(crate) fn in_step(&self) -> BTreeSet<&str> {
        let mut ids = BTreeSet::new();
        for (place, route) in self.routes.iter().enumerate() {
            let is_ordered = |entry: &&Entry| {
                entry.events.iter().any(|event| event.event_type == route.name && event.ordering.is_ordered())
            };
            let ordinary: Vec<_> = self
                .entries_for(Some(place))
                .filter(|entry| !entry.is_independent)
                .filter(is_ordered)
                .collect();
            ids.extend(ordinary.iter().filter(|_| ordinary.len() > 1).map(|entry| entry.name()));
        }
        ids
    }

    pub(crate) fn ignored(&self) -> &BTreeSet<EventName> {
        &self.ignored
    }

    pub(crate) fn retired(&self) -> &BTreeSet<String> {
        &self.retired
    }
}
