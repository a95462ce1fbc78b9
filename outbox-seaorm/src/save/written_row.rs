//! Checks the outcome of a save that had no events, and whose transaction the library can't observe.
//!
//! The aggregate takes such a save for stored, so after a rollback the next save would write nothing. Without a message to
//! look for, the evidence is the row: it must still have the values that were written. Other values can't tell a rollback from
//! a later change, so the outcome is then unknown.

use super::{
    Aggregate, Operation, SaveError,
    root::{begin_writing, by_key, is_written},
};
use outbox_core::{
    EventBuffer,
    spi::{LastSave, OutcomeReader, TransactionOutcome},
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, EntityTrait, IdenStatic, Iterable, ModelTrait, QueryFilter, Value,
};
use std::collections::BTreeMap;

type Entity<A> = <<A as Aggregate>::Model as ModelTrait>::Entity;

fn columns<A: Aggregate>() -> impl Iterator<Item = <Entity<A> as EntityTrait>::Column> {
    <Entity<A> as EntityTrait>::Column::iter()
}

/// What an aggregate's saves without events have written since its last known commit.
#[derive(Clone, Default)]
pub(super) struct WrittenRow {
    /// The written columns of the root, as the database has returned them.
    values: BTreeMap<&'static str, Value>,
    is_inserted: bool,
    has_children: bool,
    /// Whether children of an existing root were written, of which the root's row shows nothing.
    has_later_children: bool,
}

impl WrittenRow {
    /// Returns the record of earlier saves, unless they are known to be committed, with the outcome of their transaction.
    fn earlier<M>(events: &EventBuffer<M>) -> Option<(&Self, Option<TransactionOutcome>)> {
        let LastSave::Joined { outcome, written, .. } = events.last_successful_save() else { return None };
        let outcome = outcome.as_ref().map(OutcomeReader::outcome);
        Some((written.as_ref()?.downcast_ref()?, outcome))
            .filter(|_| outcome != Some(TransactionOutcome::Committed))
    }

    /// Adds what a save of `root` is about to write to the record of earlier saves. Returns `None` if neither writes anything.
    pub(super) fn of<A: Aggregate>(
        root: &A::Root,
        events: &EventBuffer<A::Model>,
        operation: Operation,
    ) -> Option<Self> {
        let mut row = Self::earlier(events).map(|(row, _)| row.clone());
        // The retry of a delete does the same again.
        if operation == Operation::Delete || (operation != Operation::Insert && !root.is_changed()) {
            return row;
        }
        let written = row.get_or_insert_default();
        let mut children = root.clone();
        for column in columns::<A>() {
            if is_written(root, column) {
                written.values.extend(root.get(column).into_value().map(|value| (column.as_str(), value)));
            }
            children.not_set(column);
        }
        written.is_inserted |= operation == Operation::Insert;
        written.has_children |= children.is_changed();
        written.has_later_children |= children.is_changed() && operation != Operation::Insert;
        row
    }

    /// Replaces the values with those of the saved model, because the database may have rounded them.
    pub(super) fn saved_as<A: Aggregate>(mut self, saved: &A::Model) -> Self {
        for column in columns::<A>() {
            self.values.entry(column.as_str()).and_modify(|value| *value = saved.get(column));
        }
        self
    }

    /// Rejects an aggregate unless its earlier saves without events are in the database.
    pub(super) async fn check<A: Aggregate>(
        tx: &impl ConnectionTrait,
        root: &A::Root,
        events: &EventBuffer<A::Model>,
        operation: Operation,
    ) -> Result<(), SaveError> {
        let Some((written, None | Some(TransactionOutcome::Unknown))) = Self::earlier(events) else {
            return Ok(());
        };
        let aggregate_type = A::AGGREGATE_TYPE;
        // A root with a version column has changed by now, and its row shows each save.
        let is_retry = operation != Operation::Delete && !root.is_changed() && events.is_empty();
        let is_stored = if operation == Operation::Insert {
            // It writes the whole root again, but only the changed children.
            !written.has_children
        } else if written.has_later_children && is_retry {
            // The save would succeed without any write.
            false
        } else {
            begin_writing::<Entity<A>>(tx).await?;
            match Entity::<A>::find().filter(by_key(root)?).one(tx).await? {
                Some(stored) => written.is_in(&stored),
                None if written.is_inserted => false,
                None => return Err(SaveError::Gone { aggregate_type }),
            }
        };
        if is_stored { Ok(()) } else { Err(SaveError::LastSaveUnknown { aggregate_type }) }
    }

    fn is_in<M: ModelTrait>(&self, stored: &M) -> bool {
        <M::Entity as EntityTrait>::Column::iter().all(|column| {
            let stored = stored.get(column);
            // NaN differs from itself.
            let is_same = |value: &Value| *value == stored || format!("{value:?}") == format!("{stored:?}");
            self.values.get(column.as_str()).is_none_or(is_same)
        })
    }
}
