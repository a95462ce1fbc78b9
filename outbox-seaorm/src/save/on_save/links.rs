//! The rows that link two entities, as SeaORM's nested saves and deletes write them.
//!
//! Three things there would make events false:
//!
//! * A save inserts each of its links unless it exists. On MySQL, SeaORM can't tell which happened, and calls `after_save` for
//!   both. So `before_save` looks, and leaves a note for `after_save`.
//! * On MySQL, `after_delete` gets a removed link as it was in the snapshot. So `before_delete` leaves the stored one in a note.
//! * `cascade_delete` removes links without any hook. It does so with a hidden method of the parent's `ActiveModelEx`, which
//!   `#[on_save]` on that parent hides with one of its own. `docs/seaorm-request.md` asks for hooks there.

use super::{
    change::{Change, OnSaveEntity, events_of, store_events},
    mock::is_mock,
    notes::Row,
};
use crate::{
    save::{
        SaveError,
        insert::lock_keys,
        root::{by_key, locked_rows},
    },
    sql::names::TableNames,
};
use outbox_core::{__private::inventory, Envelope};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, Condition, ConnectionTrait, DbErr, DeleteResult, EntityTrait, IdenStatic,
    IntoActiveModel, Iterable, ModelTrait, QueryFilter, Related, RelatedSelfVia, RelationDef,
    sea_query::{DynIden, ValueTuple},
};
use std::{
    any::{Any, TypeId},
    future::Future,
};

/// Only a key of several columns lets SeaORM insert a link that exists.
fn may_exist<E: OnSaveEntity>(tx: &impl ConnectionTrait, key: Option<ValueTuple>) -> Option<Row> {
    Row::of::<E>(tx, key.filter(|key| !matches!(key, ValueTuple::One(_)))?)
}

/// Notes whether the row exists, and keeps other transactions from changing that.
pub(super) async fn before_insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    root: &E::ActiveModel,
) -> Result<(), SaveError> {
    let Some(given) = may_exist::<E>(tx, root.get_primary_key_value()) else { return Ok(()) };
    // The lock of a missing row would be that of a gap in the index, and saves of different links would deadlock.
    // An ordering key has at most 255 bytes. Links with the same start only share a lock.
    let key: String = given.name.chars().take(60).collect();
    lock_keys(tx, E::TABLES, &[&key]).await.map_err(SaveError::of_outbox)?;
    let is_visible = E::find().filter(by_key(root)?).one(tx).await?.is_some();
    let stored = if is_visible { locked_rows::<E>(tx, by_key(root)?).await?.pop() } else { None };
    // A collation can make the stored key differ from the given one.
    let row = stored.as_ref().and_then(|stored| Row::of::<E>(tx, stored.get_primary_key_value()));
    row.unwrap_or(given).note(stored);
    Ok(())
}

/// Whether the row that SeaORM gives to `after_save` is new.
pub(super) async fn was_inserted<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::Model,
) -> Result<bool, DbErr> {
    let Some(row) = may_exist::<E>(tx, Some(model.get_primary_key_value())) else { return Ok(true) };
    if row.replace(Some(model.clone())).is_some() {
        return Ok(false);
    }
    // RETURNING also gives a row that is newer than the snapshot, and so not ours. Without it, SeaORM fails for such a row.
    let key = by_key(&model.clone().into_active_model())?;
    Ok(!tx.support_returning() || E::find().filter(key).one(tx).await?.is_some())
}

/// Notes the stored row.
pub(super) fn before_delete<E: OnSaveEntity>(tx: &impl ConnectionTrait, stored: &E::Model) {
    if let Some(row) = Row::of::<E>(tx, stored.get_primary_key_value()) {
        row.note(Some(stored.clone()));
    }
}

/// The row that was deleted, for the one that SeaORM gives to `after_delete`.
pub(super) fn deleted<E: OnSaveEntity>(tx: &impl ConnectionTrait, given: E::Model) -> E::Model {
    Row::of::<E>(tx, given.get_primary_key_value()).and_then(|row| row.replace(None)).unwrap_or(given)
}

