//! Applies pauses, and leaves events to relays that handle them completely.
//!
//! A row runs only the handlers of the relay that claims it. So a relay leaves an event to the others while one of them
//! has a handler for it that this one lacks, as during a deploy that adds a handler. Each claim returns the version of the
//! announcements as of the moment when it saw its rows. If it is new, the relay reads the announcements before it starts
//! the rows. So a relay that has announced its handlers misses no event that is stored afterwards.
//!
//! A relay of the same program that started later probably runs a newer version. Its handlers are remembered when it is
//! gone, because it may only restart. After ten minutes it counts as rolled back, and its events are delivered without its
//! additional handlers.
//!
//! Another program, such as a worker, isn't replaced by this one. So events wait for its handlers however long it is away.

use super::{RelayError, config::is_of_this_process, context::RelayContext};
use crate::{
    event::{EventName, UNREADABLE_MESSAGE},
    store::{
        Announcement, Control, HandlerSets, LiveRelay, OutboxStore, STORE_TIMEOUT, StoreError,
        with_time_limit,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// How often a relay repeats its announcement.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const HEARTBEAT_EXPIRY: Duration = Duration::from_secs(30);
/// How long the handlers of a newer relay are remembered. A process that crashes again and again is restarted every five
/// minutes by Kubernetes. After a rollback, events wait for this time.
const REMEMBERED: Duration = Duration::from_mins(10);

/// What a relay knows of the others.
#[derive(Debug, Default)]
pub(crate) struct Others {
    /// The version of the announcements that were read last.
    version: Option<String>,
    /// The relays that ran before this one. They are forgotten when they are gone.
    older: BTreeSet<String>,
    /// Relays of the same program that have started since, by name, and when they were seen last.
    newer: BTreeMap<String, (LiveRelay, Instant)>,
    /// When this relay announced itself last.
    announced: Option<Instant>,
}

impl Others {
    /// Returns the other relays whose handlers count: those that live, and newer ones that have been gone for a short time.
    fn update(&mut self, program: &str, live: Vec<LiveRelay>) -> Vec<LiveRelay> {
        if self.version.is_none() {
            self.older = live.iter().map(|relay| relay.name.clone()).collect();
        }
        let (older, newer): (Vec<_>, Vec<_>) =
            live.into_iter().partition(|relay| self.older.contains(&relay.name) || relay.program != program);
        let now = Instant::now();
        self.newer.extend(newer.into_iter().map(|relay| (relay.name.clone(), (relay, now))));
        self.newer.retain(|_, (_, seen)| seen.elapsed() < REMEMBERED);
        older.into_iter().chain(self.newer.values().map(|(relay, _)| relay.clone())).collect()
    }
}

impl<S: OutboxStore> RelayContext<S> {
    /// Announces the handlers of this relay to the others.
    pub(crate) async fn announce(&self) -> Result<(), StoreError> {
        self.announce_for(&self.config.program).await
    }

    /// Without a program, the store remembers nothing when the relay is gone.
    async fn announce_for(&self, program: &str) -> Result<(), StoreError> {
        let handlers = self.router.handler_sets();
        let publications: Vec<_> = self.router.publication_entries().map(|(id, _)| id).collect();
        let announced = self.others().announced;
        let announcement = Announcement {
            relay: &self.name,
            program,
            handlers: &handlers,
            publications: &publications,
            proceed: self.router.proceed(),
            lasts: HEARTBEAT_EXPIRY,
            // The others have forgotten an expired announcement.
            is_new: announced.is_none_or(|at| at.elapsed() + HEARTBEAT_INTERVAL >= HEARTBEAT_EXPIRY),
            now: self.now,
        };
        let asked = Instant::now();
        with_time_limit(STORE_TIMEOUT, self.store.announce(&announcement)).await?;
        self.others().announced = Some(asked).filter(|_| !program.is_empty());
        Ok(())
    }

    /// Rejects a consumer on the tables of the service's own events, if both run in this process. Received events would be
    /// published again, and those without a handler would be skipped.
    pub(crate) async fn check_tables(&self) -> Result<(), RelayError> {
        // Both have announced themselves when they look, so one of two that start together sees the other.
        self.announce_for("").await?;
        let receives = |handlers: &HandlerSets| handlers.contains_key(&UNREADABLE_MESSAGE.event_name());
        let ours = receives(&self.router.handler_sets());
        let control = with_time_limit(STORE_TIMEOUT, self.store.control(self.now)).await?;
        let differs =
            |relay: &LiveRelay| is_of_this_process(&relay.name) && receives(&relay.handlers) != ours;
        if !control.relays.iter().any(differs) {
            return Ok(());
        }
        with_time_limit(STORE_TIMEOUT, self.store.withdraw(&self.name)).await?;
        Err(RelayError::SharedTables)
    }

    /// Reads and applies the pauses and the handlers of the other relays.
    pub(crate) async fn read_control(&self) -> Result<(), StoreError> {
        let control = with_time_limit(STORE_TIMEOUT, self.store.control(self.now)).await?;
        // A test relay works alone. The application may have run on the same database before.
        let waits = |program: &String| self.now.is_none() && *program != self.config.program;
        let away = control.away().filter(|(program, _)| waits(program));
        let away: BTreeMap<_, _> =
            away.map(|(program, handlers)| (program.clone(), handlers.clone())).collect();
        let Control { pauses, relays, version, .. } = control;
        let paused: BTreeSet<_> = pauses.into_iter().map(|entry| entry.pause).collect();
        let text: Vec<_> = paused.iter().map(ToString::to_string).collect();
        let others = relays.into_iter().filter(|relay| relay.name != self.name).collect();
        let others = self.others().update(&self.config.program, others);
        let deferred = deferred_to(&self.config.program, &others, &away, &self.router.handler_sets());
        if self.gates.set_pauses(paused) {
            tracing::warn!(paused = text.join(", "), "the pauses have changed");
        }
        let before = self.gates.defer(deferred.clone());
        for event in before.keys().filter(|event| !deferred.contains_key(event)) {
            tracing::warn!(relay = self.name, "{event} is now delivered by this relay again");
        }
        for (event, reason) in deferred.iter().filter(|(event, reason)| before.get(event) != Some(*reason)) {
            tracing::warn!(relay = self.name, "{event} is left to other relays: {reason}");
        }
        let awaited = deferred_to(&self.config.program, &[], &away, &self.router.handler_sets());
        self.health.blocked(self.gates.blockage(&self.router, &awaited));
        self.others().version = Some(version);
        Ok(())
    }

    /// Returns the events that aren't started because other relays handle them completely. `version` is that of the
    /// announcements when rows were claimed. `None` if they can't be read.
    pub(crate) async fn deferred(&self, version: Option<&str>) -> Option<BTreeSet<EventName>> {
        if version.is_some() && self.others().version.as_deref() != version {
            let read = self.read_control().await;
            self.record("read pauses and other relays", read)?;
        }
        Some(self.gates.deferred())
    }
}

/// Events for which others have handlers that we lack, with a description.
fn deferred_to(
    program: &str,
    others: &[LiveRelay],
    away: &BTreeMap<String, HandlerSets>,
    ours: &HandlerSets,
) -> BTreeMap<EventName, String> {
    let mut deferred = BTreeMap::new();
    let mut compare = |theirs: &HandlerSets, describe: &dyn Fn(&str) -> String| {
        for (event, own) in ours {
            let missing = theirs.get(event).map(|theirs| theirs.difference(own).map(String::as_str));
            let missing = missing.map(|ids| ids.collect::<Vec<_>>().join(", ")).unwrap_or_default();
            if !missing.is_empty() {
                deferred.entry(event.clone()).or_insert_with(|| describe(&missing));
            }
        }
    };
    for (name, theirs) in away {
        compare(theirs, &|missing| {
            format!(
                "{name} also handles it with {missing}, and isn't running. Start it, or run `outbox forget {name}` if it was removed for good"
            )
        });
    }
    for relay in others {
        compare(&relay.handlers, &|missing| {
            if relay.program == program {
                format!(
                    "one of them also has {missing}. This is normal during a deploy; ten minutes after a rollback, this relay continues without them"
                )
            } else {
                format!("{} also handles it with {missing}", relay.program)
            }
        });
    }
    deferred
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sets(sets: &[(&str, &[&str])]) -> HandlerSets {
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
        sets.iter().map(|(event, handlers)| (event.parse().unwrap(), ids(handlers))).collect()
    }

    #[test]
    fn an_event_is_left_to_relays_with_more_handlers() {
        let relay = |name: &str, handlers| LiveRelay {
            name: name.to_owned(),
            program: "shop".to_owned(),
            handlers: sets(handlers),
            publications: BTreeSet::new(),
            proceed: BTreeSet::new(),
        };
        let ours = sets(&[("a.b.v1", &["x.y"]), ("a.c.v1", &["x.y", "x.z"]), ("a.d.v1", &[])]);
        let old = relay("old", &[("a.b.v1", &["x.y"]), ("a.c.v1", &["x.y"]), ("a.e.v1", &["x.e"])]);
        let none = BTreeMap::new();
        assert_eq!(deferred_to("shop", std::slice::from_ref(&old), &none, &ours), BTreeMap::new());
        let new = relay("new", &[("a.b.v1", &["x.y", "x.z"]), ("a.d.v1", &["x.d"])]);
        let away = [("worker".to_owned(), sets(&[("a.b.v1", &["x.w"]), ("a.e.v1", &["x.e"])]))].into();
        let deferred = deferred_to("shop", &[old, new], &away, &ours);
        let reasons: Vec<_> = deferred.iter().map(|(event, reason)| format!("{event}: {reason}")).collect();
        assert_eq!(reasons.len(), 2, "{reasons:?}");
        assert!(
            reasons[0].starts_with("a.b.v1: worker also handles it with x.w, and isn't running"),
            "{reasons:?}"
        );
        assert!(reasons[1].starts_with("a.d.v1: one of them also has x.d"), "{reasons:?}");
    }
}
