//! Saves on SeaORM's `MockDatabase`. They send exactly the statements that SeaORM would, so tests keep their results.
//!
//! The old row therefore isn't read. The test supplies it through its `Capture`, or it is inferred.
//!
//! The public functions do what SeaORM's methods of the same names do. Calling those methods would compile the hooks for
//! real databases for each entity.
#![allow(missing_docs, clippy::missing_errors_doc)]

use super::change::{Change, OnSaveEntity, OwnHooks, events_of};
use crate::save::{
    root::is_written,
    scope::{self, with_capture},
};
use sea_orm::{
    ActiveModelTrait, ActiveValue, ConnectionTrait, DbErr, DeleteResult, IntoActiveModel, Iterable,
    ModelTrait, TryIntoModel, UpdateResult,
};

/// Returns whether `db` is a mock connection, or a test is capturing events. SeaORM doesn't expose whether a
/// transaction belongs to a mock, so there the capture is the only sign.
pub fn is_mock(db: &impl ConnectionTrait) -> bool {
    db.is_mock_connection() || scope::is_capturing()
}

pub(super) async fn before_save<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
    is_new: bool,
) -> Result<E::ActiveModel, DbErr> {
    let root = OwnHooks::own_before_save(root, db, is_new).await?;
    if !is_new {
        with_capture(|capture| capture.update = Some(Box::new(root.clone())));
    }
    Ok(root)
}

pub(super) fn saved<E: OnSaveEntity>(after: &E::Model, is_new: bool) -> Result<(), DbErr> {
    if is_new {
        return record::<E>(Change::Inserted(after));
    }
    let Some(root) = take_update::<E>() else { return Ok(()) };
    let before = stored::<E>(&root, after.clone().into_active_model())?;
    record::<E>(Change::Updated { before: &before, after })
}

pub async fn insert<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
) -> Result<E::Model, DbErr> {
    let model = E::insert(before_save::<E>(root, db, true).await?).exec_with_returning(db).await?;
    saved::<E>(&model, true)?;
    <E::ActiveModel as OwnHooks>::own_after_save(model, db, true).await
}

pub async fn update<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
) -> Result<E::Model, DbErr> {
    let model = E::update(before_save::<E>(root, db, false).await?).exec(db).await?;
    saved::<E>(&model, false)?;
    <E::ActiveModel as OwnHooks>::own_after_save(model, db, false).await
}

pub async fn delete<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
) -> Result<DeleteResult, DbErr> {
    let root = OwnHooks::own_before_delete(root, db).await?;
    let result = E::delete(root.clone()).exec(db).await?;
    deleted::<E>(&root)?;
    OwnHooks::own_after_delete(root, db).await?;
    Ok(result)
}

pub async fn update_without_returning<E: OnSaveEntity>(
    root: E::ActiveModel,
    db: &impl ConnectionTrait,
) -> Result<UpdateResult, DbErr> {
    let result = E::update(before_save::<E>(root, db, false).await?).exec_without_returning(db).await?;
    if let Some(root) = take_update::<E>() {
        let before = stored::<E>(&root, complete::<E>(&root))?;
        let mut after = before.clone();
        for column in E::Column::iter() {
            if let ActiveValue::Set(value) = root.get(column) {
                after.try_set(column, value)?;
            }
        }
        record::<E>(Change::Updated { before: &before, after: &after })?;
    }
    Ok(result)
}

pub(super) fn deleted<E: OnSaveEntity>(root: &E::ActiveModel) -> Result<(), DbErr> {
    if !scope::is_capturing() {
        return Ok(());
    }
    let model = given::<E>(root).map_or_else(|| as_model::<E>(complete::<E>(root)), Ok)?;
    record::<E>(Change::Deleted(&model))
}

fn take_update<E: OnSaveEntity>() -> Option<E::ActiveModel> {
    Some(*with_capture(|capture| capture.update.take())??.downcast().ok()?)
}

/// Returns the latest model with the primary key of `root` that the test has supplied or saved.
fn given<E: OnSaveEntity>(root: &E::ActiveModel) -> Option<E::Model> {
    let key = root.get_primary_key_value()?;
    with_capture(|capture| {
        let models = capture.stored.iter().filter_map(|model| model.downcast_ref::<E::Model>());
        models.rev().find(|model| model.get_primary_key_value() == key).cloned()
    })?
}

/// Returns the row as it was before a mocked update. Unless the test has supplied it, each updated column is
/// assumed to have had its type's default value.
fn stored<E: OnSaveEntity>(root: &E::ActiveModel, mut assumed: E::ActiveModel) -> Result<E::Model, DbErr> {
    if let Some(given) = given::<E>(root) {
        return Ok(given);
    }
    let defaults = E::ActiveModel::default_values();
    for column in E::Column::iter().filter(|column| is_written(root, *column)) {
        if let Some(value) = defaults.get(column).into_value() {
            assumed.try_set(column, value)?;
        }
    }
    as_model::<E>(assumed)
}

/// Returns a copy of the active model `root` in which unset columns have their type's default value.
fn complete<E: OnSaveEntity>(root: &E::ActiveModel) -> E::ActiveModel {
    let mut complete = E::ActiveModel::default_values();
    for column in E::Column::iter() {
        if let Some(value) = root.get(column).into_value() {
            complete.set(column, value);
        }
    }
    complete
}

fn as_model<E: OnSaveEntity>(row: E::ActiveModel) -> Result<E::Model, DbErr> {
    row.try_into_model().map_err(|error| {
        DbErr::Custom(format!(
            "the events of {} need its stored row, which a mock doesn't have ({error}); give it to `Capture::with_stored`",
            E::NAME
        ))
    })
}

fn record<E: OnSaveEntity>(change: Change<'_, E::Model>) -> Result<(), DbErr> {
    if !scope::is_capturing() {
        return Ok(());
    }
    let events = events_of::<E>(&[change])?;
    scope::divert(&events)?;
    if let Change::Inserted(model) | Change::Updated { after: model, .. } = change {
        with_capture(|capture| capture.stored.push(Box::new(model.clone())));
    }
    Ok(())
}