/// An entity with `#[on_save]`, for code that has only `EntityTrait`.
#[derive(Debug)]
pub struct Registered {
    entity: fn() -> TypeId,
    tables: TableNames,
    /// The events for a `Vec` of deleted models.
    deleted: fn(&dyn Any) -> Result<Vec<Envelope>, SaveError>,
}

inventory::collect!(Registered);

impl Registered {
    /// The entry of an entity.
    pub const fn of<E: OnSaveEntity>() -> Self {
        let deleted = |models: &dyn Any| {
            let models = models.downcast_ref::<Vec<E::Model>>().into_iter().flatten();
            events_of::<E>(&models.map(Change::Deleted).collect::<Vec<_>>())
        };
        Self { entity: TypeId::of::<E>, tables: E::TABLES, deleted }
    }
}

/// SeaORM's method of this name, with the events of the links.
///
/// # Errors
///
/// Those of the method and of the events. SeaORM then rolls the whole delete back.
pub async fn delete_links<P, J>(parent: &P, link: J, tx: &impl ConnectionTrait) -> Result<DeleteResult, DbErr>
where
    P: ActiveModelTrait + Sync,
    J: EntityTrait + Related<P::Entity>,
{
    let relations = [<J as Related<P::Entity>>::to()];
    with_events::<P, J>(parent, &relations, tx, parent.delete_links(link, tx)).await
}

/// The same for links between rows of one entity.
///
/// # Errors
///
/// See [`delete_links`].
pub async fn delete_links_self<P, J>(
    parent: &P,
    link: J,
    tx: &impl ConnectionTrait,
) -> Result<DeleteResult, DbErr>
where
    P: ActiveModelTrait<Entity: RelatedSelfVia<J>> + Sync,
    J: EntityTrait,
{
    let relations = [<P::Entity as RelatedSelfVia<J>>::via().rev(), <P::Entity as RelatedSelfVia<J>>::to()];
    with_events::<P, J>(parent, &relations, tx, parent.delete_links_self(link, tx)).await
}

async fn with_events<P: ActiveModelTrait, J: EntityTrait>(
    parent: &P,
    relations: &[RelationDef],
    tx: &impl ConnectionTrait,
    delete: impl Future<Output = Result<DeleteResult, DbErr>>,
) -> Result<DeleteResult, DbErr> {
    let registered = inventory::iter::<Registered>().find(|known| (known.entity)() == TypeId::of::<J>());
    let Some(registered) = registered.filter(|_| !is_mock(tx)) else { return delete.await };
    let mut of_parent = Condition::any();
    for relation in relations {
        of_parent = of_parent.add(refers_to::<P, J>(parent, relation)?);
    }
    let links = locked_rows::<J>(tx, of_parent).await?;
    let result = delete.await?;
    if result.rows_affected != links.len() as u64 {
        return Err(DbErr::Custom(format!(
            "another transaction has added a row to {} during the delete. Nothing was deleted; try again",
            J::default().table_name()
        )));
    }
    let events = (registered.deleted)(&links)?;
    store_events(tx, registered.tables, &events).await?;
    Ok(result)
}

/// The condition for the links that refer to the parent through this relation.
fn refers_to<P: ActiveModelTrait, J: EntityTrait>(
    parent: &P,
    relation: &RelationDef,
) -> Result<Condition, DbErr> {
    let mut condition = Condition::all();
    for (from, to) in relation.from_col.iter().zip(relation.to_col.iter()) {
        let value = parent.get(column::<P::Entity>(to)?).into_value();
        condition =
            condition.add(column::<J>(from)?.eq(value.ok_or_else(|| DbErr::AttrNotSet(to.to_string()))?));
    }
    Ok(condition)
}

fn column<E: EntityTrait>(name: &DynIden) -> Result<E::Column, DbErr> {
    let found = E::Column::iter().find(|column| column.as_str() == name.inner());
    found.ok_or_else(|| DbErr::Type(format!("{} has no column {name}", E::default().table_name())))
}
