//! Compares the declared events with the lock file.

use crate::{
    canonical::canonicalize,
    compare::{differences, renamed_fields, round_trip},
    difference::{Compatibility, Difference},
    errors::ContractError,
    lock::{Lock, LockedEvent, State},
};
use outbox_core::{EventDescriptor, EventName, OrderingPolicy};

type Event = &'static EventDescriptor;

/// The result of comparing the declared events with the lock file.
pub(crate) struct LockComparison {
    pub(crate) errors: Vec<ContractError>,
    /// Compatible changes that the lock file doesn't contain yet, with the name of their event.
    pub(crate) unrecorded: Vec<(EventName, &'static str)>,
    /// The contents of the lock file, updated with all compatible changes.
    pub(crate) lock: Lock,
}

/// Compares the events in `own` with the lock file. `all` is only searched for events that can read the rows of removed
/// events.
pub(crate) fn compare(lock: &Lock, own: &[Event], all: &[Event], needs_all_fields: bool) -> LockComparison {
    let errors = own.iter().filter_map(|event| changed_ordering(lock, event)).collect();
    let mut comparison = LockComparison { errors, unrecorded: Vec::new(), lock: lock.clone() };
    for event in own {
        comparison.compare_event(event, needs_all_fields);
    }
    for locked in comparison.lock.events.clone() {
        if !locked.retired && !own.iter().any(|event| is_same(&locked, event)) {
            comparison.compare_removed(&locked, all);
        }
    }
    comparison
}

fn is_same(locked: &LockedEvent, event: &EventDescriptor) -> bool {
    locked.name == event.event_type && locked.version == event.event_version
}

impl State {
    fn new(event: &EventDescriptor) -> Self {
        let schemas = event.schemas();
        Self {
            written: canonicalize(schemas.written.as_value()),
            readable: canonicalize(schemas.readable.as_value()),
        }
    }
}

fn older_versions(event: &EventDescriptor) -> Vec<u16> {
    (1..event.event_version).filter(|version| event.reads(*version)).collect()
}

fn aliases(event: &EventDescriptor) -> Vec<String> {
    event.aliases.iter().map(|alias| (*alias).to_owned()).collect()
}

/// Returns the `ordering` as the attribute spells it.
fn ordering(event: &EventDescriptor) -> String {
    match event.ordering {
        OrderingPolicy::Aggregate => "aggregate".to_owned(),
        OrderingPolicy::None => "none".to_owned(),
        _ => format!("key({})", event.key_field.unwrap_or_default()),
    }
}

/// Compares the ordering of an event with its released entry, or else with the entry of its previous version or name.
fn changed_ordering(lock: &Lock, event: Event) -> Option<ContractError> {
    let is_earlier = |locked: &&LockedEvent| {
        locked.version <= event.event_version && event.names().any(|name| name == locked.name)
    };
    let released = lock.events.iter().filter(|locked| !locked.draft && !locked.retired).filter(is_earlier);
    let last = released.max_by_key(|locked| (locked.version, locked.name == event.event_type))?;
    let recorded =
        last.ordering.clone().filter(|recorded| recorded != "none" && *recorded != ordering(event))?;
    Some(ContractError::OrderingChanged { event: last.event_name(), declared: event.declared_at(), recorded })
}

impl LockComparison {
    fn compare_event(&mut self, event: Event, needs_all_fields: bool) {
        let state = State::new(event);
        let differences = round_trip(&state.written, &state.readable, needs_all_fields);
        if !differences.is_empty() {
            let declared = event.declared_at();
            let event = event.event_name();
            return self.errors.push(ContractError::Unreadable { event, declared, differences });
        }
        let Some(index) = self.lock.events.iter().position(|locked| is_same(locked, event)) else {
            if let Some(former) = self.former_entry(event) {
                let differences = renames(former, &state);
                if !differences.is_empty() && stored_row_differences(former, &state).is_empty() {
                    let (declared, event) = (event.declared_at(), former.event_name());
                    return self.errors.push(ContractError::Breaking { event, declared, differences });
                }
            }
            self.unrecorded.push((event.event_name(), "new event"));
            return self.lock.events.push(LockedEvent {
                name: event.event_type.to_owned(),
                version: event.event_version,
                ordering: Some(ordering(event)),
                draft: event.is_draft,
                retired: false,
                aliases: aliases(event),
                reads: older_versions(event),
                states: vec![state],
            });
        };
        let mut locked = self.lock.events.remove(index);
        if locked.draft {
            self.compare_draft(event, &mut locked, state);
        } else {
            self.compare_released(event, &mut locked, state);
        }
        self.compare_names(event, &mut locked);
        if locked.ordering.replace(ordering(event)).is_some_and(|recorded| recorded != ordering(event)) {
            self.unrecorded.push((event.event_name(), "the ordering changed"));
        }
        self.lock.events.insert(index, locked);
    }

