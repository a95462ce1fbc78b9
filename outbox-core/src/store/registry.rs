//! The registry of subscriptions: the events that each handler must receive, or *is owed*. It outlives relays and
//! builds, so a subscription ends only explicitly.

use super::{coverage::Coverage, delivery::queue_name};
use crate::{
    event::EventName,
    tuning::{RESTART_GRACE_PERIOD, STORE_TIMEOUT},
};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// The handler ids of each event. An ignored event has none.
pub type HandlerSets = BTreeMap<EventName, BTreeSet<String>>;

/// The time at which a handler was last seen with an event version, if no relay has run it yet. It reads as a
/// handler that stopped long ago, so relays hand its events over without waiting.
const NEVER: DateTime<Utc> = DateTime::UNIX_EPOCH;

/// The handlers that relays have registered. A store keeps it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Registry {
    /// The registered handlers, by id. A renamed handler stays under its original id.
    pub(crate) handlers: BTreeMap<String, RegisteredHandler>,
}

/// The registry entry of one handler or publication.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RegisteredHandler {
    /// The handler's current id in the source code, if it was renamed.
    pub(crate) name: Option<String>,
    /// Whether the most recently started relay runs the handler from its own queue, so that it delays no other handler.
    pub(crate) independent: bool,
    pub(crate) programs: BTreeSet<String>,
    /// The names of the service and the relay that registered the handler last.
    pub(crate) registered_by: String,
    /// When a relay or a command last needed the handler's own queue of event copies. The idle timeout starts then.
    pub(crate) needed_at: Option<DateTime<Utc>>,
    /// A time just after the commit of the handler's newest subscriptions, if other relays were running. Until the commit, their claims
    /// omit the handler.
    #[serde(skip_serializing_if = "Option::is_none")]
    confirmed_at: Option<DateTime<Utc>>,
    pub(crate) retired_by: Option<String>,
    /// The handler's subscriptions, by event name.
    pub(crate) events: BTreeMap<String, Subscription>,
    /// The past events that the handler has got outside these subscriptions, in the order in which they were recorded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) covered: Vec<Coverage>,
    /// Unknown fields from later releases, preserved when the entry is written back.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

/// A handler's subscription to one event type. It covers every version of the event, except versions that a build with
/// this handler ignores or routes elsewhere, and that no build has routed to the handler.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Subscription {
    /// The handled versions, each with the last time at which a relay had the handler for that version.
    pub(crate) reads: BTreeMap<u16, DateTime<Utc>>,
    /// For each handled version, a time from which the handler has been subscribed without a gap. Some stored
    /// registries lack it and get it later, so the subscription can be older.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    since: BTreeMap<u16, DateTime<Utc>>,
    /// The event versions that a build with this handler ignores, or routes only to other handlers.
    pub(crate) declines: BTreeSet<u16>,
    pub(crate) retired: bool,
}

/// A range of deliveries to delete, because the handler has unsubscribed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The inclusive range of stored event names.
    pub names: [String; 2],
    /// The inclusive range of event versions.
    pub versions: [u16; 2],
}

impl Ended {
    /// Returns the range that covers all event copies in a handler's queue.
    pub fn all_of(handler: &str) -> Self {
        // `;` follows `:` in ASCII, so the range covers every name with the handler's prefix.
        Self { names: [queue_name(handler, ""), format!("@{handler};")], versions: [0, u16::MAX] }
    }

    /// Whether the range includes a stored event name and version.
    pub fn contains(&self, event: &EventName) -> bool {
        let [first, last] = &self.names;
        let [oldest, newest] = self.versions;
        (first.as_str()..=last.as_str()).contains(&&*event.name) && (oldest..=newest).contains(&event.version)
    }
}

impl Subscription {
    fn is_owed(&self, version: u16) -> bool {
        !self.retired && self.declined().all(|declined| declined != version)
    }

