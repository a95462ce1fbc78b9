//! Converts payloads of older versions ("upcasting").

use super::{DecodeError, OutboxEvent, decode_json};
use crate::mask::{mask, masked_message};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{
    any::{Any, TypeId},
    error::Error,
    fmt::Display,
};

/// A type that can be converted from the version before it: every type with `From<P>` or `TryFrom<P>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be converted from `{P}`, which its `upcast_from` names",
    label = "no conversion from this type",
    note = "implement `From<{P}> for {Self}`, or `TryFrom<{P}>` with a displayable error if the conversion can fail"
)]
pub trait Upcast<P>: Sized {
    /// Converts the previous version.
    ///
    /// # Errors
    ///
    /// The conversion's error message.
    fn upcast(previous: P) -> Result<Self, String>;
}

#[diagnostic::do_not_recommend]
impl<P, T: TryFrom<P>> Upcast<P> for T
where
    T::Error: Display + 'static,
{
    fn upcast(previous: P) -> Result<Self, String> {
        T::try_from(previous).map_err(|error| conversion_message(&error))
    }
}

/// A function that converts the JSON of a payload to the next version.
#[diagnostic::on_unimplemented(
    message = "this function cannot convert a payload",
    label = "not `fn(serde_json::Value) -> Result<serde_json::Value, E>`",
    note = "`upcast_json` takes functions `fn(serde_json::Value) -> Result<serde_json::Value, E>` with a displayable `E`"
)]
pub trait JsonUpcast {
    /// Converts the JSON payload to the next version by calling this function.
    ///
    /// # Errors
    ///
    /// The function's error message.
    fn upcast(self, payload: Value) -> Result<Value, String>;
}

#[diagnostic::do_not_recommend]
impl<F, E> JsonUpcast for F
where
    F: FnOnce(Value) -> Result<Value, E>,
    E: Display + 'static,
{
    fn upcast(self, payload: Value) -> Result<Value, String> {
        self(payload).map_err(|error| conversion_message(&error))
    }
}

/// How payloads of one version are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadReader {
    /// The payload is deserialised as this Rust type, which declares that version.
    Type(TypeId),
    /// The payload is converted by the `upcast_json` functions of this Rust type.
    Functions(TypeId),
}

impl PayloadReader {
    /// Returns the reader for a version that is deserialised directly as `E`.
    pub fn itself<E: 'static>() -> Option<Self> {
        Some(Self::Type(TypeId::of::<E>()))
    }

    /// Returns the reader for a version that the `upcast_json` functions of `E` convert.
    pub fn functions<E: 'static>() -> Option<Self> {
        Some(Self::Functions(TypeId::of::<E>()))
    }
}

/// Returns the masked message of a conversion error, which can also be a boxed one.
fn conversion_message<E: Display + 'static>(error: &E) -> String {
    let any: &dyn Any = error;
    let json = any.downcast_ref::<serde_json::Error>().map(|error| error as &(dyn Error + 'static));
    let boxed = || any.downcast_ref::<Box<dyn Error + Send + Sync>>().map(|error| &**error as _);
    let local = || any.downcast_ref::<Box<dyn Error>>().map(|error| &**error);
    json.or_else(boxed).or_else(local).map_or_else(|| mask(&error.to_string()), masked_message)
}

/// Reads a payload as `P` and converts it to `E`.
fn upcast<P: OutboxEvent, E: OutboxEvent + Upcast<P>>(version: u16, payload: &str) -> Result<E, DecodeError> {
    E::reads(version).ok_or_else(|| DecodeError::unsupported_version(E::NAME, version))?;
    let previous = P::decode(version, payload)?;
    E::upcast(previous).map_err(|reason| DecodeError::refused(E::NAME, version, &reason))
}

/// A function that converts a JSON payload to the next version.
type UpcastFn = fn(Value) -> Result<Value, String>;

/// Applies the conversions one after the other, beginning with that for `version`, and parses the result.
///
/// # Errors
///
/// If no conversion starts at `version`, the payload isn't JSON, a conversion fails, or the result doesn't match the
/// type.
pub fn upcast_json<E: OutboxEvent + DeserializeOwned>(
    version: u16,
    payload: &str,
    steps: &[(u16, UpcastFn)],
) -> Result<E, DecodeError> {
    let event = E::NAME;
    let Some(start) = steps.iter().position(|(from, _)| *from == version) else {
        return Err(DecodeError::unsupported_version(event, version));
    };
    let mut value = decode_json::<Value>(payload)?;
    for (from, step) in &steps[start..] {
        value = step(value).map_err(|reason| DecodeError::refused(event.clone(), *from, &reason))?;
    }
    // serde's message would quote the value, and a `Value` has no positions.
    serde_json::from_value(value).map_err(|_| {
        DecodeError::refused(
            event,
            version,
            "the result of its `upcast_json` does not match the event's type",
        )
    })
}

/// The link from an event to its previous version. The derive creates it once, so an unsuitable type is reported once.
#[derive(Debug)]
pub struct Chain<E> {
    /// Whether the previous type is a version of the same event, under its current or a former name.
    pub is_same_event: bool,
    /// Whether the previous type has a lower version than `E`.
    pub is_older: bool,
    /// Returns how the Rust type of the event's previous version decodes a given payload version, or `None` if it
    /// can't.
    pub reader: fn(u16) -> Option<PayloadReader>,
    /// Reads a payload of the previous version or an older one.
    pub decode: fn(u16, &str) -> Result<E, DecodeError>,
}

impl<E: OutboxEvent> Chain<E> {
    /// Links `E` to its previous version `P`.
    pub const fn of<P: OutboxEvent>() -> Self
    where
        E: Upcast<P>,
    {
        let mut is_same_event = same(P::EVENT_TYPE, E::EVENT_TYPE);
        let mut i = 0;
        while i < E::ALIASES.len() {
            is_same_event |= same(P::EVENT_TYPE, E::ALIASES[i]);
            i += 1;
        }
        let is_older = P::EVENT_VERSION < E::EVENT_VERSION;
        Self { is_same_event, is_older, reader: P::reader, decode: upcast::<P, E> }
    }
}

const fn same(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    if a.len() != b.len() {
        return false;
    }
    let mut i = 0;
    while i < a.len() {
        if a[i] != b[i] {
            return false;
        }
        i += 1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::{conversion_message, same};

    #[test]
    fn names_are_compared_to_their_ends() {
        assert!(same("a.b", "a.b") && same("", ""));
        for other in ["a.c", "a.bc", "a.", ""] {
            assert!(!same("a.b", other));
        }
    }

    #[test]
    fn a_serde_error_shows_only_its_position() {
        let error = || serde_json::from_str::<u8>("\"alice\"").unwrap_err();
        let boxed: Box<dyn std::error::Error + Send + Sync> = error().into();
        let local: Box<dyn std::error::Error> = error().into();
        for text in [conversion_message(&error()), conversion_message(&boxed), conversion_message(&local)] {
            assert_eq!(text, "the JSON does not match the type (line 1, column 7)");
        }
        assert_eq!(conversion_message(&"no total"), "no total");
    }
}
