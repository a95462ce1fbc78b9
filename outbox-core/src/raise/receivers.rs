//! The reserved header with which a backfill limits an event to some of its handlers.

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The ids of the only handlers and publications that get an event. An event without them is for all of its handlers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ReceiverIds(BTreeSet<String>);

impl ReceiverIds {
    /// The name of the header, whose value has the ids with commas between them.
    pub const HEADER: &str = "outbox-receivers";

    /// Reads the ids from an event's headers.
    pub fn of(headers: &BTreeMap<String, String>) -> Option<Self> {
        headers.get(Self::HEADER).map(|ids| ids.split(',').collect())
    }

    /// Reads the ids from the stored JSON of an event's headers. Returns `None` for invalid JSON too, because no relay delivers that.
    pub fn of_json(headers: &str) -> Option<Self> {
        Self::of(&serde_json::from_str(headers).ok()?)
    }

    /// Whether the handler with this id is a receiver.
    pub fn contains(&self, id: &str) -> bool {
        self.0.contains(id)
    }

    /// Whether an event with these headers is for the handler with this id.
    pub fn admit(headers: &BTreeMap<String, String>, id: &str) -> bool {
        Self::of(headers).is_none_or(|receivers| receivers.contains(id))
    }

    /// Returns the ids in alphabetical order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

impl<T: Into<String>> FromIterator<T> for ReceiverIds {
    fn from_iter<I: IntoIterator<Item = T>>(ids: I) -> Self {
        Self(ids.into_iter().map(Into::into).collect())
    }
}

/// Writes the value of the header.
impl fmt::Display for ReceiverIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().collect::<Vec<_>>().join(","))
    }
}
