//! Per-endpoint FIFO locks.

use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// A set of locks, one per endpoint. Each lock exists only while a request holds it or waits for it.
#[derive(Default)]
pub(crate) struct EndpointLocks(Mutex<HashMap<String, Weak<AsyncMutex<()>>>>);

impl EndpointLocks {
    /// Acquires the lock of an endpoint. Waiting requests are served in FIFO order.
    pub(crate) async fn take(&self, endpoint: &str) -> OwnedMutexGuard<()> {
        self.of(endpoint).lock_owned().await
    }

    fn of(&self, endpoint: &str) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(endpoint).and_then(Weak::upgrade) {
            return lock;
        }
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let lock = Arc::default();
        locks.insert(endpoint.to_owned(), Arc::downgrade(&lock));
        lock
    }
}
