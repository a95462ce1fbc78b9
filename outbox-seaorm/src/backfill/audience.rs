//! Checks that the events of a page will reach their receivers and no other handler, and records the receivers in them.

use super::obstacle::Obstacle;
use outbox_core::{
    Envelope, EventName,
    spi::{Control, ReceiverIds},
};
use std::collections::BTreeSet;

/// The receivers of a backfill, and the relays that are going to deliver its events.
pub(super) struct Audience<'a> {
    pub(super) control: &'a Control,
    /// `None` stands for all handlers.
    pub(super) receivers: Option<&'a ReceiverIds>,
    /// Returns whether an event would be delivered.
    pub(super) has_relay: &'a (dyn Fn(&EventName) -> bool + Sync),
}

impl Audience<'_> {
    /// Records the receivers in the events. Fails if an event has no relay, which would block its row's key, or no receiver.
    pub(super) fn address(&self, events: &mut [Envelope]) -> Result<(), Obstacle> {
        let kinds: BTreeSet<_> = events.iter().map(Envelope::event_name).collect();
        if let Some(event) = kinds.iter().find(|event| !(self.has_relay)(event)) {
            return Err(Obstacle::Problem(format!(
                "no running relay handles or ignores {event}; deploy its handler or publication"
            )));
        }
        let Some(named) = self.receivers else { return Ok(()) };
        let receivers = self.control.stored_receivers(named);
        // A test or a single pass may register its handlers only later. Its relay then fails an event that has no receiver.
        if !self.control.relays.is_empty() {
            kinds.iter().try_for_each(|event| self.check_receivers(&receivers, event))?;
        }
        for event in events {
            event.set_receivers(&receivers);
        }
        Ok(())
    }

    fn check_receivers(&self, receivers: &ReceiverIds, event: &EventName) -> Result<(), Obstacle> {
        if let Some(id) = receivers.iter().find(|id| !self.control.has_subscriber(id)) {
            return Err(Obstacle::Problem(format!(
                "no handler or publication has the id {id:?}; deploy it, or correct the backfill's receivers"
            )));
        }
        let subscribers = self.control.subscribers_of(event);
        if !receivers.iter().any(|id| subscribers.contains(id)) {
            return Err(Obstacle::Problem(format!(
                "none of its receivers ({receivers}) reads {event}; name that event's handler, or don't raise it"
            )));
        }
        Ok(())
    }
}
