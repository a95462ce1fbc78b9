//! The INSERT of several models, which inserts and upserts share.

use super::rows::{statement_parts, with_keys};
use crate::{
    save::{on_save::change::OnSaveEntity, snapshot::despite_snapshot},
    sql::Dialect,
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DbErr, EntityTrait, ExecResult, Iterable,
    PrimaryKeyToColumn, PrimaryKeyTrait, QueryFilter, QueryOrder, QuerySelect, QueryTrait,
    sea_query::{InsertStatement, OnConflict},
};

/// Splits models into one part for each INSERT. SeaORM writes NULL for a column that only other models of a statement set.
pub(super) fn insert_parts<E: EntityTrait>(models: &[E::ActiveModel]) -> Vec<&[E::ActiveModel]> {
    let have_same_columns = |a: &E::ActiveModel, b: &E::ActiveModel| {
        E::Column::iter().all(|column| a.is_not_set(column) == b.is_not_set(column))
    };
    let values = |model: &E::ActiveModel| {
        E::Column::iter().filter_map(|column| model.get(column).into_value()).collect()
    };
    // An upsert's clause can repeat each key.
    let parameters = E::Column::iter().count() + E::PrimaryKey::iter().count();
    models
        .chunk_by(have_same_columns)
        .flat_map(|alike| statement_parts(alike, parameters, 1, values))
        .collect()
}

/// Inserts models on MySQL, which returns only the first generated id, and reads back the rows that have the models'
/// keys, or an id from that first id on. They are the inserted rows if their count equals that of `models`, which the
/// caller must check. Under REPEATABLE READ, the snapshot excludes later inserts of other transactions, so the counts
/// match.
pub(super) async fn insert_and_read<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    models: &[E::ActiveModel],
    clause: Option<OnConflict>,
) -> Result<Vec<E::Model>, DbErr> {
    let mut insert = E::insert_many(models.iter().cloned()).into_query();
    if let Some(clause) = clause {
        insert.on_conflict(clause);
    }
    let keys: Option<Vec<_>> = models.iter().map(ActiveModelTrait::get_primary_key_value).collect();
    if let Some(keys) = keys {
        execute(tx, insert).await?;
        return E::find().filter(with_keys::<E>(tx, keys.into_iter())).all(tx).await;
    }
    let columns: Vec<_> = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column).collect();
    let (&[id], true) = (&columns[..], E::PrimaryKey::auto_increment()) else { return Ok(Vec::new()) };
    // The first read of a transaction takes its snapshot.
    E::find().one(tx).await?;
    let first = execute(tx, insert).await?.last_insert_id();
    E::find().filter(id.gte(first)).order_by_asc(id).limit(models.len() as u64 + 1).all(tx).await
}

/// Runs an INSERT on MySQL, bypassing MariaDB's snapshot isolation. Once a read has started the transaction's snapshot,
/// MariaDB would otherwise reject a row whose foreign key's parent row is newer than the snapshot.
pub(super) async fn execute(tx: &impl ConnectionTrait, insert: InsertStatement) -> Result<ExecResult, DbErr> {
    let dialect = Dialect::of(tx.get_database_backend())?;
    despite_snapshot(dialect, dialect.backend.build(&insert), |insert| tx.execute_raw(insert)).await
}
