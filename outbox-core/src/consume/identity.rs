//! Deduplicates received events.
//!
//! An event is identified by its source, its id and its name. An id that is a UUID becomes the message id, so that operators can
//! follow an event from service to service. If another event has taken it, the id is derived: from the source and the id if that
//! event has another source, and otherwise from the whole identity.
//!
//! The first event with a source and an id is always stored, and recorded, under an id that depends on nothing else. So a consumer
//! that compares only those two finds it, and repeats nothing.

use super::{
    format::{CHANGE, RELAYED_BY},
    received::id_of,
};
use crate::{event::MessageId, raise::Envelope};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the CloudEvents `source`, which identifies an event together with its id. Returns `None` if there is no
/// source, or if Debezium forwarded the event from an outbox: Debezium's source is a connector setting, and differs
/// from the source with which a relay publishes the same event.
fn source(headers: &BTreeMap<String, String>) -> Option<&String> {
    if headers.contains_key(RELAYED_BY) { None } else { headers.get("ce_source") }
}

/// What tells events with the same id apart.
#[derive(Debug)]
struct Identity {
    source: Option<String>,
    name: String,
    change: Option<String>,
    key: Option<String>,
}

impl Identity {
    fn new(name: &str, key: Option<&str>, headers: &BTreeMap<String, String>) -> Self {
        Self {
            source: source(headers).cloned(),
            name: name.to_owned(),
            change: headers.get(CHANGE).cloned(),
            key: key.map(str::to_owned),
        }
    }

    fn has_other_source(&self, other: &Self) -> bool {
        self.source.as_ref().zip(other.source.as_ref()).is_some_and(|(own, other)| own != other)
    }

    fn is_same(&self, other: &Self) -> bool {
        let is_same_change = match (&self.change, &other.change) {
            // A stored change of Debezium can lack the header. Its key still names its row.
            (None, Some(_)) => self.key == other.key,
            (own, other) => other.is_none() || own == other,
        };
        !self.has_other_source(other) && self.name == other.name && is_same_change
    }
}

/// Deduplicates a batch of events against stored rows, for implementations of
/// [`InboundStore`](super::InboundStore).
#[derive(Debug, Default)]
pub struct KnownEvents {
    rows: BTreeMap<MessageId, Identity>,
    /// The stored events that no handler has had.
    replaceable: BTreeSet<MessageId>,
}

impl KnownEvents {
    /// Returns the message ids to look up to detect duplicates: each event's own id, and those that it gets if another event has
    /// used its id.
    pub fn ids_of(events: &[Envelope]) -> Vec<MessageId> {
        let ids =
            |event: &Envelope| [Some(event.message_id), id_of_source(event), Some(id_of_identity(event))];
        events.iter().flat_map(ids).flatten().collect()
    }

    /// Registers a stored row that has one of the ids from [`ids_of`](Self::ids_of).
    pub fn add(
        &mut self,
        id: MessageId,
        event_type: &str,
        ordering_key: Option<&str>,
        headers: &BTreeMap<String, String>,
    ) {
        self.rows.insert(id, Identity::new(event_type, ordering_key, headers));
    }

    /// Notes that no handler has had a registered row. A copy that has a handler then counts as new, and must replace the row.
    pub fn allow_copy(&mut self, id: MessageId) {
        self.replaceable.insert(id);
    }

    /// Returns the events that aren't duplicates, with the ids under which they must be stored.
    pub fn without_copies(mut self, events: &[Envelope]) -> Vec<Envelope> {
        let new = |event: &Envelope| {
            let identity = Identity::new(&event.event_type, event.ordering_key.as_deref(), &event.headers);
            let id = self.id_for(event, &identity);
            let replaces = !event.is_unhandled() && self.replaceable.remove(&id);
            if self.rows.contains_key(&id) && !replaces {
                return None;
            }
            self.rows.insert(id, identity);
            Some(with_id(event, id))
        };
        events.iter().filter_map(new).collect()
    }

