//! A test that keeps events compatible: every stored row stays readable, and the previous build can read new rows.
//!
//! ```no_run
//! // tests/events.rs
//! #[test]
//! fn events_stay_readable() -> Result<(), outbox_contracts::ContractErrors> {
//!     // Link the crate that declares the events, for example with `use my_crate as _;`.
//!     outbox_contracts::check("events.lock.json")
//! }
//! # fn main() {}
//! ```
//!
//! Stored events outlive the build that wrote them. If you remove a field or add one without a default, the code
//! compiles, but stored rows may become dead letters. This test finds such changes.
//!
//! `OUTBOX_LOCK=update cargo test` records new events and compatible changes in the lock file, which you commit. The
//! file contains every schema that the payload of an event version ever had. The test checks each change twice:
//!
//! * **backward**: this build can read stored rows of **every** recorded schema;
//! * **forward**: the previous build, which still runs during a deployment, can read the rows that this build writes.
//!
//! An incompatible change is an error, and an update doesn't record it. Add a new version with `upcast_from` instead.
//!
//! The file also records each event's `ordering`, because events with a new ordering key would overtake the stored ones.
//!
//! # Limits
//!
//! The check relies on the schemas from schemars. It doesn't notice if a handwritten `JsonSchema` or a
//! `#[schemars(with = …)]` is wrong, or if a `#[serde(try_from = …)]` rejects some values. It doesn't check the results
//! of `upcast_json` functions. And it can't tell whether a field still has the same meaning.

mod asyncapi;
mod canonical;
mod compare;
mod compare_lock;
mod difference;
mod errors;
mod export;
mod file;
mod inline;
mod lock;
mod schema;

pub use asyncapi::{AsyncApi, Broker, check_received};
pub use difference::{Compatibility, Difference};
pub use errors::{ContractError, ContractErrors};
pub use export::export;

use lock::Lock;
use outbox_core::{EventDescriptor, registered_events};
use std::{
    env,
    path::{Path, PathBuf},
};

/// Compares all events that are linked into this binary with the lock file at `path`.
///
/// A relative path starts at the working directory, which in `cargo test` is the root of the package. With
/// `OUTBOX_LOCK=update` in the environment, new events and compatible changes are written to the file. See the
/// [crate documentation](self).
///
/// # Errors
///
/// Returns every problem found: incompatible changes, changes that aren't recorded, and a lock file that is missing or
/// invalid.
pub fn check(path: impl AsRef<Path>) -> Result<(), ContractErrors> {
    ContractCheck::new(path).run().map(drop)
}

/// Returns every reason why a type with the schema `readable` may be unable to read a payload with the schema `written`.
///
/// [`check`] compares schemas this way; call it directly if you keep schemas elsewhere. `kind` only determines the names
/// of the rules in the result.
pub fn differences_between(
    written: &schemars::Schema,
    readable: &schemars::Schema,
    kind: Compatibility,
) -> Vec<Difference> {
    let canonicalize = |schema: &schemars::Schema| canonical::canonicalize(schema.as_value());
    compare::differences(&canonicalize(written), &canonicalize(readable), kind)
}

/// A configurable form of [`check`], which compares event schemas with the lock file and returns a report.
///
/// ```no_run
/// use outbox_contracts::ContractCheck;
///
/// // Ignores events of dependencies, which have their own lock files, and events that are declared in tests.
/// ContractCheck::new("events.lock.json").only_crate("my_crate").run().unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "the check starts with `run`"]
pub struct ContractCheck {
    path: PathBuf,
    crates: Vec<String>,
    events: Option<Vec<&'static EventDescriptor>>,
    update: bool,
    needs_all_fields: bool,
}

/// The result of a successful check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckReport {
    /// The number of events that were checked.
    pub events: usize,
    /// A description of each change that was written to the lock file.
    pub recorded: Vec<String>,
}

impl ContractCheck {
    /// Checks all events that are linked into this binary. Updates the lock file if `OUTBOX_LOCK=update` is set.
    pub fn new(path: impl AsRef<Path>) -> Self {
        let update = env::var_os("OUTBOX_LOCK").is_some_and(|value| value == "update");
        Self {
            path: path.as_ref().to_owned(),
            crates: Vec::new(),
            events: None,
            update,
            needs_all_fields: true,
        }
    }

    /// Restricts the check to events that the crate `name` declares. Call this method repeatedly to add crates.
    pub fn only_crate(mut self, name: &str) -> Self {
        self.crates.push(name.replace('-', "_"));
        self
    }

    /// Checks only `events`, instead of all event types that are linked into this binary.
    pub fn with_events(mut self, events: impl IntoIterator<Item = &'static EventDescriptor>) -> Self {
        let mut events: Vec<_> = events.into_iter().collect();
        events.sort_by_key(|event| (event.event_type, event.event_version, event.file, event.line));
        self.events = Some(events);
        self
    }

    /// Sets whether to update the lock file, regardless of `OUTBOX_LOCK`.
    pub fn update(mut self, update: bool) -> Self {
        self.update = update;
        self
    }

    /// Allows event fields that are serialized but not deserialized, as with `#[serde(skip_deserializing)]`. Your
    /// handlers see only the default value of such a field, so use such fields only for data that other services read.
    pub fn allow_ignored_fields(mut self) -> Self {
        self.needs_all_fields = false;
        self
    }

    /// Runs the check.
    ///
    /// # Errors
    ///
    /// See [`check`].
    pub fn run(&self) -> Result<CheckReport, ContractErrors> {
        let all = self.events.clone().unwrap_or_else(registered_events);
        let own: Vec<_> = all.iter().copied().filter(|event| self.includes(event)).collect();
        if own.is_empty() && self.events.is_none() {
            return Err(ContractError::NoEvents { crates: self.crates.clone() }.into());
        }
        let lock = Lock::load(&self.path)?;
        if lock.is_none() && !self.update {
            return Err(ContractError::missing(&self.path).into());
        }
        let lock = lock.unwrap_or_default();
        let mut result = compare_lock::compare(&lock, &own, &all, self.needs_all_fields);
        if !self.update {
            let unrecorded = result.unrecorded.drain(..);
            let errors = unrecorded
                .map(|(event, change)| ContractError::Unrecorded { event, change: change.to_owned() });
            result.errors.extend(errors);
        }
        if !result.errors.is_empty() {
            return Err(ContractErrors(result.errors));
        }
        if self.update && result.lock != lock {
            result.lock.store(&self.path)?;
        }
        let recorded = result.unrecorded.iter().map(|(event, change)| format!("{event}: {change}")).collect();
        Ok(CheckReport { events: own.len(), recorded })
    }

    fn includes(&self, event: &EventDescriptor) -> bool {
        let declared_in = event.module.split("::").next().unwrap_or_default();
        self.crates.is_empty() || self.crates.iter().any(|name| name == declared_in)
    }
}
