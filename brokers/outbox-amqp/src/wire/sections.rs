//! Splits a message into sections by their encoded sizes. Only scalar values are decoded, so no content can cause a
//! failure or recursion.

use chrono::{DateTime, SecondsFormat};
use fe2o3_amqp::types::{
    messaging::{Batch, Data},
    primitives::Value,
};
use outbox_core::consume::bytes_as_text;

const NULL: u8 = 0x40;
const ANNOTATIONS: u8 = 0x72;
const PROPERTIES: u8 = 0x73;
const APPLICATION_PROPERTIES: u8 = 0x74;
const DATA: u8 = 0x75;
const VALUE: u8 = 0x77;

/// The symbolic names of AMQP type descriptors, each with its numeric code. A sender may use either form.
const DESCRIPTOR_NAMES: [(&str, u8); 7] = [
    ("amqp:transfer:list", 0x14),
    ("amqp:message-annotations:map", ANNOTATIONS),
    ("amqp:properties:list", PROPERTIES),
    ("amqp:application-properties:map", APPLICATION_PROPERTIES),
    ("amqp:data:binary", DATA),
    ("amqp:amqp-sequence:list", 0x76),
    ("amqp:amqp-value:*", VALUE),
];

/// A field of the AMQP `properties` section. The discriminant is the field's index in that section.
#[derive(Clone, Copy)]
pub(crate) enum Property {
    MessageId = 0,
    Subject = 3,
    ReplyTo = 4,
    CorrelationId = 5,
    ContentType = 6,
    CreationTime = 9,
    GroupId = 10,
}

/// The sections of a message. Their values stay encoded.
#[derive(Default)]
pub(crate) struct Sections<'a> {
    annotations: &'a [u8],
    properties: &'a [u8],
    application_properties: &'a [u8],
    pub(crate) body: Vec<u8>,
}

impl<'a> Sections<'a> {
    /// Reassembles the encoded message from the data sections that [`wrap`](super::wrap()) put around its parts.
    pub(crate) fn joined(parts: Batch<Data>) -> Vec<u8> {
        // Most messages have one part, which needn't be copied.
        let mut parts = parts.into_iter().map(|data| data.0.into_vec());
        let mut bytes = parts.next().unwrap_or_default();
        for part in parts {
            bytes.extend(part);
        }
        bytes
    }

    /// Splits an encoded message into its sections. If it isn't a valid sequence of sections, all its bytes become the
    /// body.
    pub(crate) fn of(message: &'a [u8]) -> Self {
        let mut sections = Self::default();
        let mut rest = message;
        while !rest.is_empty() {
            let Some(section) = split(&mut rest).filter(|section| section[0] == 0) else {
                return Self { body: message.to_vec(), ..Self::default() };
            };
            match code(section) {
                Some((ANNOTATIONS, value)) => sections.annotations = value,
                Some((PROPERTIES, value)) => sections.properties = value,
                Some((APPLICATION_PROPERTIES, value)) => sections.application_properties = value,
                // The body of a JMS text message is a string. Other values stay encoded, for `Consumer::read_with`.
                Some((DATA..=VALUE, value)) if value != [NULL] => {
                    sections.body.extend(content(value).unwrap_or(value));
                }
                _ => {}
            }
        }
        sections
    }

    pub(crate) fn property(&self, property: Property) -> Option<&'a [u8]> {
        items(self.properties).nth(property as usize).filter(|value| *value != [NULL])
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&'a [u8]> {
        pairs(self.annotations).find(|(key, _)| content(key) == Some(name.as_bytes())).map(|(_, value)| value)
    }

    pub(crate) fn application_properties(&self) -> impl Iterator<Item = (String, String)> {
        pairs(self.application_properties).map(|(name, value)| (text(name), text(value)))
    }

    /// Iterates over the entries of the body's nested map `inner`, and then over the body's own entries.
    pub(crate) fn body_with(&self, inner: &str) -> impl Iterator<Item = (String, String)> {
        let inner =
            pairs(&self.body).filter(move |(name, _)| text(name) == inner).flat_map(|(_, map)| pairs(map));
        inner.chain(pairs(&self.body)).map(|(name, value)| (text(name), text(value)))
    }
}

