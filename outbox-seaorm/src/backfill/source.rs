//! An entity and the application's function, without their types. Only this file is compiled for each entity.

use super::key::{RowKey, is_supported};
use crate::{
    save::{
        Aggregate, HeaderColumns,
        headers::add_headers,
        key::text_of,
        version::{stored_version, version_column},
    },
    sql::{entity_table::EntityTable, names::TableNames},
};
use outbox_core::{Envelope, EventBuffer, spi::catch_panic};
use parking_lot::Mutex;
use sea_orm::{
    ColumnTrait, ColumnType, DbBackend, DbErr, EntityTrait, FromQueryResult, Iterable, ModelTrait,
    PrimaryKeyToColumn, PrimaryKeyTrait, QueryResult, QuerySelect, QueryTrait, TryGetError, TryGetableMany,
    sea_query::{Expr, IntoValueTuple, SelectStatement},
};

const MAX_NAME_BYTES: usize = 100;

type EntityOf<A> = <<A as Aggregate>::Model as ModelTrait>::Entity;

/// The plain model of an aggregate's root, also if the root is an `ActiveModelEx`.
pub(super) type RowOf<A> = <EntityOf<A> as EntityTrait>::Model;

/// A column of the entity.
pub(super) struct EntityColumn {
    pub(super) name: String,
    pub(super) expr: Expr,
    pub(super) kind: ColumnType,
    /// The expression from which the entity decodes the column.
    selected: Expr,
}

impl EntityColumn {
    fn of(column: impl ColumnTrait) -> Self {
        Self {
            name: column.as_str().to_owned(),
            expr: column.into_expr(),
            kind: column.def().get_column_type().clone(),
            selected: column.select_as(column.into_expr()),
        }
    }

    pub(super) fn has_variable_size(&self) -> bool {
        use ColumnType as Type;
        matches!(self.kind, Type::Char(_) | Type::String(_) | Type::Text | Type::Json | Type::JsonBinary)
            || matches!(
                self.kind,
                Type::Binary(_) | Type::VarBinary(_) | Type::Blob | Type::Array(_) | Type::Custom(_)
            )
    }
}

/// Why a row has no events.
pub(super) enum RowFailure {
    /// The entity can't decode one of the columns. The error isn't kept, because it can contain the value.
    Undecodable,
    Other(String),
}

impl From<String> for RowFailure {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

/// What this process has learnt from earlier pages. It only saves work.
#[derive(Default)]
pub(super) struct ReadHints {
    /// The number of rows for the next read.
    pub(super) chunk_rows: Option<usize>,
    /// The first key of the last page, if that failed as a whole.
    pub(super) failed_page: Option<RowKey>,
}

/// Builds the events of a selected row, or returns why it can't.
type EventsFn = dyn Fn(&QueryResult) -> Result<Vec<Envelope>, RowFailure> + Send + Sync;

pub(super) struct Source {
    pub(super) name: String,
    pub(super) table: EntityTable,
    pub(super) tables: TableNames,
    pub(super) key: Vec<EntityColumn>,
    pub(super) columns: Vec<EntityColumn>,
    /// A query of the table that selects nothing yet.
    pub(super) from_table: SelectStatement,
    pub(super) hints: Mutex<ReadHints>,
    read_id: fn(&QueryResult, &[String]) -> Option<String>,
    decode: fn(&QueryResult, &str) -> Result<(), TryGetError>,
    events: Box<EventsFn>,
}

impl Source {
    pub(super) fn new<A: Aggregate>(
        name: String,
        raise: impl Fn(&RowOf<A>, &mut EventBuffer<RowOf<A>>) + Send + Sync + 'static,
    ) -> Self {
        let key = <EntityOf<A> as EntityTrait>::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column);
        // The closure mustn't depend on `A`, which needn't be `'static`.
        let version = version_column::<A>();
        Self {
            name,
            table: EntityTable::of::<EntityOf<A>>(),
            tables: A::TABLES,
            key: key.map(EntityColumn::of).collect(),
            columns: <EntityOf<A> as EntityTrait>::Column::iter().map(EntityColumn::of).collect(),
            from_table: EntityOf::<A>::find().select_only().into_query(),
            hints: Mutex::default(),
            read_id: read_id::<EntityOf<A>>,
            decode: |row, prefix| RowOf::<A>::from_query_result_nullable(row, prefix).map(drop),
            events: events_of::<EntityOf<A>>(A::AGGREGATE_TYPE, A::HEADERS, version, raise),
        }
    }

