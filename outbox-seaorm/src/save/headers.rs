//! Copies the columns of a row into the headers of its events.
//!
//! Callers test `A::HEADERS` in a `const` block, so that nothing here is compiled for an entity without headers.

use super::{
    Aggregate, HeaderColumns, SaveError,
    key::value_text,
    root::{by_key, locked_rows},
    scope,
};
use outbox_core::Envelope;
use sea_orm::{ConnectionTrait, DbErr, EntityTrait, ModelTrait, Value};
use std::{collections::BTreeMap, str::FromStr};

/// Gives the events of a row the headers of its columns, except for those in `explicit`, which the events already have.
pub(crate) fn add_headers<M: ModelTrait>(
    events: &mut [Envelope],
    columns: HeaderColumns,
    row: &M,
    explicit: &BTreeMap<String, String>,
) -> Result<(), DbErr> {
    for (header, field) in columns {
        if !explicit.contains_key(*header) {
            set_header(events, header, field, &row.get(column::<M::Entity>(field)?))?;
        }
    }
    Ok(())
}

fn column<E: EntityTrait>(field: &str) -> Result<E::Column, DbErr> {
    E::Column::from_str(field).map_err(|_| {
        DbErr::Custom(format!(
            "`headers` names {field}, which isn't a column of its entity. Nothing was saved"
        ))
    })
}

/// Sets one header. NULL removes it, because the events would otherwise keep the tenant of the request that changed their row.
fn set_header(events: &mut [Envelope], header: &str, field: &str, value: &Value) -> Result<(), DbErr> {
    let text = (*value != value.as_null()).then(|| value_text(value)).transpose().map_err(|kind| {
        DbErr::Custom(format!(
            "the column {field} has the type {kind}, which has no text form for the header {header}; use integers, decimals, texts, enums, UUIDs, dates or times. Nothing was saved"
        ))
    })?;
    for event in events {
        match &text {
            Some(text) => event.headers.insert(header.to_owned(), text.clone()),
            None => event.headers.remove(header),
        };
    }
    Ok(())
}

/// Locks a root that is about to be deleted, and copies its stored header columns into `deleted`. The root in memory can be stale.
///
/// # Errors
///
/// The database's error.
pub async fn reload_header_columns<A: Aggregate>(
    tx: &impl ConnectionTrait,
    root: &A::Root,
    mut deleted: A::Model,
) -> Result<A::Model, SaveError> {
    type EntityOf<A> = <<A as Aggregate>::Model as ModelTrait>::Entity;
    if scope::is_diverted() {
        return Ok(deleted);
    }
    let Some(stored) = locked_rows::<EntityOf<A>>(tx, by_key(root)?).await?.pop() else { return Ok(deleted) };
    for (_, field) in A::HEADERS {
        let column = column::<EntityOf<A>>(field)?;
        deleted.try_set(column, stored.get(column))?;
    }
    Ok(deleted)
}
