//! Turns the change of a row into its events.

use crate::save::{
    Operation, OutboxEntity, Raising, SaveError, insert::KeyLocks, member::envelopes, scope,
    version::version_column,
};
use crate::sql::names::TableNames;
use outbox_core::{Envelope, EventBuffer};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DbErr, EntityTrait, IdenStatic, Iterable, ModelTrait, TryIntoModel,
    prelude::async_trait::async_trait,
};

/// What a save has done to a row, for the function of [`on_save`](crate::on_save).
#[derive(Debug)]
pub enum Change<'a, M> {
    /// The row was inserted.
    Inserted(&'a M),
    /// The row was updated, and at least one column other than the version has changed.
    Updated {
        /// The stored row before the update, even if the caller had loaded an older state.
        before: &'a M,
        /// The row after the update.
        after: &'a M,
    },
    /// The row was deleted.
    Deleted(&'a M),
}

// The derives would need a model that is `Copy`.
impl<M> Copy for Change<'_, M> {}

impl<M> Clone for Change<'_, M> {
    fn clone(&self) -> Self {
        *self
    }
}

type ModelOf<A> = <<A as ActiveModelTrait>::Entity as EntityTrait>::Model;

/// The application's own hooks and event function for an entity, which `#[on_save]` moves into this trait.
/// The hooks are renamed, or the compiler would suggest this trait to callers of SeaORM's hooks.
#[allow(missing_docs, clippy::missing_errors_doc)]
#[async_trait]
pub trait OwnHooks: ActiveModelTrait {
    /// Whether the application defines at least one of SeaORM's four hooks for the entity.
    const HAS_HOOKS: bool;

    /// Calls the application's `#[on_save]` function, which raises the events for a change.
    fn raise_events(change: Change<'_, ModelOf<Self>>, events: &mut EventBuffer<ModelOf<Self>>);

    async fn own_before_save<C>(self, _db: &C, _insert: bool) -> Result<Self, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(self)
    }

    async fn own_after_save<C>(model: ModelOf<Self>, _db: &C, _insert: bool) -> Result<ModelOf<Self>, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(model)
    }

    async fn own_before_delete<C>(self, _db: &C) -> Result<Self, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(self)
    }

    async fn own_after_delete<C>(self, _db: &C) -> Result<Self, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(self)
    }
}

/// An entity with [`on_save`](crate::on_save). Generic code needs this bound for [`WithEvents`](super::WithEvents).
#[diagnostic::on_unimplemented(
    message = "`{Self}` raises no events when it is saved",
    label = "needs `#[on_save]`",
    note = "put `#[on_save(entity = …, name = \"…\")]` on the function that raises its events"
)]
pub trait OnSaveEntity:
    OutboxEntity + EntityTrait<ActiveModel: OwnHooks + TryIntoModel<Self::Model>>
{
}

#[diagnostic::do_not_recommend]
impl<E: OutboxEntity + EntityTrait<ActiveModel: OwnHooks + TryIntoModel<E::Model>>> OnSaveEntity for E {}

/// Builds and stores the events of these changes. The changed rows must be locked, which keeps their events
/// in commit order.
pub(super) async fn store<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    changes: &[Change<'_, E::Model>],
) -> Result<(), SaveError> {
    let events = events_of::<E>(changes)?;
    #[cfg(feature = "testing")]
    super::journal::record(tx, journal_entries(tx, changes)).await?;
    store_events(tx, E::TABLES, &events).await
}

/// Describes changes for the journal of a watched database. It returns none in a process that watches nothing.
#[cfg(feature = "testing")]
pub(super) fn journal_entries<M: ModelTrait>(
    tx: &impl ConnectionTrait,
    changes: &[Change<'_, M>],
) -> Vec<super::journal::Entry> {
    let mut entries = Vec::new();
    for change in if super::journal::is_used() { changes } else { &[] } {
        let (before, after) = match *change {
            Change::Inserted(new) => (None, Some(new)),
            Change::Updated { before, after } => (Some(before), Some(after)),
            Change::Deleted(old) => (Some(old), None),
        };
        // Without events, a save on MySQL doesn't check whether its junction row exists already.
        let is_appended = before.is_none()
            && scope::is_without_events()
            && tx.get_database_backend() == sea_orm::DbBackend::MySql
            && after.is_some_and(|row| crate::save::key::may_be_link(&row.get_primary_key_value()));
        entries.extend(
            super::journal::Entry::of(before, after)
                .map(|entry| super::journal::Entry { is_appended, ..entry }),
        );
    }
    entries
}

/// Stores the events of locked rows.
pub(super) async fn store_events(
    tx: &impl ConnectionTrait,
    tables: TableNames,
    events: &[Envelope],
) -> Result<(), SaveError> {
    if !events.is_empty() {
        scope::store(tx, tables, events, KeyLocks::ExceptAggregates).await?;
    }
    Ok(())
}

/// Returns the events that the `#[on_save]` function raises for these changes. Updates that change nothing
/// but the version are skipped.
pub(super) fn events_of<E: OnSaveEntity>(
    changes: &[Change<'_, E::Model>],
) -> Result<Vec<Envelope>, SaveError> {
    if scope::is_without_events() {
        return Ok(Vec::new());
    }
    let version = version_column::<Raising<E>>()?;
    let is_version = |column: E::Column| version.is_some_and(|version| version.as_str() == column.as_str());

    let mut all = Vec::new();
    for change in changes {
        let (model, operation) = match *change {
            Change::Updated { before, after }
                if E::Column::iter()
                    .all(|column| is_version(column) || before.get(column) == after.get(column)) =>
            {
                continue;
            }
            Change::Inserted(model) | Change::Updated { after: model, .. } => (model, Operation::Save),
            Change::Deleted(model) => (model, Operation::Delete),
        };

        let mut events = EventBuffer::default();
        E::ActiveModel::raise_events(*change, &mut events);
        let envelopes = envelopes::<Raising<E>>(&events, model, operation);
        events.discard();
        all.extend(envelopes?);
    }
    Ok(all)
}
