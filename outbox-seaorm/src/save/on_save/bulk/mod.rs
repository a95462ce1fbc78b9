//! Writes many rows and their events in a few statements.

mod delete;
mod insert;
mod new_rows;
mod rows;
mod update;
mod upsert;
mod without_events;

pub use delete::DeleteWithEvents;
pub use insert::InsertWithEvents;
pub use update::UpdateWithEvents;
pub use without_events::WithoutEvents;

use super::change::OnSaveEntity;
use sea_orm::{EntityTrait, PrimaryKeyTrait, sea_query::IntoValueTuple};

/// Bulk writes with events for an entity with [`on_save`](crate::on_save). SeaORM's bulk writes store no events.
///
/// Each stores all rows and their events, or nothing: on a pool in a transaction, and in your transaction with a savepoint.
/// It returns the rows, so they have to fit into memory. A version column is incremented, but not compared. As in SeaORM's
/// bulk writes, your own hooks don't run.
///
/// ```
/// # mod product {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "products")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub price: i32 }
/// # }
/// # #[outbox_seaorm::on_save(entity = product, name = "product")]
/// # fn events(_: outbox_seaorm::Change<'_, product::Model>, _: &mut outbox_seaorm::EventBuffer<product::Model>) {}
/// use outbox_seaorm::WithEvents;
/// use sea_orm::{ColumnTrait, DatabaseConnection, DbErr};
///
/// /// Calls the entity's `#[on_save]` function for each row that changes.
/// async fn give_away(db: &DatabaseConnection) -> Result<Vec<product::Model>, DbErr> {
///     let free = product::Entity::update_with_events().col_expr(product::Column::Price, 0.into());
///     free.filter(product::Column::Price.lt(5)).exec(db).await
/// }
/// # fn main() {}
/// ```
pub trait WithEvents: EntityTrait {
    /// Builds an INSERT that stores events, to replace `insert` and `insert_many`:
    /// `Entity::insert_with_events(models).exec(db)`.
    fn insert_with_events(models: impl IntoIterator<Item = Self::ActiveModel>) -> InsertWithEvents<Self>
    where
        Self: OnSaveEntity,
    {
        InsertWithEvents::new(models.into_iter().collect())
    }

    /// Builds an UPDATE that stores events, to replace `update_many`:
    /// `Entity::update_with_events().col_expr(…).filter(…).exec(db)`.
    fn update_with_events() -> UpdateWithEvents<Self>
    where
        Self: OnSaveEntity,
    {
        UpdateWithEvents::new()
    }

    /// Builds a DELETE that stores events, to replace `delete_many`:
    /// `Entity::delete_with_events().filter(…).exec(db)`.
    fn delete_with_events() -> DeleteWithEvents<Self>
    where
        Self: OnSaveEntity,
    {
        DeleteWithEvents::new()
    }

    /// Builds a DELETE of one row that stores events, to replace `delete_by_id`:
    /// `Entity::delete_by_id_with_events(7).exec(db)`. A composite key is a tuple. Without such a row, the result is empty.
    fn delete_by_id_with_events<T>(key: T) -> DeleteWithEvents<Self>
    where
        Self: OnSaveEntity,
        T: Into<<Self::PrimaryKey as PrimaryKeyTrait>::ValueType>,
    {
        DeleteWithEvents::new().filter(rows::has_key::<Self>(key.into().into_value_tuple()))
    }

    /// Returns SeaORM's own writes, for a change that should have no event:
    /// `Entity::without_events().update_many().col_expr(…).exec(db)`.
    fn without_events() -> WithoutEvents<Self> {
        WithoutEvents(std::marker::PhantomData)
    }
}

// The bound is on the functions, because the compiler then explains what is missing.
impl<E: EntityTrait> WithEvents for E {}
