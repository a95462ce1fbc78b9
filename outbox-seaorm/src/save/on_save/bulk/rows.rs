//! The limits and conditions of statements that write many rows.

use crate::{
    save::{
        on_save::change::OnSaveEntity,
        root::{begin_writing, lock_in_key_order},
        snapshot::despite_snapshot,
    },
    sql::{
        Dialect, SCAN_WITHOUT_MATCH, any_of,
        entity_table::EntityTable,
        in_values,
        upsert::{Reach, view_or_function},
    },
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ColumnType, Condition, ConnectionTrait, DbBackend, DbErr, EntityTrait,
    ExecResult, Iterable, ModelTrait, PrimaryKeyToColumn, PrimaryKeyTrait, QueryFilter, QuerySelect,
    QueryTrait, Value,
    sea_query::{Expr, Order, OrderedStatement, ValueTuple},
};

/// Returns the maximum number of rows in one statement. SQLite accepts 32,766 values, and conditions that are 1,000
/// levels deep.
pub(super) fn rows_per_statement<E: EntityTrait>() -> usize {
    max_rows(E::Column::iter().count())
}

fn max_rows(parameters_per_row: usize) -> usize {
    (32_000 / parameters_per_row.max(1)).min(500)
}

/// The maximum size of the texts and bytes in one statement. MySQL's packet limit is 16 MiB by default, and often 4 MiB.
const MAX_STATEMENT_BYTES: usize = 3 * 1024 * 1024;

/// Splits rows into one part for each statement. Each row needs `parameters`, and its `values` are sent `copies` times.
pub(super) fn statement_parts<T>(
    mut rows: &[T],
    parameters: usize,
    copies: usize,
    values: impl Fn(&T) -> Vec<Value>,
) -> Vec<&[T]> {
    let mut parts = Vec::new();
    while !rows.is_empty() {
        let mut bytes = 0;
        let fitting = rows.iter().take(max_rows(parameters)).take_while(|row| {
            bytes += copies * size(&values(row));
            bytes <= MAX_STATEMENT_BYTES
        });
        let (part, rest) = rows.split_at(fitting.count().max(1));
        parts.push(part);
        rows = rest;
    }
    parts
}

fn size(values: &[Value]) -> usize {
    let size = |value: &Value| match value {
        Value::String(Some(text)) => text.len(),
        Value::Bytes(Some(bytes)) => bytes.len(),
        Value::Json(Some(json)) => json.to_string().len(),
        _ => 0,
    };
    values.iter().map(size).sum()
}

/// Pads a list to a power of two on PostgreSQL, by repeating its smallest row in place. A connection caches each prepared statement,
/// and one for hundreds of rows costs its session megabytes. The server accepts twice the parameters of any list here.
pub(super) fn padded<T: Clone>(
    tx: &impl ConnectionTrait,
    mut rows: Vec<T>,
    values: impl Fn(&T) -> Vec<Value>,
) -> Vec<T> {
    if tx.get_database_backend() == DbBackend::Postgres
        && !rows.len().is_power_of_two()
        && let Some(smallest) = (0..rows.len()).rev().min_by_key(|&index| size(&values(&rows[index])))
    {
        let copies = vec![rows[smallest].clone(); rows.len().next_power_of_two() - rows.len()];
        rows.splice(smallest..smallest, copies);
    }
    rows
}

/// The maximum number of key values in an UPDATE or DELETE. With a few times as many, MySQL gives up the index, and scans
/// and locks the whole table.
const MAX_KEY_VALUES: usize = 10_000;

/// Returns how many of the `locked` rows each statement of an update or delete writes. `write` is that statement without
/// their keys.
///
/// A statement sees the changes of the earlier ones, so expressions that can read other rows get a single one.
pub(super) async fn rows_per_write<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    write: &(impl QueryTrait + Sync),
    locked: usize,
) -> Result<usize, DbErr> {
    let usual = rows_per_statement::<E>();
    if locked <= usual {
        return Ok(usual);
    }
    let most = MAX_KEY_VALUES / E::PrimaryKey::iter().count();
    let reader = match Reach::of(&write.build(tx.get_database_backend()), E::default().table_name()) {
        Reach::Row => return Ok(usual),
        _ if locked <= most => return Ok(most),
        Reach::Table => "a subquery on its own table".to_owned(),
        Reach::Unknown { names, qualifiers } => match view_or_function(tx, &names, &qualifiers).await? {
            Some(name) => format!("the view or function {name}, which may read its table,"),
            None => return Ok(most),
        },
    };
    Err(DbErr::Custom(format!(
        "a bulk write of {} with {reader} can change at most {most} rows, but {locked} match. Nothing was saved; run that query first and pass its result, or filter for fewer rows",
        E::NAME
    )))
}

/// Runs an update or delete for these locked rows, and returns how many it has affected.
pub(super) async fn write_rows<E: EntityTrait>(
    tx: &impl ConnectionTrait,
    write: impl QueryFilter + QueryTrait<QueryStatement: OrderedStatement>,
    rows: &[E::Model],
) -> Result<u64, DbErr> {
    let backend = tx.get_database_backend();
    let mut write = write.filter(by_primary_keys::<E>(tx, rows));
    let mut limit = String::new();
    // For thousands of keys, MySQL would scan and lock the whole table. Unlike an index hint, this also steers a DELETE.
    // On a view with a join, MySQL rejects the order, and MariaDB computes all values from one row.
    if backend == DbBackend::MySql
        && rows.len() > rows_per_statement::<E>()
        && !EntityTable::of::<E>().is_view_on_mysql(tx).await?
    {
        for key in E::PrimaryKey::iter() {
            QueryTrait::query(&mut write).order_by(key.into_column(), Order::Asc);
        }
        limit = format!(" LIMIT {}", rows.len());
    }
    let mut statement = write.build(backend);
    statement.sql.push_str(&limit);
    Ok(tx.execute_raw(statement).await?.rows_affected())
}

