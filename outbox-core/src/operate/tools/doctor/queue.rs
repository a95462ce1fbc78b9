//! The rows of one event in the outbox, or among the deliveries of one handler.

use super::super::stored_filter;
use crate::{
    event::EventName,
    operate::{EventSignals, ListFilter, Signals, StateFilter},
    store::{Pause, delivery::queue_event},
};

/// The row counts of one event, either in the outbox or in one handler's own queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueSignals<'a> {
    /// The handler whose own queue is counted; `None` for rows of the outbox.
    pub(super) handler: Option<&'a str>,
    pub(super) event: &'a EventSignals,
}

impl<'a> QueueSignals<'a> {
    pub(super) fn all(signals: &'a Signals) -> impl Iterator<Item = Self> {
        let deliveries = signals.handlers.iter().flat_map(|handler| {
            handler.deliveries.iter().map(|event| Self { handler: Some(&handler.id), event })
        });
        signals.in_outbox.iter().map(|event| Self { handler: None, event }).chain(deliveries)
    }

    /// Returns the name to show in findings: `orders.order-placed.v1`, or `orders.order-placed.v1 for mail.send`.
    pub(super) fn title(self) -> String {
        let event = self.event.event_name();
        self.handler.map_or_else(|| event.to_string(), |id| format!("{event} for {id}"))
    }

    /// Returns the filter that lists this queue's rows in `state`.
    pub(super) fn filter(self, state: StateFilter) -> ListFilter {
        stored_filter(&self.stored(), state)
    }

    /// Returns the event name as it is stored. In a handler's own queue, that name includes the handler id.
    pub(super) fn stored(self) -> EventName {
        let event = self.event.event_name();
        self.handler.map(|id| queue_event(id, &event)).unwrap_or(event)
    }

    /// Whether an operator has paused everything, the event, or all handlers of these rows.
    pub(super) fn is_paused(self, signals: &Signals) -> bool {
        let is = |pause: &Pause| signals.pauses.iter().any(|entry| entry.pause == *pause);
        let sets = signals.relays.iter().filter_map(|relay| relay.handlers.get(&self.event.event_name()));
        let live = || sets.flatten().map(String::as_str).collect();
        let handlers: Vec<_> = self.handler.map_or_else(live, |id| vec![id]);
        is(&Pause::All)
            || is(&Pause::Event(self.event.event_type.clone()))
            || (!handlers.is_empty() && handlers.iter().all(|id| is(&Pause::Handler((*id).to_owned()))))
    }
}
