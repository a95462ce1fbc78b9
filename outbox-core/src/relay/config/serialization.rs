//! Reads and writes a [`RelayConfig`] with serde.
//!
//! The derives don't suffice: a number from the environment is a string, each error must name its key in every format, and a
//! file can override a configuration other than the default one.

use super::{RelayConfig, Retention};
use crate::{operate::parse_span, origin::log, router::CircuitPolicy, row::RetryPolicy};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, DeserializeSeed, MapAccess, Visitor},
    ser::SerializeStruct as _,
};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Mutex, PoisonError},
    time::Duration,
};

/// The text for an optional duration without a value. TOML and the environment have no null.
const FOREVER: &str = "forever";

/// The keys that were set to 0 without a unit, and whether each has been logged. Many services read their settings
/// before they install a subscriber, and a `RelayConfig` has no field that could record this.
static BARE_ZEROS: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());

/// Records an optional duration of 0, which many other tools read as no limit.
fn check_bare_zero(path: &str, value: &Value) {
    if duration(value) == Some(Duration::ZERO)
        && text(value).is_some_and(|text| !text.contains(char::is_alphabetic))
    {
        BARE_ZEROS.lock().unwrap_or_else(PoisonError::into_inner).entry(path.to_owned()).or_default();
        if tracing::enabled!(tracing::Level::WARN) {
            warn_of_bare_zeros();
        }
    }
}

/// Logs each key that was set to 0 without a unit, once in a process.
pub(in crate::relay) fn warn_of_bare_zeros() {
    for (path, is_logged) in BARE_ZEROS.lock().unwrap_or_else(PoisonError::into_inner).iter_mut() {
        if !std::mem::replace(is_logged, true) {
            let effect = if path == "wait_for_programs" { "ends the wait" } else { "deletes finished rows" };
            log!(
                warn,
                "`{path} = 0` {effect} immediately; write `0s` if that is intended, or `forever` for no limit"
            );
        }
    }
}

impl RelayConfig {
    /// Returns this configuration with the settings that the deserializer has, for a service whose defaults differ from the
    /// library's. The keys and values are those of [`Deserialize`](Self#files-and-the-environment).
    ///
    /// # Errors
    ///
    /// If a key is unknown, or its value has the wrong form. [`validate`](Self::validate) checks the ranges.
    pub fn overridden_by<'de, D: Deserializer<'de>>(self, settings: D) -> Result<Self, D::Error> {
        read_root(self, settings)
    }
}

/// The value of a key: a scalar or a section.
trait Setting {
    /// Overrides this value. `path` is its full key, such as `retry.cap`, for error messages.
    fn read<'de, D: Deserializer<'de>>(&mut self, path: &str, deserializer: D) -> Result<(), D::Error>;

    fn written(&self) -> impl Serialize;
}

/// A struct of settings.
trait Section {
    const NAME: &'static str;
    const KEYS: &'static [&'static str];

    /// Reads the value of `key`, which is next in the map.
    fn read_key<'de, M: MapAccess<'de>>(
        &mut self,
        key: &str,
        path: &str,
        map: &mut M,
    ) -> Result<(), M::Error>;
}

/// The setting that the deserializer's next value overrides.
struct Target<'a, T> {
    setting: &'a mut T,
    path: &'a str,
}

impl<'de, T: Setting> DeserializeSeed<'de> for Target<'_, T> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.setting.read(self.path, deserializer)
    }
}

impl<'de, T: Section> Visitor<'de> for Target<'_, T> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a section with the keys `{}`", T::KEYS.join("`, `"))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        while let Some(key) = map.next_key::<String>()? {
            let path = if self.path.is_empty() { key.clone() } else { format!("{}.{key}", self.path) };
            self.setting.read_key(&key, &path, &mut map)?;
        }
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_struct(T::NAME, T::KEYS, self)
    }

    /// In YAML, a section is null if all its lines are commented out.
    fn visit_none<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }
}

