//! Events for the rows of junction tables ("links"), which SeaORM's nested saves and deletes write.
//!
//! Three behaviours of SeaORM would produce wrong events:
//!
//! * A save inserts each of its links unless it exists. On MySQL, SeaORM can't tell which happened, and calls
//!   `after_save` for both. So `before_save` checks, and records the result for `after_save`.
//! * On MySQL, `after_delete` gets a removed link as it was in the snapshot. So `before_delete` records the
//!   stored row.
//! * `cascade_delete` removes links without any hook. It does so with a hidden method of the parent's `ActiveModelEx`, which
//!   `#[on_save]` on that parent hides with one of its own. `upstream/seaorm-request.md` asks for hooks there.

use super::{
    change::{OnSaveEntity, store_events},
    mock::is_mock,
    notes::NoteKey,
    registered::Registered,
};
use crate::save::{
    SaveError,
    insert::lock_keys,
    key::may_be_link,
    root::{by_key, locked_rows},
};
use outbox_core::__private::inventory;
use sea_orm::{
    ActiveModelTrait, ColumnTrait, Condition, ConnectionTrait, DbErr, DeleteResult, EntityTrait, IdenStatic,
    IntoActiveModel, Iterable, ModelTrait, QueryFilter, Related, RelatedSelfVia, RelationDef,
    sea_query::{DynIden, ValueTuple},
};
use std::{any::TypeId, collections::HashSet};

/// Returns the map key under which `before_save` records for `after_save` whether a many-to-many junction row already
/// exists, or `None` if no check is needed.
fn may_exist<E: OnSaveEntity>(tx: &impl ConnectionTrait, key: Option<ValueTuple>) -> Option<NoteKey> {
    NoteKey::of::<E>(tx, key.filter(may_be_link)?)
}

/// Records for `after_save` whether a many-to-many junction row already exists on MySQL, and takes a lock so that other
/// transactions can't change that.
pub(super) async fn before_insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    root: &E::ActiveModel,
) -> Result<(), SaveError> {
    let Some(given) = may_exist::<E>(tx, root.get_primary_key_value()) else { return Ok(()) };
    // Lock an ordering key instead of the row: a missing row would get a gap lock, on which saves of
    // different links deadlock. The key is truncated to fit 255 bytes, so links with the same prefix merely
    // share a lock.
    let key: String = given.name.chars().take(60).collect();
    lock_keys(tx, E::TABLES, &[&key]).await.map_err(SaveError::of_outbox)?;
    let is_visible = E::find().filter(by_key(root)?).one(tx).await?.is_some();
    let stored = if is_visible { locked_rows::<E>(tx, by_key(root)?).await?.pop() } else { None };
    // A collation can make the stored key differ from the given one.
    let row = stored.as_ref().and_then(|stored| NoteKey::of::<E>(tx, stored.get_primary_key_value()));
    row.unwrap_or(given).record(stored);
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
    // RETURNING also returns a row that another transaction inserted after the snapshot. Without RETURNING,
    // SeaORM fails for such a row.
    let key = by_key(&model.clone().into_active_model())?;
    Ok(!tx.support_returning() || E::find().filter(key).one(tx).await?.is_some())
}

/// Records the stored row for `after_delete`, which on MySQL can get a stale version from the snapshot.
pub(super) fn before_delete<E: OnSaveEntity>(tx: &impl ConnectionTrait, stored: &E::Model) {
    if let Some(row) = NoteKey::of::<E>(tx, stored.get_primary_key_value()) {
        row.record(Some(stored.clone()));
    }
}

/// Returns the deleted row as `before_delete` recorded it, or else the model that SeaORM passed to
/// `after_delete`.
pub(super) fn deleted<E: OnSaveEntity>(tx: &impl ConnectionTrait, given: E::Model) -> E::Model {
    NoteKey::of::<E>(tx, given.get_primary_key_value()).and_then(|row| row.replace(None)).unwrap_or(given)
}

/// Calls SeaORM's `delete_links`, and stores the events of the deleted junction rows.
///
/// # Errors
///
/// The delete fails, or the events can't be stored. SeaORM then rolls back the whole delete.
pub async fn delete_links<P, J>(parent: &P, link: J, tx: &impl ConnectionTrait) -> Result<DeleteResult, DbErr>
where
    P: ActiveModelTrait + Sync,
    J: EntityTrait + Related<P::Entity>,
{
    let relations = [<J as Related<P::Entity>>::to()];
    with_events::<P, J>(parent, &relations, tx, parent.delete_links(link, tx)).await
}

/// Calls SeaORM's `delete_links_self` for a self-referencing relation, and stores the events of the deleted
/// junction rows.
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
    let registered = match registered {
        Some(registered) if !is_mock(tx) => registered,
        _ => return delete.await,
    };
    let mut of_parent = Condition::any();
    for relation in relations {
        of_parent = of_parent.add(refers_to::<P, J>(parent, relation)?);
    }
    let mut links = locked_rows::<J>(tx, of_parent.clone()).await?;
    let result = delete.await?;
    // A trigger or a policy has kept rows.
    if result.rows_affected < links.len() as u64 {
        let kept: HashSet<_> =
            locked_rows::<J>(tx, of_parent).await?.iter().map(ModelTrait::get_primary_key_value).collect();
        links.retain(|link| !kept.contains(&link.get_primary_key_value()));
    }
    if result.rows_affected != links.len() as u64 {
        return Err(DbErr::Custom(format!(
            "another transaction has added a row to {} during the delete. Nothing was deleted; try again",
            J::default().table_name()
        )));
    }
    let events = (registered.deleted)(&links)?;
    #[cfg(feature = "testing")]
    {
        // A model needn't be `Sync`, so no reference to one may live across an `await`.
        let entries = {
            let changes: Vec<_> = links.iter().map(super::change::Change::Deleted).collect();
            super::change::journal_entries(tx, &changes)
        };
        super::journal::record(tx, entries).await?;
    }
    store_events(tx, registered.tables, &events).await?;
    Ok(result)
}

/// Builds the condition that selects the junction rows that refer to `parent` through `relation`.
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