    /// Returns the entry that the previous build had for a released event that has a new name.
    fn former_entry(&self, event: Event) -> Option<&LockedEvent> {
        let events = || self.lock.events.iter().filter(|locked| locked.version == event.event_version);
        let is_last_name = |name: &String| events().all(|other| !other.aliases.contains(name));
        let former =
            events().find(|locked| event.aliases.contains(&&*locked.name) && is_last_name(&locked.name));
        former.filter(|former| !former.draft && !former.retired && !event.is_draft)
    }

    fn compare_draft(&mut self, event: Event, locked: &mut LockedEvent, state: State) {
        if !event.is_draft {
            self.unrecorded.push((event.event_name(), "no longer a draft"));
            locked.draft = false;
        } else if locked.states.last() != Some(&state) {
            self.unrecorded.push((event.event_name(), "the draft changed"));
        }
        locked.states = vec![state];
    }

    fn compare_released(&mut self, event: Event, locked: &mut LockedEvent, state: State) {
        let is_draft = event.is_draft;
        let declared = event.declared_at();
        let event = event.event_name();
        if is_draft {
            return self.errors.push(ContractError::DraftAgain { event, declared });
        }
        if locked.states.last() == Some(&state) {
            return;
        }
        let mut found = stored_row_differences(locked, &state);
        // The last state is that of the previous build.
        if let Some(previous) = locked.states.last() {
            found.extend(differences(&state.written, &previous.readable, Compatibility::Forward));
        }
        // A renamed field that is required has been reported already.
        if found.is_empty() {
            found = renames(locked, &state);
        }
        if !found.is_empty() {
            found.sort();
            return self.errors.push(ContractError::Breaking { event, declared, differences: found });
        }
        self.unrecorded.push((event, "the payload changed compatibly"));
        // An earlier state may have returned; it is then the current one again.
        locked.states.retain(|earlier| *earlier != state);
        locked.states.push(state);
    }

    fn compare_names(&mut self, event: Event, locked: &mut LockedEvent) {
        let aliases = aliases(event);
        let reads = older_versions(event);
        let name = event.event_name();
        let declared = event.declared_at();
        if !event.is_draft {
            for alias in locked.aliases.iter().filter(|alias| !aliases.contains(alias)) {
                let event = name.clone();
                let declared = declared.clone();
                let alias = alias.clone();
                self.errors.push(ContractError::AliasRemoved { event, declared, alias });
            }
            for version in locked.reads.iter().copied().filter(|version| !reads.contains(version)) {
                let event = name.clone();
                let declared = declared.clone();
                self.errors.push(ContractError::UpcastRemoved { event, declared, version });
            }
        }
        if locked.aliases != aliases {
            self.unrecorded.push((name.clone(), "the aliases changed"));
        }
        if locked.reads != reads {
            self.unrecorded.push((name, "the older versions that it reads changed"));
        }
        locked.aliases = aliases;
        locked.reads = reads;
    }

    /// Checks that another event can read the rows of an event that is no longer declared.
    fn compare_removed(&mut self, locked: &LockedEvent, all: &[Event]) {
        let event = locked.event_name();
        let mut same_name = all.iter().filter(|event| event.names().any(|name| name == locked.name));
        let Some(reader) = same_name.find_map(|event| event.reader(locked.version)) else {
            if locked.draft {
                self.unrecorded.push((event, "the draft was removed"));
                self.lock.events.retain(|other| other != locked);
            } else {
                self.errors.push(ContractError::EventRemoved { event });
            }
            return;
        };
        // The result of `upcast_json` functions can't be checked, because they have no schema.
        let Some(reader) = all.iter().find(|other| other.is_reader(reader)) else { return };
        let differences = stored_row_differences(locked, &State::new(reader));
        if !differences.is_empty() {
            let declared = reader.declared_at();
            self.errors.push(ContractError::Breaking { event, declared, differences });
        }
    }
}

/// Returns the reasons why the schemas in `state` can't read stored rows. Every recorded schema is checked, because
/// compatibility isn't transitive.
fn stored_row_differences(locked: &LockedEvent, state: &State) -> Vec<Difference> {
    let states = locked.states.iter();
    let mut found: Vec<_> = states
        .flat_map(|earlier| differences(&earlier.written, &state.readable, Compatibility::Backward))
        .collect();
    found.sort();
    found.dedup();
    found
}

/// Returns the fields that seem to be renamed. Only the last state counts, so that two updates can exchange unrelated fields.
fn renames(locked: &LockedEvent, state: &State) -> Vec<Difference> {
    let Some(last) = locked.states.last() else { return Vec::new() };
    let mut found = renamed_fields(&last.written, &state.written);
    found.extend(renamed_fields(&last.readable, &state.readable));
    found.sort();
    found.dedup_by(|one, other| one.path == other.path);
    found
}
