//! Inserts or updates rows with their events.
//!
//! An upsert of the database doesn't say which of the two it did, or what the row was. So each model is looked up first.

use super::rows::refuse_key_and_version;
use crate::save::{
    SaveError,
    on_save::{change::OnSaveEntity, row},
    root::{begin_writing, locked_rows},
    savepoint,
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, Condition, ConnectionTrait, DbErr, IdenStatic, IntoActiveModel,
    PrimaryKeyToColumn, QueryFilter, SqlErr,
};

/// What happens to a model whose row exists.
#[derive(Debug)]
pub(super) struct OnConflict<C> {
    /// The columns of a unique index.
    pub(super) unique: Vec<C>,
    pub(super) update: Vec<C>,
}

pub(super) async fn upsert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    models: Vec<E::ActiveModel>,
    mut on_conflict: OnConflict<E::Column>,
) -> Result<Vec<E::Model>, SaveError> {
    let OnConflict { unique, update } = &mut on_conflict;
    if unique.is_empty() {
        return Err(refusal::<E>("needs the columns of a unique index").into());
    }
    let is_key = |column: &E::Column| E::PrimaryKey::from_column(*column).is_some();
    // The row that is found has these values already.
    update.retain(|column| !is_key(column) || unique.iter().all(|other| other.as_str() != column.as_str()));
    refuse_key_and_version::<E>("upsert", |name| update.iter().any(|column| column.as_str() == name))?;
    begin_writing::<E>(tx).await?;
    let mut rows = Vec::with_capacity(models.len());
    for model in models {
        rows.push(upsert_one::<E>(tx, model, &on_conflict).await?);
    }
    Ok(rows)
}

fn refusal<E: OnSaveEntity>(problem: &str) -> DbErr {
    DbErr::Custom(format!("an upsert of {} {problem}. Nothing was saved", E::NAME))
}

async fn upsert_one<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: E::ActiveModel,
    OnConflict { unique, update }: &OnConflict<E::Column>,
) -> Result<E::Model, SaveError> {
    let refuse = refusal::<E>;
    let value = |column: E::Column| {
        let missing =
            || refuse(&format!("names the column {}, so each model has to set it", column.as_str()));
        model.get(column).into_value().ok_or_else(missing)
    };
    let mut same = Condition::all();
    for column in unique {
        let value = value(*column)?;
        // In a unique index, NULL differs from NULL.
        if value == value.as_null() {
            return row::insert::<E>(tx, model).await;
        }
        same = same.add(column.eq(value));
    }
    let values =
        update.iter().map(|column| Ok((*column, value(*column)?))).collect::<Result<Vec<_>, DbErr>>()?;
    // Without a lock, because that of a missing row would make inserts of other rows deadlock on MySQL.
    let is_visible = E::find().filter(same.clone()).one(tx).await?.is_some();
    let mut stored = if is_visible { locked_rows::<E>(tx, same.clone()).await? } else { Vec::new() };
    if stored.is_empty() {
        match savepoint::around(tx, row::insert::<E>(tx, model.clone())).await {
            Err(SaveError::Database(error))
                if matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(_))) =>
            {
                // Another transaction was faster, unless it is another index.
                stored = locked_rows::<E>(tx, same).await?;
                if stored.is_empty() {
                    return Err(error.into());
                }
            }
            inserted => return inserted,
        }
    }
    let Ok([stored]) = <[_; 1]>::try_from(stored) else {
        return Err(refuse(
            "has found several rows for one model, so its columns aren't those of a unique index",
        )
        .into());
    };
    if values.is_empty() {
        return Ok(stored);
    }
    let mut root = stored.into_active_model();
    for (column, value) in values {
        root.try_set(column, value)?;
    }
    row::update::<E>(tx, root).await
}
