//! Checks the outcome of a save that had no events, and whose transaction the library can't observe.
//!
//! The aggregate takes such a save for stored, so after a rollback the next save would write nothing. Without a message to
//! look for, the evidence is the row: it must still have the values that were written. Other values can't tell a rollback from
//! a later change, so the outcome is then unknown.
//!
//! The row shows nothing of its children. So a save that changes them also stores a *mark*: a new row of `outbox_keys`, which
//! every login that saves may write and read, and which relays purge.

use super::{
    Aggregate, Operation, SaveError,
    insert::lock_keys,
    root::{begin_writing, by_key, is_written, refresh},
    save_transaction::{BegunTransaction, SaveTransaction},
    savepoint,
};
use crate::sql::{
    Fault, fault,
    names::TableNames,
    template::{Params, statement},
};
use outbox_core::{
    EventBuffer, MessageId,
    spi::{LastSave, OutcomeReader, TransactionOutcome},
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DbBackend, EntityTrait, IdenStatic, IntoActiveModel, Iterable,
    ModelTrait, QueryFilter, RelationTrait, Value,
};
use std::collections::BTreeMap;

const FIND_MARK: &str = "SELECT ordering_key FROM {keys} WHERE ordering_key = :mark";

type Entity<A> = <<A as Aggregate>::Model as ModelTrait>::Entity;

type Column<A> = <Entity<A> as EntityTrait>::Column;

fn columns<A: Aggregate>() -> impl Iterator<Item = Column<A>> {
    Column::<A>::iter()
}

/// Whether a save of `root` has written related rows. A child that comes from another parent counts as unchanged until SeaORM
/// sets its foreign key, and generic code can compare children only through `Debug`.
fn has_written_children<A: Aggregate>(root: &A::Root, saved: &A::Model) -> bool {
    let children = |mut root: A::Root| {
        columns::<A>().for_each(|column| root.not_set(column));
        root
    };
    let (before, after) = (children(root.clone()), children(saved.clone().into_active_model()));
    before.is_changed() || format!("{before:?}") != format!("{after:?}")
}

/// Whether this column is a foreign key that the save has changed. SeaORM does that if the root has got another parent.
fn is_moved<A: Aggregate>(root: &A::Root, saved: &A::Model, column: Column<A>) -> bool {
    let mut keys = <Entity<A> as EntityTrait>::Relation::iter().flat_map(|relation| relation.def().from_col);
    root.get(column).into_value().is_some_and(|value| value != saved.get(column))
        && keys.any(|key| key.inner() == column.as_str())
}

/// What an aggregate's saves without events have written since its last known commit.
#[derive(Clone, Default)]
pub(super) struct WrittenRow {
    /// The written columns of the root, as the database has returned them.
    values: BTreeMap<&'static str, Value>,
    is_inserted: bool,
    has_children: bool,
    /// The mark of the last save that has written children of an existing root.
    mark: Option<String>,
}

impl WrittenRow {
    /// Returns the record of earlier saves, unless they are known to be committed, with the outcome of their transaction.
    fn earlier<M>(events: &EventBuffer<M>) -> Option<(&Self, Option<TransactionOutcome>)> {
        let LastSave::Joined { outcome, written, .. } = events.last_successful_save() else { return None };
        let outcome = outcome.as_ref().map(OutcomeReader::outcome);
        (outcome != Some(TransactionOutcome::Committed))
            .then_some((written.as_ref()?.downcast_ref()?, outcome))
    }

    /// Adds what a save of `root` has written to the record of earlier saves, and stores its mark. Returns `None` if neither
    /// has written anything.
    pub(super) async fn record<A: Aggregate, T: BegunTransaction>(
        tx: &SaveTransaction<'_, T>,
        root: &A::Root,
        mut saved: A::Model,
        events: &EventBuffer<A::Model>,
        operation: Operation,
    ) -> Result<Option<Self>, SaveError> {
        let earlier = Self::earlier(events).map(|(row, _)| row.clone());
        // The retry of a delete does the same again.
        if operation == Operation::Delete {
            return Ok(earlier);
        }
        let is_insert = operation == Operation::Insert;
        let has_children = has_written_children::<A>(root, &saved);
        let changed: Vec<_> = columns::<A>()
            .filter(|&column| is_written(root, column) || is_moved::<A>(root, &saved, column))
            .collect();
        if !is_insert && !has_children && changed.is_empty() {
            return Ok(earlier);
        }
        let mut written = earlier.unwrap_or_default();
        written.is_inserted |= is_insert;
        written.has_children |= has_children;
        if has_children && !is_insert {
            let mark = written.mark.insert(format!("save:{}", MessageId::new())).as_str();
            if tx.hides_outcome() {
                savepoint::if_outbox_exists(tx, lock_keys(tx, A::TABLES, &[mark]))
                    .await
                    .map_err(SaveError::of_outbox)?;
            }
        }
        // SQLite's triggers can change a row only after `RETURNING` has read it.
        let has_values = !changed.is_empty() || !written.values.is_empty();
        if tx.get_database_backend() == DbBackend::Sqlite && tx.hides_outcome() && has_values {
            refresh(tx, &mut saved, true).await?;
        }
        // The database may have changed the values.
        for column in columns::<A>() {
            written.values.entry(column.as_str()).and_modify(|value| *value = saved.get(column));
        }
        written.values.extend(changed.into_iter().map(|column| (column.as_str(), saved.get(column))));
        Ok(Some(written))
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
        let is_stored = if operation == Operation::Insert {
            // It writes the whole root again, but only the changed children.
            !written.has_children
        } else {
            begin_writing::<Entity<A>>(tx).await?;
            match Entity::<A>::find().filter(by_key(root)?).one(tx).await? {
                Some(stored) => written.is_in(&stored) && written.has_its_mark(tx, A::TABLES).await?,
                None if written.is_inserted => false,
                None => return Err(SaveError::Gone { aggregate_type }),
            }
        };
        if is_stored { Ok(()) } else { Err(SaveError::LastSaveUnknown { aggregate_type }) }
    }

    async fn has_its_mark(&self, tx: &impl ConnectionTrait, tables: TableNames) -> Result<bool, SaveError> {
        let Some(mark) = &self.mark else { return Ok(true) };
        let backend = tx.get_database_backend();
        let params = Params::default().with("mark", mark.as_str());
        let find = statement(backend, &tables.for_backend(backend), FIND_MARK, &params);
        match tx.query_one_raw(find).await {
            Ok(row) => Ok(row.is_some()),
            // A save inside `without_events` couldn't store it.
            Err(error) if matches!(fault(&error), Fault::Schema | Fault::Denied) => Ok(false),
            Err(error) => Err(SaveError::of_outbox(error)),
        }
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
