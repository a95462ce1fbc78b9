//! Events on each save of an entity. `#[on_save]` calls these functions from SeaORM's hooks.
//!
//! A hook can't begin a transaction, so the macro also adds methods that hide SeaORM's and call [`atomically`]. Generic code
//! reaches only the hooks. For it, they refuse a pool, and undo the write if its events can't be stored.

use super::{
    EventBatch, Members, Operation, OutboxEntity, Raising, SaveError, SaveState,
    hooks::require_transaction,
    insert::{KeyLocks, insert},
    may_commit,
    member::envelopes,
    raising::as_seaorm_error,
    root::{is_changed, locked_model},
    run, savepoint,
    version::{advance_version, number, stored_version, typed_version, version_column},
};
use outbox_core::{EventBuffer, MessageId, wake_relays};
use sea_orm::{
    ActiveModelTrait, ActiveValue, ConnectionTrait, DbErr, EntityTrait, IdenStatic, IntoActiveModel,
    Iterable, ModelTrait, TransactionTrait, prelude::async_trait::async_trait,
};
use std::{future::Future, pin::Pin};

/// What a save has done to a row, for the function of [`on_save`](crate::on_save).
#[derive(Debug)]
pub enum Change<'a, M> {
    /// The row is new.
    Inserted(&'a M),
    /// At least one column besides the version has another value.
    Updated {
        /// The row as it was stored, also if the caller had loaded an older state.
        before: &'a M,
        /// The row as it is now.
        after: &'a M,
    },
    /// The row is deleted.
    Deleted(&'a M),
}

// The derives would need a model that is `Copy`.
impl<M> Copy for Change<'_, M> {}

impl<M> Clone for Change<'_, M> {
    fn clone(&self) -> Self {
        *self
    }
}

/// The function that raises the events of a change.
type OnSave<M> = fn(Change<'_, M>, &mut EventBuffer<M>);

type ModelOf<A> = <<A as ActiveModelTrait>::Entity as EntityTrait>::Model;

/// The hooks that the application has written. The macro moves them here, unchanged.
#[allow(missing_docs, clippy::missing_errors_doc)]
#[async_trait]
pub trait OwnHooks: ActiveModelTrait {
    async fn before_save<C>(self, _db: &C, _insert: bool) -> Result<Self, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(self)
    }

    async fn after_save<C>(model: ModelOf<Self>, _db: &C, _insert: bool) -> Result<ModelOf<Self>, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(model)
    }

    async fn before_delete<C>(self, _db: &C) -> Result<Self, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(self)
    }

    async fn after_delete<C>(self, _db: &C) -> Result<Self, DbErr>
    where
        C: ConnectionTrait,
    {
        Ok(self)
    }
}

/// The four hooks of one entity.
#[derive(Debug)]
pub struct Hooks<E: EntityTrait>(pub OnSave<E::Model>);

#[allow(missing_docs, clippy::missing_errors_doc)]
impl<E: OutboxEntity + EntityTrait<ActiveModel: OwnHooks>> Hooks<E> {
    /// An update is written here, because `after_save` doesn't get the old row, and `update_without_returning` skips it.
    /// SeaORM then finds nothing to write.
    pub async fn before_save(
        self,
        root: E::ActiveModel,
        db: &impl ConnectionTrait,
        is_new: bool,
    ) -> Result<E::ActiveModel, DbErr> {
        require_transaction(db, E::NAME)?;
        let mut root = OwnHooks::before_save(root, db, is_new).await?;
        if is_new {
            advance_version::<Raising<E>>(db, &mut root, Operation::Insert).await?;
            savepoint::begin(db).await?;
        } else if is_changed(&root) {
            savepoint::begin(db).await?;
            let updated = self.update(root, db).await;
            root = savepoint::end(db, updated).await.map_err(as_seaorm_error)?.into_active_model();
        }
        Ok(root)
    }

    pub async fn after_save(
        self,
        model: E::Model,
        db: &impl ConnectionTrait,
        is_new: bool,
    ) -> Result<E::Model, DbErr> {
        if is_new {
            savepoint::end(db, self.store(db, Change::Inserted(&model)).await).await?;
        }
        <E::ActiveModel as OwnHooks>::after_save(model, db, is_new).await
    }

