//! Errors of the contract check.

use crate::difference::{Difference, IGNORED, RENAMED};
use outbox_core::EventName;
use std::{fmt, io, path::Path};

/// One problem that the contract check found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ContractError {
    /// A file can't be read or written.
    Io {
        /// The path of the file.
        path: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The contents of a file are invalid.
    Malformed {
        /// The path of the file.
        path: String,
        /// The reason why the file is invalid.
        reason: String,
    },
    /// The lock file or the AsyncAPI document doesn't exist.
    NoFile {
        /// The absolute path of the missing file.
        path: String,
    },
    /// The test binary links no events, or none from the selected crates.
    NoEvents {
        /// The crates whose events are checked; empty for all.
        crates: Vec<String>,
    },
    /// An event changed incompatibly.
    Breaking {
        /// The event's name and version.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
        /// All incompatibilities between the written and the readable schema.
        differences: Vec<Difference>,
    },
    /// An event type can't deserialize the payloads that it serializes.
    Unreadable {
        /// The event's name and version.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
        /// All incompatibilities between the written and the readable schema.
        differences: Vec<Difference>,
    },
    /// An event in the lock file is no longer declared, and no other event type can deserialize its stored payloads.
    EventRemoved {
        /// The event's name and version.
        event: EventName,
    },
    /// An event no longer declares one of its aliases: a former name under which rows may still be stored.
    AliasRemoved {
        /// The event's name and version.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
        /// The removed alias, which is a former name of the event.
        alias: String,
    },
    /// An event type can no longer deserialize stored payloads of one of its older versions.
    UpcastRemoved {
        /// The event's name and version.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
        /// The older event version that can no longer be deserialized.
        version: u16,
    },
    /// An event that the lock file records as released is declared as a draft, whose payload may change freely.
    DraftAgain {
        /// The event's name and version.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
    },
    /// An ordered event has another `ordering`, or its key's field was renamed. Its new events wouldn't wait for stored ones.
    OrderingChanged {
        /// The name and version of the entry in the lock file, which can belong to the event's predecessor.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
        /// The `ordering` in the lock file, such as `key(order_id)`.
        recorded: String,
    },
    /// A message changed in a way that breaks its consumers.
    BreaksConsumers {
        /// The type of the message.
        event: EventName,
        /// The topic, exchange or subject.
        channel: String,
        /// All incompatibilities between the written and the readable schema.
        differences: Vec<Difference>,
    },
    /// A message in the AsyncAPI document is no longer sent to its destination.
    NotPublished {
        /// The type of the message.
        event: EventName,
        /// The topic, exchange or subject.
        channel: String,
    },
    /// The AsyncAPI file is out of date: the code has compatible changes that the file doesn't contain yet.
    Outdated {
        /// The path of the file.
        path: String,
        /// A description of each change that the document lacks.
        changes: Vec<String>,
    },
    /// The consumer handles an event that none of the publishers' AsyncAPI documents lists.
    NotReceived {
        /// The name of the event.
        event_type: String,
    },
    /// A consumer can't read a version that is published.
    VersionNotRead {
        /// The event's name and version.
        event: EventName,
    },
    /// A consumer can't read the messages of an event.
    CannotRead {
        /// The event's name and version.
        event: EventName,
        /// The event's Rust type and the source location of its declaration.
        declared: String,
        /// All incompatibilities between the written and the readable schema.
        differences: Vec<Difference>,
    },
    /// A compatible change is missing in the lock file.
    Unrecorded {
        /// The event's name and version.
        event: EventName,
        /// A description of the change that the lock file lacks.
        change: String,
    },
    /// The schema of a published event can't be read, so the event can't be checked.
    Unchecked {
        /// The event's name and version.
        event: EventName,
        /// What is wrong with the schema.
        reason: String,
    },
}

impl ContractError {
    pub(crate) fn io(path: &Path, error: &io::Error) -> Self {
        Self::Io { path: path.display().to_string(), reason: error.to_string() }
    }

    pub(crate) fn malformed(path: &Path, reason: String) -> Self {
        Self::Malformed { path: path.display().to_string(), reason }
    }

    pub(crate) fn missing(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Self::NoFile { path: path.display().to_string() }
    }

    /// The incompatibilities of an event; empty for other errors.
    pub fn differences(&self) -> &[Difference] {
        match self {
            Self::Breaking { differences, .. }
            | Self::Unreadable { differences, .. }
            | Self::BreaksConsumers { differences, .. }
            | Self::CannotRead { differences, .. } => differences,
            _ => &[],
        }
    }
}

impl std::error::Error for ContractError {}

impl fmt::Display for ContractError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem(f)?;
        self.differences().iter().try_for_each(|difference| write!(f, "\n      {difference}"))?;
        self.remedy(f)
    }
}

