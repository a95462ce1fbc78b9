//! Decides what a relay does with each event: call its handlers, hand some over, or leave it to others.
//!
//! Leaving an event to other relays only avoids deliveries and keeps the order between its handlers. A wrong decision
//! loses no event.

use crate::{
    event::EventName,
    origin::Origin,
    raise::Envelope,
    relay::{config::RelayConfig, gate::OpenRoute},
    router::Router,
    store::{
        Control,
        catch_up::Job,
        delivery::{Table, queue_event, split_queue_name},
    },
    tuning::{HEARTBEAT_EXPIRY, MAX_REPORTED_HANDLERS, OCCURRED_AT_TOLERANCE},
};
use chrono::{DateTime, Utc};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A relay's routing decisions: which event types it claims, and which handlers get deliveries instead of calls. A plan
/// is valid for one version of the stored handler subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(super) version: String,
    /// For each event type of the router, the ids of the handlers that the row's task never calls. They get a delivery or a
    /// direct call.
    pub(in crate::relay) hand_over: Vec<Vec<String>>,
    /// For each event type of the router, the handlers that may have begun to take it after other events, each with the latest time
    /// of an event that can be older than its subscription.
    pub(super) added: Vec<Vec<(String, DateTime<Utc>)>>,
    /// The unfinished catch-ups of handlers with a queue.
    catch_ups: Vec<Job>,
    /// The ids of the handlers that have a queue.
    pub(in crate::relay) queues: BTreeSet<String>,
    /// The handlers with a queue that this relay calls unless they are behind, so that claims report their open deliveries.
    pub(in crate::relay) reported: Vec<String>,
    pub(in crate::relay) has_other_relays: bool,
    /// The ids of the handlers that need a queue, because they are `independent` or are missing from its router.
    pub(in crate::relay) needed: BTreeSet<String>,
    /// Events that this relay doesn't claim, and why.
    pub(super) deferred: BTreeMap<EventName, String>,
    /// The event types that this relay leaves to another service or worker that isn't running, each with the reason.
    pub(super) awaited: BTreeMap<EventName, String>,
    /// Whether a catch-up has stalled, so that a relay has to finish it.
    pub(in crate::relay) has_abandoned_catch_up: bool,
    /// The event types that this relay claims from each table.
    open: [Vec<OpenRoute>; 2],
}

/// The inputs from which a relay's [`Plan`] is computed.
pub(super) struct Planner<'a> {
    pub(super) control: &'a Control,
    pub(super) router: &'a Router,
    pub(super) config: &'a RelayConfig,
    /// Whether this is a test relay, which doesn't wait for stopped relays or programs.
    pub(super) is_test_relay: bool,
}

type HandlerIds<'a> = BTreeSet<&'a str>;

impl Plan {
    pub(in crate::relay) fn open(&self, table: Table) -> &[OpenRoute] {
        &self.open[table as usize]
    }

    /// Whether a handler has to wait for a catch-up before it gets an event.
    pub(in crate::relay) fn is_held(&self, handler: &str, event: &Envelope) -> bool {
        self.catch_ups.iter().any(|job| job.handler == handler && job.holds(event))
    }

    /// Whether all ordered rows with this stored name wait for a catch-up, so that claiming them is useless.
    pub(in crate::relay) fn are_all_held(&self, stored: &EventName) -> bool {
        split_queue_name(&stored.name).is_some_and(|(handler, event)| {
            self.catch_ups.iter().any(|job| job.handler == handler && job.holds_all(event))
        })
    }
}

