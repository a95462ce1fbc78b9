//! Updates rows with their events.

use super::rows::{
    KEY_DIFFERS, by_primary_keys, check_snapshot, lock_latest, repeated_filter, reserved_column,
    rows_per_statement, rows_per_write, write_rows,
};
use crate::save::{
    OutboxConnection, Raising, SaveError,
    on_save::{
        change::{Change, OnSaveEntity, store},
        methods::{atomically, erased},
    },
    version::version_column,
};
use sea_orm::{
    Condition, ConnectionTrait, DbErr, EntityTrait, IdenStatic, Iterable, ModelTrait, PrimaryKeyToColumn,
    QueryFilter, QueryTrait, UpdateMany,
    sea_query::{Expr, ExprTrait, IntoCondition},
};

/// An UPDATE that raises the events of its rows; see [`WithEvents`](super::WithEvents).
#[derive(Debug)]
#[must_use = "nothing is updated until you call `exec`"]
pub struct UpdateWithEvents<E: EntityTrait> {
    /// The UPDATE statement, without its WHERE clause.
    update: UpdateMany<E>,
    condition: Condition,
}

impl<E: OnSaveEntity> UpdateWithEvents<E> {
    pub(super) fn new() -> Self {
        Self { update: E::update_many(), condition: Condition::all() }
    }

    /// Writes the columns that are `Set` in this model.
    pub fn set(mut self, model: E::ActiveModel) -> Self {
        self.update = self.update.set(model);
        self
    }

    /// Sets `column` to the value of an SQL expression.
    pub fn col_expr(mut self, column: E::Column, value: Expr) -> Self {
        self.update = self.update.col_expr(column, value);
        self
    }

    /// Updates only rows that also meet this condition.
    pub fn filter(mut self, condition: impl IntoCondition) -> Self {
        self.condition = self.condition.add(condition.into_condition());
        self
    }

    /// Calls `apply` if there is a value, like SeaORM's `QueryTrait::apply_if`.
    pub fn apply_if<T>(self, value: Option<T>, apply: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => apply(self, value),
            None => self,
        }
    }

    /// Updates the rows, and returns their new state in primary key order. A row whose values don't change raises no
    /// event.
    ///
    /// # Errors
    ///
    /// If the update writes the primary key or the version column, the database fails, or an event can't be stored.
    /// Also if it matches more than 10,000 rows, or fewer with a composite key, and uses a subquery on its own table, a view or
    /// a function of yours. Then nothing is updated.
    pub async fn exec<C: OutboxConnection>(self, db: &C) -> Result<Vec<E::Model>, DbErr> {
        let Self { mut update, condition } = self;
        let version = version_column::<Raising<E>>()?;
        let written = update.as_query().get_values();
        if written.is_empty() {
            return Ok(Vec::new());
        }
        for column in E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column).chain(version) {
            if written.iter().any(|(name, _)| name.inner() == column.as_str()) {
                return Err(reserved_column::<E>("update", column.as_str()));
            }
        }
        if let Some(version) = version {
            update = update.col_expr(version, Expr::col(version).add(1));
        }
        atomically(db, Box::new(|tx, _| erased(async move { Ok(write(tx, update, condition).await?) }))).await
    }
}

async fn write<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    update: UpdateMany<E>,
    condition: Condition,
) -> Result<Vec<E::Model>, SaveError> {
    let before = lock_latest::<E>(tx, condition.clone()).await?;
    check_snapshot(tx, update.clone().filter(condition.clone())).await?;
    let update = update.filter(repeated_filter(tx, &condition));
    let mut affected = 0;
    for part in before.chunks(rows_per_write::<E>(tx, &update, before.len()).await?) {
        affected += write_rows::<E>(tx, update.clone(), part).await?;
    }
    let mut after = Vec::with_capacity(before.len());
    for part in before.chunks(rows_per_statement::<E>()) {
        after.extend(lock_latest::<E>(tx, by_primary_keys::<E>(tx, part)).await?);
    }
    let key = E::Model::get_primary_key_value;
    if !before.iter().map(key).eq(after.iter().map(key)) {
        let problem =
            format!("a trigger has deleted a row or changed its key, or {KEY_DIFFERS}. Nothing was saved");
        return Err(DbErr::Custom(format!("an update of {} has no true events: {problem}", E::NAME)).into());
    }
    let changes = before.iter().zip(&after).map(|(before, after)| Change::Updated { before, after });
    store::<E>(tx, &changes.collect::<Vec<_>>()).await?;
    // The filter, a trigger or a policy has kept rows as they were.
    if affected < before.len() as u64 {
        let mut before = before.iter();
        after.retain(|after| {
            before
                .next()
                .is_some_and(|before| E::Column::iter().any(|column| before.get(column) != after.get(column)))
        });
    }
    Ok(after)
}
