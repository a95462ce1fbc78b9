//! Reports payloads that `Deserialize` reads back as a different value, as with an `untagged` enum whose earlier variant matches.
//!
//! The check serialises each event a second time, so only debug builds and the test kit have it. It never fails a save.

use crate::panics::catch_panic;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use std::{collections::BTreeMap, fmt::Display};

pub(super) const IS_ENABLED: bool = cfg!(any(debug_assertions, feature = "testing"));

/// Locks this process's warnings about values that change when read back from JSON, keyed by event or type name.
fn warnings() -> MutexGuard<'static, BTreeMap<String, String>> {
    static WARNINGS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());
    WARNINGS.lock()
}

/// Returns the warning for an event, if this process has written a payload of it that was read back as a different value.
#[cfg(feature = "testing")]
pub(crate) fn round_trip_warning(event: &super::EventName) -> Option<String> {
    warnings().get(&event.to_string()).cloned()
}

/// Logs a warning, once for each `name`, if a value changes when it is read back from `json`. `rewrite` serialises the
/// value that was read back.
pub(super) fn check(name: &dyn Display, json: &str, rewrite: &dyn Fn() -> serde_json::Result<String>) {
    let Ok(Ok(rewritten)) = catch_panic(rewrite) else { return };
    if is_equivalent(json, &rewritten) {
        return;
    }
    let warning = format!(
        "{name} changes when it is read back from JSON, so handlers receive a different value than the one that was raised. Usually an \
         earlier variant of an `untagged` enum matches too: give the enum a `tag`, or put the variant with more fields first"
    );
    let is_new = warnings().insert(name.to_string(), warning.clone()).is_none();
    if is_new {
        tracing::warn!("{warning}");
    }
}

fn is_equivalent(first: &str, second: &str) -> bool {
    let read = |json| serde_json::from_str(json).ok().as_ref().map(canonical);
    first == second || read(first) == read(second)
}

/// Returns a canonical text of a JSON value, with members and elements sorted. Hash maps and sets serialise in arbitrary order.
fn canonical(value: &Value) -> String {
    let sorted = |mut parts: Vec<String>| {
        parts.sort_unstable();
        parts.join(",")
    };
    match value {
        Value::Array(elements) => format!("[{}]", sorted(elements.iter().map(canonical).collect())),
        Value::Object(members) => {
            let members = members.iter().map(|(name, value)| format!("{name:?}:{}", canonical(value)));
            format!("{{{}}}", sorted(members.collect()))
        }
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::is_equivalent;

    #[test]
    fn only_the_order_is_ignored() {
        let json = r#"{"a":[1,2],"b":0.3}"#;
        assert!(is_equivalent(json, r#"{"b":0.3,"a":[2,1]}"#));
        for other in
            [r#"{"a":[1,2]}"#, r#"{"a":[1],"b":0.3}"#, r#"{"a":[1,2.0],"b":0.3}"#, r#"{"a":[1,2],"b":0.31}"#]
        {
            assert!(!is_equivalent(json, other), "{other}");
        }
    }
}
