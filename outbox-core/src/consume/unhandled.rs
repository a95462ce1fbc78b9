//! Decides what a consumer does with a received event that it has no handler for.

use super::Jump;
use crate::{
    event::{EventName, matches},
    origin::log,
    raise::Envelope,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of events whose warning is remembered, so that it isn't repeated.
const MAX_REPORTED: usize = 1_000;

/// The events that a consumer handles, and its settings for the others.
#[derive(Default)]
pub(super) struct Admission {
    /// The handled events, with their versions.
    handled: BTreeMap<String, BTreeSet<u16>>,
    /// Whether events without a handler wait for one.
    pub(super) keeps_unhandled: bool,
    /// The names or patterns of the events that aren't stored without a handler.
    pub(super) ignored: Vec<String>,
    reported: Mutex<BTreeSet<EventName>>,
}

impl Admission {
    pub(super) fn add_handled(&mut self, events: &[EventName]) {
        for event in events {
            self.handled.entry(event.name.to_string()).or_default().insert(event.version);
        }
    }

    fn is_ignored(&self, event: &Envelope) -> bool {
        self.ignored.iter().any(|pattern| matches(pattern, &event.event_type))
    }

    /// Whether the decision depends on the handlers of other relays.
    pub(super) fn needs_relays(&self, event: &Envelope) -> bool {
        !self.handled.contains_key(&*event.event_type) && (!self.keeps_unhandled || self.is_ignored(event))
    }

    /// Returns the event as it is to be stored, if at all. `of_relays` are the names that any relay on the tables handles, which
    /// [`needs_relays`](Self::needs_relays) asks for.
    pub(super) fn admit(
        &self,
        subscription: &str,
        event: Envelope,
        of_relays: Option<&BTreeSet<String>>,
    ) -> Option<Envelope> {
        let report = |why: &dyn Fn() -> String| {
            let mut reported = self.reported.lock();
            if reported.len() < MAX_REPORTED && reported.insert(event.event_name()) {
                log!(warn, subscription, event = %event.event_name(), "{}", why());
            }
        };
        match self.handled.get(&*event.event_type) {
            Some(versions) if versions.contains(&event.event_version) => {}
            Some(_) => report(&|| {
                "this build doesn't read this version; its events wait for one that does".to_owned()
            }),
            None if of_relays.is_some_and(|names| names.contains(&*event.event_type)) => {}
            None if self.is_ignored(&event) => return None,
            None if self.keeps_unhandled => {
                report(&|| "no handler reads this event; its messages wait for one that does".to_owned());
            }
            None => {
                report(&|| self.skip_warning());
                return Some(event.without_handler());
            }
        }
        Some(event)
    }

    /// Lists up to ten handled event names, so that a misspelled name is noticed.
    fn skip_warning(&self) -> String {
        let own = [Jump::MISSED, Jump::REWOUND];
        let handled =
            self.handled.keys().map(String::as_str).filter(|name| own.iter().all(|own| own.name != *name));
        format!(
            "no relay handles this event; its messages are skipped, and kept for a catch-up until they are purged. This consumer handles {}",
            handled.take(10).collect::<Vec<_>>().join(", ")
        )
    }
}
