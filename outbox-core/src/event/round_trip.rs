//! Finds payloads that `Deserialize` reads back as a different value, as with an `untagged` enum whose earlier variant matches.
//!
//! A lost member fails the save, and a `Some(None)` that becomes `None` causes a warning, in every build. Other differences can
//! be intended, such as a normalised text, so only debug builds and the test kit report them, with a warning.

use super::nulls::count_null_somes;
use crate::panics::catch_panic;
use parking_lot::{Mutex, MutexGuard};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::{cell::RefCell, collections::BTreeMap, fmt::Display, mem::discriminant};

const CHANGES: &str = "changes when it is read back from JSON, so handlers receive a different value than the one that was \
    raised. Check its `skip_deserializing`, `rename` and conversions, and the order of the variants of an `untagged` enum";

const MIXES_NULLS: &str = "has `Some(None)` or a similar value that JSON can't tell from `None`, so handlers receive a different \
    value than the one that was raised. Give that field `#[serde(default, skip_serializing_if = \"Option::is_none\", with = \
    \"serde_with::rust::double_option\")]`, or use an enum";

const WARNS: bool = cfg!(any(debug_assertions, feature = "testing"));

thread_local! {
    /// The state of the event that this thread is writing. A sealed value is checked inside serde, which passes no context.
    static WRITING: RefCell<Writing> = const { RefCell::new(Writing::Unwatched) };
}

#[derive(Clone, PartialEq)]
enum Writing {
    /// No event is being written, or the event accepts lost members.
    Unwatched,
    Whole,
    /// The names on the path of the member. Those of a sealed value begin at that value.
    HasLostMember(Vec<String>),
}

/// Watches the [checks](check) of one event on this thread, until it is dropped.
pub(super) struct Watch {
    outer: Writing,
}

impl Watch {
    pub(super) fn begin(accepts_loss: bool) -> Self {
        Self { outer: WRITING.replace(if accepts_loss { Writing::Unwatched } else { Writing::Whole }) }
    }

    /// Returns the path of a member that the event, or a sealed value in it, has lost.
    #[expect(clippy::unused_self, reason = "the result holds only while the watch exists")]
    pub(super) fn lost_member(&self) -> Option<Vec<String>> {
        if let Writing::HasLostMember(path) = WRITING.with_borrow(Writing::clone) { Some(path) } else { None }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        WRITING.set(self.outer.clone());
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

/// Compares `json` with the value that was read back from it. Reports a lost member to the [`Watch`], and logs a warning for
/// another difference, once for each `name`. `somes` is the result of [`count_null_somes`] for the written value.
pub(super) fn check(name: &dyn Display, json: &str, somes: usize, read: &impl Serialize) {
    compare(name, json, &|| count_null_somes(json, read) == Some(somes), &|| serde_json::to_string(read));
}

/// Returns the JSON of a value, unless it changes when it is read back and written again. The order of maps and sets doesn't count.
pub(crate) fn stable_json<T: Serialize + DeserializeOwned>(value: &T) -> Option<String> {
    let json = serde_json::to_string(value).ok()?;
    let read: T = catch_panic(|| serde_json::from_str(&json)).ok()?.ok()?;
    // The variants of an `untagged` enum can have the same JSON.
    let form = |json: &str, value: &T| {
        Some((canonical(&json.parse().ok()?), count_null_somes(json, value)?, discriminant(value)))
    };
    (form(&json, value)? == form(&serde_json::to_string(&read).ok()?, &read)?).then_some(json)
}

/// The part of [`check`] that is compiled only once.
fn compare(
    name: &dyn Display,
    json: &str,
    keeps_somes: &dyn Fn() -> bool,
    rewrite: &dyn Fn() -> serde_json::Result<String>,
) {
    let mixes_nulls = matches!(catch_panic(keeps_somes), Ok(false));
    if mixes_nulls {
        warn(name, MIXES_NULLS);
    }
    let is_watched = WRITING.with_borrow(|writing| *writing != Writing::Unwatched);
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
    if let Some(path) = lost_member(&written, &read) {
        if is_watched {
            WRITING.set(Writing::HasLostMember(path));
        }
    } else if WARNS && !mixes_nulls && canonical(&written) != canonical(&read) {
        warn(name, CHANGES);
    }
}

fn warn(name: &dyn Display, problem: &str) {
    let warning = format!("{name} {problem}");
    let is_new = warnings().insert(name.to_string(), warning.clone()).is_none();
    if is_new {
        tracing::warn!("{warning}");
    }
}

/// Returns the path of a member that has a value in `written` and is missing in `read`.
///
/// It counts the members at each path without the indexes of arrays, because sets serialise in arbitrary order.
fn lost_member(written: &Value, read: &Value) -> Option<Vec<String>> {
    let kept = member_counts(read, |_| true);
    let counts = member_counts(written, |member| !member.is_null());
    let (path, _) = counts.into_iter().find(|(path, count)| kept.get(path).unwrap_or(&0) < count)?;
    Some(path.into_iter().map(str::to_owned).collect())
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
    use super::{canonical, lost_member};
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
            assert!(lost_member(&written, &kept).is_none(), "{kept}");
        }
        for lost in [
            json!({ "a": [{ "b": 0 }, { "c": "" }, {}] }),
            json!({ "a": [{ "b": 0 }, { "b": 1 }], "c": "" }),
            json!("a"),
        ] {
            assert!(lost_member(&written, &lost).is_some(), "{lost}");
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