/// The error for an operation that writes a column of the primary key, or the version.
pub(super) fn reserved_column<E: OnSaveEntity>(operation: &str, column: &str) -> DbErr {
    DbErr::Custom(format!(
        "an {operation} of {} with events can't write {column}, because its events are ordered by key and version. Nothing was saved; leave that column out",
        E::NAME
    ))
}

/// Reads the row that an INSERT of one model has stored on MySQL. Unlike SeaORM's read, it takes no snapshot.
pub(super) async fn inserted_row<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::ActiveModel,
    result: &ExecResult,
) -> Result<E::Model, DbErr> {
    let unknown_key = || {
        DbErr::Custom(format!(
            "an inserted row of {} can't be read, because MySQL doesn't return its key. Nothing was saved; set each column of the key exactly as it is stored",
            E::NAME
        ))
    };
    let mut select = E::find().lock_exclusive();
    let generated = result.last_insert_id();
    for column in E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column) {
        let given = model.get(column).into_value();
        // The generated number can belong to a column outside the key. MySQL also generates a key instead of 0.
        let is_generated = generated != 0
            && (E::PrimaryKey::auto_increment() || is_integer(column))
            && given.as_ref().is_none_or(|value| E::PrimaryKey::auto_increment() && value.to_string() == "0");
        let value = if is_generated { Some(generated.into()) } else { given };
        select = select.filter(column.eq(value.ok_or_else(unknown_key)?));
    }
    select.one(tx).await?.ok_or_else(unknown_key)
}

fn is_integer(column: impl ColumnTrait) -> bool {
    use ColumnType::{
        BigInteger, BigUnsigned, Integer, SmallInteger, SmallUnsigned, TinyInteger, TinyUnsigned, Unsigned,
    };
    matches!(
        column.def().get_column_type(),
        TinyInteger
            | SmallInteger
            | Integer
            | BigInteger
            | TinyUnsigned
            | SmallUnsigned
            | Unsigned
            | BigUnsigned
    )
}

/// Locks and returns the latest rows that meet a condition, in the order of their keys.
///
/// MariaDB's snapshot isolation rejects each changed row that a statement scans, and a SELECT can scan more rows than the
/// application's write would. So this read ignores the snapshot, and [`check_snapshot`] detects the conflicts.
pub(super) async fn lock_latest<E: EntityTrait>(
    tx: &impl ConnectionTrait,
    condition: Condition,
) -> Result<Vec<E::Model>, DbErr> {
    begin_writing::<E>(tx).await?;
    let dialect = Dialect::of(tx.get_database_backend())?;
    let select = lock_in_key_order::<E>(tx, condition).build(dialect.backend);
    despite_snapshot(dialect, select, |select| E::find().from_raw_sql(select).all(tx)).await
}

/// Fails if MariaDB's snapshot isolation would reject this UPDATE or DELETE. Runs its scan, but changes no row.
pub(super) async fn check_snapshot(
    tx: &impl ConnectionTrait,
    write: impl QueryFilter + QueryTrait,
) -> Result<(), DbErr> {
    if tx.get_database_backend() == DbBackend::MySql {
        tx.execute_raw(write.filter(Expr::cust(SCAN_WITHOUT_MATCH)).build(DbBackend::MySql)).await?;
    }
    Ok(())
}

/// Returns the condition that selects these rows by their primary keys.
pub(super) fn by_primary_keys<E: EntityTrait>(tx: &impl ConnectionTrait, models: &[E::Model]) -> Condition {
    with_keys::<E>(tx, models.iter().map(ModelTrait::get_primary_key_value))
}

/// Returns what the update or delete of rows that were locked with `filter` has to test besides their keys.
///
/// On MySQL, a subquery of a locking SELECT reads the transaction's snapshot, and that of a write reads the latest rows. So
/// the write tests the filter again.
pub(super) fn repeated_filter(tx: &impl ConnectionTrait, filter: &Condition) -> Condition {
    let is_mysql = tx.get_database_backend() == DbBackend::MySql;
    Condition::all().add_option((is_mysql && !filter.is_empty()).then(|| filter.clone()))
}

/// The explanation in errors about a row that was just read but can't be found by its primary key.
pub(super) const KEY_DIFFERS: &str =
    "a key is stored in another form than SeaORM writes, such as a time that SQL has set on SQLite";

/// The condition for the rows with these keys.
pub(super) fn with_keys<E: EntityTrait>(
    tx: &impl ConnectionTrait,
    keys: impl Iterator<Item = ValueTuple>,
) -> Condition {
    let keys = padded(tx, keys.collect(), |key| key.clone().into_iter().collect()).into_iter();
    let columns: Vec<_> = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column).collect();
    if let [column] = columns[..] {
        return Condition::all().add(column.is_in(keys.flatten()));
    }
    if tx.get_database_backend() == DbBackend::Postgres && keys.len() > 1 {
        let row = |key| {
            Expr::tuple(columns.iter().zip(key).map(|(column, value)| column.save_as(Expr::Value(value))))
        };
        let stored = Expr::tuple(columns.iter().map(|column| column.into_expr()));
        return Condition::all().add(in_values(stored, keys.map(row).collect()));
    }
    Condition::any().add_option(any_of(keys.map(has_key::<E>)))
}

/// The condition for the row with this key.
pub(super) fn has_key<E: EntityTrait>(key: ValueTuple) -> Expr {
    let columns = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column);
    columns.zip(key).fold(Condition::all(), |all, (column, value)| all.add(column.eq(value))).into()
}