    /// Returns the whole row, which SeaORM passes to `after_delete`.
    pub async fn before_delete(
        self,
        root: E::ActiveModel,
        db: &impl ConnectionTrait,
    ) -> Result<E::ActiveModel, DbErr> {
        require_transaction(db, E::NAME)?;
        let root = OwnHooks::before_delete(root, db).await?;
        let stored = locked_model::<E>(db, &root).await.map_err(as_seaorm_error)?;
        Self::next_version(&root, &stored).map_err(as_seaorm_error)?;
        savepoint::begin(db).await?;
        Ok(stored.into_active_model())
    }

    /// `model` is `root` as a model.
    pub async fn after_delete(
        self,
        root: E::ActiveModel,
        model: E::Model,
        db: &impl ConnectionTrait,
    ) -> Result<E::ActiveModel, DbErr> {
        savepoint::end(db, self.store(db, Change::Deleted(&model)).await).await?;
        OwnHooks::after_delete(root, db).await
    }

    async fn update(
        &self,
        mut root: E::ActiveModel,
        db: &impl ConnectionTrait,
    ) -> Result<E::Model, SaveError> {
        let before = locked_model::<E>(db, &root).await?;
        let version = Self::next_version(&root, &before)?;
        if let Some((column, next)) = version {
            root.try_set(column, typed_version(column, next))?;
        }
        let after = E::update(root).exec(db).await?;
        let is_version = |column: &E::Column| version.is_some_and(|(of, _)| of.as_str() == column.as_str());
        if E::Column::iter().any(|column| !is_version(&column) && before.get(column) != after.get(column)) {
            self.store(db, Change::Updated { before: &before, after: &after }).await?;
        }
        Ok(after)
    }

    /// Checks the version of a root that has one. The save of an aggregate has set it to the next one already.
    fn next_version(root: &E::ActiveModel, row: &E::Model) -> Result<Option<(E::Column, i64)>, SaveError> {
        let Some(column) = version_column::<Raising<E>>()? else { return Ok(None) };
        let stored = stored_version(row, column)?;
        let loaded = match root.get(column) {
            ActiveValue::Set(value) => number(&value).filter(|set| *set != stored + 1),
            ActiveValue::Unchanged(value) => number(&value),
            ActiveValue::NotSet => None,
        };
        match loaded.filter(|loaded| *loaded != stored) {
            Some(loaded) => Err(SaveError::Stale { aggregate_type: E::NAME, loaded, stored }),
            None => Ok(Some((column, stored + 1))),
        }
    }

    /// Stores the events of a change. The row is locked, which orders them.
    async fn store(&self, db: &impl ConnectionTrait, change: Change<'_, E::Model>) -> Result<(), SaveError> {
        let (model, operation) = match change {
            Change::Inserted(model) | Change::Updated { after: model, .. } => (model, Operation::Save),
            Change::Deleted(model) => (model, Operation::Delete),
        };
        let mut events = EventBuffer::default();
        self.0(change, &mut events);
        let envelopes = envelopes::<Raising<E>>(&events, model, operation);
        events.discard();
        insert(db, E::TABLES, &envelopes?, KeyLocks::ExceptAggregates).await
    }
}

type Written<'a, R> = Pin<Box<dyn Future<Output = Result<R, DbErr>> + Send + 'a>>;

/// Runs a method of SeaORM in a transaction, or in a savepoint of the caller's.
///
/// # Errors
///
/// Those of the method and of the commit.
pub async fn atomically<C: TransactionTrait, R>(
    db: &C,
    write: impl for<'a> FnOnce(&'a C::Transaction) -> Written<'a, R>,
) -> Result<R, DbErr> {
    let mut call = MethodCall { write: Some(write), result: None };
    run(db, &mut call).await?;
    if may_commit::<C>() {
        wake_relays();
    }
    Ok(call.result.unwrap_or_else(|| unreachable!("a successful save has called the method")))
}

/// A save without aggregates. The hooks store its events.
struct MethodCall<F, R> {
    write: Option<F>,
    result: Option<R>,
}

impl<T, R, F: for<'a> FnOnce(&'a T) -> Written<'a, R>> Members<T> for MethodCall<F, R> {
    async fn write_roots(&mut self, tx: &T) -> Result<Vec<EventBatch>, SaveError> {
        if let Some(write) = self.write.take() {
            self.result = Some(write(tx).await?);
        }
        Ok(Vec::new())
    }

    fn update(&mut self, _: &SaveState<'_>) {}

    fn owner(&self, _: MessageId) -> Option<&'static str> {
        None
    }
}
