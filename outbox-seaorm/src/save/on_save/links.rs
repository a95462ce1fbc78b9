//! The rows that link two entities, as SeaORM's nested saves and deletes write them.
//!
//! Two things there would make events false:
//!
//! * A save inserts each of its links unless it exists. On MySQL, SeaORM can't tell which happened, and calls `after_save` for
//!   both. So `before_save` looks, and leaves a note for `after_save`.
//! * `cascade_delete` removes links without any hook. It does so with a hidden method of the parent's `ActiveModelEx`, which
//!   `#[on_save]` on that parent hides with one of its own. `docs/seaorm-request.md` asks for hooks there.

use super::{
    change::{Change, OnSaveEntity, events_of, store_events},
    mock::is_mock,
};
use crate::{
    save::{
        SaveError,
        insert::lock_keys,
        key::text_of,
        root::{by_key, locked_rows},
        running::address,
        scope,
    },
    sql::names::TableNames,
};
use outbox_core::{__private::inventory, Envelope};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, Condition, ConnectionTrait, DbBackend, DbErr, DeleteResult, EntityTrait,
    IdenStatic, IntoActiveModel, Iterable, ModelTrait, QueryFilter, Related, RelatedSelfVia, RelationDef,
    sea_query::{DynIden, ValueTuple},
};
use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    future::Future,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// A link in a transaction: the address of the transaction, and the entity's name with the link's key.
type Link = (usize, String);

/// The links that existed before their INSERT, and when that was noted.
static EXISTING: Mutex<BTreeMap<Link, Instant>> = Mutex::new(BTreeMap::new());

/// After an error, no `after_save` takes the note. It is dropped when it is this old.
const NOTE_LIFETIME: Duration = Duration::from_hours(1);

fn existing() -> MutexGuard<'static, BTreeMap<Link, Instant>> {
    EXISTING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// `None` if SeaORM's hooks are right for this row. Only a key of several columns can be that of a link.
fn link<E: OnSaveEntity>(tx: &impl ConnectionTrait, key: Option<ValueTuple>) -> Option<Link> {
    let key = key.filter(|key| !matches!(key, ValueTuple::One(_)))?;
    if tx.get_database_backend() != DbBackend::MySql || scope::is_without_events() {
        return None;
    }
    Some((address(tx), format!("{}/{}", E::NAME, text_of(key).ok()?)))
}

/// Notes whether the row exists, and keeps other transactions from changing that.
pub(super) async fn before_insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    root: &E::ActiveModel,
) -> Result<(), SaveError> {
    let Some(link) = link::<E>(tx, root.get_primary_key_value()) else { return Ok(()) };
    // The lock of a missing row would be that of a gap in the index, and saves of different links would deadlock.
    // An ordering key has at most 255 bytes. Links with the same start only share a lock.
    let key: String = link.1.chars().take(60).collect();
    lock_keys(tx, E::TABLES, &[&key]).await.map_err(SaveError::of_outbox)?;
    let is_visible = E::find().filter(by_key(root)?).one(tx).await?.is_some();
    let stored = if is_visible { locked_rows::<E>(tx, by_key(root)?).await?.pop() } else { None };
    let mut existing = existing();
    existing.remove(&link);
    // A collation can make the stored key differ from the given one.
    if let Some(link) = stored.and_then(|stored| self::link::<E>(tx, Some(stored.get_primary_key_value()))) {
        if existing.len().is_power_of_two() {
            existing.retain(|_, noted| noted.elapsed() < NOTE_LIFETIME);
        }
        existing.insert(link, Instant::now());
    }
    Ok(())
}

/// Whether the row that SeaORM gives to `after_save` is new.
pub(super) async fn was_inserted<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::Model,
) -> Result<bool, DbErr> {
    let Some(link) = link::<E>(tx, Some(model.get_primary_key_value())) else { return Ok(true) };
    if existing().remove(&link).is_some() {
        return Ok(false);
    }
    // RETURNING also gives a row that is newer than the snapshot, and so not ours. Without it, SeaORM fails for such a row.
    let key = by_key(&model.clone().into_active_model())?;
    Ok(!tx.support_returning() || E::find().filter(key).one(tx).await?.is_some())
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
