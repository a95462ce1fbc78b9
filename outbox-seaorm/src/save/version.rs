//! Optimistic locking with a version column, which counts the saves of a root.

use super::{
    Aggregate, Operation, OutboxEntity, SaveError,
    root::{one_column, root_lock},
};
use sea_orm::{
    ActiveModelTrait, ActiveValue, ColumnTrait, ColumnType, ConnectionTrait, DbErr, EntityTrait, Iterable,
    ModelTrait, QuerySelect, TransactionTrait, Value, sea_query::ValueTuple,
};
use std::{any::TypeId, str::FromStr};

type Column<M> = <<M as ModelTrait>::Entity as EntityTrait>::Column;

/// The type of a version column.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot count the saves of an aggregate",
    label = "not a version column",
    note = "`#[aggregate(version = ...)]` names an integer column of the root, of at most 64 bits with a sign or 32 without"
)]
pub trait VersionNumber {
    /// Returns the version as the `i64` that is stored with events.
    fn number(self) -> i64;
}

#[diagnostic::do_not_recommend]
impl<T: Into<i64>> VersionNumber for T {
    fn number(self) -> i64 {
        self.into()
    }
}

/// Converts a version to the form stored with events.
#[must_use]
pub fn version_number(version: impl VersionNumber) -> Option<i64> {
    Some(version.number())
}

/// Sets the version of a new root to 1, unless it is set.
pub(super) fn set_first_version<A: Aggregate>(root: &mut A::Root) -> Result<(), DbErr> {
    match version_column::<A>()? {
        Some(column) if root.is_not_set(column) => root.try_set(column, typed_version(column, 1)),
        _ => Ok(()),
    }
}

/// Locks the root's row, rejects the save if the stored version differs from the loaded version, and
/// increments the version.
pub(super) async fn advance_version<A: Aggregate>(
    tx: &impl ConnectionTrait,
    root: &mut A::Root,
    operation: Operation,
) -> Result<(), SaveError> {
    if operation == Operation::Insert {
        return Ok(set_first_version::<A>(root)?);
    }
    let Some(column) = version_column::<A>()? else { return Ok(()) };
    let loaded = root.get(column).into_value();
    let loaded = loaded.ok_or_else(|| DbErr::AttrNotSet(format!("{column:?}")))?;
    let select = one_column::<A::Model, A::Root>(root, Some(column))?.lock(root_lock(tx));
    let aggregate_type = A::AGGREGATE_TYPE;
    let stored = select.into_json().one(tx).await?.ok_or(SaveError::Gone { aggregate_type })?;
    // The version is read as JSON, because the drivers reject integers of another width.
    let stored = stored.as_object().and_then(|row| row.values().next()?.as_i64());
    let stored = stored.ok_or_else(|| no_integer(column))?;
    let loaded = number(&loaded).ok_or_else(|| no_integer(column))?;
    if stored != loaded {
        return Err(SaveError::Stale { aggregate_type, loaded, stored });
    }
    if operation != Operation::Delete {
        root.try_set(column, typed_version(column, stored + 1))?;
    }
    Ok(())
}

tokio::task_local! {
    /// The aggregate root that is being written, whose version [`advance_version`] has already incremented.
    /// The row is identified because its hooks can save other rows.
    static ADVANCED: RowIdentity;
}

/// The identity of a row: its entity type and primary key.
type RowIdentity = (TypeId, Option<ValueTuple>);

fn row_identity<R: ActiveModelTrait>(root: &R) -> RowIdentity {
    (TypeId::of::<R::Entity>(), root.get_primary_key_value())
}

/// Writes a root whose version [`advance_version`] has already incremented, so that `#[on_save]` doesn't
/// increment it again.
pub(super) async fn write_advanced<A: Aggregate>(
    tx: &(impl ConnectionTrait + TransactionTrait),
    root: A::Root,
    operation: Operation,
) -> Result<A::Model, SaveError> {
    if A::VERSION_COLUMN.is_none() {
        return A::write_root(root, tx, operation).await;
    }
    ADVANCED.scope(row_identity(&root), A::write_root(root, tx, operation)).await
}

