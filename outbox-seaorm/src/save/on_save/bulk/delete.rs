//! Deletes rows with their events.

use super::rows::{
    KEY_DIFFERS, by_primary_keys, check_snapshot, lock_latest, repeated_filter, rows_per_write, write_rows,
};
use crate::save::{
    OutboxConnection, SaveError,
    on_save::{
        change::{Change, OnSaveEntity, store},
        methods::{atomically, erased},
    },
};
use sea_orm::{
    Condition, ConnectionTrait, DbErr, ModelTrait, QueryFilter,
    sea_query::{IntoCondition, ValueTuple},
};
use std::{collections::HashSet, marker::PhantomData};

/// A DELETE that raises the events of its rows; see [`WithEvents`](super::WithEvents).
#[derive(Debug)]
#[must_use = "nothing is deleted until you call `exec`"]
pub struct DeleteWithEvents<E> {
    condition: Condition,
    entity: PhantomData<E>,
}

impl<E: OnSaveEntity> DeleteWithEvents<E> {
    pub(super) fn new() -> Self {
        Self { condition: Condition::all(), entity: PhantomData }
    }

    /// Deletes only rows that also meet this condition.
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

    /// Deletes the rows, and returns them as they were, in the order of their keys.
    ///
    /// # Errors
    ///
    /// If the database fails or an event can't be stored. Then nothing is deleted.
    pub async fn exec<C: OutboxConnection>(self, db: &C) -> Result<Vec<E::Model>, DbErr> {
        let condition = self.condition;
        atomically(db, Box::new(|tx, _| erased(async move { Ok(delete::<E>(tx, condition).await?) }))).await
    }
}

async fn delete<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    condition: Condition,
) -> Result<Vec<E::Model>, SaveError> {
    let locked = lock_latest::<E>(tx, condition.clone()).await?;
    check_snapshot(tx, E::delete_many().filter(condition.clone())).await?;
    let mut deleted = Vec::new();
    let mut affected = 0;
    let delete = E::delete_many().filter(repeated_filter(tx, &condition));
    for part in locked.chunks(rows_per_write::<E>(tx, &delete, locked.len()).await?) {
        let in_part = write_rows::<E>(tx, delete.clone(), part).await?;
        affected += in_part;
        let mut kept = HashSet::new();
        // The filter, a trigger or a policy has kept rows, or a cascade within the table has already deleted them.
        if in_part != part.len() as u64 {
            kept = keys::<E>(tx, by_primary_keys::<E>(tx, part)).await?;
        }
        deleted.extend(part.iter().filter(|row| !kept.contains(&row.get_primary_key_value())).cloned());
    }
    if affected < deleted.len() as u64 {
        let left = keys::<E>(tx, condition).await?;
        if deleted.iter().any(|row| left.contains(&row.get_primary_key_value())) {
            let problem =
                format!("a delete of {} has missed a row: {KEY_DIFFERS}. Nothing was deleted", E::NAME);
            return Err(DbErr::Custom(problem).into());
        }
    }
    store::<E>(tx, &deleted.iter().map(Change::Deleted).collect::<Vec<_>>()).await?;
    Ok(deleted)
}

async fn keys<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    condition: Condition,
) -> Result<HashSet<ValueTuple>, DbErr> {
    Ok(lock_latest::<E>(tx, condition).await?.iter().map(ModelTrait::get_primary_key_value).collect())
}
