//! Inserts or updates rows with their events.
//!
//! No database returns the old row of an upsert, or reports which model has met which row. So `on_conflict` looks the
//! rows up as their index compares them (`target`, `lookup`), and then inserts and updates them in sets (`sets`). A model
//! that doesn't fit into a set is written alone (`single`), and the database's own conflict detection has the last word.
//! If a trigger may set a column of the index, a trial INSERT replaces the lookup (`assigned`).
//!
//! `on_conflict_with` runs the application's clause, so indexes and triggers work as in SeaORM's upsert: on sets
//! (`clause_sets`), or for each model (`clause`, `mysql`). MySQL's clause has neither a target nor conditions, so there the
//! row is found as for `on_conflict`, and a condition is refused.
//!
//! Ordering keys stand in for the locks of new rows, because sorting the inserts would change generated ids. Two
//! deprecated features are needed: `:=` on MySQL, for a row that no lookup finds, and several statements in one query
//! of sqlx, for a dry run on SQLite.

mod assigned;
mod clause;
mod clause_sets;
mod lookup;
mod mysql;
mod outcome;
mod sets;
mod single;
mod target;
mod write;

use super::rows::reserved_column;
use crate::{
    save::{
        Raising, SaveError,
        on_save::change::{OnSaveEntity, store},
        root::begin_writing,
        version::{set_first_version, version_column},
    },
    sql::upsert::{ClauseText, has_condition},
};
use clause::has_updates;
use outcome::{Upserted, invalid_upsert_error};
use sea_orm::{
    ConnectionTrait, DbBackend, DbErr, IdenStatic, Iterable,
    sea_query::{Expr, ExprTrait, OnConflict},
};
use target::Target;

/// The conflict handling of an upsert: what happens to a model whose row already exists.
#[derive(Debug)]
pub(super) enum ConflictRule<C> {
    Columns { unique: Vec<C>, update: Vec<C> },
    Clause(Box<OnConflict>),
}

pub(super) async fn upsert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    mut models: Vec<E::ActiveModel>,
    rule: ConflictRule<E::Column>,
    owns_transaction: bool,
) -> Result<Vec<E::Model>, SaveError> {
    for model in &mut models {
        set_first_version::<Raising<E>>(model)?;
    }
    let results = match rule {
        ConflictRule::Columns { unique, update } => {
            Box::pin(by_columns::<E>(tx, &models, unique, update, owns_transaction)).await?
        }
        ConflictRule::Clause(clause) => Box::pin(by_clause::<E>(tx, &models, *clause)).await?,
    };
    let changes: Vec<_> = results.iter().filter_map(Upserted::change).collect();
    store::<E>(tx, &changes).await?;
    Ok(results.into_iter().filter_map(Upserted::into_row).collect())
}

async fn by_columns<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    models: &[E::ActiveModel],
    unique: Vec<E::Column>,
    update: Vec<E::Column>,
    owns_transaction: bool,
) -> Result<Vec<Upserted<E::Model>>, DbErr> {
    if unique.is_empty() {
        return Err(invalid_upsert_error::<E>(
            "has no conflict target",
            "name the columns of a unique index",
        ));
    }
    if let Some(version) = version_column::<Raising<E>>()?
        && update.iter().any(|column| column.as_str() == version.as_str())
    {
        return Err(reserved_column::<E>("upsert", version.as_str()));
    }
    if models.is_empty() {
        return Ok(Vec::new());
    }
    begin_writing::<E>(tx).await?;
    let mut target = Target::<E>::read(tx, models, unique, update).await?;
    // The snapshot of our own transaction begins after the locks below.
    target.scans_with_locks = target.lacks_index_on_mysql() && !owns_transaction;
    // Without an index, only these locks keep two calls from inserting the same row.
    if models.len() > 1 || !target.has_index() {
        let locks_rows = models.len() > 1 && !target.catalogue.forbids_locks;
        Box::pin(lookup::lock_in_order(tx, &target, models, locks_rows)).await?;
    }
    let snapshot = if owns_transaction { mysql::Snapshot::Ignored } else { mysql::Snapshot::Checked };
    match models {
        [model] => Ok(vec![single::upsert(tx, &target, model, snapshot).await?]),
        _ => sets::upsert(tx, &target, models).await,
    }
}

async fn by_clause<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    models: &[E::ActiveModel],
    mut clause: OnConflict,
) -> Result<Vec<Upserted<E::Model>>, DbErr> {
    let backend = tx.get_database_backend();
    let text = ClauseText::new(&clause, backend);
    if !text.has_action() {
        return Err(invalid_upsert_error::<E>("has no action", "add `do_nothing` or a column to update"));
    }
    if backend == DbBackend::MySql && has_condition(&clause) {
        return Err(invalid_upsert_error::<E>(
            "has a condition, which MySQL and MariaDB would ignore",
            "remove a condition of the target, and move one of the action into each value, as in `IF(condition, VALUES(price), price)`",
        ));
    }
    let updates = has_updates(&clause);
    if updates && let Some(version) = version_column::<Raising<E>>()? {
        if text.assigns(version) {
            return Err(reserved_column::<E>("upsert", version.as_str()));
        }
        clause.value(version, Expr::col((E::default(), version)).add(1));
    }
    begin_writing::<E>(tx).await?;
    match models {
        [] => return Ok(Vec::new()),
        [model] if backend != DbBackend::MySql => {
            return Ok(vec![clause::run::<E>(tx, model, &clause).await?]);
        }
        _ => {}
    }
    let with_target = ClauseText::new(&clause, DbBackend::Postgres);
    let unique = E::Column::iter().filter(|column| with_target.targets(*column)).collect::<Vec<_>>();
    let target = Target::<E>::read(tx, models, unique, Vec::new()).await?;
    if backend == DbBackend::MySql
        && with_target.has_target()
        && (target.unique.is_empty() || target.lacks_index_on_mysql())
    {
        return Err(invalid_upsert_error::<E>(
            "has a target whose index isn't found on MySQL or MariaDB",
            "name the columns of a unique index, and instead of a generated column those of its formula",
        ));
    }
    if models.len() > 1 {
        lookup::lock_in_order(tx, &target, models, updates).await?;
    }
    if backend != DbBackend::MySql {
        return clause_sets::upsert(tx, &target, models, &clause).await;
    }
    let mut results = Vec::with_capacity(models.len());
    for model in models {
        results.push(single::with_clause_on_mysql(tx, &target, model, &clause).await?);
    }
    Ok(results)
}
