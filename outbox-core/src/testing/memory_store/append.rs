//! Storing events in memory.

use super::MemoryStore;
use crate::{
    event::{EventError, MessageId},
    raise::{Envelope, Raisable},
    row::RowId,
    store_rules::new_row,
};

impl MemoryStore {
    /// Stores an event like a committed transaction, and returns its message id.
    ///
    /// All events that are ordered by aggregate get the same placeholder aggregate, so they are delivered sequentially.
    /// Use [`append_envelopes`](Self::append_envelopes) to choose the aggregate.
    ///
    /// # Panics
    ///
    /// If the event can't be stored.
    // Takes the event by value, as `Outbox::append` does.
    #[allow(clippy::needless_pass_by_value)]
    #[track_caller]
    pub fn append<E: Raisable>(&self, event: E) -> MessageId {
        let stored = Envelope::new(&event).and_then(|mut envelope| {
            if envelope.is_ordered_by_aggregate() {
                envelope = envelope.with_aggregate("test", "1");
            }
            let id = envelope.message_id;
            self.append_envelopes(&[envelope]).map(|_| id)
        });
        match stored {
            Ok(id) => id,
            Err(error) => panic!("the event can't be stored: {error}"),
        }
    }

    /// Stores envelopes like a committed transaction.
    ///
    /// # Errors
    ///
    /// An envelope is invalid. Then nothing is stored.
    pub fn append_envelopes(&self, envelopes: &[Envelope]) -> Result<Vec<RowId>, EventError> {
        envelopes.iter().try_for_each(Envelope::check)?;
        let now = self.now();
        let mut tables = self.lock();
        Ok(envelopes.iter().map(|envelope| tables.insert(new_row(envelope.clone(), now))).collect())
    }
}
