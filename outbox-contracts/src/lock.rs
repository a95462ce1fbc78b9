//! The lock file: every event with all schemas that its payload ever had.

use crate::{errors::ContractError, file};
use outbox_core::EventName;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::Path;

/// Version of the file format.
const FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lock {
    format: u32,
    pub(crate) events: Vec<LockedEvent>,
}

/// The lock file's entry for one version of an event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LockedEvent {
    pub(crate) name: String,
    pub(crate) version: u16,
    /// The event's `ordering`, such as `key(order_id)`. An entry without it accepts any, and the next update records it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ordering: Option<String>,
    /// Whether the event is unreleased. A draft's payload may change freely, and only its latest schemas are kept.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) draft: bool,
    /// Whether this version no longer has to be readable. You set it in the lock file when no stored row is left.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) retired: bool,
    /// The former names of the event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) aliases: Vec<String>,
    /// The older versions of the event whose stored payloads this version can deserialize.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reads: Vec<u16>,
    /// All schemas that the payload had, the current one last. All are needed because compatibility isn't transitive: a
    /// reader of the previous schema may be unable to read rows from before it.
    pub(crate) states: Vec<State>,
}

/// A snapshot of the JSON Schemas with which a payload is serialized and deserialized, normalized for comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct State {
    pub(crate) written: Value,
    pub(crate) readable: Value,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "required by serde")]
fn is_false(flag: &bool) -> bool {
    !flag
}

impl LockedEvent {
    pub(crate) fn event_name(&self) -> EventName {
        EventName::stored(self.name.clone(), self.version)
    }
}

impl Default for Lock {
    fn default() -> Self {
        Self { format: FORMAT, events: Vec::new() }
    }
}

impl Lock {
    /// Reads the file; `None` if it doesn't exist.
    pub(crate) fn load(path: &Path) -> Result<Option<Self>, ContractError> {
        let Some(value) = file::read(path)? else { return Ok(None) };
        let malformed = |reason: String| ContractError::malformed(path, reason);
        // Check the format first, because a newer one may have unknown fields.
        match value.get("format").and_then(Value::as_u64) {
            Some(format) if format == u64::from(FORMAT) => {}
            Some(format) => {
                return Err(malformed(format!(
                    "it has format {format}, but this version supports only format {FORMAT}"
                )));
            }
            None => return Err(malformed("`format` is missing".to_owned())),
        }
        let mut lock: Self = serde_json::from_value(value).map_err(|error| malformed(error.to_string()))?;
        lock.sort();
        let is_duplicate =
            |pair: &&[LockedEvent]| pair[0].name == pair[1].name && pair[0].version == pair[1].version;
        if let Some(pair) = lock.events.windows(2).find(is_duplicate) {
            return Err(malformed(format!("it contains {} twice", pair[0].event_name())));
        }
        if let Some(event) = lock.events.iter().find(|event| event.states.is_empty()) {
            return Err(malformed(format!("{} has no states", event.event_name())));
        }
        Ok(Some(lock))
    }

    fn sort(&mut self) {
        self.events.sort_by(|a, b| (&a.name, a.version).cmp(&(&b.name, b.version)));
    }

    /// Sorts the events and writes the lock file.
    pub(crate) fn store(&mut self, path: &Path) -> Result<(), ContractError> {
        self.sort();
        file::write(path, self)
    }
}
