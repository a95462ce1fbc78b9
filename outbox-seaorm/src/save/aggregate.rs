//! The trait that `#[derive(Aggregate)]` implements.

use super::SaveError;
use crate::sql::names::TableNames;
use outbox_core::EventBuffer;
use sea_orm::{ActiveModelTrait, ConnectionTrait, IntoActiveModel, ModelTrait, TransactionTrait};

/// Pairs of a header's name and the field name of its column.
pub(crate) type HeaderColumns = &'static [(&'static str, &'static str)];

/// A struct whose root (its SeaORM active model) is saved together with the events that it has raised. Implement it
/// with `#[derive(Aggregate)]`.
///
/// Use it as a bound in code that works with any aggregate, as [`UnitOfWork`](crate::UnitOfWork) and
/// [`save_all`](crate::saving::save_all) do.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an aggregate",
    label = "not an aggregate",
    note = "derive it: `#[derive(Aggregate)]` with `#[aggregate(name = \"...\")]`, a field `#[aggregate(root)]` and a field `#[aggregate(events)]`"
)]
pub trait Aggregate {
    /// The root's SeaORM model, as returned by a save.
    type Model: ModelTrait + IntoActiveModel<Self::Root>;
    /// The root's `ActiveModel` or `ActiveModelEx`.
    type Root: ActiveModelTrait<Entity = <Self::Model as ModelTrait>::Entity> + Send + Sync;
    /// Name of the aggregate's type, stored with its events.
    const AGGREGATE_TYPE: &'static str;
    /// The outbox tables that store the aggregate's events.
    const TABLES: TableNames;
    /// Column of the root that counts its saves, if any.
    const VERSION_COLUMN: Option<&'static str> = None;
    /// Whether the aggregate's events get [numbers](crate::MessageContext::event_number).
    const NUMBERED: bool = false;
    /// The headers that the events get from columns of the root: pairs of a header's name and a field's name.
    const HEADERS: &'static [(&'static str, &'static str)] = &[];

    /// Version of a saved root; `None` without a version column.
    fn version(saved: &Self::Model) -> Option<i64> {
        let _ = saved;
        None
    }

    // Associated functions, not methods: methods would shadow those of the root, which callers reach through `Deref`.

    #[doc(hidden)]
    fn parts(aggregate: &Self) -> (&Self::Root, &EventBuffer<Self::Model>);

    #[doc(hidden)]
    fn parts_mut(aggregate: &mut Self) -> (&mut Self::Root, &mut EventBuffer<Self::Model>);

    /// Calls SeaORM's own `insert`, `update`, `save` or `delete`. After a delete it returns the model as it was.
    ///
    /// The derive generates it, because an `ActiveModelEx` has these as inherent methods, out of reach of generic code.
    #[doc(hidden)]
    fn write_root<T: ConnectionTrait + TransactionTrait>(
        root: Self::Root,
        tx: &T,
        operation: Operation,
    ) -> impl Future<Output = Result<Self::Model, SaveError>> + Send;
}

/// A trait that is never implemented, and explains at compile time why aggregates can't be cloned. A clone
/// would lose its events or send them twice.
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "an aggregate cannot be cloned: its raised events would be lost or sent twice",
    label = "cannot be cloned",
    note = "`save` takes the aggregate by reference and returns the model; to save a plain `ActiveModel` with events, write `model.raising(event).update(db)`"
)]
pub trait CloneableAggregate<'a> {}

/// The write that a save performs on an aggregate's root, which is its SeaORM active model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Inserts the root.
    Insert,
    /// Updates the root, or writes nothing if no column has changed.
    Update,
    /// Inserts a new root, or calls SeaORM's `save` for a loaded root: an UPDATE that also saves the children
    /// of an `ActiveModelEx`.
    Save,
    /// Deletes the root.
    Delete,
}
