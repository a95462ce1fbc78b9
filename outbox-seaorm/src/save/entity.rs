//! The settings of an entity whose plain saves raise events.

use super::Aggregate;
use crate::sql::names::TableNames;
use sea_orm::{EntityTrait, IntoActiveModel, ModelTrait};
use std::marker::PhantomData;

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
    /// Stored as `aggregate_type`, such as `user`. Keep it when you rename the table.
    const NAME: &'static str;
    /// Tables for its events.
    const TABLES: TableNames = TableNames::new();
    /// The field of an integer column that counts the saves of a row.
    const VERSION_COLUMN: Option<&'static str> = None;
    /// Whether the events of each row get [numbers](crate::MessageContext::event_number).
    const NUMBERED: bool = false;
}

/// Compares an aggregate with its entity while the program is compiled.
#[derive(Debug)]
pub struct Settings<A>(PhantomData<A>);

/// The result for entities without settings. An inherent constant is preferred to this one.
pub trait WithoutEntity {
    /// There is nothing to contradict.
    const AGREE: bool = true;
}

impl<A> WithoutEntity for Settings<A> {}

impl<A: Aggregate<Model: ModelTrait<Entity = E>>, E: OutboxEntity> Settings<A> {
    /// Whether name, tables, version column and numbering are the same.
    pub const AGREE: bool = is_same(Some(A::AGGREGATE_TYPE), Some(E::NAME))
        && A::NUMBERED == E::NUMBERED
        && is_same(A::VERSION_COLUMN, E::VERSION_COLUMN)
        && is_same(A::TABLES.schema_name(), E::TABLES.schema_name())
        && is_same(Some(A::TABLES.prefix_text()), Some(E::TABLES.prefix_text()));
}

/// `==` isn't available in constants.
const fn is_same(first: Option<&str>, second: Option<&str>) -> bool {
    let (Some(first), Some(second)) = (first, second) else { return first.is_none() && second.is_none() };
    let (mut first, mut second) = (first.as_bytes(), second.as_bytes());
    while let ([a, first_rest @ ..], [b, second_rest @ ..]) = (first, second) {
        if *a != *b {
            return false;
        }
        (first, second) = (first_rest, second_rest);
    }
    first.is_empty() && second.is_empty()
}
