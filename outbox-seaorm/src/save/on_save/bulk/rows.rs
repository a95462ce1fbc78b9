//! The limits and conditions of statements that write many rows.

use crate::save::{Raising, on_save::change::OnSaveEntity, version::version_column};
use sea_orm::{
    ColumnTrait, Condition, ConnectionTrait, DbBackend, DbErr, EntityTrait, IdenStatic, Iterable, ModelTrait,
    PrimaryKeyToColumn, sea_query::ValueTuple,
};

/// The most rows in a statement. SQLite accepts 32,766 values, and conditions that are 1,000 levels deep.
pub(super) fn rows_per_statement<E: EntityTrait>() -> usize {
    (32_000 / E::Column::iter().count().max(1)).min(500)
}

/// Refuses an operation that `writes` a column of the primary key, or the version.
pub(super) fn refuse_key_and_version<E: OnSaveEntity>(
    operation: &str,
    writes: impl Fn(&str) -> bool,
) -> Result<(), DbErr> {
    let version = version_column::<Raising<E>>()?;
    let mut reserved = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column).chain(version);
    let Some(column) = reserved.find(|column| writes(column.as_str())) else { return Ok(()) };
    Err(DbErr::Custom(format!(
        "an {operation} of {} with events can't write {}, because its events are ordered by key and version. Nothing was saved; leave that column out",
        E::NAME,
        column.as_str()
    )))
}

/// The condition for these rows.
pub(super) fn these<E: EntityTrait>(models: &[E::Model]) -> Condition {
    with_keys::<E>(models.iter().map(ModelTrait::get_primary_key_value))
}

/// The condition for a write of locked rows that have met this filter.
///
/// On MySQL, a subquery of a locking SELECT reads the transaction's snapshot, and that of a write reads the latest rows. So
/// the write tests the filter again.
pub(super) fn to_write<E: EntityTrait>(
    tx: &impl ConnectionTrait,
    locked: &[E::Model],
    filter: &Condition,
) -> Condition {
    let is_mysql = tx.get_database_backend() == DbBackend::MySql;
    Condition::all()
        .add(these::<E>(locked))
        .add_option((is_mysql && !filter.is_empty()).then(|| filter.clone()))
}

/// Why a row that was just read isn't found by its key.
pub(super) const KEY_DIFFERS: &str =
    "a key is stored in another form than SeaORM writes, such as a time that SQL has set on SQLite";

/// The condition for the rows with these keys.
pub(super) fn with_keys<E: EntityTrait>(keys: impl Iterator<Item = ValueTuple>) -> Condition {
    let columns: Vec<_> = E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column).collect();
    if let [column] = columns[..] {
        return Condition::all().add(column.is_in(keys.flatten()));
    }
    let one = |key: ValueTuple| {
        columns.iter().zip(key).fold(Condition::all(), |all, (column, value)| all.add(column.eq(value)))
    };
    keys.map(one).fold(Condition::any(), Condition::add)
}
