//! Runs a conflict clause for one model on PostgreSQL or SQLite. `sql::upsert` has the SQL that finds the old row.

use super::outcome::{Upserted, updated};
use crate::{
    save::{
        on_save::{bulk::rows::by_primary_keys, change::OnSaveEntity},
        savepoint,
    },
    sql::upsert::{IS_UPDATE, dry_run, with_old_row},
};
use sea_orm::{
    ColumnTrait, ConnectionTrait, DbBackend, DbErr, EntityTrait, FromQueryResult, Iterable, QueryFilter,
    QueryTrait, Statement,
    sea_query::{Expr, OnConflict, Query},
};

pub(super) async fn run<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::ActiveModel,
    clause: &OnConflict,
) -> Result<Upserted<E::Model>, DbErr> {
    let backend = tx.get_database_backend();
    if !has_updates(clause) {
        let inserted = row_of::<E>(tx, returning::<E>(model, clause, backend)).await?;
        Ok(inserted.map_or(Upserted::Skipped(None), Upserted::Inserted))
    } else if backend == DbBackend::Postgres {
        on_postgres::<E>(tx, model, clause).await
    } else {
        on_sqlite::<E>(tx, model, clause).await
    }
}

/// Returns the row with which a model conflicts in the target of a clause. It updates the row, and undoes that.
pub(super) async fn conflicting_row<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::ActiveModel,
    mut clause: OnConflict,
    column: E::Column,
) -> Result<Option<E::Model>, DbErr> {
    let backend = tx.get_database_backend();
    let statement = returning::<E>(model, clause.value(column, Expr::col((E::default(), column))), backend);
    let row = if backend == DbBackend::Postgres {
        savepoint::begin(tx).await?;
        let row = row_of::<E>(tx, statement).await?;
        savepoint::roll_back(tx).await?;
        row
    } else {
        row_of::<E>(tx, dry_run(statement)).await?
    };
    let Some(row) = row else { return Ok(None) };
    E::find().filter(by_primary_keys::<E>(tx, &[row])).one(tx).await
}

/// Whether the clause's action is an update. The action is private, so this tests it with an empty `update_columns`,
/// which keeps an update and replaces any other action.
pub(super) fn has_updates(clause: &OnConflict) -> bool {
    const NONE: [&str; 0] = [];
    clause.clone().update_columns(NONE) != clause.clone().do_nothing().update_columns(NONE)
}

/// Builds the upsert of one model, which returns the row that it writes.
fn returning<E: EntityTrait>(model: &E::ActiveModel, clause: &OnConflict, backend: DbBackend) -> Statement {
    let columns = E::Column::iter().map(|column| column.select_as(column.into_returning_expr(backend)));
    let mut insert = E::insert(model.clone()).on_conflict(clause.clone()).into_query();
    backend.build(insert.returning(Query::returning().exprs(columns)))
}

/// Runs a statement to its end, and returns its only row.
async fn row_of<E: EntityTrait>(
    tx: &impl ConnectionTrait,
    statement: Statement,
) -> Result<Option<E::Model>, DbErr> {
    Ok(E::find().from_raw_sql(statement).all(tx).await?.pop())
}

async fn on_postgres<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::ActiveModel,
    clause: &OnConflict,
) -> Result<Upserted<E::Model>, DbErr> {
    let statement = || with_old_row::<E>(E::insert(model.clone()).into_query(), clause.clone());
    let mut rows = tx.query_all_raw(statement()).await?;
    if rows.is_empty() {
        // The row is locked now, so the next snapshot has it as it is.
        rows = tx.query_all_raw(statement()).await?;
    }
    let mut before = None;
    let mut after = None;
    for row in &rows {
        let model = E::Model::from_query_result(row, "")?;
        match row.try_get("", IS_UPDATE)? {
            Some(false) => return Ok(Upserted::Inserted(model)),
            Some(true) => after = Some(model),
            None => before = Some(model),
        }
    }
    if rows.is_empty() { Ok(Upserted::Skipped(None)) } else { updated::<E>(before, after) }
}

/// Upserts one model on SQLite. Trial statements, which are rolled back, show whether the model conflicts with a row.
/// That is safe because this transaction is the only writer.
async fn on_sqlite<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::ActiveModel,
    clause: &OnConflict,
) -> Result<Upserted<E::Model>, DbErr> {
    let statement = |clause: &OnConflict| returning::<E>(model, clause, DbBackend::Sqlite);
    let only_insert = statement(clause.clone().action_and_where(Expr::Constant(false.into())));
    if row_of::<E>(tx, dry_run(only_insert.clone())).await?.is_some() {
        return Ok(Upserted::Inserted(row_of::<E>(tx, only_insert).await?.ok_or(DbErr::RecordNotInserted)?));
    }
    let before = match row_of::<E>(tx, dry_run(statement(clause))).await? {
        Some(predicted) => E::find().filter(by_primary_keys::<E>(tx, &[predicted])).one(tx).await?,
        None => None,
    };
    match row_of::<E>(tx, statement(clause)).await? {
        None => Ok(Upserted::Skipped(None)),
        after => updated::<E>(before, after),
    }
}