/// Splits one encoded AMQP value off the front of `rest`. The high nibble of its first byte determines how its size is
/// encoded.
pub(super) fn split<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    let mut missing = 1_usize;
    while missing > 0 {
        let (first, tail) = rest.get(length..)?.split_first()?;
        let size = match first >> 4 {
            // A descriptor and the value that it describes.
            0 if *first == 0 => {
                missing += 2;
                0
            }
            4 => 0,
            fixed @ 5..=9 => 1 << (fixed - 5),
            0xa | 0xc | 0xe => 1 + usize::from(*tail.first()?),
            0xb | 0xd | 0xf => {
                usize::try_from(u32::from_be_bytes(*tail.first_chunk()?)).ok()?.checked_add(4)?
            }
            _ => return None,
        };
        length = size.checked_add(length + 1)?;
        missing -= 1;
    }
    rest.split_off(..length)
}

/// Splits an encoded section or performative into its descriptor code and its value.
pub(super) fn code(described: &[u8]) -> Option<(u8, &[u8])> {
    let mut value = described.strip_prefix(&[0])?;
    let code = match split(&mut value)? {
        [0x53, code] | [0x80, 0, 0, 0, 0, 0, 0, 0, code] => *code,
        symbol => DESCRIPTOR_NAMES.iter().find(|(name, _)| content(symbol) == Some(name.as_bytes()))?.1,
    };
    Some((code, value))
}

/// Returns the content of an encoded string, symbol or binary value, and `None` for other types.
fn content(value: &[u8]) -> Option<&[u8]> {
    if let [0xa0..=0xaf, _, bytes @ ..] | [0xb0..=0xbf, _, _, _, _, bytes @ ..] = value {
        Some(bytes)
    } else {
        None
    }
}

/// Iterates over the items of an encoded list or map. The keys and values of a map alternate.
fn items(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = match value {
        [0xc0 | 0xc1, _, _, items @ ..] | [0xd0 | 0xd1, _, _, _, _, _, _, _, _, items @ ..] => items,
        _ => &[],
    };
    std::iter::from_fn(move || split(&mut rest))
}

fn pairs(map: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut items = items(map);
    std::iter::from_fn(move || items.next().zip(items.next()))
}

/// Formats an encoded AMQP value as text. Lists, maps and bytes that aren't text become hexadecimal.
pub(crate) fn text(mut value: &[u8]) -> String {
    // Microsoft's clients send URLs and durations as described values.
    while let Some(mut described) = value.strip_prefix(&[0])
        && split(&mut described).is_some()
    {
        value = described;
    }
    let is_scalar = value.first().is_some_and(|first| (NULL..0xa0).contains(first));
    match is_scalar.then(|| serde_amqp::from_slice(value).ok()).flatten() {
        Some(Value::Null) => String::new(),
        Some(Value::Char(character)) => character.to_string(),
        // The CloudEvents SDKs send the `time` attribute as a timestamp.
        Some(Value::Timestamp(time)) => DateTime::from_timestamp_millis(time.milliseconds()).map_or_else(
            || time.milliseconds().to_string(),
            |time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true),
        ),
        Some(other) => other.to_string(),
        None => bytes_as_text(content(value).unwrap_or(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::{Sections, text};

    #[test]
    fn a_message_that_is_cut_short_keeps_its_bytes() {
        let message =
            b"\x00\x53\x74\xc1\x08\x02\xa1\x01a\xa1\x02\xff\xfe\x00\xa3\x10amqp:data:binary\xa0\x02{}";
        let sections = Sections::of(message);
        assert!(sections.application_properties().eq([("a".to_owned(), "0xfffe".to_owned())]));
        assert_eq!(sections.body, b"{}");
        for length in (1..message.len()).filter(|length| *length != 13) {
            assert_eq!(Sections::of(&message[..length]).body, message[..length]);
        }
    }

    #[test]
    fn descriptors_can_be_nested_to_any_depth() {
        assert_eq!(text(&[&b"\x00\x53\x01".repeat(100_000)[..], b"\x52\x07"].concat()), "7");
        assert_eq!(Sections::of(&vec![0; 100_000]).body.len(), 100_000);
    }
}
