//! Reports partitions that didn't continue where the consumer had stopped.
//!
//! A report is stored as an event of its own, whose handler fails. So it becomes a dead letter: it raises the same alerts,
//! shows in the same tools, and stays until an operator skips it.

use super::{FormatError, received::id_of};
use crate::{
    clock::wall_time,
    event::{EventName, MISSED_MESSAGES, MessageId, REWOUND_PARTITION},
    handler::{Call, ErasedHandler, HandlerError},
    raise::Envelope,
    risk::SetupRisk,
    router::Router,
};
use chrono::{DateTime, SubsecRound, Utc};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A gap or rewind in the offsets of a partition; see [`Source::take_jumps`](super::Source::take_jumps).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Jump {
    /// The partition or stream.
    pub partition: String,
    /// The offset that was expected.
    pub from: u64,
    /// The offset at which the partition continued.
    pub to: u64,
    /// The number of offsets between `from` and `to` that were never received, or 0 if the partition was
    /// rewound.
    pub missed: u64,
}

impl Jump {
    /// The event name of dead letters that report messages which the broker deleted before they were received.
    pub const MISSED: EventName = EventName::new(MISSED_MESSAGES.event_type, 1);
    /// The event name of dead letters that report a partition which was rewound to an earlier offset.
    pub const REWOUND: EventName = EventName::new(REWOUND_PARTITION.event_type, 1);

    /// Creates a jump from the expected offset to another one.
    pub fn new(partition: impl Into<String>, from: u64, to: u64) -> Self {
        Self { partition: partition.into(), from, to, missed: to.saturating_sub(from) }
    }

    /// Builds the event that reports this offset gap or rewind. The event becomes a dead letter, for operators to see.
    pub(super) fn envelope(&self, subscription: &str) -> Envelope {
        let event = if self.missed > 0 { Self::MISSED } else { Self::REWOUND };
        report(MessageId::new(), event, self, subscription)
    }

    /// Returns the risk whose acceptance ends reports like this one. Its subject is the partition's name up to the last slash.
    pub(super) fn risk(&self) -> SetupRisk {
        let topic = self.partition.rsplit_once('/').map_or(&*self.partition, |(topic, _)| topic);
        if self.missed > 0 {
            missed_messages(topic)
        } else {
            SetupRisk::new("rewound-partition", topic, "", "")
        }
    }
}

/// Returns the risk whose acceptance ends the reports of missed messages. It has no text, because only a report shows it.
pub(super) fn missed_messages(subject: &str) -> SetupRisk {
    SetupRisk::new("missed-messages", subject, "", "")
}

fn report(id: MessageId, event: EventName, payload: &impl Serialize, subscription: &str) -> Envelope {
    let payload = serde_json::json!(payload).to_string();
    let mut envelope = Envelope::stored(id, event.name.into_owned(), event.version, payload);
    envelope.occurred_at = wall_time().trunc_subsecs(6);
    envelope.with_header("subscription", subscription)
}

/// A period whose messages were older than the broker's retention before the consumer got to them.
#[derive(Serialize, Deserialize)]
pub(super) struct Expiry {
    pub(super) sent_from: DateTime<Utc>,
    pub(super) sent_until: DateTime<Utc>,
}

impl Expiry {
    /// Builds the event that reports the period. All instances that find it derive the same id, so it is stored once.
    pub(super) fn envelope(&self, subscription: &str) -> Envelope {
        report(
            id_of(&["expired", subscription, &self.sent_from.to_rfc3339()]),
            Jump::MISSED,
            self,
            subscription,
        )
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sent_from, sent_until } = self;
        write!(
            f,
            "the consumer was down or behind for longer than the broker keeps messages, so the broker may have deleted those that \
             were sent from {sent_from} to about {sent_until}; let the producer send them again, and let the broker keep more"
        )
    }
}

impl fmt::Display for Jump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, from, to, missed } = self;
        if *missed > 0 {
            write!(
                f,
                "the broker deleted {missed} messages of {partition:?} before they were received, at offsets {from} to {}; \
                 let the producer send them again, and let the broker keep more",
                to.saturating_sub(1)
            )
        } else {
            write!(
                f,
                "{partition:?} went back from offset {from} to {to}, and its messages are handled as new ones; if its offsets \
                 were reset, check for repeated effects; if it was created again or restored, check for lost messages"
            )
        }
    }
}

/// Merges consecutive gaps in the same partition, so that a batch with many gaps causes one report.
pub(super) fn joined(mut jumps: Vec<Jump>) -> Vec<Jump> {
    jumps.dedup_by(|next, first| {
        let joins = next.partition == first.partition && next.missed > 0 && first.missed > 0;
        if joins {
            first.to = next.to;
            first.missed += next.missed;
        }
        joins
    });
    jumps
}

/// Adds the handlers that turn reports of gaps or rewinds in a partition's offsets into dead letters.
pub(super) fn with_handlers(router: Router) -> Router {
    let fail = || -> Box<ErasedHandler> {
        Box::new(|call: &Call| {
            let payload = call.context().payload();
            let queue = call.context().header("subscription").unwrap_or_default();
            let expired = |expiry: Expiry| (expiry.to_string(), missed_messages(queue));
            let jumped = serde_json::from_str::<Jump>(payload).map(|jump| (jump.to_string(), jump.risk()));
            let text = jumped.or_else(|_| serde_json::from_str(payload).map(expired)).map_or_else(
                |_| "its row isn't a report".to_owned(),
                |(text, risk)| format!("{text}; if it is expected, accept the risk `{}`", risk.id()),
            );
            Err(HandlerError::terminal(FormatError::new(format!("{text}. Then skip this dead letter"))))
        })
    };
    router.with_untyped("outbox.report-missed", MISSED_MESSAGES, fail()).with_untyped(
        "outbox.report-rewound",
        REWOUND_PARTITION,
        fail(),
    )
}
