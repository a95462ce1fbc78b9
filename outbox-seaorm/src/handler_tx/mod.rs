//! Database transactions for handlers: the changes of a handler and its progress are committed together.

mod call_transaction;

use crate::{
    connection::{WatchedPool, max_connections},
    save::OutboxTransaction,
    sql::names::TableNames,
};
use call_transaction::CallTransaction;
use outbox_core::{Call, FromMessage, HandlerError, Requirement};
use sea_orm::{DatabaseConnection, DbBackend, DbErr};
use std::{fmt, sync::Arc};
use tokio::sync::Semaphore;

/// The connection pool for handlers that take a [`Tx`]. Give it to the router: `.state(HandlerPool::new(db))`.
///
/// Use a pool on the same database as the relay's store. Each [`Tx`] holds a connection from [`Tx::begin`] until its handler
/// returns. Two connections stay free for the relay and for other queries, so allow two more than the relay's `concurrency`.
/// With fewer, handlers wait for one, within their time limit.
#[derive(Clone)]
pub struct HandlerPool {
    db: WatchedPool,
    tables: TableNames,
    /// Has a permit for each transaction that may run at once.
    room: Arc<Semaphore>,
}

impl HandlerPool {
    /// Creates a pool for an outbox with the default table names.
    pub fn new(db: DatabaseConnection) -> Self {
        Self::with_tables(db, TableNames::new())
    }

    /// Creates a pool for an outbox with other table names; use those of the relay's store.
    pub fn with_tables(db: DatabaseConnection, tables: TableNames) -> Self {
        let room = Arc::new(Semaphore::new(room(&db)));
        Self { db: WatchedPool::new(db), tables, room }
    }
}

/// The number of transactions that may run at once. Two connections stay free, because handlers that need a second connection
/// could otherwise wait for each other until they time out.
///
/// On SQLite it is one, because SQLite has one writer. Waiting here is fairer than SQLite's own lock, and doesn't time out.
fn room(db: &DatabaseConnection) -> usize {
    if db.get_database_backend() == DbBackend::Sqlite {
        return 1;
    }
    max_connections(db)
        .map_or(Semaphore::MAX_PERMITS, |connections| connections.saturating_sub(2).max(1) as usize)
}

impl fmt::Debug for HandlerPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerPool").field("tables", &self.tables).finish_non_exhaustive()
    }
}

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
/// * If the handler returns an error, panics or exceeds its time limit, or if the relay stops or crashes, everything is
///   rolled back.
/// * If the relay's machine vanishes, the server rolls back once the transaction has been idle for the handler's time limit
///   and 15 seconds.
/// * If the lease was lost to another relay, everything is rolled back. Two relays may run a handler for one message at the
///   same time, but only the one with the lease can commit.
/// * If the answer to the COMMIT is lost, the message is retried. The handler runs again only if its changes aren't stored.
/// * The transaction is READ COMMITTED, regardless of the server's default. Events raised in it wake the relays of this
///   process, and have this message as their cause.
///
/// # Rules
///
/// * **Make all changes in the transaction.** Anything else, such as a mail or a change in another database, may happen
///   again.
/// * **It begins at the first [`begin`](Self::begin).** A handler that never calls it is handled like any other.
/// * **Don't end it yourself.** After a `COMMIT` or `ROLLBACK` sent as text, or a statement that makes MySQL commit
///   (`CREATE TABLE`), it is unknown what is stored. The relay detects that, and the message becomes a dead letter of class
///   `uncertain`.
/// * **Return database errors.** An error that you ignore may abort the transaction (on PostgreSQL it always does), and then
///   the attempt fails.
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
    /// Returns the transaction; the first call begins it.
    ///
    /// # Errors
    ///
    /// The database's error, for example if no connection is free. You can call it again.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped before it is ready, no transaction has begun.
    pub async fn begin(&self) -> Result<&OutboxTransaction, DbErr> {
        self.0.begin().await
    }
}

impl FromMessage for Tx {
    fn from_message(call: &Call) -> Result<Self, HandlerError> {
        let missing = || {
            HandlerError::transient(
                "the router has no `HandlerPool`; add it with `.state(HandlerPool::new(db))`",
            )
        };
        let pool = call.state::<HandlerPool>().ok_or_else(missing)?;
        call.finish_with(|| CallTransaction::new(pool, call.context().deadline())).map(Self)
    }

    fn requires() -> Vec<Requirement> {
        vec![Requirement::state::<HandlerPool>()]
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("begun", &self.0.is_begun()).finish()
    }
}
