//! The constants of an event type, for code that is compiled once for all types.

use super::{EventName, OrderingPolicy, OutboxEvent};
use std::time::Duration;

/// The constants of an event type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventInfo {
    pub(crate) event_type: &'static str,
    pub(crate) event_version: u16,
    pub(crate) ordering: OrderingPolicy,
    pub(crate) proceeds: bool,
    pub(crate) give_up_after: Option<Duration>,
    pub(crate) reads: fn(u16) -> bool,
    aliases: &'static [&'static str],
}

impl EventInfo {
    pub(crate) const fn of<E: OutboxEvent>() -> Self {
        Self {
            event_type: E::EVENT_TYPE,
            event_version: E::EVENT_VERSION,
            ordering: E::ORDERING,
            proceeds: E::PROCEEDS,
            give_up_after: E::GIVE_UP_AFTER,
            reads: E::reads,
            aliases: E::ALIASES,
        }
    }

    /// An event without a Rust type, in version 1 and without an order.
    pub(crate) const fn untyped(event_type: &'static str) -> Self {
        let (ordering, proceeds, reads) = (OrderingPolicy::None, true, (|_| true) as fn(u16) -> bool);
        Self { event_type, event_version: 1, ordering, proceeds, reads, give_up_after: None, aliases: &[] }
    }

    pub(crate) fn event_name(self) -> EventName {
        EventName::new(self.event_type, self.event_version)
    }

    /// The current name, then the former names.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.event_type).chain(self.aliases.iter().copied())
    }

    /// Every version that the event reads, under each of its names.
    pub(crate) fn readable(self) -> impl Iterator<Item = EventName> {
        let versions = (1..=self.event_version).filter(move |version| (self.reads)(*version));
        versions.flat_map(move |version| self.names().map(move |name| EventName::new(name, version)))
    }
}

/// A message from a broker that can't be read. All consumers handle it, and nothing else does.
pub(crate) const UNREADABLE_MESSAGE: EventInfo = EventInfo::untyped("outbox.unreadable-message");

/// The report of a consumer about messages that the broker deleted before they were received.
pub(crate) const MISSED_MESSAGES: EventInfo = EventInfo::untyped("outbox.missed-messages");

/// The report of a consumer about a partition that went back to offsets that were already received.
pub(crate) const REWOUND_PARTITION: EventInfo = EventInfo::untyped("outbox.rewound-partition");
