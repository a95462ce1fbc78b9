//! Finds set-ups that work as written, but keep events from a handler, which is a risk, or probably hold them up or reorder them.

use super::{Entry, Router, selection::Selection};
use crate::{
    event::{EventDescriptor, EventName, registered_events},
    origin::log,
    risk::SetupRisk,
};
use std::{collections::BTreeSet, fmt};

/// A set-up that is probably a mistake, but no [risk](crate::SetupRisk) that fails a start. A start logs it, and
/// `StartOptions::warnings` returns it for a test.
///
/// Its text names the fix, and how to accept the set-up in the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetupWarning {
    code: &'static str,
    text: String,
}

impl SetupWarning {
    /// Creates a warning. For stores.
    #[doc(hidden)]
    pub fn new(code: &'static str, text: String) -> Self {
        Self { code, text }
    }

    /// The stable name of this kind of warning, as listed in `docs/production.md`.
    pub fn code(&self) -> &'static str {
        self.code
    }

    pub(crate) fn log(&self) {
        log!(warn, code = self.code, "{self}");
    }
}

impl fmt::Display for SetupWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

pub(crate) fn of_router(router: &Router) -> Vec<SetupWarning> {
    let read: BTreeSet<_> = router.of_build().flat_map(Entry::readable).collect();
    let claimed = &read | &*router.ignored;
    let unread = registered_events().into_iter().filter_map(|event| unread_version(event, &claimed));
    let order = router.order_warnings().into_iter().map(|text| SetupWarning::new("reordering", text));
    unread.chain(order).collect()
}

pub(super) fn old_versions(router: &Router) -> Vec<SetupRisk> {
    let read: BTreeSet<_> = router.of_build().flat_map(Entry::readable).collect();
    router.of_build().filter_map(|entry| old_version(entry, router, &read)).collect()
}

fn next_version<'a>(events: &'a BTreeSet<EventName>, event: &EventName) -> Option<&'a EventName> {
    events.range(event..).find(|other| *other != event).filter(|other| other.name == event.name)
}

/// Reports a version that no handler reads although a newer one is handled. Its rows would wait forever.
fn unread_version(descriptor: &EventDescriptor, claimed: &BTreeSet<EventName>) -> Option<SetupWarning> {
    let (event, EventDescriptor { file, line, .. }) = (descriptor.event_name(), descriptor);
    next_version(claimed, &event).filter(|_| !claimed.contains(&event))?;
    let text = format!(
        "{event} ({file}:{line}): no handler reads this version of the event, although a newer one is handled; its rows stay \
         pending. Add it to the newer version's `upcast_from` chain, register a handler for it, or `.ignore` it"
    );
    Some(SetupWarning::new("unread-version", text))
}

/// Reports a handler that has kept an old type of its event, while another handler finishes the new version.
fn old_version(entry: &Entry, router: &Router, read: &BTreeSet<EventName>) -> Option<SetupRisk> {
    let own: BTreeSet<_> = entry.readable().filter(|_| !entry.allows_old_version).collect();
    let missed = own
        .iter()
        .filter(|event| next_version(&own, event).is_none())
        .find_map(|event| next_version(read, event))?;
    let readers = names(router.of_build().filter(|other| other.readable().any(|event| event == *missed)));
    let (id, location) = (entry.name(), entry.location);
    let text = format!(
        "{id} ({location}) takes an older type of {missed}, so it doesn't get the events of that version, which {readers} handles"
    );
    Some(SetupRisk::new("old-version", id, text, "give it the newest type"))
}

/// Reports events with handlers for both sources. Usually an event has one source, and one of the handlers is never called.
pub(super) fn two_sources(own: &Router, received: &Router, selection: &Selection) -> Vec<SetupRisk> {
    let risk = |event: &str| {
        let reads =
            |entry: &&Entry| !entry.allows_one_source && entry.readable().any(|read| read.name == event);
        let receiving: Vec<_> = received.of_build().filter(reads).collect();
        // A service can consume what it publishes. But a wildcard may also have caught a handler of the published event.
        let is_deliberate = receiving.iter().all(|entry| selection.names_exactly(entry));
        let local: Vec<_> = own
            .of_build()
            .filter(reads)
            .filter(|entry| entry.publication.is_none() || !is_deliberate)
            .collect();
        local.first().and(receiving.first())?;
        let text = format!(
            "{event} reaches {} only from a broker, and {} only if this service saves it",
            names(receiving),
            names(local)
        );
        Some(SetupRisk::new(
            "two-sources",
            event,
            text,
            "list exactly the handlers of received events in `consume`",
        ))
    };
    let events: BTreeSet<_> =
        received.of_build().flat_map(|entry| &entry.events).map(|event| event.event_type).collect();
    events.into_iter().filter_map(risk).collect()
}

fn names<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> String {
    entries.into_iter().map(Entry::name).collect::<Vec<_>>().join(", ")
}
