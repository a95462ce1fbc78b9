//! Events as NATS messages.

use async_nats::{
    HeaderMap, HeaderName, HeaderValue,
    jetstream::{self, context::PublishError, message::PublishMessage},
};
use outbox_core::publish::{Outgoing, PACKED_HEADERS};
use percent_encoding::{percent_decode_str, percent_encode_byte};
use std::{collections::BTreeMap, error::Error};

/// The prefix of headers that the server interprets, such as `Nats-Rollup`. Some server versions also match it inside
/// header names and values.
const RESERVED_PREFIX: &str = "Nats-";

/// The maximum length of a subject. The server closes the connection if a protocol line exceeds 4,096 bytes.
const MAX_SUBJECT_BYTES: usize = 3_900;

/// Returns whether `subject` is valid for publishing.
pub(crate) fn is_subject(subject: &str) -> bool {
    let is_token = |token: &str| {
        !token.is_empty()
            && !token.contains(|c: char| c.is_whitespace() || c.is_control() || matches!(c, '*' | '>'))
    };
    subject.len() <= MAX_SUBJECT_BYTES && subject.split('.').all(is_token)
}

/// Converts an outgoing event into a JetStream message, following the NATS binding of CloudEvents. The header
/// `Nats-Msg-Id` lets the server deduplicate it.
pub(crate) fn encode(message: Outgoing) -> PublishMessage {
    let mut headers = HeaderMap::new();
    let mut insert = |name: &str, value: &str| {
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value.parse::<HeaderValue>()) {
            headers.insert(name, value);
        }
    };
    let value_of = |value: &str| escaped(value, |c| !c.is_control());
    // Clients trim header values, so surrounding whitespace wouldn't survive.
    let is_carried = |name: &str, value: &str| !name.is_empty() && value_of(value.trim()) == value;
    for (name, value) in message.portable_headers(is_carried) {
        if name == PACKED_HEADERS {
            insert(&name, &value.replace(RESERVED_PREFIX, "\\u004eats-"));
        } else if !name.is_empty() {
            insert(&escaped(&name, |c| c.is_ascii_graphic() && !matches!(c, ':' | '%')), &value_of(&value));
        }
    }
    for (name, value) in &message.attributes {
        let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '%');
        insert(&format!("ce-{name}"), &escaped(value, is_plain));
    }
    // Consumers recognise the structured mode by its content type.
    insert(
        if message.attributes.is_empty() { "Content-Type" } else { "ce-datacontenttype" },
        message.content_type,
    );
    PublishMessage::build()
        .headers(headers)
        .message_id(message.deduplication_id().to_string())
        .payload(message.payload.into())
}

/// Percent-encodes the characters for which `is_plain` is false, and the first letter of each [`RESERVED_PREFIX`].
fn escaped(text: &str, is_plain: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_plain(c) {
            escaped.push(c);
        } else {
            escaped.extend(c.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        }
    }
    if escaped.contains(RESERVED_PREFIX) { escaped.replace(RESERVED_PREFIX, "%4Eats-") } else { escaped }
}

/// Percent-decodes `text`, reversing [`escaped`]. Returns it unchanged if the result isn't UTF-8.
pub(crate) fn unescaped(text: &str) -> String {
    percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), Into::into)
}

/// Decodes the headers of a received message, omitting the server's `Nats-` headers. If a name repeats, the first value
/// wins.
pub(crate) fn decode(headers: &[(String, String)]) -> BTreeMap<String, String> {
    let get = |wanted: &str| headers.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    // Streams can hold messages whose `Nats-Msg-Id` equals their `ce-id`. Their headers aren't packed, and have escaped
    // control characters.
    let has_escaped_values = get("Nats-Msg-Id").is_some_and(|id| Some(id) == get("ce-id"));
    let decode = |(name, value): &(String, String)| {
        let plain = unescaped(value);
        let is_attribute = name.get(..3).is_some_and(|prefix| prefix.eq_ignore_ascii_case("ce-"));
        let is_escaped =
            is_attribute || (has_escaped_values && escaped(&plain, |c| !c.is_control()) == *value);
        (unescaped(name), if is_escaped { plain } else { value.clone() })
    };
    headers.iter().rev().filter(|(name, _)| !name.starts_with(RESERVED_PREFIX)).map(decode).collect()
}

/// Returns the JetStream API error that caused a failed publish, if any.
pub(crate) fn jetstream_error(error: &PublishError) -> Option<&jetstream::Error> {
    error.source()?.downcast_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_have_no_empty_parts_spaces_or_wildcards() {
        assert!(is_subject("orders.Österreich.42"));
        for bad in ["", ".", "orders.", "orders.*", "orders.>", "or ders", "orders\n"] {
            assert!(!is_subject(bad), "{bad:?}");
        }
    }

    #[test]
    fn attributes_are_percent_encoded_as_the_binding_says() {
        let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '%');
        assert_eq!(escaped("Euro € 😀", is_plain), "Euro%20%E2%82%AC%20%F0%9F%98%80");
        for text in ["Euro € 😀", "100 %", "100%zz", "", "%"] {
            assert_eq!(unescaped(&escaped(text, is_plain)), text);
        }
        assert_eq!(unescaped("50 % of %zz"), "50 % of %zz");
    }
}
