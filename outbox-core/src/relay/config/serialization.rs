//! Reads a [`RelayConfig`] with serde.
//!
//! Only `Serialize` is derived. A derived `Deserialize` can't override a configuration other than the default one. It also
//! rejects null, which YAML has for an empty value and for a section whose lines are all commented out.

use super::{RelayConfig, Retention};
use crate::{operate::parse::parse_span, router::CircuitPolicy, row::RetryPolicy, time_span::FOREVER};
use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, Visitor},
};
use serde_json::Value;
use std::{fmt, time::Duration};

impl RelayConfig {
    /// Returns this configuration with the settings that the deserializer has, for a service whose defaults differ from the
    /// library's. The keys and values are those of [`Deserialize`](Self#files-and-the-environment).
    ///
    /// # Errors
    ///
    /// If a key is unknown, or its value has the wrong form. [`validate`](Self::validate) checks the ranges.
    pub fn overridden_by<'de, D: Deserializer<'de>>(mut self, settings: D) -> Result<Self, D::Error> {
        self.read(settings).map(|()| self)
    }
}

/// The value of a key: a scalar or a section.
trait Setting {
    /// Overrides this value. Null keeps it, except for an optional duration.
    fn set(&mut self, value: &Value) -> Result<(), String>;
}

/// Collects the entries of a section that has these keys.
struct Entries(&'static [&'static str]);

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, Value)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a section with the keys `{}`", self.0.join("`, `"))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }
}

/// Implements `Deserialize` for a struct of settings. It doesn't compile if a field is left out.
macro_rules! section {
    ($name:ident: $($key:ident)+) => {
        impl $name {
            fn read<'de, D: Deserializer<'de>>(&mut self, deserializer: D) -> Result<(), D::Error> {
                const KEYS: &[&str] = &[$(stringify!($key)),+];
                let Self { $($key,)+ more: () } = self;
                for (key, value) in deserializer.deserialize_struct(stringify!($name), KEYS, Entries(KEYS))? {
                    let result = match &*key {
                        $(stringify!($key) => $key.set(&value),)+
                        _ => return Err(Error::unknown_field(&key, KEYS)),
                    };
                    result.map_err(|error| D::Error::custom(format!("`{key}`: {error}")))?;
                }
                Ok(())
            }
        }

        impl Setting for $name {
            fn set(&mut self, value: &Value) -> Result<(), String> {
                if value.is_null() { Ok(()) } else { self.read(value).map_err(|error| error.to_string()) }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut section = Self::default();
                section.read(deserializer).map(|()| section)
            }
        }
    };
}

section! {
    RelayConfig: name program wait_for_programs batch_size concurrency max_payload_bytes max_crashes lease
    handler_timeout poll_min poll_max shutdown_timeout retry circuit retention
}
section!(RetryPolicy: max_attempts base cap);
section!(CircuitPolicy: failures base cap);
section!(Retention: dispatched resolved history);

/// Implements [`Setting`] for a type whose values `parse` reads.
macro_rules! scalar {
    ($type:ty, $parse:expr, $expected:literal) => {
        impl Setting for $type {
            fn set(&mut self, value: &Value) -> Result<(), String> {
                match $parse(value) {
                    Some(parsed) => *self = parsed,
                    None if value.is_null() => {}
                    None => return Err(format!("{value} isn't {}", $expected)),
                }
                Ok(())
            }
        }
    };
}

scalar!(u32, number, "a whole number from 0 to 4294967295");
scalar!(u64, number, "a whole number without a sign or a unit");
scalar!(usize, number, "a whole number without a sign or a unit");
scalar!(String, text, "a text; put it in quotes");
scalar!(Duration, duration, "a time with a unit, such as 0s, 30s or 2m");
scalar!(
    Option<Duration>,
    optional_duration,
    "a time with a unit, such as 12h or 7d; write `0s` for immediately, or `forever` for no limit"
);

/// Returns a string or an integer as text. Some loaders convert every variable that looks like a number. A fraction is
/// rejected, because `1.10` would become `1.1`.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => None,
    }
}

fn number<T: std::str::FromStr>(value: &Value) -> Option<T> {
    text(value)?.trim().parse().ok()
}

/// Requires a unit even for 0, which many other tools read as no limit.
fn duration(value: &Value) -> Option<Duration> {
    parse_span(value.as_str().filter(|text| text.contains(char::is_alphabetic))?)
}

#[expect(clippy::option_option, reason = "the outer `None` is an invalid value")]
fn optional_duration(value: &Value) -> Option<Option<Duration>> {
    let is_forever = value.as_str().is_some_and(|text| text.trim().eq_ignore_ascii_case(FOREVER));
    if is_forever || value.is_null() { Some(None) } else { duration(value).map(Some) }
}