impl ContractError {
    fn problem(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { path, reason } => write!(f, "cannot read or write {path}: {reason}"),
            Self::Malformed { path, reason } => {
                write!(f, "{path} is invalid: {reason}; restore it from version control")
            }
            Self::NoFile { path } => {
                write!(f, "{path} not found; create it with `OUTBOX_LOCK=update cargo test`, and commit it")
            }
            Self::NoEvents { crates } => write!(
                f,
                "no event{} is linked into this test, so nothing was checked; add `use my_crate as _;` with the crate that declares the events",
                if crates.is_empty() { String::new() } else { format!(" of {}", crates.join(", ")) }
            ),
            Self::Breaking { event, declared, .. } => {
                write!(f, "{event}, declared by {declared}, changed incompatibly:")
            }
            Self::Unreadable { event, declared, .. } => {
                write!(f, "{event}, declared by {declared}, cannot read the rows that it writes:")
            }
            Self::EventRemoved { event } => write!(
                f,
                "{event} is in the lock file, but no event of this binary reads it, so its rows would stay pending. Restore its type, or read it through `upcast_from`, `upcast_json` or `alias` of another event. If no such row is left, set `\"retired\": true` in the lock file"
            ),
            Self::AliasRemoved { event, declared, alias } => write!(
                f,
                "{event}, declared by {declared}, no longer has `alias = {alias:?}`, so rows with that name would stay pending. Restore the alias; or remove it from the lock file if no such row is left"
            ),
            Self::UpcastRemoved { event, declared, version } => write!(
                f,
                "{event}, declared by {declared}, no longer reads version {version}, so its handlers would not receive those rows. Restore the upcast; or remove the version from `reads` in the lock file if no such row is left"
            ),
            Self::DraftAgain { event, declared } => write!(
                f,
                "{event}, declared by {declared}, is a `draft`, but the lock file says that it was released, so rows may be stored. Remove `draft`; or set `\"draft\": true` in the lock file if it was never deployed"
            ),
            Self::OrderingChanged { event, declared, recorded } => write!(
                f,
                "{event} has `ordering = {recorded}` in the lock file, but {declared} doesn't, so new events would overtake stored ones. Restore it, with the Rust name of a key's field. Or let the stored events finish before the deploy, and delete `\"ordering\"` from that entry"
            ),
            Self::BreaksConsumers { event, channel, .. } => {
                write!(f, "the messages of {event} in {channel} changed incompatibly:")
            }
            Self::NotPublished { event, channel } => write!(
                f,
                "{event} is no longer sent to {channel}, so consumers would stop receiving it. Restore the publication. If no consumer needs the message, delete it from its operation in the document"
            ),
            Self::Outdated { path, changes } => write!(
                f,
                "{path} is outdated: {}; update it with `OUTBOX_LOCK=update cargo test`, and commit it",
                changes.join("; ")
            ),
            Self::NotReceived { event_type } => write!(
                f,
                "{event_type} has a handler, but no document says that it is published. Correct the name of the event, or add the document of its publisher"
            ),
            Self::Unchecked { event, reason } => write!(f, "{event} can't be checked: {reason}"),
            Self::VersionNotRead { event } => write!(
                f,
                "{event} is published, but this build doesn't read that version, so its events would wait. Add the version with `upcast_from`"
            ),
            Self::CannotRead { event, declared, .. } => {
                write!(f, "{event}, read by {declared}, is published with another payload:")
            }
            Self::Unrecorded { event, change } => write!(
                f,
                "{event}: {change}; update the lock file with `OUTBOX_LOCK=update cargo test`, and commit it"
            ),
        }
    }

    /// Writes the advice that follows the list of incompatibilities in the error message.
    fn remedy(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Breaking { event, .. } | Self::BreaksConsumers { event, .. } => {
                let name = &event.name;
                let next = u32::from(event.version) + 1;
                write!(
                    f,
                    "\n      Undo the change; or keep this type, and add a new one for the next version:\n      #[outbox(name = {name:?}, version = {next}, upcast_from = …)]"
                )?;
                if self.differences().iter().any(|found| found.rule == RENAMED) {
                    f.write_str(
                        "\n      An `alias` isn't enough, because the previous build would miss the new name. If the fields are unrelated, update the lock file twice: first remove one, then add the other",
                    )?;
                }
                let is_published = matches!(self, Self::BreaksConsumers { .. });
                let or_delete = "\n      If no consumer needs these messages, delete them from their operation in the document";
                if is_published { f.write_str(or_delete) } else { Ok(()) }
            }
            Self::Unreadable { differences, .. } if differences.iter().all(|found| found.rule == IGNORED) => {
                write!(
                    f,
                    "\n      Remove #[serde(skip_deserializing)], or read the field under the name that is written. If only other services read it, use `ContractCheck::allow_ignored_fields`"
                )
            }
            Self::Unreadable { .. } => write!(
                f,
                "\n      Every row would become a dead letter. Add #[serde(default)] to fields that are not always written"
            ),
            _ => Ok(()),
        }
    }
}

/// All problems that the contract check found.
#[derive(Clone, PartialEq, Eq)]
pub struct ContractErrors(pub(crate) Vec<ContractError>);

impl ContractErrors {
    /// The errors, at least one.
    pub fn errors(&self) -> &[ContractError] {
        &self.0
    }
}

impl From<ContractError> for ContractErrors {
    fn from(error: ContractError) -> Self {
        Self(vec![error])
    }
}

impl fmt::Display for ContractErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the events do not match their contract:")?;
        self.0.iter().try_for_each(|error| write!(f, "\n  - {error}"))
    }
}

impl std::error::Error for ContractErrors {}

/// Prints the `Display` text, because a test that returns the error prints it with `Debug`.
impl fmt::Debug for ContractErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
