//! The constants of an event type, for code that is compiled once for all types.

use super::{EventName, OrderingPolicy, OutboxEvent};
use std::time::Duration;

/// The associated constants of an [`OutboxEvent`] as a value, for non-generic code.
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

    /// Describes a built-in event of version 1 that has no Rust type.
    pub(crate) const fn untyped(event_type: &'static str) -> Self {
        Self {
            event_type,
            event_version: 1,
            ordering: OrderingPolicy::None,
            proceeds: false,
            reads: |_| true,
            give_up_after: None,
            aliases: &[],
        }
    }

    pub(crate) fn event_name(self) -> EventName {
        EventName::new(self.event_type, self.event_version)
    }

    /// Returns the event's current name, followed by its former names.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.event_type).chain(self.aliases.iter().copied())
    }

    /// Returns every version that this event type can decode, under its current name and each former name.
    pub(crate) fn readable(self) -> impl Iterator<Item = EventName> {
        let versions = (1..=self.event_version).filter(move |version| (self.reads)(*version));
        versions.flat_map(move |version| self.names().map(move |name| EventName::new(name, version)))
    }
}

/// The built-in event that stores an unreadable broker message. Every consumer handles it, and nothing else does.
pub(crate) const UNREADABLE_MESSAGE: EventInfo = EventInfo::untyped("outbox.unreadable-message");

/// The built-in event with which a consumer reports messages that the broker deleted before they were received.
pub(crate) const MISSED_MESSAGES: EventInfo = EventInfo::untyped("outbox.missed-messages");

/// The built-in event with which a consumer reports that a partition was rewound to offsets that it had already received.
pub(crate) const REWOUND_PARTITION: EventInfo = EventInfo::untyped("outbox.rewound-partition");
