//! Compares the receivers and definitions of backfills with the registry, in which a renamed handler keeps its first id.

use super::{BackfillDefinition, BackfillRun, Control};
use crate::{event::EventName, raise::ReceiverIds};

impl Control {
    /// Returns the ids under which these receivers are stored.
    pub fn stored_receivers(&self, receivers: &ReceiverIds) -> ReceiverIds {
        receivers.iter().map(|id| self.registry.stored_id(id)).collect()
    }

    /// Returns the stored ids of the handlers and publications that get an event without receivers.
    pub fn subscribers_of(&self, event: &EventName) -> ReceiverIds {
        self.owed(&[&*event.name], event.version).into_iter().collect()
    }

    /// Whether the handler or publication with this id subscribes to any event.
    pub fn has_subscriber(&self, id: &str) -> bool {
        self.registered(self.registry.stored_id(id)).any(|handler| handler.subscriptions().next().is_some())
    }

    /// Returns the definition of a backfill in each live relay that announces one.
    pub fn definitions_of<'a>(&'a self, backfill: &'a str) -> impl Iterator<Item = &'a BackfillDefinition> {
        let announced = self.backfill_definitions.iter().filter(move |(name, _)| name == backfill);
        announced.map(|(_, definition)| definition)
    }

    /// Whether two builds store the same events for the same receivers, as far as their definitions show.
    pub fn is_same_backfill(&self, first: &BackfillDefinition, second: &BackfillDefinition) -> bool {
        let receivers = |definition: &BackfillDefinition| {
            definition.receivers.as_ref().map(|ids| self.stored_receivers(ids))
        };
        first.revision == second.revision
            && first.table == second.table
            && receivers(first) == receivers(second)
    }

    /// Whether a build with this definition may store pages of a run.
    pub fn fits_run(&self, definition: &BackfillDefinition, run: &BackfillRun) -> bool {
        match &run.definition {
            Some(wanted) => self.is_same_backfill(wanted, definition),
            // A run that has a cursor but no `definition` was begun by a build without a revision.
            None => run.cursor.is_null() || definition.revision == 0,
        }
    }
}
