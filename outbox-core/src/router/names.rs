//! Checks that each stored name and version is read by exactly one event type.

use super::RouterError;
use crate::event::EventDescriptor;

type Event = &'static EventDescriptor;

/// All conflicts between event types. `events` is sorted by name and version.
pub(super) fn errors(events: &[Event]) -> Vec<RouterError> {
    let mut errors = duplicates(events);
    errors.extend(events.iter().flat_map(|event| ambiguous(event, events)));
    errors.extend(events.iter().filter_map(|event| gap(event, events)));
    errors
}

fn duplicates(events: &[Event]) -> Vec<RouterError> {
    let twins =
        |pair: &&[Event]| pair[0].event_name() == pair[1].event_name() && !pair[0].is_same_type(pair[1]);
    events.windows(2).filter(twins).map(|pair| RouterError::duplicate_event(pair[0], pair[1])).collect()
}

/// Returns an error for each alias under which `event` and another event type would read the same version differently.
fn ambiguous(event: Event, events: &[Event]) -> Vec<RouterError> {
    let mut errors = Vec::new();
    for alias in event.aliases {
        for other in events.iter().filter(|other| other.event_type != event.event_type) {
            if !other.names().any(|name| name == *alias) {
                continue;
            }
            // If two events share a former name, only the first one reports it.
            if other.event_type != *alias && other.event_type < event.event_type {
                continue;
            }
            let differs = |version: &u16| match (event.reader(*version), other.reader(*version)) {
                (Some(ours), Some(theirs)) => ours != theirs,
                _ => false,
            };
            let highest = event.event_version.min(other.event_version);
            if let Some(version) = (1..=highest).find(differs) {
                let types = [event.declared_at(), other.declared_at()];
                errors.push(RouterError::AmbiguousAlias { alias, version, types });
            }
        }
    }
    errors
}

/// Returns an error if the event's chain of upcasts skips a declared version between its oldest and its current version.
fn gap(event: Event, events: &[Event]) -> Option<RouterError> {
    let oldest = (1..=event.event_version).find(|version| event.reads(*version))?;
    let same = events.iter().filter(|other| event.names().any(|name| name == other.event_type));
    let between = same.filter(|other| (oldest..event.event_version).contains(&other.event_version));
    let missing: Vec<_> = between
        .filter(|other| !event.reads(other.event_version))
        .map(|other| (other.event_version, other.declared_at()))
        .collect();
    (!missing.is_empty()).then(|| RouterError::UpcastGap {
        event: event.event_name(),
        declared: event.declared_at(),
        missing,
    })
}
