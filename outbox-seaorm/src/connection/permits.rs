//! Limits the number of transactions that handlers have open.

use super::driver::max_connections;
use crate::sql::names::TableNames;
use parking_lot::Mutex;
use sea_orm::{DatabaseConnection, DbBackend};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of connections that handler transactions leave free in a pool whose size the application has chosen. Otherwise
/// handlers that need a second connection could deadlock.
pub(super) const FREE_CONNECTIONS: u32 = 2;

/// Semaphores that limit the concurrent handler transactions on one pool.
#[derive(Debug)]
pub(crate) struct TransactionPermits {
    count: usize,
    all: Arc<Semaphore>,
    /// The share of each handler id. Each handler can take all permits but one, so a handler that hangs doesn't
    /// block the others.
    of_handler: Mutex<HashMap<Arc<str>, HandlerShare>>,
}

#[derive(Debug)]
struct HandlerShare {
    permits: Arc<Semaphore>,
    /// The outboxes that have a handler with this id. If there are several, each leaves a permit of the share to the others.
    outboxes: Vec<(TableNames, Arc<OutboxShare>)>,
}

#[derive(Debug)]
struct OutboxShare {
    permits: Arc<Semaphore>,
    /// Whether it has given up one permit for other outboxes.
    is_reduced: AtomicBool,
}

/// Allows one transaction until it is dropped.
#[derive(Debug)]
pub(crate) struct TransactionPermit {
    _of_handler: Option<[OwnedSemaphorePermit; 2]>,
    _of_all: Option<OwnedSemaphorePermit>,
}

impl TransactionPermits {
    /// Creates the permits for the size of a pool. SQLite gets one permit, because it has one writer. Waiting here is
    /// fairer than SQLite's own lock, and doesn't time out.
    pub(crate) fn of(db: &DatabaseConnection) -> Self {
        let count = match max_connections(db) {
            Some(connections) => connections.saturating_sub(FREE_CONNECTIONS).max(1) as usize,
            None if db.get_database_backend() == DbBackend::Sqlite => 1,
            None => Semaphore::MAX_PERMITS,
        };
        Self::new(count)
    }

    pub(super) fn new(count: usize) -> Self {
        Self { count, all: Arc::new(Semaphore::new(count)), of_handler: Mutex::default() }
    }

    /// Waits for a permit to open a handler's transaction. `handler` is `None` if no other handler uses the pool.
    /// Cancel safe.
    pub(crate) async fn take(&self, tables: TableNames, handler: Option<&Arc<str>>) -> TransactionPermit {
        // The semaphores are never closed, so acquiring doesn't fail.
        let of_handler = match handler {
            Some(handler) => self.take_share(tables, handler).await,
            None => None,
        };
        TransactionPermit { _of_handler: of_handler, _of_all: self.all.clone().acquire_owned().await.ok() }
    }

    /// Records the handlers of an outbox, so that other outboxes leave a permit for them before their first call.
    pub(crate) fn register<'a>(&self, tables: TableNames, handlers: impl Iterator<Item = &'a String>) {
        for handler in handlers {
            self.shares_of(tables, &handler.as_str().into());
        }
    }

    async fn take_share(&self, tables: TableNames, handler: &Arc<str>) -> Option<[OwnedSemaphorePermit; 2]> {
        let (of_handler, of_outbox) = self.shares_of(tables, handler);
        let mut permit = of_outbox.permits.clone().acquire_owned().await.ok()?;
        let has_neighbours = self.of_handler.lock()[handler].outboxes.len() > 1;
        if has_neighbours && self.per_handler() > 1 && !of_outbox.is_reduced.swap(true, Relaxed) {
            permit.forget();
            permit = of_outbox.permits.clone().acquire_owned().await.ok()?;
        }
        Some([permit, of_handler.acquire_owned().await.ok()?])
    }

    fn per_handler(&self) -> usize {
        (self.count - 1).max(1)
    }

    fn shares_of(&self, tables: TableNames, handler: &Arc<str>) -> (Arc<Semaphore>, Arc<OutboxShare>) {
        let new_permits = || Arc::new(Semaphore::new(self.per_handler()));
        let mut shares = self.of_handler.lock();
        let HandlerShare { permits, outboxes } = shares
            .entry(handler.clone())
            .or_insert_with(|| HandlerShare { permits: new_permits(), outboxes: Vec::new() });
        let index = outboxes.iter().position(|(known, _)| *known == tables).unwrap_or_else(|| {
            outboxes
                .push((tables, Arc::new(OutboxShare { permits: new_permits(), is_reduced: false.into() })));
            outboxes.len() - 1
        });
        (permits.clone(), outboxes[index].1.clone())
    }
}
