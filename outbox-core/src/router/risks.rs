//! Finds handlers that work as written, but miss events, hold them up or reorder them.

use super::{Entry, Router, recurring::Recurring, selection::Selection};
use crate::{
    event::{EventDescriptor, EventName, registered_events},
    risk::SetupRisk,
};
use std::collections::BTreeSet;

impl Router {
    /// Returns the risks that follow from the handlers, publications and schedules alone, including the accepted ones.
    pub(crate) fn risks(&self) -> Vec<SetupRisk> {
        let read: BTreeSet<_> = self.of_build().flat_map(Entry::readable).collect();
        let claimed = &read | &*self.ignored;
        let mut risks = self.order_risks(&self.elsewhere);
        risks.extend(registered_events().into_iter().filter_map(|event| unread_version(event, &claimed)));
        risks.extend(self.of_build().filter_map(|entry| old_version(entry, self, &read)));
        risks.extend(self.of_build().filter_map(|entry| shared_reference(entry, self)));
        risks.extend(self.recurring.iter().flat_map(Recurring::risks));
        risks
    }
}

fn next_version<'a>(events: &'a BTreeSet<EventName>, event: &EventName) -> Option<&'a EventName> {
    events.range(event..).find(|other| *other != event).filter(|other| other.name == event.name)
}

/// Reports a version that no handler reads although a newer one is handled. Its rows would wait forever.
fn unread_version(descriptor: &EventDescriptor, claimed: &BTreeSet<EventName>) -> Option<SetupRisk> {
    let (event, EventDescriptor { file, line, .. }) = (descriptor.event_name(), descriptor);
    next_version(claimed, &event).filter(|_| !claimed.contains(&event))?;
    let text = format!(
        "{event} ({file}:{line}): no handler reads this version of the event, although a newer one is handled; its rows stay \
         pending"
    );
    let fix = "add it to the newer version's `upcast_from` chain, register a handler for it, or `.ignore` it";
    Some(SetupRisk::new("unread-version", &event.to_string(), text, fix).warning())
}

/// Reports a handler that has kept an old type of its event, while another handler finishes the new version.
fn old_version(entry: &Entry, router: &Router, read: &BTreeSet<EventName>) -> Option<SetupRisk> {
    let own: BTreeSet<_> = entry.readable().collect();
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

/// Reports a handler whose step gets the same ids as the step of another handler that appears to call the same provider.
fn shared_reference(entry: &Entry, router: &Router) -> Option<SetupRisk> {
    let is_rival = |other: &&Entry| {
        entry.has_step && other.has_step && other.id != entry.id && other.system() == entry.system()
    };
    let shares_event =
        |other: &&Entry| other.readable().any(|event| entry.readable().any(|own| own == event));
    let other = router.of_build().filter(is_rival).find(shares_event)?.name();
    let (id, location) = (entry.name(), entry.location);
    let problem = format!(
        "the steps of {id} ({location}) and {other} get the same id for an event, so if they call one provider, either can take \
         the other's effect for its own, and make no call"
    );
    let fix = "give each reference a suffix, such as `{id}/fee`, and then accept this risk. Accept it too if they call different providers";
    Some(SetupRisk::new("shared-reference", id, problem, fix))
}

/// Reports events with handlers for both sources. Usually an event has one source, and one of the handlers is never called.
pub(super) fn two_sources(own: &Router, received: &Router, selection: &Selection) -> Vec<SetupRisk> {
    let risk = |event: &str| {
        let reads = |entry: &&Entry| entry.readable().any(|read| read.name == event);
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
