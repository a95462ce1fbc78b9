//! The bound of generic functions that save with events.

use sea_orm::{ConnectionTrait, TransactionTrait};

/// A pool or a transaction that can save with events. It stands for `ConnectionTrait + TransactionTrait`.
///
/// A save needs both: on a pool it begins a transaction, and in your transaction it runs statements. So replace either
/// bound with this one in functions that save, and in their callers. They can still run any query of SeaORM.
///
/// ```
/// # mod product {
/// #     use sea_orm::entity::prelude::*;
/// #     #[sea_orm::model]
/// #     #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
/// #     #[sea_orm(table_name = "products")]
/// #     pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub price: i32 }
/// # }
/// # #[outbox_seaorm::on_save(entity = product, name = "product")]
/// # fn events(_: outbox_seaorm::Change<'_, product::Model>, _: &mut outbox_seaorm::EventBuffer<product::Model>) {}
/// use outbox_seaorm::OutboxConnection;
/// use sea_orm::{DbErr, Set};
///
/// /// Accepts a pool, or the caller's transaction.
/// async fn set_price(db: &impl OutboxConnection, id: i32, price: i32) -> Result<product::Model, DbErr> {
///     product::ActiveModel { id: Set(id), price: Set(price) }.update(db).await
/// }
/// # fn main() {}
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` can't begin the transaction that stores a row with its events",
    label = "needs a pool or a transaction of SeaORM",
    note = "in a generic function and its callers, replace the bound `ConnectionTrait` or `TransactionTrait` with `outbox_seaorm::OutboxConnection`",
    note = "in a handler with a `Tx`, write `let tx = tx.begin().await?;` before this line",
    note = "a hook of SeaORM can't have that bound; there, write `ActiveModelTrait::insert(model, db)` or the like, and save in a transaction"
)]
pub trait OutboxConnection: ConnectionTrait + TransactionTrait {}

#[diagnostic::do_not_recommend]
impl<C: ConnectionTrait + TransactionTrait> OutboxConnection for C {}
