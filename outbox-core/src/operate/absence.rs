//! Finds handlers that have waiting events but run in no relay. All tools share the descriptions in this module.

use super::{EventSignals, HandlerSignals, Signals};
use crate::{
    event::EventName,
    printed::{code, shell},
    time_span::span,
    tuning::RESTART_GRACE_PERIOD,
};
use std::{fmt, time::Duration};

/// A missing handler: events wait for it, but no running relay has the handler for those events.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Absence<'a> {
    /// The missing handler.
    pub handler: &'a HandlerSignals,
    /// The event for which the handler is missing, if the handler still runs for other events.
    pub event: Option<EventName>,
    /// The number of events that wait for the missing handler.
    pub waiting: u64,
    /// How long the handler has been missing from all relays. If the handler still runs for other event types, how long
    /// the oldest waiting event has waited.
    pub lasted: Duration,
}

impl Absence<'_> {
    /// Whether the handler has been missing for ten minutes, which is longer than a deploy or a restart takes.
    pub fn is_lasting(&self) -> bool {
        self.lasted >= RESTART_GRACE_PERIOD
    }

    /// Returns advice for an operator. `command` turns arguments into a complete `outbox` command line.
    pub fn fix(&self, command: impl Fn(&str) -> String) -> String {
        let retired = code(&format!(".retired({:?})", self.handler.id));
        let id = shell(&self.handler.id);
        let Some(event) = &self.event else {
            let retire = code(&command(&format!("retire {id}")));
            // `.retired` is only for a handler that the build doesn't have.
            if self.handler.seen_at.is_none() && self.handler.registered_by.is_some() {
                return format!("start a process with it, or run {retire} if it runs nowhere on purpose");
            }
            return format!("start it, or add {retired}, or run {retire}");
        };
        format!(
            "deploy a build in which it reads them, or give them up with {}. If it no longer needs any version, run {}",
            code(&command(&format!("skip --handler {id} --live --event {}", shell(&event.to_string())))),
            code(&command(&format!("retire {id} --event {}", shell(&event.name))))
        )
    }
}

impl fmt::Display for Absence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { handler, event, waiting, lasted } = self;
        write!(f, "no running relay has handler {}", handler.name())?;
        let ago = span(*lasted);
        match (event, &handler.registered_by) {
            (Some(event), _) => write!(f, " for {event}")?,
            (None, Some(by)) if handler.seen_at.is_none() => {
                write!(f, " (it has never run, and was registered by {by})")?;
            }
            (None, Some(by)) => write!(f, " (last seen {ago} ago, registered by {by})")?,
            (None, None) => {}
        }
        let at_least = if handler.is_complete() { "" } else { "at least " };
        write!(
            f,
            "; {at_least}{waiting} {} for it",
            if *waiting == 1 { "event waits" } else { "events wait" }
        )
    }
}

impl Signals {
    /// Returns the handlers that have waiting events but are missing from the running relays. Empty if no relay is
    /// running at all.
    pub fn absences(&self) -> impl Iterator<Item = Absence<'_>> {
        self.handlers.iter().flat_map(|handler| self.absences_of(handler))
    }

    /// Returns the number of events that wait because this handler is missing from the running relays.
    pub fn unroutable_of(&self, handler: &HandlerSignals) -> u64 {
        self.absences_of(handler).iter().map(|absence| absence.waiting).sum()
    }

    fn absences_of<'a>(&self, handler: &'a HandlerSignals) -> Vec<Absence<'a>> {
        let due = EventSignals::backlog;
        let unroutable = handler.deliveries.iter().filter(|event| event.is_routable == Some(false));
        let mut found = Vec::new();
        if handler.is_running {
            found.extend(unroutable.map(|event| {
                let lasted = self.age(event.ready_since.or(event.oldest));
                Absence { handler, event: Some(event.event_name()), waiting: due(event), lasted }
            }));
        } else {
            // Rows that no relay can claim are reported separately, as unroutable.
            let routable = handler.shared.iter().filter(|event| event.is_routable == Some(true));
            let lasted = self.age(handler.seen_at.or(handler.oldest()));
            found.push(Absence {
                handler,
                event: None,
                waiting: unroutable.chain(routable).map(due).sum(),
                lasted,
            });
        }
        found.retain(|absence| absence.waiting > 0);
        found
    }
}
