//! Finds the main cause of each event's dead letters, for the overview.

use chrono::{DateTime, Utc};
use outbox_core::{
    ErrorClass, EventName, OutboxTools, StoreError,
    operate::{EventSignals, ListFilter, Signals, StateFilter},
    spi::{DeadGroup, DeadGroups},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The most events whose dead letters one snapshot reads. The others follow in later snapshots.
const MAX_READ_EVENTS: usize = 6;
/// The time after which a snapshot reads the dead letters of no further event.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The most handlers that a card names.
const MAX_HANDLERS: usize = 2;

#[derive(Clone, Debug)]
pub(crate) struct MainCauses {
    /// The largest groups of different handlers, with their counts: first among the newest page of uncertain dead letters, and then
    /// among the newest page of the others.
    pub(crate) groups: Vec<(DeadGroup, u64)>,
    pub(crate) is_complete: bool,
    /// The number of dead letters and the time of the last one. The groups are read again when either changes.
    read_for: (u64, Option<DateTime<Utc>>),
}

pub(crate) type CausesByEvent = BTreeMap<EventName, MainCauses>;

/// Returns the causes for a new snapshot, and reuses those of `earlier` that still hold. An event whose query fails has none.
pub(crate) async fn read(
    store: &dyn OutboxTools,
    signals: &Signals,
    mut earlier: CausesByEvent,
) -> CausesByEvent {
    let mut events: Vec<_> = signals.events.iter().filter(|event| event.dead_letters() > 0).collect();
    events.sort_by_key(|event| (!has_uncertain(event), Reverse(event.dead_letters())));
    let started = Instant::now();
    let mut queries = 0;
    let mut all = CausesByEvent::new();
    for event in events {
        let name = event.event_name();
        let read_for = (event.dead_letters(), event.last_dead);
        if let Some(causes) = earlier.remove(&name).filter(|causes| causes.read_for == read_for) {
            all.insert(name, causes);
        } else if queries < MAX_READ_EVENTS && started.elapsed() < READ_TIMEOUT {
            queries += 1;
            if let Ok((groups, is_complete)) = groups_of(store, signals, event).await {
                all.insert(name, MainCauses { groups, is_complete, read_for });
            }
        }
    }
    all
}

pub(crate) fn has_uncertain(event: &EventSignals) -> bool {
    event.dead.contains_key(&ErrorClass::Uncertain)
}

/// Returns the groups for an event's card, and whether all of its dead letters were read.
async fn groups_of(
    store: &dyn OutboxTools,
    signals: &Signals,
    event: &EventSignals,
) -> Result<(Vec<(DeadGroup, u64)>, bool), StoreError> {
    let mut filter = ListFilter::of_event(&event.event_name(), StateFilter::Replayable);
    let uncertain = has_uncertain(event).then(|| filter.exclude_uncertain());
    let (mut groups, mut is_complete) = (Vec::new(), true);
    for filter in uncertain.iter().chain([&filter]) {
        let found = DeadGroups::find(store, filter, &signals.handlers, |_| false).await?;
        let mut handlers = BTreeSet::new();
        let largest = found.largest_first().into_iter().filter(|(group, _)| handlers.insert(&group.handler));
        groups.extend(largest.take(MAX_HANDLERS).map(|(group, count)| (group.clone(), count)));
        is_complete &= found.is_complete;
    }
    Ok((groups, is_complete))
}
