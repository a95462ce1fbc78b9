//! SeaORM's own writes, for an entity whose `#[on_save]` hides them.

use sea_orm::{
    ActiveModelTrait, DeleteMany, DeleteOne, EntityTrait, Insert, InsertMany, PrimaryKeyTrait, UpdateMany,
    UpdateOne, ValidatedDeleteOne,
};
use std::marker::PhantomData;

/// SeaORM's writes of an entity, from [`WithEvents::without_events`](super::WithEvents::without_events). They store no
/// event, run no hook and leave a version column as it is.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct WithoutEvents<E>(pub(super) PhantomData<E>);

impl<E: EntityTrait> WithoutEvents<E> {
    /// Calls [`EntityTrait::insert`].
    pub fn insert<A: ActiveModelTrait<Entity = E>>(self, model: A) -> Insert<A> {
        E::insert(model)
    }

    /// Calls [`EntityTrait::insert_many`].
    pub fn insert_many<A: ActiveModelTrait<Entity = E>>(
        self,
        models: impl IntoIterator<Item = A>,
    ) -> InsertMany<A> {
        E::insert_many(models)
    }

    /// Calls [`EntityTrait::update`].
    pub fn update<A: ActiveModelTrait<Entity = E>>(self, model: A) -> UpdateOne<A> {
        E::update(model)
    }

    /// Calls [`EntityTrait::update_many`].
    pub fn update_many(self) -> UpdateMany<E> {
        E::update_many()
    }

    /// Calls [`EntityTrait::delete`].
    pub fn delete<A: ActiveModelTrait<Entity = E>>(self, model: A) -> DeleteOne<E> {
        E::delete(model)
    }

    /// Calls [`EntityTrait::delete_many`].
    pub fn delete_many(self) -> DeleteMany<E> {
        E::delete_many()
    }

    /// Calls [`EntityTrait::delete_by_id`].
    pub fn delete_by_id(
        self,
        key: impl Into<<E::PrimaryKey as PrimaryKeyTrait>::ValueType>,
    ) -> ValidatedDeleteOne<E> {
        E::delete_by_id(key)
    }
}
