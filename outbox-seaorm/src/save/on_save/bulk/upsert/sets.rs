//! Writes the models of `on_conflict` in sets, with the result of writing them one after the other.

use super::{
    lookup::{Found, find},
    mysql::Snapshot,
    outcome::Upserted,
    single,
    target::{Target, folded, is_null},
    write,
};
use crate::save::{
    on_save::{
        bulk::{new_rows::insert_parts, rows::statement_parts},
        change::OnSaveEntity,
    },
    savepoint,
};
use sea_orm::{ActiveModelTrait, ConnectionTrait, DbErr, Iterable, ModelTrait};
use std::collections::HashSet;

type Outcomes<M> = Result<Vec<Upserted<M>>, DbErr>;

pub(super) async fn upsert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
) -> Outcomes<E::Model> {
    let mut results = Vec::with_capacity(models.len());
    for distinct in target.distinct_runs(models) {
        results.extend(Box::pin(upsert_distinct(tx, target, distinct)).await?);
    }
    Ok(results)
}

async fn upsert_distinct<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
) -> Outcomes<E::Model> {
    let mut results = Vec::with_capacity(models.len());
    if models.len() > 1
        && let Found::Rows(rows) = find(tx, target, models).await?
    {
        while results.len() < models.len() {
            let start = results.len();
            results.extend(match start + models_in_set(target, &models[start..], &rows[start..]) {
                end if end == start => one_by_one(tx, target, &models[start..=start]).await?,
                end => write_in_order(tx, target, &models[start..end], &rows[start..end]).await?,
            });
        }
        return Ok(results);
    }
    one_by_one(tx, target, models).await
}

async fn one_by_one<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
) -> Outcomes<E::Model> {
    let mut results = Vec::with_capacity(models.len());
    for model in models {
        results.push(single::upsert(tx, target, model, Snapshot::Ignored).await?);
    }
    Ok(results)
}

/// Counts the models that one set can write. It ends before a model that leaves an updated column of its row to the
/// database, and before one that may take a unique value which an earlier one gives up, or the reverse. The order of the
/// rows within a statement isn't defined, and the databases check each row immediately.
fn models_in_set<E: OnSaveEntity>(
    target: &Target<E>,
    models: &[E::ActiveModel],
    rows: &[Option<E::Model>],
) -> usize {
    let with_sets = |column| (column, HashSet::new(), HashSet::new());
    let mut contested: Vec<_> = target.contested_columns().into_iter().map(with_sets).collect();
    for (position, (model, row)) in models.iter().zip(rows).enumerate() {
        if row.is_some() && !target.has_all_updates(model) {
            return position;
        }
        for (column, taken, given_up) in &mut contested {
            let new = model.get(*column).into_value();
            let old = row.as_ref().map(|row| row.get(*column));
            if new.is_some() && new == old {
                continue;
            }
            let new = new.as_ref().map(folded);
            let old =
                old.filter(|old| !is_null(old) || target.catalogue.compares_nulls()).as_ref().map(folded);
            // A default can be any value.
            let takes = new.as_ref().map_or(!given_up.is_empty(), |new| given_up.contains(new));
            if takes || old.as_ref().is_some_and(|old| taken.contains(old)) {
                return position;
            }
            taken.extend(new);
            given_up.extend(old);
        }
    }
    models.len()
}

/// Writes a set, or its models one after the other if the database rejects it. An update can make room for a later model in ways
/// that the values don't show: through a collation, the condition of an index, an exclusion constraint or a trigger.
async fn write_in_order<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
    rows: &[Option<E::Model>],
) -> Outcomes<E::Model> {
    let write = Box::pin(write_set(tx, target, models, rows));
    let follows_update = !target.update.is_empty() && rows.iter().rev().skip(1).any(Option::is_some);
    if !follows_update {
        return write.await;
    }
    match savepoint::unless_rejected(tx, write).await? {
        Some(results) => Ok(results),
        None => one_by_one(tx, target, models).await,
    }
}

/// Inserts first, because an updated row can refer to a new one.
async fn write_set<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
    rows: &[Option<E::Model>],
) -> Outcomes<E::Model> {
    let all = || models.iter().zip(rows);
    let new: Vec<_> = all().filter(|(_, row)| row.is_none()).map(|(model, _)| model.clone()).collect();
    let existing: Vec<_> = all().filter_map(|(model, row)| Some((model, row.clone()?))).collect();
    let mut inserted = insert_all(tx, target, &new).await?.into_iter();
    let mut updated = Vec::with_capacity(existing.len());
    if target.update.is_empty() {
        updated.extend(existing.into_iter().map(|(_, row)| Upserted::Skipped(Some(row))));
    } else {
        let key_columns = E::PrimaryKey::iter().count();
        let values = |(model, _): &(&E::ActiveModel, _)| {
            target.update.iter().filter_map(|column| model.get(*column).into_value()).collect()
        };
        for part in statement_parts(&existing, (key_columns + 1) * (target.update.len() + 1), 1, values) {
            updated.extend(write::update(tx, target, part).await?);
        }
    }
    let mut updated = updated.into_iter();
    Ok(rows.iter().filter_map(|row| if row.is_some() { updated.next() } else { inserted.next() }).collect())
}

async fn insert_all<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
) -> Outcomes<E::Model> {
    let mut results = Vec::with_capacity(models.len());
    for part in insert_parts::<E>(models) {
        // Without strict mode, only the INSERT of a single model can reject a missing column of the index.
        let is_single = part.len() == 1 || target.catalogue.has_implicit_defaults;
        let rows = if is_single { vec![None; part.len()] } else { write::insert(tx, target, part).await? };
        for (model, row) in part.iter().zip(rows) {
            results.push(match row {
                Some(row) => Upserted::Inserted(row),
                None => single::upsert(tx, target, model, Snapshot::Ignored).await?,
            });
        }
    }
    Ok(results)
}
