//! Records the sealed values that a handler call encrypts or decrypts, and finds their strings in its error.

use serde_json::Value;
use std::{
    collections::BTreeSet,
    iter::successors,
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

/// The length of the shortest string that is hidden. Shorter ones would match ordinary words and status codes.
const MIN_CHARS: usize = 6;

/// How often a string can have been escaped by nested `Debug` output, and still be found.
const MAX_ESCAPES: usize = 3;

tokio::task_local! {
    static CURRENT: Opened;
}

/// The JSON of the values that one handler call has sealed or decrypted. Clones share it. The default records nothing.
#[derive(Clone, Default)]
pub(crate) struct Opened(Option<Arc<Mutex<Plaintexts>>>);

type Plaintexts = BTreeSet<Arc<[u8]>>;

impl Opened {
    /// Creates the record of a call.
    pub(crate) fn of_call() -> Self {
        Self(cfg!(feature = "seal").then(Arc::default))
    }

    /// Returns the record of the call that this task is running.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Makes this the [current](Self::current) record while `work` runs.
    pub(crate) fn scope<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }

    #[cfg(feature = "seal")]
    pub(crate) fn add(&self, json: &Arc<[u8]>) {
        if let Some(all) = &self.0 {
            all.lock().unwrap_or_else(PoisonError::into_inner).insert(json.clone());
        }
    }
}

/// Finds the strings that the current call has opened, also escaped or in another ASCII case.
pub(super) fn find(text: &str) -> Vec<Range<usize>> {
    let Opened(Some(all)) = Opened::current() else { return Vec::new() };
    let mut strings = Vec::new();
    for json in &*all.lock().unwrap_or_else(PoisonError::into_inner) {
        collect_strings(serde_json::from_slice(json).unwrap_or_default(), &mut strings);
    }
    let escape = |string: &String| {
        let quoted = format!("{string:?}");
        Some(quoted[1..quoted.len() - 1].to_owned())
    };
    let long = strings.into_iter().filter(|string| string.chars().count() >= MIN_CHARS);
    let forms = long.flat_map(|string| successors(Some(string), escape).take(1 + MAX_ESCAPES));
    let forms: BTreeSet<_> = forms.map(|form| form.to_ascii_lowercase()).collect();
    let text = text.to_ascii_lowercase();
    let found = forms.iter().flat_map(|form| text.match_indices(form.as_str()));
    found.map(|(start, form)| start..start + form.len()).collect()
}

/// Collects the strings and numbers of a value, and the keys that don't look like the name of a field.
fn collect_strings(value: Value, strings: &mut Vec<String>) {
    match value {
        Value::String(string) => strings.push(string),
        Value::Number(number) => strings.push(number.to_string()),
        Value::Array(items) => items.into_iter().for_each(|item| collect_strings(item, strings)),
        Value::Object(members) => {
            for (key, member) in members {
                if !key.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
                    strings.push(key);
                }
                collect_strings(member, strings);
            }
        }
        Value::Null | Value::Bool(_) => {}
    }
}
