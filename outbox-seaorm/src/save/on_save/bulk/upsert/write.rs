//! The statements that insert or update a set of rows.

use super::{
    outcome::{Upserted, key_changed_error},
    target::{Target, is_key},
};
use crate::{
    save::{
        Raising,
        on_save::{
            bulk::{
                new_rows::insert_and_read,
                rows::{KEY_DIFFERS, by_primary_keys, has_key, lock_latest, padded},
            },
            change::OnSaveEntity,
        },
        savepoint,
        snapshot::despite_snapshot,
        version::version_column,
    },
    sql::{Dialect, rejects_values, upsert::stop_at_conflict},
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DbBackend, DbErr, Iterable, ModelTrait,
    PrimaryKeyToColumn, QueryFilter, QueryTrait, Value,
    sea_query::{CaseStatement, Expr, ExprTrait, OnConflict},
};
use std::collections::{HashMap, VecDeque};

/// Updates locked rows with one statement. Each model must [have all updates](Target::has_all_updates).
pub(super) async fn update<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    pairs: &[(&E::ActiveModel, E::Model)],
) -> Result<Vec<Upserted<E::Model>>, DbErr> {
    let before: Vec<_> = pairs.iter().map(|(_, row)| row.clone()).collect();
    let mut update = E::update_many().filter(by_primary_keys::<E>(tx, &before));
    let values = |(model, _): &&(&E::ActiveModel, _)| {
        target.update.iter().filter_map(|column| model.get(*column).into_value()).collect()
    };
    let cases = padded(tx, pairs.iter().collect(), values);
    for &column in &target.update {
        let value = |model: &E::ActiveModel| model.get(column).into_value();
        if is_key::<E>(column) {
            if pairs.iter().any(|(model, row)| value(model) != Some(row.get(column))) {
                return Err(key_changed_error::<E>());
            }
            continue;
        }
        let new =
            |model| value(model).map_or_else(|| Expr::col(column), |value| column.save_as(Expr::val(value)));
        let add = |case: CaseStatement, (model, row): &(_, E::Model)| {
            case.case(has_key::<E>(row.get_primary_key_value()), new(*model))
        };
        let new = match pairs {
            [(model, _)] => new(*model),
            _ => cases.iter().copied().fold(CaseStatement::new(), add).into(),
        };
        update = update.col_expr(column, new);
    }
    if let Some(version) = version_column::<Raising<E>>()? {
        update = update.col_expr(version, Expr::col(version).add(1));
    }
    let dialect = Dialect::of(tx.get_database_backend())?;
    let after = if update.as_query().get_values().is_empty() {
        before.clone()
    } else if dialect.backend == DbBackend::MySql {
        despite_snapshot(dialect, update.build(dialect.backend), |update| tx.execute_raw(update)).await?;
        lock_latest::<E>(tx, by_primary_keys::<E>(tx, &before)).await?
    } else {
        update.exec_with_returning(tx).await?
    };
    let mut after: HashMap<_, _> = after.into_iter().map(|row| (row.get_primary_key_value(), row)).collect();
    let mut results = Vec::with_capacity(before.len());
    for before in before {
        results.push(match after.remove(&before.get_primary_key_value()) {
            Some(after) => Upserted::Updated { before, after },
            // A trigger has kept the row as it was.
            None if !lock_latest::<E>(tx, by_primary_keys::<E>(tx, &[before])).await?.is_empty() => Upserted::Skipped(None),
            None => {
                return Err(DbErr::Custom(format!(
                    "an upsert of {} has no true events: a trigger has changed a key, or {KEY_DIFFERS}. Nothing was saved",
                    E::NAME
                )));
            }
        });
    }
    Ok(results)
}

/// Returns a clause with which PostgreSQL or SQLite skip a model that conflicts, if the table allows one.
///
/// Without a target, it also covers a concurrent insert of the same row that is first noticed in another index.
pub(super) fn skip_conflicts<E: OnSaveEntity>(target: &Target<E>) -> Option<OnConflict> {
    let allows_any = !target.catalogue.has_deferrable && !target.catalogue.indexes.is_empty();
    let untargeted = allows_any.then(OnConflict::new);
    // In a snapshot, that would report a duplicate in another index as a serialisation failure.
    let mut clause = if target.catalogue.has_fixed_snapshot {
        target.clause().or(untargeted)?
    } else {
        untargeted.or_else(|| target.clause())?
    };
    clause.do_nothing();
    Some(clause)
}

/// Inserts models that set the same columns with one statement, and returns the row of each. A model without a row
/// wasn't inserted, and has to be written alone, which also finds its error.
pub(super) async fn insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    models: &[E::ActiveModel],
) -> Result<Vec<Option<E::Model>>, DbErr> {
    let is_mysql = tx.get_database_backend() == DbBackend::MySql;
    let none = vec![None; models.len()];
    if E::Column::iter().all(|column| models[0].is_not_set(column)) {
        return Ok(none);
    }
    savepoint::begin(tx).await?;
    let inserted = if is_mysql {
        insert_and_read::<E>(tx, models, Some(stop_at_conflict::<E>())).await
    } else {
        let insert = E::insert_many(models.iter().cloned());
        skip_conflicts(target)
            .into_iter()
            .fold(insert, sea_orm::InsertMany::on_conflict)
            .exec_with_returning(tx)
            .await
    };
    match inserted {
        Ok(rows) if !is_mysql || rows.len() == models.len() => {
            if let Some(rows) = pair_up(target, models, rows) {
                return savepoint::end(tx, Ok(rows)).await;
            }
        }
        Ok(_) => {}
        // MySQL has undone the statement.
        Err(error) if rejects_values(&error) && is_mysql => return Ok(none),
        Err(error) if rejects_values(&error) => {
            return savepoint::roll_back(tx).await.map(|()| none).or(Err(error));
        }
        Err(error) => return Err(error),
    }
    savepoint::roll_back(tx).await.map(|()| none)
}

/// Pairs inserted rows with their models, by the key and the named columns. Rows whose values the database has changed
/// are paired by their order, unless models were also skipped. Then it returns `None`.
pub(super) fn pair_up<E: OnSaveEntity>(
    target: &Target<E>,
    models: &[E::ActiveModel],
    rows: Vec<E::Model>,
) -> Option<Vec<Option<E::Model>>> {
    let keys = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column);
    let columns: Vec<_> = keys
        .chain(target.unique.iter().copied())
        .filter(|column| models.iter().all(|model| !model.is_not_set(*column)))
        .collect();
    let mut positions = HashMap::<Vec<Value>, VecDeque<usize>>::new();
    for (position, model) in models.iter().enumerate() {
        let values = columns.iter().filter_map(|column| model.get(*column).into_value()).collect();
        positions.entry(values).or_default().push_back(position);
    }
    let is_complete = rows.len() == models.len();
    if !is_complete && positions.len() < models.len() {
        return None;
    }
    let mut paired = vec![None; models.len()];
    let mut changed = VecDeque::new();
    for row in rows {
        let values: Vec<_> = columns.iter().map(|column| row.get(*column)).collect();
        match positions.get_mut(&values).and_then(VecDeque::pop_front) {
            Some(position) => paired[position] = Some(row),
            None if is_complete => changed.push_back(row),
            None => return None,
        }
    }
    Some(paired.into_iter().map(|row| row.or_else(|| changed.pop_front())).collect())
}
