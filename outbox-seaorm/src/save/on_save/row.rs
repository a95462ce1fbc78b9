//! Writes one row and its events. The caller undoes both after an error, unless that [is a refusal](is_refusal).

use super::change::{Change, OnSaveEntity, store};
use crate::save::{
    Raising, SaveError,
    root::{is_changed, locked_model},
    version::{next_version, set_first_version, typed_version},
};
use sea_orm::{ActiveModelTrait, ConnectionTrait, DbBackend, DbErr, DeleteResult};

/// Returns whether the error rejected only this row, and left the transaction unchanged. A rollback would
/// then only undo the writes of concurrent futures. On PostgreSQL, a failed statement always needs a
/// rollback.
pub(super) fn is_refusal(tx: &impl ConnectionTrait, error: &DbErr) -> bool {
    match error {
        DbErr::RecordNotUpdated | DbErr::PrimaryKeyNotSet { .. } => true,
        _ => error.sql_err().is_some() && tx.get_database_backend() != DbBackend::Postgres,
    }
}

/// Converts an error that occurred after the row was written, so that neither [`is_refusal`] nor the
/// application mistakes it for a rejection of the row.
fn after_write<E: OnSaveEntity>(error: SaveError) -> SaveError {
    match error {
        SaveError::Database(error) if error.sql_err().is_some() => DbErr::Custom(format!(
            "the events of {} couldn't be stored ({error}). Nothing was saved",
            E::NAME
        ))
        .into(),
        SaveError::Gone { .. } => DbErr::RecordNotFound(format!("the updated row of {}", E::NAME)).into(),
        error => error,
    }
}

pub(super) async fn insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    mut root: E::ActiveModel,
) -> Result<E::Model, SaveError> {
    set_first_version::<Raising<E>>(&mut root)?;
    let model = E::insert(root).exec_with_returning(tx).await?;
    store::<E>(tx, &[Change::Inserted(&model)]).await.map_err(after_write::<E>)?;
    Ok(model)
}

pub(super) async fn update<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    mut root: E::ActiveModel,
) -> Result<E::Model, SaveError> {
    let unchanged = E::update(root.clone()).validate()?;
    if !is_changed(&root) {
        return Ok(unchanged.exec(tx).await?);
    }
    let before = locked_model::<E>(tx, &root).await?;
    if let Some((column, next)) = next_version::<E>(&root, &before)? {
        root.try_set(column, typed_version(column, next))?;
    }
    let after = if tx.support_returning() {
        E::update(root).exec(tx).await?
    } else {
        // SeaORM would read the row from the transaction's snapshot, which has an older row if the UPDATE
        // changes nothing.
        E::update(root.clone()).exec_without_returning(tx).await?;
        locked_model::<E>(tx, &root).await.map_err(after_write::<E>)?
    };
    store::<E>(tx, &[Change::Updated { before: &before, after: &after }]).await.map_err(after_write::<E>)?;
    Ok(after)
}

/// Locks a row that is about to be deleted, checks its version, and returns it as it is stored.
pub(super) async fn lock_for_delete<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    root: &E::ActiveModel,
) -> Result<E::Model, SaveError> {
    E::delete(root.clone()).validate()?;
    let stored = locked_model::<E>(tx, root).await?;
    next_version::<E>(root, &stored)?;
    Ok(stored)
}

/// Deletes a row and stores its events. Returns SeaORM's result and the deleted row.
pub(super) async fn delete<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    root: E::ActiveModel,
) -> Result<(DeleteResult, E::Model), SaveError> {
    let stored = lock_for_delete::<E>(tx, &root).await?;
    let result = E::delete(root).exec(tx).await?;
    // A trigger or a policy can keep the row.
    if result.rows_affected > 0 {
        store::<E>(tx, &[Change::Deleted(&stored)]).await.map_err(after_write::<E>)?;
    }
    Ok((result, stored))
}
