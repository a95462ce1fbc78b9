//! Inserts rows with their events.

use super::{
    new_rows::{execute, insert_and_read, insert_parts},
    rows::inserted_row,
    upsert::{ConflictRule, upsert},
};
use crate::save::{
    OutboxConnection, Raising, SaveError,
    on_save::{
        change::{Change, OnSaveEntity, store},
        methods::{atomically, erased},
    },
    savepoint,
    version::set_first_version,
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, Iterable, PrimaryKeyToColumn,
    QueryTrait, sea_query::OnConflict,
};
use std::any::TypeId;

/// An INSERT that raises the events of its rows; see [`WithEvents`](super::WithEvents).
#[derive(Debug)]
#[must_use = "nothing is inserted until you call `exec`"]
pub struct InsertWithEvents<E: EntityTrait> {
    models: Vec<E::ActiveModel>,
    on_conflict: Option<ConflictRule<E::Column>>,
}

impl<E: OnSaveEntity> InsertWithEvents<E> {
    pub(super) fn new(models: Vec<E::ActiveModel>) -> Self {
        Self { models, on_conflict: None }
    }

    /// Makes it an upsert. If a row has a model's values in the columns `unique` of a unique index, the model updates the
    /// columns `update` of that row. With no columns to update, the row is locked and returned as it is.
    ///
    /// A conflict in another index is an error on every database, and so is a model that omits a required column of the
    /// index, unless a trigger sets it. A row outside a partial index is never updated, and a model outside it is inserted.
    /// If the columns match several rows, the call fails.
    pub fn on_conflict(
        mut self,
        unique: impl IntoIterator<Item = E::Column>,
        update: impl IntoIterator<Item = E::Column>,
    ) -> Self {
        self.on_conflict =
            Some(ConflictRule::Columns { unique: Vec::from_iter(unique), update: Vec::from_iter(update) });
        self
    }

    /// Makes it an upsert with SeaORM's own clause, for expressions and conditions. A row that the clause
    /// skips isn't returned.
    ///
    /// The clause must not change the primary key or write the version column.
    /// Unlike in SeaORM, its target also counts on MySQL and MariaDB, so a conflict in another index is an error. On these
    /// databases, a clause with a condition is refused, and the models are written one after the other.
    pub fn on_conflict_with(mut self, clause: OnConflict) -> Self {
        self.on_conflict = Some(ConflictRule::Clause(Box::new(clause)));
        self
    }

    /// Skips each model whose values in the columns `unique` of a unique index exist already, so that only the inserted
    /// rows are returned.
    ///
    /// A conflict in another index is an error on every database. Only MySQL and MariaDB lock the existing row.
    pub fn on_conflict_do_nothing_on(self, unique: impl IntoIterator<Item = E::Column>) -> Self {
        self.on_conflict_with(OnConflict::columns(unique).do_nothing().to_owned())
    }

    /// Skips each model whose primary key exists; see [`on_conflict_do_nothing_on`](Self::on_conflict_do_nothing_on).
    pub fn on_conflict_do_nothing(self) -> Self {
        self.on_conflict_do_nothing_on(E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column))
    }

    /// Writes the rows, and returns them as they are stored. An upsert returns them in the order of its models, an insert
    /// in no fixed order. A column that a model doesn't set gets its default.
    ///
    /// # Errors
    ///
    /// If the database fails or an event can't be stored. Then nothing is written.
    pub async fn exec<C: OutboxConnection>(self, db: &C) -> Result<Vec<E::Model>, DbErr> {
        let Self { models, on_conflict } = self;
        let is_pool = typeid::of::<C>() == TypeId::of::<DatabaseConnection>();
        atomically(
            db,
            Box::new(move |tx, _| {
                erased(async move {
                    Ok(match on_conflict {
                        Some(on_conflict) => upsert::<E>(tx, models, on_conflict, is_pool).await?,
                        None => insert::<E>(tx, models).await?,
                    })
                })
            }),
        )
        .await
    }
}

async fn insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    mut models: Vec<E::ActiveModel>,
) -> Result<Vec<E::Model>, SaveError> {
    for model in &mut models {
        set_first_version::<Raising<E>>(model)?;
    }
    let mut inserted = Vec::with_capacity(models.len());
    for part in insert_parts::<E>(&models) {
        if let Some(rows) = insert_in_one_statement::<E>(tx, part).await? {
            inserted.extend(rows);
            continue;
        }
        for model in part {
            let insert = E::insert(model.clone());
            inserted.push(if tx.support_returning() {
                insert.exec_with_returning(tx).await?
            } else {
                inserted_row::<E>(tx, model, &execute(tx, insert.into_query()).await?).await?
            });
        }
    }
    store::<E>(tx, &inserted.iter().map(Change::Inserted).collect::<Vec<_>>()).await?;
    Ok(inserted)
}

/// Inserts models that set the same columns. Returns `None`, and inserts nothing, if one statement can't do that.
async fn insert_in_one_statement<E: OnSaveEntity>(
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
    let rows = insert_and_read::<E>(tx, models, None).await?;
    if rows.len() == models.len() {
        return Ok(Some(rows));
    }
    savepoint::roll_back(tx).await.map(|()| None)
}
