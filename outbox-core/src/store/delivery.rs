//! Deliveries: events that were handed over to a single handler.
//!
//! They are rows of a second table with the columns of the outbox, so the same code claims, marks and lists both. Three things
//! tell them apart:
//!
//! * The stored event name begins with the handler: `@mail.send:orders.order-placed`. So each handler has its own queue.
//! * The stored ordering key begins with a hash of the handler. So each handler has its own order.
//! * Outside the store, their ids are negative.

use super::{Claimed, Mark};
use crate::{
    event::EventName,
    raise::Envelope,
    row::{RowId, Transition},
};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

/// One of the two tables that relays claim from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Table {
    /// The events.
    #[default]
    Outbox,
    /// Their deliveries to single handlers.
    Deliveries,
}

impl Table {
    /// Both, the outbox first.
    pub const ALL: [Self; 2] = [Self::Outbox, Self::Deliveries];

    /// The table of a row.
    pub fn of(id: RowId) -> Self {
        if id.is_delivery() { Self::Deliveries } else { Self::Outbox }
    }

    /// The table of stored event names. A request never mixes both.
    pub fn of_events(events: &[EventName]) -> Self {
        let is_queued = events.first().is_some_and(|event| split_queue_name(&event.name).is_some());
        if is_queued { Self::Deliveries } else { Self::Outbox }
    }

    /// Converts a stored id into the public one, or back.
    pub fn id(self, id: RowId) -> RowId {
        if self == Self::Deliveries { RowId(id.0.wrapping_neg()) } else { id }
    }

    /// Gives the rows of a claim their public ids.
    pub fn claimed(self, mut claimed: Claimed) -> Claimed {
        claimed.rows.iter_mut().for_each(|row| row.id = self.id(row.id));
        claimed.unreadable.iter_mut().for_each(|row| row.id = self.id(row.id));
        claimed
    }

    /// The marks of this table, with stored ids, in their order.
    pub fn marks(self, marks: &[Mark]) -> Vec<Mark> {
        let own = marks.iter().filter(|mark| Self::of(mark.id) == self);
        let mut own: Vec<_> = own.map(|mark| Mark { id: self.id(mark.id), ..mark.clone() }).collect();
        own.sort_by_key(|mark| mark.id);
        own
    }
}

/// The stored event name of a delivery. Without a name, it is the beginning that all those of the handler share.
pub fn queue_name(handler: &str, name: &str) -> String {
    format!("@{handler}:{name}")
}

/// The stored event of a delivery.
pub(crate) fn queue_event(handler: &str, event: &EventName) -> EventName {
    EventName::stored(queue_name(handler, &event.name), event.version)
}

/// The handler and the event in the stored name of a delivery.
pub fn split_queue_name(stored: &str) -> Option<(&str, &str)> {
    stored.strip_prefix('@')?.split_once(':')
}

/// The name of the event in a stored name of either table.
pub fn event_type_of(stored: &str) -> &str {
    split_queue_name(stored).map_or(stored, |(_, name)| name)
}

/// The stored ordering key of a delivery. The hash keeps it short enough for the indexes of MySQL, and must never change.
pub fn queue_key(handler: &str, key: &str) -> String {
    format!("@{:016x}:{key}", xxh3_64(handler.as_bytes()))
}

/// The ordering key of the event in that of a delivery.
pub(crate) fn key_of(stored: &str) -> &str {
    stored.split_once(':').map_or(stored, |(_, key)| key)
}

/// Turns a stored delivery into its event, and returns its handler.
pub fn take_handler(envelope: &mut Envelope) -> Option<String> {
    let (handler, name) = split_queue_name(&envelope.event_type)?;
    let (handler, name) = (handler.to_owned(), name.to_owned());
    envelope.event_type = name.into();
    envelope.ordering_key = envelope.ordering_key.as_deref().map(|key| key_of(key).to_owned());
    Some(handler)
}

/// The state of a locked row for which there is a mark.
#[derive(Clone, Debug)]
pub struct MarkedRow {
    /// Its ordering key.
    pub key: Option<String>,
    /// Whether it still has the token of the mark.
    pub is_leased: bool,
}

/// Chooses what a store writes of the marks of one claim, and counts the results that are lost. `marks` are in the order of
/// their ids. `row` returns `None` for a row that was deleted.
///
/// A row whose result is lost runs again. So the later rows of its key are released instead of marked: otherwise a handler
/// would end on the earlier event. A hand-over to a handler without a queue is lost too.
pub fn writable_marks(
    marks: &[&Mark],
    row: impl Fn(RowId) -> Option<MarkedRow>,
    queues: &BTreeSet<String>,
) -> (Vec<Mark>, u64) {
    let (mut writable, mut lost) = (Vec::with_capacity(marks.len()), 0);
    let (mut broken, mut any_broken) = (BTreeSet::new(), false);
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
        lost += 1;
        broken.extend(key.filter(|_| has_result));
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
