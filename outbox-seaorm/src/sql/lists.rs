//! Keeps the number of different statements small. A connection keeps each prepared, which costs its server some kilobytes
//! for each row.

use super::template::Param;
use sea_orm::Value;

/// Up to so many rows always share a statement.
pub(crate) const FEW_ROWS: usize = 32;
const MAX_ROWS: usize = 8 * FEW_ROWS;

/// How many of these rows the next statement takes.
pub(crate) fn statement_rows(rows: usize) -> usize {
    if rows <= FEW_ROWS { rows } else { (rows - rows % FEW_ROWS).min(MAX_ROWS) }
}

/// Splits rows into those of each statement.
pub(crate) fn statement_parts<T>(mut rows: &[T]) -> Vec<&[T]> {
    let mut parts = Vec::new();
    while !rows.is_empty() {
        let (part, rest) = rows.split_at(statement_rows(rows.len()));
        parts.push(part);
        rows = rest;
    }
    parts
}

/// Values for `IN (…)`. The last one is repeated until their number is a power of two.
pub(crate) fn one_of(values: impl IntoIterator<Item = impl Into<Value>>) -> Param {
    let mut values: Vec<_> = values.into_iter().map(Into::into).collect();
    // A statement has at most 32,766 values.
    if let Some(last) = values.last().cloned().filter(|_| values.len() < 10_000) {
        values.resize(values.len().next_power_of_two(), last);
    }
    Param::Values(values)
}
