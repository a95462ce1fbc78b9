//! The bounds of the functions with which `#[on_save]` hides SeaORM's writes that store no event. Nothing implements them, so
//! the compiler rejects each call with the message of its bound.

#![allow(non_camel_case_types, reason = "the compiler's message then shows the name of the function")]

/// Rejects `Entity::insert`.
#[diagnostic::on_unimplemented(
    message = "`insert` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `model.insert(db)`, or `Entity::insert_with_events([model]).exec(db)`",
    note = "for an upsert, add `.on_conflict(unique_columns, updated_columns)` or `.on_conflict_do_nothing_on(unique_columns)`, or pass your `OnConflict` to `.on_conflict_with(…)`",
    note = "if this write should have no event, call `insert` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait insert {}

/// Rejects `Entity::insert_many`.
#[diagnostic::on_unimplemented(
    message = "`insert_many` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `Entity::insert_with_events(models).exec(db)`, which returns the rows",
    note = "for an upsert, add `.on_conflict(unique_columns, updated_columns)` or `.on_conflict_do_nothing_on(unique_columns)`, or pass your `OnConflict` to `.on_conflict_with(…)`",
    note = "if this write should have no event, call `insert_many` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait insert_many {}

/// Rejects `Entity::update`.
#[diagnostic::on_unimplemented(
    message = "`update` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `model.update(db)`",
    note = "with a filter, write `Entity::update_with_events()`",
    note = "if this write should have no event, call `update` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait update {}

/// Rejects `Entity::update_many`.
#[diagnostic::on_unimplemented(
    message = "`update_many` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `Entity::update_with_events()`",
    note = "it returns the rows, so write `.len()` for `.rows_affected`",
    note = "if this write should have no event, call `update_many` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait update_many {}

/// Rejects `Entity::delete`.
#[diagnostic::on_unimplemented(
    message = "`delete` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `model.delete(db)`",
    note = "with a filter, write `Entity::delete_with_events()`",
    note = "if this write should have no event, call `delete` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait delete {}

/// Rejects `Entity::delete_many`.
#[diagnostic::on_unimplemented(
    message = "`delete_many` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `Entity::delete_with_events()`",
    note = "it returns the rows, so write `.len()` for `.rows_affected`",
    note = "if this write should have no event, call `delete_many` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait delete_many {}

/// Rejects `Entity::delete_by_id`.
#[diagnostic::on_unimplemented(
    message = "`delete_by_id` stores no event, and `{Self}` has `#[on_save]`",
    label = "write `Entity::delete_by_id_with_events(key)`",
    note = "it returns the rows, so write `.len()` for `.rows_affected`",
    note = "if this write should have no event, call `delete_by_id` on `Entity::without_events()`, with the trait `WithEvents`"
)]
pub trait delete_by_id {}
