//! An entity and the application's function, without their types. Only this file is compiled for each entity.

use super::key::{RowKey, is_supported};
use crate::{
    save::{
        Aggregate,
        key::text_of,
        version::{stored_version, version_column},
    },
    sql::{entity_table::EntityTable, names::TableNames},
};
use outbox_core::{Envelope, EventBuffer, spi::catch_panic};
use sea_orm::{
    ColumnTrait, ColumnType, DbErr, EntityTrait, FromQueryResult, IdenStatic, Iterable, ModelTrait,
    PrimaryKeyToColumn, PrimaryKeyTrait, QueryResult, QuerySelect, QueryTrait, TryGetableMany,
    sea_query::{Expr, IntoValueTuple, SelectStatement},
};
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

const MAX_NAME_BYTES: usize = 100;

type EntityOf<A> = <<A as Aggregate>::Model as ModelTrait>::Entity;

/// The plain model of an aggregate's root, also if the root is an `ActiveModelEx`.
pub(super) type RowOf<A> = <EntityOf<A> as EntityTrait>::Model;

/// Collects the events of one row. It has the methods of [`EventBuffer`], so a function of [`#[on_save]`](crate::on_save) can share code
/// with a [`Backfill`](super::Backfill).
#[derive(Debug)]
pub struct BackfillEvents<M> {
    buffer: EventBuffer<M>,
    headers: BTreeMap<String, String>,
}

impl<M> BackfillEvents<M> {
    /// Gives all events of this row a header, such as the `tenant` that webhooks need.
    pub fn set_header(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.headers.insert(name.into(), value.into());
    }
}

impl<M> Deref for BackfillEvents<M> {
    type Target = EventBuffer<M>;

    fn deref(&self) -> &Self::Target {
        &self.buffer
    }
}

impl<M> DerefMut for BackfillEvents<M> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.buffer
    }
}

/// A column of the entity's primary key.
pub(super) struct KeyColumn {
    pub(super) name: String,
    pub(super) expr: Expr,
    kind: ColumnType,
}

/// Builds the events of a selected row, or returns why it can't.
type EventsFn = dyn Fn(&QueryResult) -> Result<Vec<Envelope>, String> + Send + Sync;

pub(super) struct Source {
    pub(super) name: String,
    pub(super) table: EntityTable,
    pub(super) tables: TableNames,
    pub(super) key: Vec<KeyColumn>,
    pub(super) select_keys: SelectStatement,
    pub(super) select_rows: SelectStatement,
    key_names: Vec<String>,
    read_key: fn(&QueryResult, &[String]) -> Result<RowKey, DbErr>,
    events: Box<EventsFn>,
}

impl Source {
    pub(super) fn new<A: Aggregate>(
        name: String,
        raise: impl Fn(&RowOf<A>, &mut BackfillEvents<RowOf<A>>) + Send + Sync + 'static,
    ) -> Self {
        let columns =
            || <EntityOf<A> as EntityTrait>::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column);
        let key = columns().map(|column| KeyColumn {
            name: column.as_str().to_owned(),
            expr: column.into_expr(),
            kind: column.def().get_column_type().clone(),
        });
        // The closure mustn't depend on `A`, which needn't be `'static`.
        let version = version_column::<A>();
        Self {
            name,
            table: EntityTable::of::<EntityOf<A>>(),
            tables: A::TABLES,
            key: key.collect(),
            select_keys: EntityOf::<A>::find().select_only().columns(columns()).into_query(),
            select_rows: EntityOf::<A>::find().into_query(),
            key_names: columns().map(|column| column.as_str().to_owned()).collect(),
            read_key: read_key::<EntityOf<A>>,
            events: events_of::<EntityOf<A>>(A::AGGREGATE_TYPE, version, raise),
        }
    }

    /// Checks the name and the primary key.
    pub(super) fn check(&self) -> Result<(), String> {
        let Self { name, table, .. } = self;
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
        if !is_plain || !name.starts_with(char::is_alphanumeric) || name.len() > MAX_NAME_BYTES {
            return Err(format!(
                "{name:?} can't name a backfill; begin with a letter, and use up to {MAX_NAME_BYTES} letters, digits, `.`, `-` and `_`, as in \"search.products\""
            ));
        }
        match self.key.iter().find(|column| !is_supported(&column.kind)) {
            Some(KeyColumn { name: column, kind, .. }) => Err(format!(
                "the backfill {name:?} can't read {table}, because its key column {column} has the type {kind:?}; a backfill needs a primary key of integers, texts, UUIDs or bytes"
            )),
            None => Ok(()),
        }
    }

    /// Reads the key from a row of either query.
    pub(super) fn key_of(&self, row: &QueryResult) -> Result<RowKey, DbErr> {
        (self.read_key)(row, &self.key_names)
    }

    /// Builds the events of a row, or returns why the row is left out.
    pub(super) fn events_of(&self, row: &QueryResult) -> Result<Vec<Envelope>, String> {
        let panicked = |text: Option<String>| format!("the function panicked: {}", text.unwrap_or_default());
        let events = catch_panic(|| (self.events)(row)).map_err(panicked)??;
        events.iter().try_for_each(Envelope::check).map_err(|error| error.to_string())?;
        Ok(events)
    }
}

fn read_key<E: EntityTrait>(row: &QueryResult, columns: &[String]) -> Result<RowKey, DbErr> {
    let values = <E::PrimaryKey as PrimaryKeyTrait>::ValueType::try_get_many(row, "", columns)?;
    RowKey::of(values.into_value_tuple())
}

/// Wraps the application's function. Its events get the key and the version as in a save, but no number: they report no change.
fn events_of<E: EntityTrait>(
    aggregate_type: &'static str,
    version: Result<Option<E::Column>, DbErr>,
    raise: impl Fn(&E::Model, &mut BackfillEvents<E::Model>) + Send + Sync + 'static,
) -> Box<EventsFn> {
    Box::new(move |row| {
        let model =
            E::Model::from_query_result(row, "").map_err(|error| format!("it can't be decoded: {error}"))?;
        let id = text_of(model.get_primary_key_value())?;
        let version = version.clone().map_err(|error| error.to_string())?;
        let version = version.and_then(|column| stored_version(&model, column).ok());

        let mut events = BackfillEvents { buffer: EventBuffer::default(), headers: BTreeMap::new() };
        raise(&model, &mut events);
        let envelopes = events.resolve(&model);
        events.discard();

        let of_row = |mut envelope: Envelope| {
            envelope.headers.extend(events.headers.clone());
            envelope.with_aggregate(aggregate_type, &id).with_aggregate_version(version)
        };
        Ok(envelopes.map_err(|error| error.to_string())?.into_iter().map(of_row).collect())
    })
}
