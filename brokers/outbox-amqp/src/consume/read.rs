//! Converts an encoded AMQP message from any producer into a `Received`.

use crate::wire::{Property, Sections, text};
use outbox_core::consume::{Position, Received};

/// The prefix of generated AMQP group ids that are shared by several ordering keys, or given to messages without a key.
pub(crate) const SHARED_GROUP_PREFIX: &str = "outbox:";

pub(super) fn message(queue: &str, bytes: &[u8]) -> Received {
    let mut sections = Sections::of(bytes);
    let mut received = Received::new(queue, std::mem::take(&mut sections.body));
    let property = |field| sections.property(field).map(text).filter(|value| !value.is_empty());
    let header = |(name, field): (&str, Property)| Some((name.to_owned(), property(field)?));
    received.headers.extend(
        [("subject", Property::Subject), ("reply-to", Property::ReplyTo)].into_iter().filter_map(header),
    );
    received.headers.extend(sections.application_properties());
    // These two properties determine how the message is deduplicated and decoded, so they override headers of the same
    // name. Qpid Proton writes the string "None" for a missing content type.
    let overriding = [("message-id", Property::MessageId), ("content-type", Property::ContentType)]
        .into_iter()
        .filter_map(header);
    received.headers.extend(overriding.filter(|(_, value)| value != "None"));
    received.correlation_id = property(Property::CorrelationId);
    received.key = property(Property::GroupId).filter(|group| !group.starts_with(SHARED_GROUP_PREFIX));
    let number = sections.annotation("x-opt-sequence-number").and_then(|number| text(number).parse().ok());
    received.position = number.map(|offset| Position { partition: queue.to_owned(), offset });
    // A delivery count of zero doesn't rule out an earlier delivery: the protocol counts only failed ones.
    received.redelivered = received.position.is_none();
    let published = sections.annotation("x-opt-enqueued-time").or(sections.property(Property::CreationTime));
    published.and_then(milliseconds).into_iter().fold(received, Received::published)
}

/// Decodes an AMQP timestamp to Unix milliseconds. Returns `None` for 0, which some clients write for a missing time.
fn milliseconds(timestamp: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(timestamp.strip_prefix(&[0x83])?.try_into().ok()?)).filter(|time| *time != 0)
}
