//! Runs the application's clause on sets of models, on PostgreSQL or SQLite.
//!
//! The old rows are looked up and locked first, and the clause may update only these. A model that meets another row is
//! skipped, and then written alone.

use super::{
    clause::{self, has_updates},
    lookup::{Found, find},
    outcome::Upserted,
    target::{Target, is_key},
    write::pair_up,
};
use crate::{
    save::{
        on_save::{
            bulk::{new_rows::insert_parts, rows::by_primary_keys},
            change::OnSaveEntity,
        },
        savepoint,
    },
    sql::{rejects_values, upsert::ClauseText},
};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DbErr, Iterable, ModelTrait,
    sea_query::{Expr, OnConflict},
};
use std::collections::HashMap;

/// The outcome of each model, or `None` for one that hasn't been written.
type Outcomes<M> = Vec<Option<Upserted<M>>>;

pub(super) async fn upsert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
    clause: &OnConflict,
) -> Result<Vec<Upserted<E::Model>>, DbErr> {
    let text = ClauseText::new(clause, tx.get_database_backend());
    let updates = has_updates(clause);
    // A row with a changed key would be taken for a new one.
    let assigns_key = E::Column::iter().any(|column| is_key::<E>(column) && text.assigns(column));
    let finds_rows = target.clause().is_some() && !assigns_key;
    let mut results = Vec::with_capacity(models.len());
    let mut parts = Vec::new();
    for distinct in target.distinct_runs(models) {
        parts.extend(insert_parts::<E>(distinct));
    }
    for part in parts {
        let is_set = part.len() > 1 && E::Column::iter().any(|column| !part[0].is_not_set(column));
        if is_set && !updates {
            let insert = E::insert_many(part.iter().cloned()).on_conflict(clause.clone());
            results.extend(insert.exec_with_returning(tx).await?.into_iter().map(Upserted::Inserted));
            continue;
        }
        let written =
            if is_set && finds_rows { Box::pin(write_set(tx, target, part, clause)).await? } else { None };
        let mut written = written.into_iter().flatten();
        for model in part {
            results.push(match written.next().flatten() {
                Some(outcome) => outcome,
                None => clause::run::<E>(tx, model, clause).await?,
            });
        }
    }
    Ok(results)
}

/// Writes models with one statement. Returns `None`, and writes nothing, if that wouldn't give true events.
async fn write_set<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
    clause: &OnConflict,
) -> Result<Option<Outcomes<E::Model>>, DbErr> {
    let Found::Rows(before) = find(tx, target, models).await? else { return Ok(None) };
    let locked: Vec<_> = before.iter().flatten().cloned().collect();
    let is_locked = if locked.is_empty() {
        Expr::Constant(false.into())
    } else {
        by_primary_keys::<E>(tx, &locked).into()
    };
    let clause = clause.clone().action_and_where(is_locked).to_owned();
    savepoint::begin(tx).await?;
    match E::insert_many(models.iter().cloned()).on_conflict(clause).exec_with_returning(tx).await {
        Ok(written) => match outcomes(target, models, before, written) {
            Some(outcomes) => savepoint::end(tx, Ok(Some(outcomes))).await,
            None => savepoint::roll_back(tx).await.map(|()| None),
        },
        // PostgreSQL refuses to update a row twice, for example.
        Err(error) if rejects_values(&error) => savepoint::roll_back(tx).await.map(|()| None).or(Err(error)),
        Err(error) => Err(error),
    }
}

/// Pairs the written rows with their models. Returns `None` unless each is the locked row of a model, or a new row of a
/// model that had none.
fn outcomes<E: OnSaveEntity>(
    target: &Target<E>,
    models: &[E::ActiveModel],
    before: Vec<Option<E::Model>>,
    written: Vec<E::Model>,
) -> Option<Outcomes<E::Model>> {
    let mut after: HashMap<_, _> =
        before.iter().flatten().map(|row| (row.get_primary_key_value(), None)).collect();
    let mut inserted = Vec::new();
    for row in written {
        match after.get_mut(&row.get_primary_key_value()) {
            Some(Some(_)) => return None,
            Some(updated) => *updated = Some(row),
            None => inserted.push(row),
        }
    }
    let new: Vec<_> =
        models.iter().zip(&before).filter(|(_, row)| row.is_none()).map(|(model, _)| model.clone()).collect();
    let mut inserted = pair_up(target, &new, inserted)?.into_iter();
    let outcome = |before: Option<E::Model>| match before {
        None => inserted.next().flatten().map(Upserted::Inserted),
        Some(before) => Some(match after.remove(&before.get_primary_key_value()).flatten() {
            Some(after) => Upserted::Updated { before, after },
            None => Upserted::Skipped(None),
        }),
    };
    Some(before.into_iter().map(outcome).collect())
}