/// Checks the version of a plain model against its locked row, and returns the column with the next version.
///
/// A version that is `Set` could be the loaded version or the next one. Accepting both would let two
/// concurrent requests that write `loaded + 1` succeed. So it counts as the next version, except in a model
/// with all columns `Set`, as after `reset_all`.
pub(super) fn next_version<E: OutboxEntity>(
    root: &E::ActiveModel,
    row: &E::Model,
) -> Result<Option<(E::Column, i64)>, SaveError> {
    let Some(column) = named_column::<E>(E::VERSION_COLUMN, E::NAME)? else { return Ok(None) };
    let stored = stored_version(row, column)?;
    let is_reset = E::Column::iter().all(|column| root.get(column).is_set());
    let loaded = match root.get(column) {
        ActiveValue::Set(next)
            if !is_reset || ADVANCED.try_with(|id| *id == row_identity(root)) == Ok(true) =>
        {
            number(&next).map(|next| next.saturating_sub(1))
        }
        ActiveValue::Set(next) if number(&next) == Some(stored + 1) => {
            return Err(DbErr::Custom(format!(
                "all columns of this {} are set, so its version must be the loaded one, but it is the next one. Nothing was saved; don't increment it, the save does",
                E::NAME
            ))
            .into());
        }
        ActiveValue::Set(loaded) | ActiveValue::Unchanged(loaded) => number(&loaded),
        ActiveValue::NotSet => None,
    };
    match loaded {
        Some(loaded) if loaded != stored => Err(SaveError::Stale { aggregate_type: E::NAME, loaded, stored }),
        _ => Ok(Some((column, stored + 1))),
    }
}

/// Returns the aggregate's version column, if it has one.
pub(crate) fn version_column<A: Aggregate>() -> Result<Option<Column<A::Model>>, DbErr> {
    named_column::<<A::Model as ModelTrait>::Entity>(A::VERSION_COLUMN, A::AGGREGATE_TYPE)
}

fn named_column<E: EntityTrait>(
    name: Option<&str>,
    aggregate_type: &str,
) -> Result<Option<E::Column>, DbErr> {
    let missing = |name| DbErr::Custom(format!("the root of {aggregate_type} has no version column {name}"));
    name.map(|name| E::Column::from_str(name).map_err(|_| missing(name))).transpose()
}

pub(crate) fn stored_version<M: ModelTrait>(model: &M, column: Column<M>) -> Result<i64, DbErr> {
    number(&model.get(column)).ok_or_else(|| no_integer(column))
}

fn no_integer(column: impl ColumnTrait) -> DbErr {
    DbErr::Type(format!("{column:?} isn't an integer"))
}

fn number(value: &Value) -> Option<i64> {
    match value {
        Value::TinyInt(n) => n.map(i64::from),
        Value::SmallInt(n) => n.map(i64::from),
        Value::Int(n) => n.map(i64::from),
        Value::BigInt(n) => *n,
        Value::TinyUnsigned(n) => n.map(i64::from),
        Value::SmallUnsigned(n) => n.map(i64::from),
        Value::Unsigned(n) => n.map(i64::from),
        _ => None,
    }
}

/// Converts a number to the column's type. A number that doesn't fit becomes NULL, which the database rejects.
pub(super) fn typed_version(column: impl ColumnTrait, number: i64) -> Value {
    match column.def().get_column_type() {
        ColumnType::TinyInteger => Value::TinyInt(number.try_into().ok()),
        ColumnType::SmallInteger => Value::SmallInt(number.try_into().ok()),
        ColumnType::Integer => Value::Int(number.try_into().ok()),
        ColumnType::TinyUnsigned => Value::TinyUnsigned(number.try_into().ok()),
        ColumnType::SmallUnsigned => Value::SmallUnsigned(number.try_into().ok()),
        ColumnType::Unsigned => Value::Unsigned(number.try_into().ok()),
        _ => Value::BigInt(Some(number)),
    }
}