    /// Checks the name and the primary key.
    pub(super) fn check(&self, backend: DbBackend) -> Result<(), String> {
        let Self { name, table, .. } = self;
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
        if !is_plain || !name.starts_with(char::is_alphanumeric) || name.len() > MAX_NAME_BYTES {
            return Err(format!(
                "{name:?} can't name a backfill; begin with a letter, and use up to {MAX_NAME_BYTES} letters, digits, `.`, `-` and `_`, as in \"search.products\""
            ));
        }
        match self.key.iter().find(|column| !is_supported(&column.kind, backend)) {
            Some(EntityColumn { name: column, kind, .. }) => Err(format!(
                "the backfill {name:?} can't read {table}, because its key column {column} has the type {kind:?}; a backfill needs a primary key of integers, texts, enums, UUIDs or bytes, or, except on SQLite, of dates or timestamps"
            )),
            None => Ok(()),
        }
    }

    /// Adds the entity's columns to a query.
    pub(super) fn select_row(&self, select: &mut SelectStatement) {
        for column in &self.columns {
            select.expr_as(column.selected.clone(), column.name.clone());
        }
    }

    /// Adds the entity's columns to a query, each with a prefix of its own.
    pub(super) fn select_columns_apart(&self, select: &mut SelectStatement) {
        for (index, column) in self.columns.iter().enumerate() {
            select.expr_as(column.selected.clone(), format!("c{index}_{}", column.name));
        }
    }

    /// Names the first column that can't be decoded, in a row of [`select_columns_apart`](Self::select_columns_apart). Errors name no
    /// column reliably, so the entity decodes the row once for each prefix, under which it finds only one column.
    pub(super) fn undecodable_column(&self, row: &QueryResult) -> Option<&str> {
        let fails = |prefix: &str| match catch_panic(|| (self.decode)(row, prefix)) {
            Ok(Ok(()) | Err(TryGetError::Null(_))) => false,
            Ok(Err(TryGetError::DbErr(error))) => missing_column(&error).is_none(),
            Err(_) => true,
        };
        // A type of the application may also fail for a column that it doesn't find.
        if fails("none_") {
            return None;
        }
        let found = self.columns.iter().enumerate().find(|(index, _)| fails(&format!("c{index}_")));
        found.map(|(_, column)| &*column.name)
    }

    /// Returns the `aggregate_id` of a row, unless its key can't be decoded.
    pub(super) fn id_of(&self, row: &QueryResult) -> Option<String> {
        let names: Vec<_> = self.key.iter().map(|column| column.name.clone()).collect();
        catch_panic(|| (self.read_id)(row, &names)).ok()?
    }

    /// Builds the events of a row, or returns why the row is left out.
    pub(super) fn events_of(&self, row: &QueryResult) -> Result<Vec<Envelope>, RowFailure> {
        let panicked = |text: Option<String>| format!("the function panicked: {}", text.unwrap_or_default());
        let events = catch_panic(|| (self.events)(row)).map_err(panicked)??;
        events.iter().try_for_each(Envelope::check).map_err(|error| error.to_string())?;
        Ok(events)
    }
}

fn read_id<E: EntityTrait>(row: &QueryResult, columns: &[String]) -> Option<String> {
    let values = <E::PrimaryKey as PrimaryKeyTrait>::ValueType::try_get_many(row, "", columns).ok()?;
    text_of(values.into_value_tuple()).ok()
}

/// Returns the column of SeaORM's error for a required value that is NULL or wasn't selected.
fn missing_column(error: &DbErr) -> Option<&str> {
    let DbErr::Type(text) = error else { return None };
    text.strip_prefix("Missing value for column '")?.strip_suffix('\'')
}

fn decoding_failure(error: &DbErr) -> RowFailure {
    missing_column(error).map_or(RowFailure::Undecodable, |column| {
        RowFailure::Other(format!("its column {column} can't be decoded, because it is NULL"))
    })
}

/// Wraps the application's function. Its events get the key, the version and the headers as in a save, but no number: they report no change.
fn events_of<E: EntityTrait>(
    aggregate_type: &'static str,
    headers: HeaderColumns,
    version: Result<Option<E::Column>, DbErr>,
    raise: impl Fn(&E::Model, &mut EventBuffer<E::Model>) + Send + Sync + 'static,
) -> Box<EventsFn> {
    Box::new(move |row| {
        let model =
            catch_panic(|| E::Model::from_query_result(row, "")).map_err(|_| RowFailure::Undecodable)?;
        let model = model.map_err(|error| decoding_failure(&error))?;
        let id = text_of(model.get_primary_key_value())?;
        let version = version.clone().map_err(|error| error.to_string())?;
        let version = version.and_then(|column| stored_version(&model, column).ok());

        let mut events = EventBuffer::default();
        raise(&model, &mut events);
        let envelopes = events.resolve(&model);
        events.discard();

        let mut envelopes = envelopes.map_err(|error| error.to_string())?;
        add_headers(&mut envelopes, headers, &model, events.headers()).map_err(|error| error.to_string())?;
        let of_row =
            |envelope: Envelope| envelope.with_aggregate(aggregate_type, &id).with_aggregate_version(version);
        Ok(envelopes.into_iter().map(of_row).collect())
    })
}
