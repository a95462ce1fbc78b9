//! The rows of one event in the outbox, or among the deliveries of one handler.

use crate::sql::template::Params;
use outbox_core::{
    operate::{EventSignals, ListFilter, Signals, StateFilter},
    spi::{
        Pause,
        delivery::{Table, queue_name},
    },
};

#[derive(Clone, Copy)]
pub(super) struct Queue<'a> {
    /// `None` for the outbox.
    pub(super) handler: Option<&'a str>,
    pub(super) event: &'a EventSignals,
}

impl<'a> Queue<'a> {
    pub(super) fn all(signals: &'a Signals) -> impl Iterator<Item = Self> {
        let deliveries = signals.handlers.iter().flat_map(|handler| {
            handler.deliveries.iter().map(|event| Self { handler: Some(&handler.id), event })
        });
        signals.in_outbox.iter().map(|event| Self { handler: None, event }).chain(deliveries)
    }

    pub(super) fn table(self) -> Table {
        if self.handler.is_some() { Table::Deliveries } else { Table::Outbox }
    }

    /// `orders.order-placed.v1`, or `orders.order-placed.v1 for mail.send`.
    pub(super) fn title(self) -> String {
        let event = self.event.event_name();
        self.handler.map_or_else(|| event.to_string(), |id| format!("{event} for {id}"))
    }

    /// Lists those of these rows that are in a state.
    pub(super) fn filter(self, state: StateFilter) -> ListFilter {
        let mut filter = ListFilter::of_event(&self.event.event_name(), state);
        (filter.handler, filter.without_deliveries) =
            (self.handler.map(str::to_owned), self.handler.is_none());
        filter
    }

    /// Fills `:event_type` and `:event_version` as they are stored.
    pub(super) fn params(self) -> Params {
        let EventSignals { event_type, event_version, .. } = self.event;
        let stored = self.handler.map_or_else(|| event_type.clone(), |id| queue_name(id, event_type));
        Params::default().with("event_type", stored).with("event_version", i32::from(*event_version))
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
