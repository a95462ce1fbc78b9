//! Deliveries: copies of events that were handed over to a single handler.
//!
//! They are rows of a second table with the columns of the outbox, so the same code claims, marks and lists both. Three things
//! distinguish deliveries from events:
//!
//! * The stored event name begins with the handler: `@mail.send:orders.order-placed`. So each handler has its own queue.
//! * The stored ordering key begins with a hash of the handler. So each handler has its own order.
//! * Outside the store, their ids are negative.

use super::{Claimed, Mark};
use crate::{
    event::EventName,
    raise::Envelope,
    row::{LeaseToken, RowId, Transition},
};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// One of the two tables that relays claim from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Table {
    /// The table of events.
    #[default]
    Outbox,
    /// The table of deliveries.
    Deliveries,
}

impl Table {
    /// Both tables, the outbox first.
    pub const ALL: [Self; 2] = [Self::Outbox, Self::Deliveries];

    /// Returns the table that a row id refers to: `Deliveries` for a negative id, otherwise `Outbox`.
    pub fn of(id: RowId) -> Self {
        if id.is_delivery() { Self::Deliveries } else { Self::Outbox }
    }

    /// Returns the table that these stored event names belong to. A request never mixes names of both tables.
    pub fn of_events(events: &[EventName]) -> Self {
        let is_queued = events.first().is_some_and(|event| split_queue_name(&event.name).is_some());
        if is_queued { Self::Deliveries } else { Self::Outbox }
    }

    /// Converts this table's primary key into the id used in the API, or back. Ids of the deliveries table are negated.
    pub fn id(self, id: RowId) -> RowId {
        if self == Self::Deliveries { RowId(id.0.wrapping_neg()) } else { id }
    }

    /// Converts the primary keys of claimed rows into the ids used in the API, which are negative for `Deliveries`.
    pub fn claimed(self, mut claimed: Claimed) -> Claimed {
        claimed.rows.iter_mut().for_each(|row| row.id = self.id(row.id));
        claimed.unreadable.iter_mut().for_each(|row| row.id = self.id(row.id));
        claimed
    }

    /// Returns the marks that belong to this table, with ids converted to primary keys and sorted.
    pub fn marks(self, marks: &[Mark]) -> Vec<Mark> {
        let own = marks.iter().filter(|mark| Self::of(mark.id) == self);
        let mut own: Vec<_> = own.map(|mark| Mark { id: self.id(mark.id), ..mark.clone() }).collect();
        own.sort_by_key(|mark| mark.id);
        own
    }
}

/// Returns the stored event name of a delivery, `@handler:name`. An empty `name` gives the prefix of all deliveries of
/// the handler.
pub fn queue_name(handler: &str, name: &str) -> String {
    format!("@{handler}:{name}")
}

/// Returns the name and version under which a copy of `event` is stored in the queue of `handler`.
pub(crate) fn queue_event(handler: &str, event: &EventName) -> EventName {
    EventName::stored(queue_name(handler, &event.name), event.version)
}

/// Splits a stored name of the form `@handler:event` into handler id and event type. Returns `None` for other names.
pub fn split_queue_name(stored: &str) -> Option<(&str, &str)> {
    stored.strip_prefix('@')?.split_once(':')
}

/// Returns the event type in a stored event name, without any `@handler:` prefix.
pub fn event_type_of(stored: &str) -> &str {
    split_queue_name(stored).map_or(stored, |(_, name)| name)
}

/// Returns the stored ordering key of a delivery: the event's key, prefixed with a hash of the handler id. The hash
/// keeps the key short enough for MySQL's indexes, and must never change.
pub fn queue_key(handler: &str, key: &str) -> String {
    format!("@{:016x}:{key}", xxh3_64(handler.as_bytes()))
}

/// Strips the handler prefix from the stored ordering key of a delivery.
pub(crate) fn key_of(stored: &str) -> &str {
    stored.split_once(':').map_or(stored, |(_, key)| key)
}

