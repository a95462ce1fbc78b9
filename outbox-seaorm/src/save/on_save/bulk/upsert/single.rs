//! Writes one model of `on_conflict`, or on MySQL of `on_conflict_with`.

use super::{
    assigned::{self, Trial},
    clause,
    lookup::{Found, find},
    mysql::{self, Snapshot},
    outcome::Upserted,
    target::Target,
    write,
};
use crate::save::on_save::change::OnSaveEntity;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryFilter, sea_query::OnConflict};
use std::{pin::Pin, slice};

type Outcome<M> = Result<Upserted<M>, DbErr>;

/// Boxed, so that the futures of its callers stay small.
pub(super) fn upsert<'a, E: OnSaveEntity, C: ConnectionTrait>(
    tx: &'a C,
    target: &'a Target<E>,
    model: &'a E::ActiveModel,
    snapshot: Snapshot,
) -> Pin<Box<impl Future<Output = Outcome<E::Model>> + use<'a, E, C>>> {
    Box::pin(async move {
        let found = match Box::pin(assigned::find(tx, target, model, snapshot)).await? {
            Trial::Inserted(row) => return Ok(Upserted::Inserted(row)),
            Trial::Met(row) => Some(row),
            Trial::New | Trial::Rejected => None,
        };
        match (tx.get_database_backend(), found) {
            (DbBackend::MySql, found) => on_mysql(tx, target, model, found, snapshot).await,
            (_, Some(row)) if target.has_all_updates(model) => apply(tx, target, model, row).await,
            _ => after_lookup(tx, target, model).await,
        }
    })
}

async fn lookup<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
) -> Result<Found<E::Model>, DbErr> {
    find(tx, target, slice::from_ref(model)).await
}

/// Applies a model that has all updates to its locked row.
async fn apply<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
    row: E::Model,
) -> Outcome<E::Model> {
    if target.update.is_empty() {
        return Ok(Upserted::Skipped(Some(row)));
    }
    write::update(tx, target, &[(model, row)]).await?.pop().ok_or(DbErr::RecordNotUpdated)
}

/// Looks the row up first, so that an existing row consumes no generated id. In the caller's transaction it inserts first
/// instead, because the lookup would take that transaction's snapshot.
async fn on_mysql<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
    mut found: Option<E::Model>,
    snapshot: Snapshot,
) -> Outcome<E::Model> {
    // Without an index, the INSERT wouldn't notice the row.
    if found.is_none()
        && (snapshot == Snapshot::Ignored || !target.has_index())
        && let Found::Rows(mut rows) = lookup(tx, target, model).await?
    {
        found = rows.pop().flatten();
    }
    let row = match found {
        Some(row) => row,
        None => match mysql::insert_or_lock(tx, target, model, snapshot).await? {
            Ok(inserted) => return Ok(Upserted::Inserted(inserted)),
            Err(existing) => existing,
        },
    };
    if target.has_all_updates(model) {
        return apply(tx, target, model, row).await;
    }
    mysql::update::<E>(tx, model, row, &target.with_updates(OnConflict::new())?, snapshot).await
}

/// Runs the application's clause on MySQL, for the row that its target selects.
pub(super) async fn with_clause_on_mysql<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
    clause: &OnConflict,
) -> Outcome<E::Model> {
    let snapshot = Snapshot::Checked;
    let written = match Box::pin(assigned::find(tx, target, model, snapshot)).await? {
        Trial::Inserted(row) => Ok(row),
        Trial::Met(row) => Err(row),
        Trial::New | Trial::Rejected => mysql::insert_or_lock(tx, target, model, snapshot).await?,
    };
    match written {
        Ok(inserted) => Ok(Upserted::Inserted(inserted)),
        Err(existing) if clause::has_updates(clause) => {
            mysql::update::<E>(tx, model, existing, clause, snapshot).await
        }
        Err(_) => Ok(Upserted::Skipped(None)),
    }
}

/// Upserts on PostgreSQL or SQLite. The second lookup finds a row that another transaction has just inserted.
async fn after_lookup<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
) -> Outcome<E::Model> {
    let mut clause = target.clause();
    for is_first in [true, false] {
        let Found::Rows(mut rows) = lookup(tx, target, model).await? else { break };
        match rows.pop().flatten() {
            Some(row) if target.has_all_updates(model) => return apply(tx, target, model, row).await,
            Some(_) => {
                clause.get_or_insert_with(|| OnConflict::columns(target.unique.iter().copied()));
                break;
            }
            None if is_first => {
                if let Some(row) = try_insert(tx, target, model).await? {
                    return Ok(Upserted::Inserted(row));
                }
            }
            None => {}
        }
    }
    // The conflict is in another index, which these statements report, or the database changes the model's values.
    match clause {
        None => E::insert(model.clone()).exec_with_returning(tx).await.map(Upserted::Inserted),
        Some(clause) if target.update.is_empty() => insert_or_read(tx, target, model, clause).await,
        Some(clause) => clause::run::<E>(tx, model, &target.with_updates(clause)?).await,
    }
}

async fn try_insert<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
) -> Result<Option<E::Model>, DbErr> {
    Ok(match write::skip_conflicts(target) {
        Some(skip) => clause::run::<E>(tx, model, &skip).await?.into_row(),
        None => write::insert(tx, target, slice::from_ref(model)).await?.pop().flatten(),
    })
}

/// The maximum number of INSERT attempts for one model. An INSERT is retried if its conflicting row is deleted before
/// it can be read.
const MAX_INSERT_ATTEMPTS: usize = 5;

async fn insert_or_read<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
    clause: OnConflict,
) -> Outcome<E::Model> {
    let skip = clause.clone().do_nothing().to_owned();
    for _ in 0..MAX_INSERT_ATTEMPTS {
        if let inserted @ Upserted::Inserted(_) = clause::run::<E>(tx, model, &skip).await? {
            return Ok(inserted);
        }
        // A plain read needs no privilege to update.
        let mut row = None;
        if let Some(condition) = target.condition(model) {
            row = E::find().filter(condition).one(tx).await?;
        }
        if row.is_none() {
            row = clause::conflicting_row::<E>(tx, model, clause.clone(), target.writable_column(model))
                .await?;
        }
        if row.is_some() {
            return Ok(Upserted::Skipped(row));
        }
    }
    // A trigger discards the model.
    Ok(Upserted::Skipped(None))
}