    /// Returns the id of the row that has this event, or else the id for a new one.
    fn id_for(&self, event: &Envelope, identity: &Identity) -> MessageId {
        // The row that had taken an id may have been purged since, so a stored derived id takes precedence.
        let own = id_of_identity(event);
        if self.rows.contains_key(&own) {
            return own;
        }
        let is_taken = self.rows.get(&event.message_id).is_some_and(|row| row.has_other_source(identity));
        let id = id_of_source(event)
            .filter(|id| is_taken || self.rows.contains_key(id))
            .unwrap_or(event.message_id);
        if self.rows.get(&id).is_none_or(|row| row.is_same(identity)) { id } else { own }
    }
}

fn id_of_source(event: &Envelope) -> Option<MessageId> {
    source(&event.headers).map(|source| id_of(&[source, &event.message_id.to_string()]))
}

fn id_of_identity(event: &Envelope) -> MessageId {
    let [source, change] =
        [source(&event.headers), event.headers.get(CHANGE)].map(|text| text.map_or("", String::as_str));
    id_of(&[source, &event.message_id.to_string(), &event.event_type, change])
}

/// Copies an event with another message id. A header keeps the producer's id.
fn with_id(event: &Envelope, id: MessageId) -> Envelope {
    let mut new = event.clone();
    if id != event.message_id {
        new.message_id = id;
        new.headers.entry("ce_id".to_owned()).or_insert_with(|| event.message_id.to_string());
    }
    new
}

/// Deduplicates received events against a stored set of ids, called records. Used when rows are deleted on dispatch,
/// and so can't reveal duplicates.
#[derive(Debug, Default)]
pub struct Records {
    /// The ids from [`ids_of`](Self::ids_of) that the store has already recorded.
    pub stored: BTreeSet<MessageId>,
}

/// The records of one event.
struct RecordsOfEvent {
    /// Stands for its source and id. Without a source, it is the id itself.
    of_source: MessageId,
    /// Stands for its id, whatever the source.
    of_any_source: MessageId,
    /// Stands for its whole identity.
    of_identity: MessageId,
    /// Shows that the events with this source and id have records of their identity. Otherwise `of_source` stands for all of them.
    has_identities: MessageId,
}

impl RecordsOfEvent {
    fn new(event: &Envelope) -> Self {
        let of_source = id_of_source(event).unwrap_or(event.message_id);
        Self {
            of_source,
            of_any_source: id_of(&[&event.message_id.to_string()]),
            of_identity: id_of_identity(event),
            has_identities: id_of(&["", "", &of_source.to_string()]),
        }
    }

    fn all(&self) -> [MessageId; 4] {
        [self.of_source, self.of_any_source, self.of_identity, self.has_identities]
    }
}

impl Records {
    /// Returns the ids of the deduplication records to look up for these events.
    pub fn ids_of(events: &[Envelope]) -> Vec<MessageId> {
        let ids = |event: &Envelope| RecordsOfEvent::new(event).all().into_iter().chain([event.message_id]);
        events.iter().flat_map(ids).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the events that aren't duplicates, and the ids to store so that later duplicates are detected.
    ///
    /// Events without a handler are left out. Their rows wouldn't stay, and a record would keep a later copy from its handler.
    pub fn without_copies(mut self, events: &[Envelope]) -> (Vec<Envelope>, Vec<MessageId>) {
        let mut new = Vec::new();
        let mut records = Vec::new();
        for event in events.iter().filter(|event| !event.is_unhandled()) {
            let own = RecordsOfEvent::new(event);
            let has = |id| self.stored.contains(&id);
            // An event without a source is the same as one with its id from any source.
            let same = if source(&event.headers).is_some() { own.of_source } else { own.of_any_source };
            let is_taken = has(own.has_identities);
            if has(own.of_identity) || (!is_taken && (has(event.message_id) || has(same))) {
                continue;
            }
            // The row that had the id may be gone, but the record of a step for it may remain.
            new.push(with_id(event, if is_taken { own.of_identity } else { event.message_id }));
            records.extend(own.all().into_iter().filter(|id| self.stored.insert(*id)));
        }
        (new, records)
    }
}
