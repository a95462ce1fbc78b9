//! The bound of generic functions that save with events.

use sea_orm::{ConnectionTrait, TransactionTrait};

/// A pool or a transaction that can save with events. It stands for `ConnectionTrait + TransactionTrait`.
///
/// A save stores its row and its events in a transaction, which SeaORM's `ConnectionTrait` can't begin. So replace that
/// bound with this one in functions that save, and in their callers. They can still run any query of SeaORM.
#[diagnostic::on_unimplemented(
    message = "`{Self}` can't begin the transaction that stores a row with its events",
    label = "needs a pool or a transaction of SeaORM",
    note = "in a generic function and its callers, replace the bound `ConnectionTrait` with `outbox_seaorm::OutboxConnection`",
    note = "a hook of SeaORM can't have that bound; there, write `ActiveModelTrait::insert(model, db)` or the like, and save in a transaction"
)]
pub trait OutboxConnection: ConnectionTrait + TransactionTrait {}

#[diagnostic::do_not_recommend]
impl<C: ConnectionTrait + TransactionTrait> OutboxConnection for C {}
