//! Reads a message of any producer.

use crate::wire::{Sections, text};
use outbox_core::consume::{Position, Received};

/// Begins a group that doesn't stand for one ordering key.
pub(crate) const SHARED_GROUP: &str = "outbox:";

/// The places of properties in their list.
const MESSAGE_ID: usize = 0;
const SUBJECT: usize = 3;
const REPLY_TO: usize = 4;
const CORRELATION_ID: usize = 5;
const CONTENT_TYPE: usize = 6;
const CREATION_TIME: usize = 9;
const GROUP_ID: usize = 10;

pub(super) fn message(queue: &str, bytes: &[u8]) -> Received {
    let mut sections = Sections::of(bytes);
    let mut received = Received::new(queue, std::mem::take(&mut sections.body));
    let property = |place| sections.property(place).map(text).filter(|value| !value.is_empty());
    let header = |(name, place): (&str, usize)| Some((name.to_owned(), property(place)?));
    received.headers.extend([("subject", SUBJECT), ("reply-to", REPLY_TO)].into_iter().filter_map(header));
    received.headers.extend(sections.application_properties());
    // These two decide how the message is recognised and read, even if a header has the same name. Qpid Proton writes the text
    // "None" for a missing content type.
    let deciding =
        [("message-id", MESSAGE_ID), ("content-type", CONTENT_TYPE)].into_iter().filter_map(header);
    received.headers.extend(deciding.filter(|(_, value)| value != "None"));
    received.correlation_id = property(CORRELATION_ID);
    received.key = property(GROUP_ID).filter(|group| !group.starts_with(SHARED_GROUP));
    let number = sections.annotation("x-opt-sequence-number").and_then(|number| text(number).parse().ok());
    received.position = number.map(|offset| Position { partition: queue.to_owned(), offset });
    let published = sections.annotation("x-opt-enqueued-time").or(sections.property(CREATION_TIME));
    published.and_then(milliseconds).into_iter().fold(received, Received::published)
}

/// Some clients write 0 for a missing time.
fn milliseconds(timestamp: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(timestamp.strip_prefix(&[0x83])?.try_into().ok()?)).filter(|time| *time != 0)
}