    /// Returns the events that the handler may have got through this subscription, which is replaced at the time `at`.
    fn coverage(self, event: &str, at: DateTime<Utc>) -> Option<Coverage> {
        let seen_at = self.reads.into_values().max().filter(|seen_at| *seen_at != NEVER)?;
        Some(Coverage {
            events: [event.to_owned()].into(),
            since: self.since.into_values().min().unwrap_or_default(),
            // A running relay renews `reads` only every few minutes.
            until: at.min(seen_at + RESTART_GRACE_PERIOD),
            ..Coverage::default()
        })
    }

    pub(crate) fn declined(&self) -> impl Iterator<Item = u16> {
        self.declines.iter().copied().filter(|version| !self.reads.contains_key(version))
    }
}

impl RegisteredHandler {
    pub(crate) fn is_owed(&self, name: &str, version: u16) -> bool {
        self.events.get(name).is_some_and(|subscription| subscription.is_owed(version))
    }

    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = (&String, &Subscription)> {
        self.events.iter().filter(|(_, subscription)| !subscription.retired)
    }

    /// Returns the event versions that the handler handles in any build, except those of ended subscriptions.
    pub(crate) fn reads(&self) -> impl Iterator<Item = EventName> {
        self.subscriptions().flat_map(|(name, subscription)| {
            subscription.reads.keys().map(|version| EventName::stored(name.clone(), *version))
        })
    }

    /// Returns when the handler was last seen in a relay.
    pub(crate) fn seen_at(&self) -> Option<DateTime<Utc>> {
        self.events
            .values()
            .flat_map(|subscription| subscription.reads.values())
            .max()
            .copied()
            .filter(|at| *at != NEVER)
    }

    /// Whether only workers that leave the handler to another process have registered it.
    pub(crate) fn has_never_run(&self) -> bool {
        !self.events.is_empty() && self.seen_at().is_none() && self.programs.is_empty()
    }

    /// Subscribes the handler to an event version that another process is going to run it for. A retirement stays.
    pub(crate) fn expect(&mut self, event: &EventName, at: DateTime<Utc>) {
        if self.retired_by.is_some() {
            return;
        }
        let subscription = self.events.entry(event.name.to_string()).or_default();
        if !subscription.retired && !subscription.reads.contains_key(&event.version) {
            subscription.reads.insert(event.version, NEVER);
            subscription.since.insert(event.version, at);
        }
    }

    /// Returns when the handler was last seen in a relay for this event version.
    pub(crate) fn read_at(&self, event: &EventName) -> Option<DateTime<Utc>> {
        self.events.get(&*event.name)?.reads.get(&event.version).copied().filter(|at| *at != NEVER)
    }

    /// Like [`read_at`](Self::read_at), or when the subscription began if no relay has run it yet.
    pub(crate) fn wanted_at(&self, event: &EventName) -> Option<DateTime<Utc>> {
        self.events.get(&*event.name)?.reads.get(&event.version)?;
        self.read_at(event).or_else(|| self.subscribed_since(event))
    }

    /// Returns a time since which the handler has been owed every event of this version.
    pub(crate) fn subscribed_since(&self, event: &EventName) -> Option<DateTime<Utc>> {
        let subscription = self.events.get(&*event.name).filter(|subscription| !subscription.retired)?;
        subscription.since.get(&event.version).copied()
    }

    /// Returns the period in which the subscription to this version became visible to the claims of other relays.
    pub(crate) fn subscribed_during(&self, event: &EventName) -> Option<Range<DateTime<Utc>>> {
        let since = self.subscribed_since(event)?;
        // Any other confirmation belongs to another subscription.
        let confirmed_at = self.confirmed_at.filter(|at| (since..since + 4 * STORE_TIMEOUT).contains(at));
        Some(since..confirmed_at.unwrap_or(since))
    }

    /// Ends the handler's subscription to `event`, or all its subscriptions if `event` is `None`.
    pub(crate) fn retire(&mut self, event: Option<&str>, by: &str) {
        for (name, subscription) in &mut self.events {
            subscription.retired |= event.is_none_or(|event| event == name);
        }
        if self.subscriptions().next().is_none() {
            self.retired_by.get_or_insert_with(|| by.to_owned());
        }
    }

