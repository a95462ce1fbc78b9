//! Records the rows of saves in a watched database (feature `testing`), for `watch` to compare with the tables.
//!
//! A save writes its entries in its own transaction and under its row's lock, so they are committed with the change, and in
//! order. A connection doesn't show which database it belongs to, so a save checks whether the journal's table exists.

use crate::{
    save::{key::text_of, root::locked_rows, scope},
    sql::entity_table::EntityTable,
};
use sea_orm::{
    Condition, ConnectionTrait, DbErr, EntityTrait, FromQueryResult, IdenStatic, Iterable, ModelTrait,
    QueryResult, QueryTrait, Value,
    sea_query::{Query, SelectStatement, ValueTuple},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

pub(super) const TABLE: &str = "outbox_test_journal";

/// Whether this process has ever watched a database. Until then, saves send no further statement.
static IS_USED: AtomicBool = AtomicBool::new(false);

pub(super) fn enable() {
    IS_USED.store(true, Relaxed);
}

pub(super) fn is_used() -> bool {
    IS_USED.load(Relaxed) && !scope::is_capturing()
}

/// The table and the primary key of a row.
pub(super) type RowId = (String, String);

/// A hash of each column's value, which keeps entries small.
pub(super) type Columns = BTreeMap<String, u64>;

/// One change of a row. `None` stands for a row that doesn't exist.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) row: RowId,
    pub(super) before: Option<Columns>,
    pub(super) after: Option<Columns>,
    /// Whether `append_for` wrote the entry. It accounts for any change before it, and for a delete after it.
    pub(super) is_appended: bool,
}

impl Entry {
    pub(super) fn of<M: ModelTrait>(before: Option<&M>, after: Option<&M>) -> Option<Self> {
        let row = row_id(&EntityTable::of::<M::Entity>(), &before.or(after)?.get_primary_key_value());
        Some(Self { row, before: before.map(columns), after: after.map(columns), is_appended: false })
    }
}

/// Reads the rows of an entity whose type is erased.
#[derive(Debug)]
pub(super) struct Rows {
    pub(super) select: fn() -> SelectStatement,
    pub(super) read: fn(&QueryResult) -> Result<Option<Entry>, DbErr>,
}

impl Rows {
    pub(super) const fn of<E: EntityTrait>() -> Self {
        Self {
            select: || E::find().into_query(),
            read: |row| Ok(Entry::of(None, Some(&E::Model::from_query_result(row, "")?))),
        }
    }
}

fn row_id(table: &EntityTable, key: &ValueTuple) -> RowId {
    (table.to_string(), text_of(key.clone()).unwrap_or_else(|_| format!("{key:?}")))
}

fn columns<M: ModelTrait>(model: &M) -> Columns {
    let mut columns = Columns::new();
    for column in <M::Entity as EntityTrait>::Column::iter() {
        columns.insert(column.as_str().to_owned(), hash(&model.get(column)));
    }
    columns
}

fn hash(value: &Value) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(format!("{value:?}"))
}

async fn is_watched(tx: &impl ConnectionTrait) -> Result<bool, DbErr> {
    Ok(is_used() && crate::sql::entity_table::exists(tx, TABLE).await?)
}

/// Records the changes of locked rows, if their database is watched.
pub(super) async fn record(tx: &impl ConnectionTrait, entries: Vec<Entry>) -> Result<(), DbErr> {
    if !entries.is_empty() && is_watched(tx).await? { insert(tx, &entries).await } else { Ok(()) }
}

/// Records that `append_for` accounts for the current state of a locked row, if its database is watched.
pub(in crate::save) async fn record_appended<E: EntityTrait>(
    tx: &impl ConnectionTrait,
    by_key: Condition,
) -> Result<(), DbErr> {
    if is_watched(tx).await?
        && let Some(entry) = Entry::of(None, locked_rows::<E>(tx, by_key).await?.first())
    {
        insert(tx, &[Entry { is_appended: true, ..entry }]).await?;
    }
    Ok(())
}

async fn insert(tx: &impl ConnectionTrait, entries: &[Entry]) -> Result<(), DbErr> {
    for part in entries.chunks(500) {
        let mut insert = Query::insert().into_table(TABLE).columns(["entry"]).to_owned();
        for entry in part {
            insert.values_panic([serde_json::json!(entry).to_string().into()]);
        }
        tx.execute(&insert).await?;
    }
    Ok(())
}
