//! Records the rows of saves in a watched database (feature `testing`), for `watch` to compare with the tables.
//!
//! A save writes its entries in its own transaction and under its row's lock, so they are committed with the change, and in
//! order. A connection doesn't show which database it belongs to, so a save checks whether the journal's table exists.

use crate::{
    save::{key::text_of, scope},
    sql::{Dialect, entity_table::EntityTable},
};
use sea_orm::{
    Condition, ConnectionTrait, DbErr, EntityTrait, FromQueryResult, IdenStatic, Iterable, ModelTrait,
    QueryFilter, QueryResult, QueryTrait, Value,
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
    /// Whether the earlier state is unknown, as for `append_for`. The entry accounts for any change before it, and for a delete after it.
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
    let text = if let Value::Json(Some(json)) = value { unordered(json) } else { format!("{value:?}") };
    BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
}

/// Describes JSON regardless of the order of its members, because a model can hold it in a `HashSet` or a `HashMap`.
fn unordered(json: &serde_json::Value) -> String {
    let mut members: Vec<_> = match json {
        serde_json::Value::Array(items) => items.iter().map(unordered).collect(),
        serde_json::Value::Object(fields) => {
            fields.iter().map(|(name, field)| format!("{name:?}:{}", unordered(field))).collect()
        }
        scalar => return scalar.to_string(),
    };
    members.sort();
    format!("[{}]", members.join(","))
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
    if !is_watched(tx).await? {
        return Ok(());
    }
    let mut select = E::find().filter(by_key).build(tx.get_database_backend());
    // Only a locking read sees past MySQL's snapshot. The caller may hold just a shared lock, whose upgrade could deadlock.
    select.sql.push_str(Dialect::of(select.db_backend)?.fragment("latest").unwrap_or_default());
    let entry = Entry::of(None, E::find().from_raw_sql(select).one(tx).await?.as_ref());
    insert(tx, entry.map(|entry| Entry { is_appended: true, ..entry }).as_slice()).await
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

#[cfg(test)]
mod tests {
    use super::hash;
    use serde_json::json;

    #[test]
    fn the_order_within_json_does_not_count() {
        let of_roles = |roles: [&str; 2]| hash(&json!({ "roles": roles }).into());
        assert_eq!(of_roles(["a", "b"]), of_roles(["b", "a"]));
        assert_ne!(of_roles(["a", "b"]), of_roles(["a", "c"]));
    }
}