    pub(super) fn ended(&self, id: &str) -> Vec<Ended> {
        if self.retired_by.is_some() {
            return vec![Ended::all_of(id)];
        }
        let mut ended = Vec::new();
        for (name, subscription) in &self.events {
            let of = |versions| Ended { names: [(); 2].map(|()| queue_name(id, name)), versions };
            if subscription.retired {
                ended.push(of([0, u16::MAX]));
            } else {
                ended.extend(subscription.declined().map(|version| of([version; 2])));
            }
        }
        ended
    }
}

/// How certain it is that a build of a service is running. This determines how the build's handlers may change the
/// stored subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The build is running at this moment.
    Running,
    /// A relay of the build has an unexpired heartbeat.
    Announced,
    /// The build is only known to have run in the past, so it can add subscriptions but not change or revive any.
    Remembered,
}

impl Registry {
    /// Adds the handlers of a build. It never removes what another build has added.
    pub(crate) fn add(&mut self, program: &str, build: &HandlerSets, evidence: Evidence, at: DateTime<Utc>) {
        for (event, id) in build.iter().flat_map(|(event, ids)| ids.iter().map(move |id| (event, id))) {
            let handler = self.handlers.entry(id.clone()).or_default();
            let is_known = handler.retired_by.is_some() || handler.events.contains_key(&*event.name);
            if is_known && evidence == Evidence::Remembered {
                continue;
            }
            handler.retired_by = None;
            if !handler.programs.contains(program) {
                handler.programs.insert(program.to_owned());
            }
            if handler.registered_by.is_empty() {
                program.clone_into(&mut handler.registered_by);
            }
            let subscription = handler.events.entry(event.name.to_string()).or_default();
            if subscription.retired {
                handler.covered.extend(std::mem::take(subscription).coverage(&event.name, at));
            }
            for (version, readers) in build.iter().filter(|(other, _)| other.name == event.name) {
                if !readers.contains(id) {
                    subscription.declines.insert(version.version);
                    continue;
                }
                subscription.since.entry(version.version).or_insert(at);
                if evidence == Evidence::Running {
                    subscription.reads.insert(version.version, at);
                } else {
                    subscription.reads.entry(version.version).or_insert(at);
                }
            }
        }
    }

    /// Records that the subscriptions which began in `period` were committed at its end. Returns whether there are any.
    pub(crate) fn confirm(&mut self, period: &Range<DateTime<Utc>>) -> bool {
        let is_new = |own: &Subscription| own.since.values().any(|since| period.contains(since));
        let new = self.handlers.values_mut().filter(|handler| handler.events.values().any(is_new));
        let mut has_new = false;
        for handler in new {
            (handler.confirmed_at, has_new) = (Some(period.end), true);
        }
        has_new
    }

    /// Returns the ids of the handlers that must receive an event. `names` has the event's name first, then its names
    /// in other builds.
    pub(crate) fn owed<'a>(&'a self, names: &'a [&str], version: u16) -> impl Iterator<Item = &'a str> {
        let is_owed = move |handler: &RegisteredHandler| match names {
            // A subscription that is declined or retired under this name isn't revived by an alias.
            [name, ..] if handler.events.contains_key(*name) => handler.is_owed(name, version),
            _ => names.iter().any(|name| handler.is_owed(name, version)),
        };
        self.handlers.iter().filter(move |(_, handler)| is_owed(handler)).map(|(id, _)| id.as_str())
    }

    /// Returns the id under which a handler is stored: its original id if it was renamed, otherwise `id`.
    pub(crate) fn stored_id<'a>(&'a self, id: &'a str) -> &'a str {
        let is_named =
            |handler: &RegisteredHandler| handler.name.as_deref() == Some(id) && handler.retired_by.is_none();
        self.handlers.iter().find(|(_, handler)| is_named(handler)).map_or(id, |(stored, _)| stored)
    }

