//! Passes the stored row from a `before_*` hook to its `after_*` hook. SeaORM has no way to share state
//! between them.

use super::change::OnSaveEntity;
use crate::save::{key::text_of, running::address, scope};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DbBackend, sea_query::ValueTuple};
use std::{
    any::Any,
    collections::BTreeMap,
    time::{Duration, Instant},
};

static NOTES: Mutex<BTreeMap<NoteKey, Note>> = Mutex::new(BTreeMap::new());

/// The age at which a row that a SeaORM `before_*` hook has recorded for its `after_*` hook is evicted. After a failed
/// write, no `after_*` hook removes it.
const NOTE_TTL: Duration = Duration::from_hours(1);

struct Note {
    stored: Option<Box<dyn Any + Send>>,
    /// The number of `after_*` hooks that have yet to read this entry. A save can contain a many-to-many junction row
    /// twice, and SeaORM calls every `before_save` before it inserts.
    readers: usize,
    written: Instant,
}

/// The map key under which a SeaORM `before_*` hook records a row for its `after_*` hook. It identifies one row in one
/// transaction.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NoteKey {
    transaction: usize,
    /// The entity's name and the row's primary key, as `name/key`.
    pub(super) name: String,
}

impl NoteKey {
    /// Returns the map key under which a `before_*` hook records this row for its `after_*` hook. Returns `None` on
    /// databases other than MySQL, inside `without_events`, and if the primary key has no text form.
    pub(super) fn of<E: OnSaveEntity>(tx: &impl ConnectionTrait, key: ValueTuple) -> Option<Self> {
        if tx.get_database_backend() != DbBackend::MySql || scope::is_without_events() {
            return None;
        }
        Some(Self { transaction: address(tx), name: format!("{}/{}", E::NAME, text_of(key).ok()?) })
    }

    /// Records the stored row, or its absence, for one more `after_*` hook to read.
    pub(super) fn record<M: Any + Send>(self, stored: Option<M>) {
        let mut notes = NOTES.lock();
        if notes.len().is_power_of_two() {
            notes.retain(|_, note| note.written.elapsed() < NOTE_TTL);
        }
        let readers = notes.get(&self).map_or(0, |note| note.readers) + 1;
        let stored = stored.map(|model| Box::new(model) as _);
        notes.insert(self, Note { stored, readers, written: Instant::now() });
    }

    /// Takes the row that a `before_*` hook has recorded. If more hooks will read the entry, they get `now`, the row's
    /// current state, instead.
    pub(super) fn replace<M: Any + Send>(self, now: Option<M>) -> Option<M> {
        let mut notes = NOTES.lock();
        let Note { stored, readers, written } = notes.remove(&self)?;
        if readers > 1 {
            let stored = now.map(|model| Box::new(model) as _);
            notes.insert(self, Note { stored, readers: readers - 1, written });
        }
        Some(*stored?.downcast().ok()?)
    }
}
