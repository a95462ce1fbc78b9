//! What a hook before a write has found stored, for the hook after it. SeaORM passes nothing else between the two.

use super::change::OnSaveEntity;
use crate::save::{key::text_of, running::address, scope};
use sea_orm::{ConnectionTrait, DbBackend, sea_query::ValueTuple};
use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

static NOTES: Mutex<BTreeMap<Row, Note>> = Mutex::new(BTreeMap::new());

/// After an error, no hook takes the note. It is dropped when it is this old.
const LIFETIME: Duration = Duration::from_hours(1);

fn notes() -> MutexGuard<'static, BTreeMap<Row, Note>> {
    NOTES.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Note {
    stored: Option<Box<dyn Any + Send>>,
    /// The hooks that are yet to read it. A save can name a link twice, and SeaORM calls each `before_save` before it inserts.
    readers: usize,
    written: Instant,
}

/// A row in a transaction.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    transaction: usize,
    /// The entity's name, and the key.
    pub(super) name: String,
}

impl Row {
    /// `None` if SeaORM's hooks need no note.
    pub(super) fn of<E: OnSaveEntity>(tx: &impl ConnectionTrait, key: ValueTuple) -> Option<Self> {
        if tx.get_database_backend() != DbBackend::MySql || scope::is_without_events() {
            return None;
        }
        Some(Self { transaction: address(tx), name: format!("{}/{}", E::NAME, text_of(key).ok()?) })
    }

    /// Notes what is stored, for one more hook.
    pub(super) fn note<M: Any + Send>(self, stored: Option<M>) {
        let mut notes = notes();
        if notes.len().is_power_of_two() {
            notes.retain(|_, note| note.written.elapsed() < LIFETIME);
        }
        let readers = notes.get(&self).map_or(0, |note| note.readers) + 1;
        let stored = stored.map(|model| Box::new(model) as _);
        notes.insert(self, Note { stored, readers, written: Instant::now() });
    }

    /// Returns what was stored, and notes what is stored now for the remaining hooks.
    pub(super) fn replace<M: Any + Send>(self, now: Option<M>) -> Option<M> {
        let mut notes = notes();
        let Note { stored, readers, written } = notes.remove(&self)?;
        if readers > 1 {
            let stored = now.map(|model| Box::new(model) as _);
            notes.insert(self, Note { stored, readers: readers - 1, written });
        }
        Some(*stored?.downcast().ok()?)
    }
}