/// Strips the handler prefixes from a delivery's event name and ordering key, and returns the handler id. Returns
/// `None` if the envelope isn't a delivery.
pub fn take_handler(envelope: &mut Envelope) -> Option<String> {
    let (handler, name) = split_queue_name(&envelope.event_type)?;
    let handler = handler.to_owned();
    let name = name.to_owned();
    envelope.event_type = name.into();
    envelope.ordering_key = envelope.ordering_key.as_deref().map(|key| key_of(key).to_owned());
    Some(handler)
}

/// The current state of a locked row whose result the store is about to write.
#[derive(Clone, Debug)]
pub struct MarkedRow {
    /// The ordering key of the row.
    pub key: Option<String>,
    /// Whether the row still has the lease token under which the relay handled it.
    pub is_leased: bool,
}

/// Groups marks by their claim, and keeps the order within each one.
pub fn by_token<'a>(marks: impl IntoIterator<Item = &'a Mark>) -> BTreeMap<LeaseToken, Vec<&'a Mark>> {
    let mut claims: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for mark in marks {
        claims.entry(mark.token).or_default().push(mark);
    }
    claims
}

/// Returns the marks of one claim that a store may write, and the number of discarded ones. `marks` must be sorted by
/// id. `row` returns `None` for a row that was deleted.
///
/// A mark is discarded if its lease was lost, or if it hands the event over to a handler that isn't in `queues`. The
/// row then runs again, so the later rows of its ordering key are released too. Otherwise a handler would receive the
/// earlier event last.
pub fn writable_marks(
    marks: &[&Mark],
    row: impl Fn(RowId) -> Option<MarkedRow>,
    queues: &BTreeSet<String>,
) -> (Vec<Mark>, u64) {
    let mut writable = Vec::with_capacity(marks.len());
    let mut lost = 0;
    let mut broken = BTreeSet::new();
    let mut any_broken = false;
    for mark in marks {
        let has_result = mark.transition.has_result();
        let Some(MarkedRow { key, is_leased }) = row(mark.id) else {
            any_broken |= has_result;
            lost += 1;
            continue;
        };

        let is_behind = key.as_ref().is_some_and(|key| any_broken || broken.contains(key));
        let has_queues = mark.transition.handed_over().iter().all(|handler| queues.contains(handler));
        if is_leased && !(has_result && (is_behind || !has_queues)) {
            writable.push((*mark).clone());
            continue;
        }

        // The mark is discarded. A row that still has its lease is released instead.
        lost += 1;
        if has_result {
            broken.extend(key);
        }
        writable.extend(is_leased.then(|| Mark { transition: Transition::Release, ..(*mark).clone() }));
    }
    (writable, lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::LeaseToken;

    #[test]
    fn stored_names_and_keys_never_change() {
        assert_eq!(queue_name("mail.send", "a.b"), "@mail.send:a.b");
        assert_eq!(queue_key("mail.send", "order:7"), "@96e316ea35effff8:order:7");
        assert_eq!(key_of(&queue_key("mail.send", "order:7")), "order:7");
    }

    #[test]
    fn results_behind_a_lost_one_are_released() {
        let token = LeaseToken::new();
        let mark = |id| Mark { id: RowId(id), token, transition: Transition::Dispatched, is_replay: false };
        let marks = [1, 2, 3, 4].map(mark);
        let row = |id: RowId| {
            let key = if id.0 == 4 { "other" } else { "key" };
            Some(MarkedRow { key: Some(key.to_owned()), is_leased: id.0 != 2 })
        };
        let (writable, lost) = writable_marks(&marks.each_ref(), row, &BTreeSet::new());
        let released = Mark { transition: Transition::Release, ..mark(3) };
        assert_eq!((writable, lost), (vec![mark(1), released, mark(4)], 2));
    }
}