impl Planner<'_> {
    pub(super) fn plan(&self) -> Plan {
        let Self { control, router, .. } = self;
        let mut plan =
            Plan { version: control.version.clone(), queues: control.queues.clone(), ..Plan::default() };
        plan.has_abandoned_catch_up = control.abandoned_catch_ups().next().is_some();
        plan.catch_ups
            .extend(control.catch_ups.iter().filter(|job| control.queues.contains(&job.handler)).cloned());
        let with_several_events = self.with_several_events();
        let independent: HandlerIds<'_> =
            router.subscribers().filter(|own| own.is_independent).map(|own| own.id).collect();
        plan.needed.extend(independent.iter().map(|id| (*id).to_owned()));
        let has_queue = |id: &&str| control.queues.contains(*id);
        let called =
            router.entries().iter().filter(|entry| !entry.is_independent || entry.allows_direct_calls());
        let reported = called.map(|entry| &*entry.id).filter(has_queue).take(MAX_REPORTED_HANDLERS);
        plan.reported = reported.map(str::to_owned).collect();
        plan.has_other_relays = control.relays.len() > 1;

        for (index, route) in router.routes().iter().enumerate() {
            let names = router.names_of(route);
            let ours: HandlerIds<'_> = router.readers(route).collect();
            let missing = &control.owed(&names, route.version) - &ours;
            let added = ours.union(&missing).filter(|id| with_several_events.contains(**id));
            plan.added.push(added.map(|id| ((*id).to_owned(), self.added_until(id, route))).collect());

            // Leave the event to relays that have the missing handlers. Without such relays, those handlers need
            // queues.
            let awaited = self.defer_to_stopped_program(route, &ours, &missing);
            plan.awaited.extend(awaited.clone().map(|reason| (route.clone(), reason)));
            let mut reason = awaited.or_else(|| self.defer_to_other_relay(route, &ours, &missing));
            if reason.is_none() {
                plan.needed.extend(missing.iter().map(|id| (*id).to_owned()));
                reason = missing
                    .iter()
                    .find(|id| !has_queue(id))
                    .map(|id| format!("this one lacks {id}, and has no queue for it yet"));
            }

            // Without a queue, an independent handler is called like any other.
            let handed = ours.intersection(&independent).copied().filter(has_queue).chain(missing);
            let handed: Vec<_> = handed.map(str::to_owned).collect();
            match reason {
                Some(reason) => drop(plan.deferred.insert(route.clone(), reason)),
                None => plan.open[Table::Outbox as usize]
                    .push(OpenRoute { route: index, hands_over: !handed.is_empty() }),
            }
            plan.hand_over.push(handed);

            // Claim the deliveries of this relay's handlers, even if the event itself is left to others.
            let deliveries = router.routes_in(Table::Deliveries);
            let queued = ours
                .into_iter()
                .filter(has_queue)
                .filter_map(|id| deliveries.of_event(&queue_event(id, route)));
            plan.open[Table::Deliveries as usize]
                .extend(queued.map(|route| OpenRoute { route, hands_over: false }));
        }
        plan
    }

    /// Returns the handlers that take or have taken more than one event or version, in any build.
    fn with_several_events(&self) -> HandlerIds<'_> {
        let mut seen = HandlerIds::new();
        let readers = self.router.routes().iter().flat_map(|route| self.router.readers(route));
        let registered = self.control.registry.handlers.iter().filter(|(_, handler)| {
            handler.events.values().map(|subscription| subscription.reads.len()).sum::<usize>() > 1
        });
        readers.filter(|id| !seen.insert(*id)).chain(registered.map(|(id, _)| id.as_str())).collect()
    }

    fn added_until(&self, id: &str, route: &EventName) -> DateTime<Utc> {
        let since =
            self.control.registry.handlers.get(id).and_then(|handler| handler.subscribed_since(route));
        since.map_or(DateTime::<Utc>::MAX_UTC, |since| since + OCCURRED_AT_TOLERANCE)
    }

    fn is_ordinary(&self, id: &str) -> bool {
        self.control.registry.handlers.get(id).is_none_or(|handler| !handler.independent)
    }

    /// Returns the handlers that another build has and this relay lacks, ignoring `independent` handlers. The list is
    /// empty unless that build also has all handlers of this relay, so two builds never wait for each other.
    fn extra_handlers<'a>(
        &self,
        theirs: Option<&BTreeSet<String>>,
        ours: &HandlerIds<'_>,
        missing: &HandlerIds<'a>,
    ) -> Vec<&'a str> {
        let has = |id: &str| theirs.is_some_and(|theirs| theirs.contains(id));
        let has_ours = ours.iter().all(|id| has(id) || !self.is_ordinary(id));
        missing.iter().copied().filter(|id| has_ours && has(id) && self.is_ordinary(id)).collect()
    }

    /// Returns how long ago a relay last ran handler `id` for an event. `None` if a relay runs it now, or if none ever
    /// did.
    fn absent_for(&self, id: &str, route: &EventName) -> Option<Duration> {
        let read_at = self.control.registry.handlers.get(id)?.read_at(route)?;
        (!self.control.runs(id, |event| event == route)).then(|| self.control.age(read_at))
    }

    /// Returns an explanation if this relay should leave an event type to a stopped service or worker that has
    /// additional handlers for it. That program will probably be restarted, since this program doesn't replace it.
    fn defer_to_stopped_program(
        &self,
        route: &EventName,
        ours: &HandlerIds<'_>,
        missing: &HandlerIds<'_>,
    ) -> Option<String> {
        let longest = self.config.wait_for_programs.unwrap_or(Duration::MAX);
        let mut away =
            self.control.away().filter(|(name, _)| !self.is_test_relay && **name != self.config.program);
        away.find_map(|(name, theirs)| {
            let mut more = self.extra_handlers(theirs.get(route), ours, missing);
            more.retain(|id| self.absent_for(id, route).is_some_and(|gone| gone < longest));
            let more = Some(more.join(", ")).filter(|more| !more.is_empty())?;
            let advice =
                self.control.advice_on_stopped(name, |arguments| Origin::current().command(arguments));
            Some(format!("{name} also handles it with {more}, and isn't running; {advice}"))
        })
    }

    /// Returns the reason to leave an event to a relay with additional handlers that is running or has only just
    /// stopped.
    fn defer_to_other_relay(
        &self,
        route: &EventName,
        ours: &HandlerIds<'_>,
        missing: &HandlerIds<'_>,
    ) -> Option<String> {
        let live = self.control.relays.iter().find_map(|relay| {
            let more = self.extra_handlers(relay.handlers.get(route), ours, missing).join(", ");
            let more = Some(more).filter(|more| !more.is_empty())?;
            Some(if relay.program == self.config.program {
                format!("one of them also has {more}. This is normal during a deploy")
            } else {
                format!("{} also handles it with {more}", relay.program)
            })
        });
        let has_just_stopped = |id: &&&str| {
            !self.is_test_relay
                && self.is_ordinary(id)
                && !self.control.queues.contains(**id)
                && self.absent_for(id, route).is_some_and(|gone| gone < HEARTBEAT_EXPIRY)
        };
        live.or_else(|| {
            let id = missing.iter().find(has_just_stopped)?;
            Some(format!("one with {id} has just stopped, and gets {HEARTBEAT_EXPIRY:?} to come back"))
        })
    }
}
