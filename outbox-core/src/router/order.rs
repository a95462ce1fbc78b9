//! Finds handlers that appear to feed one system, and can receive the events of a key out of order.
//!
//! An independent handler keeps only its own order. So does one that shares an event with another process, which hands it over.
//!
//! Publications are grouped by their destinations. The router can't see which
//! systems handlers call, or what `to_each` chooses, so it groups the rest by the first part of their ids.

use super::{Entry, Router};
use crate::{event::OrderingPolicy, risk::SetupRisk};
use std::collections::{BTreeMap, BTreeSet};

const REORDERING: &str = "reordering";
pub(super) const PUBLICATION_ORDER: &str = "publication-order";

/// What the members of a group appear to feed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum System<'a> {
    IdPrefix(&'a str),
    Destination(String),
}

/// A handler or publication, with the ordered events that it passes to one system.
struct Feeder<'a> {
    entry: &'a Entry,
    /// The event types that are ordered by aggregate, and the types ordered by key. Keys of different kinds are never equal.
    events: [BTreeSet<&'static str>; 2],
    /// Whether it is a publication whose destinations are known before a message is published.
    has_known_destinations: bool,
    /// An ordinary handler in another process that has one of the same ordered events.
    shares_with: Option<&'a Entry>,
    runs_here: bool,
}

impl Router {
    /// Returns the risks of each group of handlers that can lose the order of an aggregate's events: they receive different ordered
    /// events, and at least one is independent or shares an event with another worker. A handler whose risk is accepted leaves its
    /// group. `elsewhere` are the handlers that run in other processes.
    pub(crate) fn order_risks(&self, elsewhere: &[Entry]) -> Vec<SetupRisk> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (index, entry) in self.entries.iter().chain(elsewhere).enumerate() {
            let is_accepted = |code| entry.is_accepted(code, &self.accepted);
            // How the remaining handlers are spread over processes is unknown here.
            let shares_with =
                elsewhere.iter().find(|other| index < self.entries.len() && hands_over(other, entry));
            let destinations = event_types_by_destination(entry);
            let has_known_destinations = !destinations.is_empty();
            let feeder = |includes: &dyn Fn(&str) -> bool| Feeder {
                entry,
                events: ordered_event_types(entry, includes),
                has_known_destinations,
                shares_with,
                runs_here: index < self.entries.len(),
            };
            if !is_accepted(REORDERING) {
                groups.entry(System::IdPrefix(entry.system())).or_default().push(feeder(&|_| true));
            }
            for (destination, events) in destinations.into_iter().filter(|_| !is_accepted(PUBLICATION_ORDER))
            {
                let feeder = feeder(&|event| events.contains(event));
                groups.entry(System::Destination(destination)).or_default().push(feeder);
            }
        }
        groups.iter().flat_map(|(system, group)| risks(system, group)).collect()
    }
}

/// Whether the process of `other` claims ordered events of `entry`. With only independent handlers, it would leave them alone.
fn hands_over(other: &Entry, entry: &Entry) -> bool {
    let mut ordered = entry.events.iter().filter(|event| event.ordering != OrderingPolicy::None);
    !other.is_independent
        && ordered.any(|event| other.events.iter().any(|theirs| theirs.event_type == event.event_type))
}

fn event_types_by_destination(entry: &Entry) -> BTreeMap<String, BTreeSet<String>> {
    let mut destinations = BTreeMap::<_, BTreeSet<_>>::new();
    for published in entry.publication.iter().flat_map(|publication| publication.describe().events) {
        if let Some(destination) = published.destination {
            destinations.entry(destination).or_default().insert(published.event.name.to_string());
        }
    }
    destinations
}

pub(super) fn ordered_event_types(
    entry: &Entry,
    includes: &dyn Fn(&str) -> bool,
) -> [BTreeSet<&'static str>; 2] {
    [OrderingPolicy::Aggregate, OrderingPolicy::Key].map(|ordering| {
        let events = entry.events.iter().filter(|event| event.ordering == ordering);
        events.map(|event| event.event_type).filter(|event| includes(event)).collect()
    })
}

fn risks(system: &System<'_>, group: &[Feeder<'_>]) -> Vec<SetupRisk> {
    let is_affected = |feeder: &&Feeder<'_>| group.iter().any(|other| can_reorder(system, feeder, other));
    let affected: Vec<_> = group.iter().filter(is_affected).collect();
    let Some(first) = affected.first() else { return Vec::new() };
    let names = affected.iter().copied().map(describe).collect::<Vec<_>>().join(", ");
    match system {
        System::IdPrefix(prefix) => {
            let problem = format!(
                "the handlers {names} receive different ordered events, so a later event of an aggregate can overtake an earlier \
                 one, even if nothing fails"
            );
            let fix = format!(
                "if they feed one system, merge them into one handler that takes an enum with `#[derive(EventSet)]`. If their \
                 order doesn't matter, add `.accept_risk(\"{REORDERING}:{prefix}.*\")`"
            );
            vec![SetupRisk::new(REORDERING, first.entry.name(), problem, fix).warning()]
        }
        System::Destination(destination) => {
            let problem = format!(
                "the publications {names} send different ordered events to {destination:?}, so a later event of an aggregate can \
                 overtake an earlier one there, even if nothing fails"
            );
            let fix = "merge them into one publication. If they use different brokers, accept this risk";
            let publisher =
                |feeder: &Feeder<'_>| feeder.entry.publication.as_ref().map(|each| each.publisher_type());
            let risk = |feeder: &Feeder<'_>| {
                let risk = SetupRisk::new(PUBLICATION_ORDER, feeder.entry.name(), &problem, fix);
                // With different kinds of publisher, it is only a guess that the names mean one destination.
                let is_same = |other: &Feeder<'_>| {
                    publisher(other) == publisher(feeder) && can_reorder(system, feeder, other)
                };
                if group.iter().any(is_same) { risk } else { risk.warning() }
            };
            affected.into_iter().filter(|feeder| feeder.runs_here).map(risk).collect()
        }
    }
}

fn can_reorder(system: &System<'_>, first: &Feeder<'_>, second: &Feeder<'_>) -> bool {
    let is_grouped_by_destination = first.has_known_destinations && second.has_known_destinations;
    if is_grouped_by_destination != matches!(system, System::Destination(_)) {
        return false;
    }
    let differ = |(first, second): (&BTreeSet<_>, &BTreeSet<_>)| {
        !first.is_empty() && !second.is_empty() && first != second
    };
    [first, second].iter().any(|feeder| feeder.entry.is_independent || feeder.shares_with.is_some())
        && first.events.iter().zip(&second.events).any(differ)
}

/// Names a handler, and why it gets deliveries.
fn describe(Feeder { entry, shares_with, .. }: &Feeder<'_>) -> String {
    if let Some(other) = shares_with.filter(|_| !entry.is_independent) {
        return format!("{} (shares an event with {} in another process)", entry.name(), other.name());
    }
    let setting = match entry {
        Entry { batch_size: Some(_), .. } => " (independent because it takes batches)",
        Entry { rate: Some(_), .. } => " (independent through `rate`)",
        Entry { is_independent: true, .. } => " (independent)",
        _ => "",
    };
    format!("{}{setting}", entry.name())
}
