//! Raises events from SeaORM's entity hooks, for entities without an aggregate.
//!
//! A hook sees the saved model but not the caller's intent, so its events can say that something was created, changed or
//! deleted, but not why. There is no event for `Entity::insert`, `insert_many`, `update_many`, `delete_many` and raw SQL,
//! because SeaORM runs no hook for them, and none from `after_save` for `update_without_returning`. Prefer
//! [`on_save`](crate::on_save); the manual has a recipe for an event that needs another row.
//!
//! ```
//! use outbox_seaorm::{OutboxEvent, hooks};
//! use schemars::JsonSchema;
//! use sea_orm::entity::prelude::*;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
//! #[outbox(name = "catalog.product-listed", version = 1, ordering = none)]
//! pub struct ProductListed {
//!     pub id: i32,
//! }
//!
//! #[sea_orm::model]
//! #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
//! #[sea_orm(table_name = "products")]
//! pub struct Model {
//!     #[sea_orm(primary_key)]
//!     pub id: i32,
//!     pub name: String,
//! }
//!
//! #[async_trait::async_trait]
//! impl ActiveModelBehavior for ActiveModel {
//!     async fn before_save<C: ConnectionTrait>(self, db: &C, _insert: bool) -> Result<Self, DbErr> {
//!         hooks::require_transaction(db, "product")?; // before anything is written
//!         Ok(self)
//!     }
//!
//!     async fn after_save<C: ConnectionTrait>(model: Model, db: &C, insert: bool) -> Result<Model, DbErr> {
//!         if insert {
//!             hooks::raise(db, "product", model.id, ProductListed { id: model.id }).await?;
//!         }
//!         Ok(model)
//!     }
//! }
//! # fn main() {}
//! ```

use crate::{
    save::{
        SaveError,
        append::append_all,
        is_transaction, scope,
        transaction::{Notice, after_row},
    },
    sql::names::TableNames,
};
use outbox_core::{Envelope, MessageId, Raisable};
use sea_orm::{ConnectionTrait, DbErr};

/// Rejects a connection that isn't a transaction. Call it in `before_save` and `before_delete`; in `after_save` on a pool,
/// the row is already stored.
///
/// It accepts `DatabaseTransaction` (which SeaORM also uses to save an `ActiveModelEx` on a pool) and
/// [`OutboxTransaction`](crate::OutboxTransaction), and the connection of a `MockDatabase`.
///
/// # Errors
///
/// `DbErr::Custom` if `C` is any other type.
pub fn require_transaction<C: ConnectionTrait>(db: &C, entity: &str) -> Result<(), DbErr> {
    check_transaction(db, entity).inspect(|()| Notice::WriteBegins.send(db))
}

pub(super) fn check_transaction<C: ConnectionTrait>(db: &C, entity: &str) -> Result<(), DbErr> {
    if is_transaction::<C>() || db.is_mock_connection() {
        return Ok(());
    }
    Err(DbErr::Custom(format!(
        "{entity} raises events when it is saved or deleted, so it needs a transaction, but it got a {}. This {entity} wasn't written, but if a hook of another entity made this call, that entity's change may be committed already; begin a transaction and pass that",
        std::any::type_name::<C>()
    )))
}

/// Stores an event of an entity in the hook's transaction, in the tables with the default names.
///
/// # Errors
///
/// See [`require_transaction`] and [`append`](crate::save::append()). Return the error from the hook, so that the save
/// fails.
pub async fn raise<C: ConnectionTrait, E: Raisable>(
    db: &C,
    entity: &str,
    id: impl ToString + Send,
    event: E,
) -> Result<MessageId, DbErr> {
    raise_for(TableNames::new(), db, entity, id, event).await
}

/// As [`raise`], for other table names.
///
/// # Errors
///
/// See [`raise`].
pub async fn raise_for<C: ConnectionTrait, E: Raisable>(
    tables: TableNames,
    db: &C,
    entity: &str,
    id: impl ToString + Send,
    event: E,
) -> Result<MessageId, DbErr> {
    let envelope = Envelope::new(&event).map_err(|error| not_stored(entity, error.into()))?;
    let envelope = envelope.with_aggregate(entity, &id.to_string());
    let message_id = envelope.message_id;
    if !is_transaction::<C>() && !db.is_mock_connection() && !scope::is_diverted() {
        return Err(DbErr::Custom(format!(
            "an event of {entity} needs a transaction, but its hook got a {}. The event wasn't stored; if this is `after_save` or `after_delete`, the change is stored without it. Call `require_transaction` in the hook before, and save in a transaction",
            std::any::type_name::<C>()
        )));
    }
    if db.is_mock_connection() && !scope::is_diverted() {
        return Ok(message_id);
    }
    after_row(db, append_all(db, tables, &[envelope])).await.map_err(|error| not_stored(entity, error))?;
    Notice::WriteEnds.send(db);
    Ok(message_id)
}

/// Converts the error of a hook's append, replacing "Nothing was saved" with advice to roll back. A hook
/// can't undo the write that preceded it.
fn not_stored(entity: &str, error: SaveError) -> DbErr {
    match error {
        SaveError::Database(error) => error,
        error => DbErr::Custom(format!(
            "{}. Roll back: the transaction may have the change of {entity}",
            error.to_string().replace("Nothing was saved", "The event wasn't stored")
        )),
    }
}
