//! Finds payloads that `Deserialize` reads back as a different value, as with an `untagged` enum whose earlier variant matches.
//!
//! A lost member fails the save, in every build. Other differences can be intended, such as a normalised text, so only debug
//! builds and the test kit report them, with a warning.

use crate::panics::catch_panic;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use std::{cell::Cell, collections::BTreeMap, fmt::Display};

const WARNS: bool = cfg!(any(debug_assertions, feature = "testing"));

thread_local! {
    /// The state of the event that this thread is writing. A sealed value is checked inside serde, which passes no context.
    static WRITING: Cell<Writing> = const { Cell::new(Writing::Unwatched) };
}

#[derive(Clone, Copy, PartialEq)]
enum Writing {
    /// No event is being written, or the event accepts lost members.
    Unwatched,
    Whole,
    HasLostMember,
}

/// Watches the [checks](check) of one event on this thread, until it is dropped.
pub(super) struct Watch {
    outer: Writing,
}

impl Watch {
    pub(super) fn begin(accepts_loss: bool) -> Self {
        Self { outer: WRITING.replace(if accepts_loss { Writing::Unwatched } else { Writing::Whole }) }
    }

    /// Whether the event, or a sealed value in it, has lost a member.
    #[expect(clippy::unused_self, reason = "the result holds only while the watch exists")]
    pub(super) fn has_lost_member(&self) -> bool {
        WRITING.get() == Writing::HasLostMember
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        WRITING.set(self.outer);
    }
}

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

/// Compares `json` with the value that was read back from it, which `rewrite` serialises. Reports a lost member to the
/// [`Watch`], and logs a warning for another difference, once for each `name`.
pub(super) fn check(name: &dyn Display, json: &str, rewrite: &dyn Fn() -> serde_json::Result<String>) {
    let is_watched = WRITING.get() != Writing::Unwatched;
    if !is_watched && !WARNS {
        return;
    }
    let Ok(Ok(rewritten)) = catch_panic(rewrite) else { return };
    if rewritten == json {
        return;
    }
    let (Ok(written), Ok(read)) = (serde_json::from_str(json), serde_json::from_str(&rewritten)) else {
        return;
    };
    if lacks_member(&written, &read) {
        if is_watched {
            WRITING.set(Writing::HasLostMember);
        }
    } else if WARNS && canonical(&written) != canonical(&read) {
        warn(name);
    }
}

fn warn(name: &dyn Display) {
    let warning = format!(
        "{name} changes when it is read back from JSON, so handlers receive a different value than the one that was raised. Check its \
         `skip_deserializing`, `rename` and conversions, and the order of the variants of an `untagged` enum"
    );
    let is_new = warnings().insert(name.to_string(), warning.clone()).is_none();
    if is_new {
        tracing::warn!("{warning}");
    }
}

/// Whether a member that has a value in `written` is missing in `read`.
///
/// It counts the members at each path without the indexes of arrays, because sets serialise in arbitrary order.
fn lacks_member(written: &Value, read: &Value) -> bool {
    let kept = member_counts(read, |_| true);
    member_counts(written, |member| !member.is_null())
        .iter()
        .any(|(path, count)| kept.get(path).unwrap_or(&0) < count)
}

/// Counts the members that meet a condition, by the names on their path.
fn member_counts(value: &Value, is_counted: fn(&Value) -> bool) -> BTreeMap<Vec<&str>, usize> {
    let mut counts = BTreeMap::new();
    let mut open = vec![(Vec::new(), value)];
    while let Some((path, value)) = open.pop() {
        match value {
            Value::Array(elements) => open.extend(elements.iter().map(|element| (path.clone(), element))),
            Value::Object(members) => {
                for (name, member) in members.iter().filter(|(_, member)| is_counted(member)) {
                    let path = [&path[..], &[name.as_str()]].concat();
                    *counts.entry(path.clone()).or_default() += 1;
                    open.push((path, member));
                }
            }
            _ => {}
        }
    }
    counts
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
    use super::{canonical, lacks_member};
    use serde_json::json;

    fn is_equivalent(first: &str, second: &str) -> bool {
        canonical(&first.parse().unwrap()) == canonical(&second.parse().unwrap())
    }

    #[test]
    fn a_member_is_lost_only_if_it_had_a_value_and_is_missing() {
        let written = json!({ "a": [{ "b": 0 }, { "c": "" }, { "b": 1 }], "d": null });
        for kept in [
            json!({ "a": [{ "b": 0 }, { "c": null }, { "b": 1 }] }),
            json!({ "a": [{ "b": 1 }, { "b": 0 }, { "c": "" }] }),
            json!({ "a": [{ "b": 5, "new": 1 }, { "c": "x" }, { "b": 1 }], "d": 1 }),
        ] {
            assert!(!lacks_member(&written, &kept), "{kept}");
        }
        for lost in [
            json!({ "a": [{ "b": 0 }, { "c": "" }, {}] }),
            json!({ "a": [{ "b": 0 }, { "b": 1 }], "c": "" }),
            json!("a"),
        ] {
            assert!(lacks_member(&written, &lost), "{lost}");
        }
    }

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
