//! Raises events on the save of a plain `ActiveModel`, which is wrapped as an aggregate.

use super::{
    Aggregate, Operation, OutboxConnection, OutboxEntity, SaveError,
    entity::note_use,
    require_deleted,
    root::locked_model,
    save,
    version::{stored_version, version_column},
};
use crate::sql::names::TableNames;
use outbox_core::{EventBuffer, Raisable};
use sea_orm::{
    ActiveModelBehavior, ActiveModelTrait, ConnectionTrait, DbErr, EntityTrait, IntoActiveModel,
    TransactionTrait,
};
use std::fmt;

/// Adds events to the save of an `ActiveModel` whose entity is an [`OutboxEntity`].
///
/// ```
/// # mod product {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "products")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub price: i32 }
/// # }
/// # impl sea_orm::ActiveModelBehavior for product::ActiveModel {}
/// # #[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, outbox_seaorm::OutboxEvent)]
/// # #[outbox(name = "docs-raise.sale-started", version = 1)]
/// # struct SaleStarted { percent: u8 }
/// use outbox_seaorm::{OutboxEntity, Raise};
/// use sea_orm::{DatabaseConnection, DbErr, Set};
///
/// impl OutboxEntity for product::Entity {
///     const NAME: &str = "product";
/// }
///
/// async fn start_sale(db: &DatabaseConnection, product: product::Model) -> Result<product::Model, DbErr> {
///     let halved = product::ActiveModel { price: Set(product.price / 2), ..product.into() };
///     halved.raising(SaleStarted { percent: 50 }).update(db).await // stores both, or neither
/// }
/// # fn main() {}
/// ```
pub trait Raise: ActiveModelBehavior {
    /// Raises an event, or a [`Scheduled`](crate::Scheduled) one: `user.raising(EmailVerified {}).update(db)`.
    fn raising(self, event: impl Raisable) -> Raising<Self::Entity>
    where
        Self::Entity: OutboxEntity<ActiveModel = Self>,
    {
        Raising { root: self, events: EventBuffer::default() }.raising(event)
    }

    /// Raises an event that is built from the saved model, for example with its generated key.
    fn raising_with<V: Raisable>(
        self,
        event: impl Fn(&<Self::Entity as EntityTrait>::Model) -> V + Send + Sync + 'static,
    ) -> Raising<Self::Entity>
    where
        Self::Entity: OutboxEntity<ActiveModel = Self>,
    {
        Raising { root: self, events: EventBuffer::default() }.raising_with(event)
    }
}

impl<A: IsActiveModel> Raise for A {}

/// An alias of `ActiveModelBehavior` whose compiler error explains how other models raise events.
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "only an `ActiveModel` has `raising`, and this is a `{Self}`",
    label = "not an `ActiveModel`",
    note = "for a `Model`, write `.into_active_model().raising(…)`",
    note = "for an `ActiveModelEx`, save it in a transaction and call `append_for(&tx, &Model::from(saved), event)`, or make it the root of an aggregate"
)]
pub trait IsActiveModel: ActiveModelBehavior {}

#[diagnostic::do_not_recommend]
impl<A: ActiveModelBehavior> IsActiveModel for A {}

/// An `ActiveModel` with the events of its next save.
///
/// Its methods store both or neither. On a pool they begin a transaction, and in a transaction they use a savepoint. Hooks of
/// the entity run as usual.
///
/// They return SeaORM's error, so callers stay as they are. It is `RecordNotUpdated` if the row is gone, or if its version
/// has changed since it was loaded. `SaveError::from(error)` has [`is_transient`](SaveError::is_transient) and
/// [`is_unknown`](SaveError::is_unknown).
#[must_use = "nothing is stored until you call `insert`, `update`, `save` or `delete`"]
pub struct Raising<E: OutboxEntity> {
    root: E::ActiveModel,
    events: EventBuffer<E::Model>,
}

#[allow(clippy::missing_errors_doc)] // They are the same for all, and described above.
impl<E: OutboxEntity> Raising<E> {
    /// Raises one more event.
    pub fn raising(mut self, event: impl Raisable) -> Self {
        self.events.raise(event);
        self
    }

    /// Raises one more event, which is built from the saved model.
    pub fn raising_with<V: Raisable>(
        mut self,
        event: impl Fn(&E::Model) -> V + Send + Sync + 'static,
    ) -> Self {
        self.events.raise_with(event);
        self
    }

    /// Inserts the row, and returns its model.
    pub async fn insert<C: OutboxConnection>(self, db: &C) -> Result<E::Model, DbErr> {
        self.write(db, Operation::Insert).await
    }

    /// Updates the row, and returns its model. The events are stored even if no column has changed.
    pub async fn update<C: OutboxConnection>(self, db: &C) -> Result<E::Model, DbErr> {
        self.write(db, Operation::Update).await
    }

    /// Updates the row if its primary key has a value, and otherwise inserts it, as SeaORM's `save` does.
    pub async fn save<C: OutboxConnection>(self, db: &C) -> Result<E::ActiveModel, DbErr> {
        let operation =
            if self.root.get_primary_key_value().is_some() { Operation::Update } else { Operation::Insert };
        Ok(self.write(db, operation).await?.into_active_model())
    }

    /// Deletes the row, and returns its model as it was.
    pub async fn delete<C: OutboxConnection>(self, db: &C) -> Result<E::Model, DbErr> {
        self.write(db, Operation::Delete).await
    }

    async fn write<C: OutboxConnection>(mut self, db: &C, operation: Operation) -> Result<E::Model, DbErr> {
        note_use::<E>();
        save(&mut self, db, operation).await.map_err(as_seaorm_error)
    }
}

/// Converts a [`SaveError`] to the error that SeaORM's own methods return in the same case.
pub(super) fn as_seaorm_error(error: SaveError) -> DbErr {
    match error {
        SaveError::Gone { .. } | SaveError::Stale { .. } => DbErr::RecordNotUpdated,
        error => error.into(),
    }
}

impl<E: OutboxEntity> Aggregate for Raising<E> {
    type Model = E::Model;
    type Root = E::ActiveModel;

    const AGGREGATE_TYPE: &'static str = E::NAME;
    const TABLES: TableNames = E::TABLES;
    const VERSION_COLUMN: Option<&'static str> = E::VERSION_COLUMN;
    const NUMBERED: bool = E::NUMBERED;
    const HEADERS: &'static [(&'static str, &'static str)] = E::HEADERS;

    fn version(saved: &E::Model) -> Option<i64> {
        stored_version(saved, version_column::<Self>().ok()??).ok()
    }

    fn parts(aggregate: &Self) -> (&Self::Root, &EventBuffer<Self::Model>) {
        (&aggregate.root, &aggregate.events)
    }

    fn parts_mut(aggregate: &mut Self) -> (&mut Self::Root, &mut EventBuffer<Self::Model>) {
        (&mut aggregate.root, &mut aggregate.events)
    }

    async fn write_root<T: ConnectionTrait + TransactionTrait>(
        root: Self::Root,
        tx: &T,
        operation: Operation,
    ) -> Result<E::Model, SaveError> {
        Ok(match operation {
            Operation::Insert => root.insert(tx).await?,
            Operation::Update | Operation::Save => root.update(tx).await?,
            Operation::Delete => {
                // The root may have nothing but its key.
                let deleted = locked_model::<E>(tx, &root).await?;
                require_deleted::<Self>(&root.delete(tx).await?)?;
                deleted
            }
        })
    }
}

impl<E: OutboxEntity> fmt::Debug for Raising<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raising").field("root", &self.root).field("events", &self.events).finish()
    }
}
