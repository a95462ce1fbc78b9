//! The connections of handlers that take a transaction.

mod functions;

use crate::{
    connection::{WatchedPool, max_connections},
    sql::names::TableNames,
};
use functions::Functions;
use sea_orm::{DatabaseConnection, DbBackend};
use std::{fmt, sync::Arc};
use tokio::sync::Semaphore;

/// The connection pool for handlers that take a [`Tx`](crate::Tx). Give it to the router: `.state(HandlerPool::new(db))`.
///
/// A relay doesn't start if the pool has another database or other tables than its store.
///
/// Each [`Tx`](crate::Tx) holds a connection from [`Tx::begin`](crate::Tx::begin) until its handler
/// returns. Two connections stay free for the relay and for other queries, so allow two more than the relay's `concurrency`,
/// or than twice that if independent or batch handlers take a `Tx`. With fewer, handlers wait for one, within their time limit.
#[derive(Clone)]
pub struct HandlerPool {
    pub(crate) db: WatchedPool,
    pub(crate) tables: TableNames,
    /// Has a permit for each transaction that may run at once.
    pub(crate) room: Arc<Semaphore>,
    pub(crate) functions: Arc<Functions>,
}

impl HandlerPool {
    /// Creates a pool for an outbox with the default table names.
    pub fn new(db: DatabaseConnection) -> Self {
        Self::with_tables(db, TableNames::new())
    }

    /// Creates a pool for an outbox with other table names; use those of the relay's store.
    pub fn with_tables(db: DatabaseConnection, tables: TableNames) -> Self {
        let room = Arc::new(Semaphore::new(room(&db)));
        Self { db: WatchedPool::new(db), tables, room, functions: Arc::default() }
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