    /// Whether two registries are equal apart from timestamps. If not, relays must reload the registry before they start rows.
    pub fn has_rules_of(&self, other: &Self) -> bool {
        let rules = |registry: &Self| {
            let mut registry = registry.clone();
            for handler in registry.handlers.values_mut() {
                (handler.needed_at, handler.confirmed_at) = (None, None);
                for subscription in handler.events.values_mut() {
                    subscription.since.clear();
                    subscription.reads.values_mut().for_each(|time| *time = DateTime::UNIX_EPOCH);
                }
            }
            registry
        };
        rules(self) == rules(other)
    }

    /// Whether `newer` differs from this registry only in timestamps, each of which has advanced by less than `max_age`.
    pub(crate) fn is_within(&self, max_age: Duration, newer: &Self) -> bool {
        let is_recent = |(old, new): (Option<DateTime<Utc>>, Option<DateTime<Utc>>)| match old.zip(new) {
            Some((old, new)) => (new - old).to_std().unwrap_or_default() < max_age,
            None => old == new,
        };
        self.has_rules_of(newer) && self.times().zip(newer.times()).all(is_recent)
    }

    fn times(&self) -> impl Iterator<Item = Option<DateTime<Utc>>> {
        self.handlers.values().flat_map(|handler| {
            let reads = handler.events.values().flat_map(|subscription| subscription.reads.values());
            reads.copied().map(Some).chain([handler.needed_at])
        })
    }
}

/// Returns the known name with the smallest edit distance to `wanted`.
pub(crate) fn suggestion<'a>(wanted: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known.into_iter().min_by_key(|known| strsim::damerau_levenshtein(wanted, known))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(sets: &[(&str, &[&str])]) -> HandlerSets {
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
        sets.iter().map(|(event, handlers)| (event.parse().unwrap(), ids(handlers))).collect()
    }

    fn owed(registry: &Registry, names: &[&str], version: u16) -> Vec<String> {
        registry.owed(names, version).map(str::to_owned).collect()
    }

    #[test]
    fn a_handler_is_owed_all_versions_and_names_except_those_that_it_declines() {
        let mut registry = Registry::default();
        let at = DateTime::UNIX_EPOCH;
        registry.add(
            "shop",
            &build(&[("a.b.v1", &["x.y", "x.z"]), ("a.b.v2", &["x.y"])]),
            Evidence::Running,
            at,
        );
        assert_eq!(owed(&registry, &["a.b"], 2), ["x.y"]);
        assert_eq!(owed(&registry, &["a.renamed", "a.b"], 3), ["x.y", "x.z"]);
        registry.add("shop", &build(&[("a.b.v2", &["x.z"])]), Evidence::Running, at);
        assert_eq!(owed(&registry, &["a.b"], 2), ["x.y", "x.z"], "reading wins");
    }

    #[test]
    fn only_a_running_build_ends_a_retirement() {
        let mut registry = Registry::default();
        let at = DateTime::UNIX_EPOCH;
        let fax = build(&[("a.b.v1", &["fax.send"])]);
        registry.add("shop", &fax, Evidence::Running, at);
        registry.handlers.get_mut("fax.send").unwrap().retire(None, "ops");
        registry.add("shop", &fax, Evidence::Remembered, at);
        assert_eq!(owed(&registry, &["a.b"], 1), [""; 0]);
        registry.add("shop", &fax, Evidence::Announced, at);
        assert_eq!(owed(&registry, &["a.b"], 1), ["fax.send"]);
    }

    #[test]
    fn fields_of_later_releases_are_written_back() {
        let stored = r#"{"x.y": {"rate": 10, "events": {"a.b": {"reads": {"1": "2026-01-01T00:00:00Z"}}}}}"#;
        let registry: Registry = serde_json::from_str(stored).unwrap();
        assert_eq!(owed(&registry, &["a.b"], 1), ["x.y"]);
        assert_eq!(serde_json::to_value(&registry).unwrap()["x.y"]["rate"], 10);
    }
}