fn read_root<'de, T: Section, D: Deserializer<'de>>(mut section: T, deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_struct(T::NAME, T::KEYS, Target { setting: &mut section, path: "" })?;
    Ok(section)
}

/// Implements serde's traits for a struct. It doesn't compile if a field is left out.
macro_rules! section {
    ($name:ident: $($key:ident)+) => {
        impl Section for $name {
            const NAME: &'static str = stringify!($name);
            const KEYS: &'static [&'static str] = &[$(stringify!($key)),+];

            fn read_key<'de, M: MapAccess<'de>>(&mut self, key: &str, path: &str, map: &mut M) -> Result<(), M::Error> {
                match key {
                    $(stringify!($key) => map.next_value_seed(Target { setting: &mut self.$key, path }),)+
                    _ => Err(de::Error::unknown_field(path, Self::KEYS)),
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                read_root(Self::default(), deserializer)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let Self { $($key,)+ more: () } = self;
                let mut section = serializer.serialize_struct(Self::NAME, Self::KEYS.len())?;
                $(section.serialize_field(stringify!($key), &$key.written())?;)+
                section.end()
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

impl<T: Section + Serialize> Setting for T {
    fn read<'de, D: Deserializer<'de>>(&mut self, path: &str, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_option(Target { setting: self, path })
    }

    fn written(&self) -> impl Serialize {
        self
    }
}

/// Implements [`Setting`] for a scalar. Null, which an empty value in YAML is, keeps the setting unless `parse` accepts it.
macro_rules! scalar {
    ($type:ty, $parse:expr, $write:expr, $expected:literal $(, $check:ident)?) => {
        impl Setting for $type {
            fn read<'de, D: Deserializer<'de>>(
                &mut self,
                path: &str,
                deserializer: D,
            ) -> Result<(), D::Error> {
                let value = Value::deserialize(deserializer)?;
                $($check(path, &value);)?
                match $parse(&value) {
                    Some(parsed) => *self = parsed,
                    None if value.is_null() => {}
                    None => return Err(de::Error::custom(format!("`{path}`: {value} isn't {}", $expected))),
                }
                Ok(())
            }

            fn written(&self) -> impl Serialize {
                $write(self)
            }
        }
    };
}

scalar!(u32, number, Clone::clone, "a whole number from 0 to 4294967295");
scalar!(u64, number, Clone::clone, "a whole number without a sign or a unit");
scalar!(usize, number, Clone::clone, "a whole number without a sign or a unit");
scalar!(String, text, Clone::clone, "a text; put it in quotes");
scalar!(Duration, duration, |duration: &Self| with_unit(*duration), "a time with a unit, such as 30s or 2m");
scalar!(
    Option<Duration>,
    optional_duration,
    |duration: &Self| duration.map_or_else(|| FOREVER.to_owned(), with_unit),
    "a time with a unit, such as 12h or 7d, or `forever`",
    check_bare_zero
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

fn duration(value: &Value) -> Option<Duration> {
    parse_span(&text(value)?)
}

#[expect(clippy::option_option, reason = "the outer `None` is an invalid value")]
fn optional_duration(value: &Value) -> Option<Option<Duration>> {
    let is_forever = value.as_str().is_some_and(|text| text.trim().eq_ignore_ascii_case(FOREVER));
    if is_forever || value.is_null() { Some(None) } else { duration(value).map(Some) }
}

/// Formats a duration in the largest unit that loses nothing.
fn with_unit(duration: Duration) -> String {
    const SECOND: u128 = 1_000_000_000;
    const UNITS: [(u128, &str); 5] =
        [(86_400 * SECOND, "d"), (3_600 * SECOND, "h"), (60 * SECOND, "m"), (SECOND, "s"), (1_000_000, "ms")];
    let nanos = duration.as_nanos();
    let (size, unit) = UNITS.into_iter().find(|(size, _)| nanos.is_multiple_of(*size)).unwrap_or((1, "ns"));
    format!("{}{unit}", nanos / size)
}
