//! Decodes stored payloads. Its errors never quote a value.

use super::EventName;
use serde::de::DeserializeOwned;
use serde_json::error::Category;

/// A stored payload that cannot be turned into an event. Retrying doesn't help.
///
/// serde's own message is dropped, because it quotes payload values, and this error is stored and logged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The payload isn't JSON, or is cut off.
    #[error(
        "the payload is not valid JSON (line {line}, column {column}); it was damaged after it was stored, so skip the message"
    )]
    Syntax {
        /// The line of the error in the stored text, from 1.
        line: usize,
        /// The column of the error in the stored text.
        column: usize,
    },
    /// The JSON doesn't match the type: a missing field, a wrong type or an unknown variant.
    #[error(
        "the payload does not match the event's type (line {line}, column {column}{}); make the type read it, for example with `#[serde(default)]` for a new field, and replay the message",
        problem.as_ref().map_or_default(|problem| format!(": {problem}"))
    )]
    Shape {
        /// The line of the error in the stored text, from 1.
        line: usize,
        /// The column of the error in the stored text.
        column: usize,
        /// The mismatch, if it can be described without the value: "missing field `total`", or "expected u64".
        problem: Option<String>,
    },
    /// This build cannot read the version.
    #[error(
        "version {version} of the payload cannot be read as {event}; add that version to the event's `upcast_from` chain, or deploy a build that reads it"
    )]
    UnsupportedVersion {
        /// Name and version of the event type that the payload was to be decoded as.
        event: EventName,
        /// The stored version.
        version: u16,
    },
    /// The conversion from an older version rejected the payload.
    #[error(
        "version {version} of the payload cannot be converted to {event}: {reason}; fix the conversion and replay the message"
    )]
    Refused {
        /// Name and version of the event type that the payload couldn't be converted to.
        event: EventName,
        /// The stored version.
        version: u16,
        /// The conversion's error message. It must not quote the payload.
        reason: String,
    },
}

impl DecodeError {
    /// An error for a version that the type cannot read.
    pub fn unsupported_version(event: EventName, version: u16) -> Self {
        Self::UnsupportedVersion { event, version }
    }

    pub(crate) fn refused(event: EventName, version: u16, reason: &str) -> Self {
        Self::Refused { event, version, reason: reason.to_owned() }
    }
}

/// The parts of a `serde_json` error that come from the type and not from the payload.
fn problem(error: &serde_json::Error) -> Option<String> {
    let text = error.to_string();
    // An error inside a tagged or untagged enum can lack a position.
    let text = if error.line() == 0 { &text } else { text.rsplit_once(" at line ")?.0 };
    if text.starts_with("missing field `")
        || text.starts_with("data did not match any variant of untagged enum")
    {
        return Some(text.to_owned());
    }
    let (found, expected) = text.rsplit_once(", expected ")?;
    let is_about_type =
        ["invalid type: ", "invalid value: ", "invalid length "].iter().any(|start| found.starts_with(start));
    is_about_type.then(|| format!("expected {expected}"))
}

/// Parses JSON. Errors contain only the position.
///
/// # Errors
///
/// [`DecodeError::Syntax`] or [`DecodeError::Shape`].
pub fn decode_json<T: DeserializeOwned>(payload: &str) -> Result<T, DecodeError> {
    serde_json::from_str(payload).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        match error.classify() {
            Category::Data => DecodeError::Shape { line, column, problem: problem(&error) },
            Category::Syntax | Category::Eof | Category::Io => DecodeError::Syntax { line, column },
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_never_quotes_the_payload() {
        let shape = decode_json::<u32>("\"alice@example.com\"").unwrap_err();
        let problem = Some("expected u32".to_owned());
        assert_eq!(shape, DecodeError::Shape { line: 1, column: 19, problem });
        assert!(!format!("{shape} {shape:?}").contains("alice"));
        assert!(matches!(decode_json::<Vec<u32>>("[1"), Err(DecodeError::Syntax { .. })));
    }

    #[test]
    fn only_the_type_is_taken_from_the_text_of_serde_json() {
        let problem_of = |json| problem(&serde_json::from_str::<std::ops::Range<u8>>(json).unwrap_err());
        assert_eq!(problem_of(r#"{"start":1}"#).as_deref(), Some("missing field `end`"));
        assert_eq!(problem_of(r#"{"start":"secret"}"#).as_deref(), Some("expected u8"));
        assert_eq!(problem_of(r#"{"start":300}"#).as_deref(), Some("expected u8"));
    }

    #[test]
    fn a_field_that_a_tagged_enum_misses_is_named() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(tag = "is")]
        enum Post {
            Tagged { _tags: Vec<String> },
        }
        let error = serde_json::from_str::<Post>(r#"{"is":"Tagged"}"#).unwrap_err();
        assert_eq!(problem(&error).as_deref(), Some("missing field `_tags`"));
    }
}
