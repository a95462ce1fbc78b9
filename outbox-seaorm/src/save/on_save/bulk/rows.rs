//! Names many rows in one statement.

use sea_orm::{
    ColumnTrait, Condition, EntityTrait, Iterable, ModelTrait, PrimaryKeyToColumn, sea_query::ValueTuple,
};

/// The most rows in a statement. SQLite accepts 32,766 values, and conditions that are 1,000 levels deep.
pub(super) fn rows_per_statement<E: EntityTrait>() -> usize {
    (32_000 / E::Column::iter().count().max(1)).min(500)
}

/// The condition for these rows.
pub(super) fn these<E: EntityTrait>(models: &[E::Model]) -> Condition {
    with_keys::<E>(models.iter().map(ModelTrait::get_primary_key_value))
}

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
