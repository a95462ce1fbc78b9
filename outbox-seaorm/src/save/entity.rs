//! The settings of an entity whose plain saves raise events.

use super::{Aggregate, HeaderColumns};
use crate::sql::{entity_table::EntityTable, names::TableNames};
use parking_lot::RwLock;
use sea_orm::{EntityTrait, IntoActiveModel, ModelTrait};
use std::{any::TypeId, collections::BTreeMap, marker::PhantomData};

/// An entity that raises events without an aggregate: with [`raising`](super::Raise::raising),
/// [`append_for`](super::append_for) or [`on_save`](crate::on_save).
///
/// The constants mean the same as the attributes of [`Aggregate`](derive@crate::Aggregate). An aggregate of this entity
/// compiles only if they are equal, so all events of a row share one order and one version.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no name for its events",
    label = "not an `OutboxEntity`",
    note = "add `impl OutboxEntity for {Self} {{ const NAME: &str = \"…\"; }}`"
)]
pub trait OutboxEntity:
    EntityTrait<
        Model: IntoActiveModel<<Self as EntityTrait>::ActiveModel> + Sync,
        ActiveModel: Send + Sync + 'static,
    >
{
    /// The entity's name, such as `user`, which is stored as `aggregate_type`. Keep it when you rename the
    /// table.
    const NAME: &'static str;
    /// The outbox tables that store the entity's events.
    const TABLES: TableNames = TableNames::new();
    /// The field name of the integer version column, which counts the saves of a row.
    const VERSION_COLUMN: Option<&'static str> = None;
    /// Whether the events of each row get [numbers](crate::MessageContext::event_number).
    const NUMBERED: bool = false;
    /// The headers that each row's events get from its columns: pairs of a header's name and a field's name, such as
    /// `("tenant", "tenant_id")`. If the column is NULL, the events have no such header.
    const HEADERS: &'static [(&'static str, &'static str)] = &[];
}

/// A table whose rows are saved with events.
#[derive(Clone, Debug)]
pub(super) struct SavedTable {
    pub(super) table: EntityTable,
    /// The `name` of its entity or aggregate.
    pub(super) name: &'static str,
    pub(super) outbox: TableNames,
}

/// The entities that have raised an event in this process. No macro registers one whose [`OutboxEntity`] is written by hand.
static USED: RwLock<BTreeMap<TypeId, SavedTable>> = RwLock::new(BTreeMap::new());

/// Shows an entity to the later checks for risks.
pub(super) fn note_use<E: OutboxEntity>() {
    if !USED.read().contains_key(&TypeId::of::<E>()) {
        let saved = SavedTable { table: EntityTable::of::<E>(), name: E::NAME, outbox: E::TABLES };
        USED.write().insert(TypeId::of::<E>(), saved);
    }
}

pub(super) fn used_entities() -> Vec<SavedTable> {
    USED.read().values().cloned().collect()
}

/// A compile-time check that an aggregate has the same settings as its [`OutboxEntity`].
#[derive(Debug)]
pub struct Settings<A>(PhantomData<A>);

/// The fallback of the [`Settings`] check for entities that don't implement [`OutboxEntity`]. For other
/// entities, the inherent constant takes precedence.
pub trait WithoutEntity {
    /// Always `true`, because the entity has no settings that could contradict the aggregate's.
    const AGREE: bool = true;
}

impl<A> WithoutEntity for Settings<A> {}

impl<A: Aggregate<Model: ModelTrait<Entity = E>>, E: OutboxEntity> Settings<A> {
    /// Whether the aggregate and its entity have the same name, tables, version column, numbering and headers.
    pub const AGREE: bool = is_same(Some(A::AGGREGATE_TYPE), Some(E::NAME))
        && A::NUMBERED == E::NUMBERED
        && includes(A::HEADERS, E::HEADERS)
        && includes(E::HEADERS, A::HEADERS)
        && is_same(A::VERSION_COLUMN, E::VERSION_COLUMN)
        && is_same(A::TABLES.schema_name(), E::TABLES.schema_name())
        && is_same(Some(A::TABLES.prefix_text()), Some(E::TABLES.prefix_text()));
}

/// Whether `all` has each of the `wanted` headers, with the same column.
const fn includes(all: HeaderColumns, wanted: HeaderColumns) -> bool {
    let [(header, field), further @ ..] = wanted else { return true };
    let mut candidates = all;
    while let [(other_header, other_field), rest @ ..] = candidates {
        if is_same(Some(header), Some(other_header)) && is_same(Some(field), Some(other_field)) {
            return includes(all, further);
        }
        candidates = rest;
    }
    false
}

/// Compares two optional strings in a const context, where `==` isn't available.
const fn is_same(first: Option<&str>, second: Option<&str>) -> bool {
    let (Some(first), Some(second)) = (first, second) else { return first.is_none() && second.is_none() };
    let mut first = first.as_bytes();
    let mut second = second.as_bytes();
    while let ([a, first_rest @ ..], [b, second_rest @ ..]) = (first, second) {
        if *a != *b {
            return false;
        }
        (first, second) = (first_rest, second_rest);
    }
    first.is_empty() && second.is_empty()
}
