//! One incompatibility between a writer and a reader.

use std::fmt;

/// The kind of compatibility that a difference breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Compatibility {
    /// This build can read rows that are already stored.
    Backward,
    /// The previous build can read rows that this build writes. Both run at the same time during a deployment.
    Forward,
    /// This build can read the rows that it writes.
    RoundTrip,
    /// Consumers that rely on the AsyncAPI document can read the messages that this build publishes.
    Published,
    /// This build can read the messages that another service publishes.
    Received,
}

/// The rule id that is reported for an event field that is serialized, but ignored during deserialization.
pub(crate) const IGNORED: &str = "field-ignored";

/// The rule id that is reported for an object that has lost one field and gained another.
pub(crate) const RENAMED: &str = "field-renamed";

/// The cause of an incompatibility between the writer's and the reader's schema of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The reader requires a field that is never written.
    Missing,
    /// The reader requires a field that is sometimes left out.
    Optional,
    /// The reader rejects a field that is written.
    Rejected,
    /// The reader drops a field that is written.
    Ignored,
    /// An object has lost one field and gained another.
    Renamed,
    /// A variant is written that the reader doesn't know.
    Variant,
    /// Null is written, but the reader doesn't accept it.
    Null,
    Type,
    /// The writer's schema allows a number or a length outside the range that the reader accepts.
    Range,
    Format,
    /// The writer can produce map keys that the reader doesn't accept.
    Keys,
    /// The value is encrypted with `Sealed` in the writer's schema or in the reader's, but not in both.
    Seal,
    /// The schema uses something that the check doesn't support.
    Unsupported,
}

impl Kind {
    fn rule(self, breaks: Compatibility) -> &'static str {
        use Compatibility::{Backward, Forward, Published, Received, RoundTrip};
        let breaks = match breaks {
            Published => Forward,
            Received => RoundTrip,
            stored => stored,
        };
        match (self, breaks) {
            (Self::Missing, Backward) => "required-field-added",
            (Self::Missing, Forward) => "field-removed",
            (Self::Missing, _) => "field-not-written",
            (Self::Optional, Backward) => "field-now-required",
            (Self::Optional, Forward) => "field-now-optional",
            (Self::Optional, _) => "field-not-always-written",
            (Self::Rejected, Backward) => "field-refused",
            (Self::Rejected, Forward) => "field-added",
            (Self::Rejected, _) => "field-not-read",
            (Self::Ignored, _) => IGNORED,
            (Self::Renamed, _) => RENAMED,
            (Self::Variant, Backward) => "variant-removed",
            (Self::Variant, Forward) => "variant-added",
            (Self::Variant, _) => "variant-not-read",
            (Self::Null, Backward) => "null-refused",
            (Self::Null, Forward) => "null-added",
            (Self::Null, _) => "null-not-read",
            (Self::Type, _) => "type-changed",
            (Self::Range, Forward) => "range-widened",
            (Self::Range, _) => "range-narrowed",
            (Self::Format, _) => "format-changed",
            (Self::Keys, _) => "keys-changed",
            (Self::Seal, _) => "seal-changed",
            (Self::Unsupported, _) => "cannot-prove",
        }
    }
}

/// One incompatibility between a written payload and a reader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Difference {
    /// The path within the payload, such as `address.street` or `items[].price`. Empty for the payload itself.
    pub path: String,
    /// The stable id of the violated compatibility rule, such as `field-removed` or `type-changed`.
    pub rule: &'static str,
    /// The kind of compatibility that this schema difference breaks.
    pub breaks: Compatibility,
    /// A description of the mismatch between the serialized value and what the deserializing type expects.
    pub text: String,
}

impl Difference {
    pub(crate) fn new(kind: Kind, breaks: Compatibility, path: &str, text: String) -> Self {
        Self { path: path.to_owned(), rule: kind.rule(breaks), breaks, text }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = if self.path.is_empty() { "the payload" } else { &self.path };
        write!(f, "[{}] {path}: {}", self.rule, self.text)?;
        // Both builds read such a payload, but without its value.
        if self.rule == RENAMED { Ok(()) } else { write!(f, "; {}", self.breaks) }
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Backward => "this build cannot read rows that are already stored",
            Self::Forward => "the previous build cannot read rows that this build writes",
            Self::RoundTrip => "this build cannot read the rows that it writes",
            Self::Published => "running consumers cannot read it",
            Self::Received => "this build cannot read it",
        })
    }
}
