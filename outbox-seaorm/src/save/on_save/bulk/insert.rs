//! Inserts rows with their events.

use super::{
    rows::{rows_per_statement, with_keys},
    upsert::{OnConflict, upsert},
};
use crate::save::{
    Operation, Raising, SaveError,
    on_save::{
        change::{Change, OnSaveEntity, store},
        methods::{Undo, atomically},
    },
    savepoint,
    version::advance_version,
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DbErr, EntityTrait, Iterable, PrimaryKeyToColumn,
    PrimaryKeyTrait, QueryFilter, QueryOrder, QuerySelect, QueryTrait, TransactionTrait,
};

/// An INSERT that raises the events of its rows; see [`WithEvents`](super::WithEvents).
#[derive(Debug)]
#[must_use = "nothing is inserted until you call `exec`"]
pub struct InsertWithEvents<E: EntityTrait> {
    models: Vec<E::ActiveModel>,
    on_conflict: Option<OnConflict<E::Column>>,
}

impl<E: OnSaveEntity> InsertWithEvents<E> {
    pub(super) fn new(models: Vec<E::ActiveModel>) -> Self {
        Self { models, on_conflict: None }
    }

    /// Makes it an upsert. If a row has a model's values in the columns of this unique index, the model updates the columns
    /// `update` of that row; with none, it is left out. That takes several statements for each model. It can't update the
    /// primary key or the version column, and a model with NULL in the index is always inserted.
    pub fn on_conflict(
        mut self,
        unique: impl IntoIterator<Item = E::Column>,
        update: impl IntoIterator<Item = E::Column>,
    ) -> Self {
        self.on_conflict =
            Some(OnConflict { unique: Vec::from_iter(unique), update: Vec::from_iter(update) });
        self
    }

    /// Writes the rows, and returns them as they are stored, in no fixed order. A column that a model doesn't set gets its
    /// default.
    ///
    /// # Errors
    ///
    /// Those of the database and of the events. Then nothing is written.
    pub async fn exec<C: TransactionTrait>(self, db: &C) -> Result<Vec<E::Model>, DbErr> {
        let Self { models, on_conflict } = self;
        atomically(db, Undo::Call, |tx, _| {
            Box::pin(async move {
                Ok(match on_conflict {
                    Some(on_conflict) => upsert::<E>(tx, models, on_conflict).await?,
                    None => insert::<E>(tx, models).await?,
                })
            })
        })
        .await
    }
}

async fn insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    mut models: Vec<E::ActiveModel>,
) -> Result<Vec<E::Model>, SaveError> {
    for model in &mut models {
        advance_version::<Raising<E>>(tx, model, Operation::Insert).await?;
    }
    // In one statement, SeaORM writes NULL for a column that only other models set.
    let have_same_columns = |a: &E::ActiveModel, b: &E::ActiveModel| {
        E::Column::iter().all(|column| a.is_not_set(column) == b.is_not_set(column))
    };
    let mut parts = Vec::new();
    for alike in models.chunk_by(have_same_columns) {
        parts.extend(alike.chunks(rows_per_statement::<E>()));
    }
    let mut inserted = Vec::with_capacity(models.len());
    for part in parts {
        if let Some(rows) = at_once::<E>(tx, part).await? {
            inserted.extend(rows);
            continue;
        }
        for model in part {
            inserted.push(E::insert(model.clone()).exec_with_returning(tx).await?);
        }
    }
    store::<E>(tx, &inserted.iter().map(Change::Inserted).collect::<Vec<_>>()).await?;
    Ok(inserted)
}

/// Inserts models that set the same columns. Returns `None`, and inserts nothing, if one statement can't do that.
async fn at_once<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    models: &[E::ActiveModel],
) -> Result<Option<Vec<E::Model>>, DbErr> {
    if models.len() == 1 || E::Column::iter().all(|column| models[0].is_not_set(column)) {
        return Ok(None);
    }
    if tx.support_returning() {
        return E::insert_many(models.iter().cloned()).exec_with_returning(tx).await.map(Some);
    }
    savepoint::begin(tx).await?;
    let rows = insert_and_read::<E>(tx, models).await?;
    if rows.len() == models.len() {
        return Ok(Some(rows));
    }
    savepoint::roll_back(tx).await.map(|()| None)
}

/// MySQL returns no rows, and only the first generated id. This reads all rows that can be ours: they are if their number is
/// right. Under REPEATABLE READ it is, because the snapshot has no row that another transaction has inserted after ours.
async fn insert_and_read<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    models: &[E::ActiveModel],
) -> Result<Vec<E::Model>, DbErr> {
    let insert = E::insert_many(models.iter().cloned());
    let keys: Option<Vec<_>> = models.iter().map(ActiveModelTrait::get_primary_key_value).collect();
    if let Some(keys) = keys {
        insert.exec_without_returning(tx).await?;
        return E::find().filter(with_keys::<E>(keys.into_iter())).all(tx).await;
    }
    let columns: Vec<_> = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column).collect();
    let (&[id], true) = (&columns[..], E::PrimaryKey::auto_increment()) else { return Ok(Vec::new()) };
    // The first read of a transaction takes its snapshot.
    E::find().one(tx).await?;
    let first = tx.execute_raw(insert.build(tx.get_database_backend())).await?.last_insert_id();
    E::find().filter(id.gte(first)).order_by_asc(id).limit(models.len() as u64 + 1).all(tx).await
}
