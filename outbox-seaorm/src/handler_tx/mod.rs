//! Database transactions for handlers: the changes of a handler and its progress are committed together.

mod call_transaction;
mod end;
mod misuse;
mod plain;
mod progress;
mod unstoppable;

use crate::{handler_pool::HandlerPool, save::OutboxTransaction};
use call_transaction::CallTransaction;
use end::TransactionFinisher;
use outbox_core::{Call, FromMessage, HandlerError, Requirement};
use sea_orm::{DatabaseTransaction, DbErr};
use std::{fmt, sync::Arc};

/// A database transaction for one call of a handler. Changes made in it happen exactly once, because the handler's progress
/// is committed with them.
///
/// ```
/// # use outbox_core::OutboxEvent;
/// # use schemars::JsonSchema;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
/// # #[outbox(name = "orders.order-placed", version = 1, ordering = none)]
/// # struct OrderPlaced { order_id: i32 }
/// use outbox_seaorm::{HandlerError, Tx, handler};
/// use sea_orm::ConnectionTrait;
///
/// #[handler(id = "statistics.count-order")]
/// async fn count_order(_: OrderPlaced, tx: &Tx) -> Result<(), HandlerError> {
///     let tx = tx.begin().await?;
///     tx.execute_unprepared("UPDATE statistics SET orders = orders + 1").await?;
///     Ok(())
/// }
/// # fn main() {}
/// ```
///
/// # Guarantees
///
/// * If the handler returns `Ok`, the relay writes "this handler is done" as the last statement of the transaction, and
///   commits. The handler never runs again for that message, even if the relay crashes right after it.
/// * If the handler returns an error, panics or exceeds its timeout, or if the relay stops or crashes, everything is
///   rolled back. PostgreSQL and MySQL end a statement that is still running.
/// * If the relay's machine vanishes, the server rolls back once the transaction has been idle for the handler's
///   timeout plus 15 seconds.
/// * If the lease was lost to another relay, everything is rolled back. Two relays may run a handler for one message at the
///   same time, but only the one with the lease can commit.
/// * If the response to the COMMIT is lost, the message is retried. The handler runs again only if its changes aren't
///   stored.
/// * The transaction is READ COMMITTED, regardless of the server's default. Events raised in it wake the relays of this
///   process, and have this message as their cause.
///
/// # Rules
///
/// * **Make all changes in the transaction.** Anything else, such as a mail or a change in another database, may happen
///   again.
/// * **It runs queries of SeaORM,** and isn't an `Executor` of sqlx. For queries of sqlx, use `sqlx_tx::record` instead.
/// * **It begins at the first [`begin`](Self::begin).** A handler that never calls it is handled like any other.
/// * **Don't end it yourself.** After a `COMMIT` or `ROLLBACK` sent as text, or a statement that makes MySQL commit
///   (`CREATE TABLE`), it is unknown what is stored. The relay detects that, and the message becomes a dead letter of class
///   `uncertain`.
/// * **Return database errors.** An error that you ignore may abort the transaction (on PostgreSQL it always does), and then
///   the attempt fails.
/// * **Change settings with `SET LOCAL`** on PostgreSQL. After a statement that changes the session, the connection is closed.
/// * **Await spawned tasks.** If a task still holds the argument when the handler returns, the attempt fails.
/// * **Keep it short.** It holds its locks until the handler returns.
/// * **On SQLite it is the only writer.** It begins IMMEDIATE and blocks all other writers, the relay's marks and renewals
///   included, so `HandlerPool` admits one handler at a time. A handler that also writes through another connection blocks
///   itself. One that takes longer than the relay's lease loses it and is rolled back.
/// * All arguments of one call share one transaction, also in your own extractors.
///
/// Deadlocks and serialization failures that the handler returns with `?` are transient: the message is retried.
pub struct Tx(Arc<CallTransaction>);

impl Tx {
    /// Returns the transaction; the first call begins it. The handler's timeout is paused while it waits for a
    /// connection.
    ///
    /// # Errors
    ///
    /// The database's error. You can call it again. If no connection could be acquired, returning the error uses no
    /// attempt.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped before it is ready, no transaction has begun.
    pub async fn begin(&self) -> Result<&OutboxTransaction, DbErr> {
        self.0.begin().await
    }

    /// Returns the same transaction with SeaORM's own type, for functions that take `&DatabaseTransaction` or
    /// `impl IntoDatabaseExecutor`. You can use it alongside the result of [`begin`](Self::begin).
    ///
    /// The relay can't see its statements, so it checks the transaction before it commits. That costs five more round
    /// trips, and nine on MySQL, where the login also needs the privileges to insert into the inbox and to delete from
    /// it.
    ///
    /// # Errors
    ///
    /// Those of [`begin`](Self::begin). The first call also fails inside a savepoint.
    pub async fn begin_plain(&self) -> Result<&DatabaseTransaction, DbErr> {
        self.0.begin_plain().await
    }
}

impl FromMessage for Tx {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let missing = "the router has no `HandlerPool`; add it with `.state(HandlerPool::new(db))`";
        let pool = call.state().ok_or_else(|| HandlerError::transient(missing))?;
        let end = || TransactionFinisher::new(CallTransaction::new(pool, call), call.verdicts().clone());
        Ok(Self(call.finish_with(end)?.call()))
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<HandlerPool>().for_transaction()]
    }
}

impl outbox_core::BatchArgument for Tx {}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("begun", &self.0.open().is_some()).finish()
    }
}
