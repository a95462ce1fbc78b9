//! The connections of handlers that take a transaction.

mod functions;

use crate::{
    connection::{TransactionPermits, WatchedPool},
    sql::names::TableNames,
};
use functions::Functions;
use sea_orm::DatabaseConnection;
use std::{fmt, sync::Arc};

/// The connection pool for handlers that take a [`Tx`](crate::Tx). [`start`](crate::start()) adds one to the router;
/// otherwise write `.state(store.handler_pool())`.
///
/// A relay doesn't start if the pool has another database or other tables than its store.
///
/// Each [`Tx`](crate::Tx) holds a connection from [`Tx::begin`](crate::Tx::begin) until its handler returns. Two
/// connections stay free for other queries, or one in the default pool of `start`. With several such handlers, no handler can take all of the remaining
/// connections, unless only one remains. Further calls wait for a connection, which uses neither their timeout nor an
/// attempt.
#[derive(Clone)]
pub struct HandlerPool {
    pub(crate) db: WatchedPool,
    pub(crate) tables: TableNames,
    pub(crate) permits: Arc<TransactionPermits>,
    pub(crate) functions: Arc<Functions>,
}

impl HandlerPool {
    /// Creates a pool for an outbox with the default table names. [`start`](crate::start()) does this for you, and for a relay that
    /// you assemble, [`SeaOrmStore::handler_pool`](crate::SeaOrmStore::handler_pool) is the usual way.
    pub fn new(db: DatabaseConnection) -> Self {
        Self::on(WatchedPool::new(db), TableNames::new())
    }

    pub(crate) fn on(db: WatchedPool, tables: TableNames) -> Self {
        let shared =
            db.own_pools().filter(|pools| pools.may_be_used()).and_then(|pools| pools.permits.clone());
        let permits = shared.unwrap_or_else(|| Arc::new(TransactionPermits::of(db.unwatched())));
        Self { db, tables, permits, functions: Arc::default() }
    }

    /// Returns a pool for other tables, which shares this pool's connections and permits.
    pub(crate) fn sibling(&self, tables: TableNames) -> Self {
        Self { tables, functions: Arc::default(), ..self.clone() }
    }

    /// Whether the handlers of other relays use the same connections.
    pub(crate) fn has_several_relays(&self) -> bool {
        self.db.own_pools().is_some_and(|pools| pools.has_several_relays())
    }

    /// The connections of this pool, for queries of handlers outside their transaction. While the server lacks connections, the
    /// default pool of `start` returns the application's.
    pub fn connection(&self) -> &DatabaseConnection {
        self.db.unwatched()
    }
}

impl fmt::Debug for HandlerPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerPool").field("tables", &self.tables).finish_non_exhaustive()
    }
}
