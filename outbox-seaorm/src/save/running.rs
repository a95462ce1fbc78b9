//! Serializes the saves in one transaction.

use super::{is_executor, is_transaction};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, sync::Arc};

tokio::task_local! {
    /// The memory of the transactions for which this future holds the mutex that serializes saves. It makes that
    /// mutex reentrant. An empty range stands for an [`around_saves`] of the transaction at that address.
    static LOCKED: Vec<Range<usize>>;
}

/// The locks that serialize saves, by the address of their transaction and the number of [`around_saves`] that they are in.
/// An entry exists while a save holds or awaits its lock.
static SAVE_LOCKS: Mutex<BTreeMap<LockKey, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());

type LockKey = (usize, usize);

/// Returns a transaction's address, which identifies it while it is borrowed. SeaORM's transactions have no
/// id.
pub(super) fn address<C>(db: &C) -> usize {
    std::ptr::from_ref(db).addr()
}

/// Returns whether the current future is a save or an append that sends its statements directly through `db`, or
/// through the `SaveTransaction` that contains it.
pub(super) fn is_saving<C>(db: &C) -> bool {
    LOCKED.try_with(|locked| locked.iter().any(|memory| memory.contains(&address(db)))).unwrap_or(false)
}

/// A reference to the lock that serializes the saves in one transaction. Dropping the last reference removes the lock
/// from [`SAVE_LOCKS`].
struct LockRef {
    key: LockKey,
    mutex: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl Drop for LockRef {
    fn drop(&mut self) {
        let mut save_locks = SAVE_LOCKS.lock();
        self.mutex = None;
        if save_locks.get(&self.key).is_some_and(|mutex| Arc::strong_count(mutex) == 1) {
            save_locks.remove(&self.key);
        }
    }
}

/// Runs `work`, which may use a savepoint, under the transaction's reentrant save lock. Without the lock,
/// concurrent saves in `join!` could roll back each other's writes.
pub(super) fn one_at_a_time<C, F: Future>(db: &C, work: F) -> impl Future<Output = F::Output> + use<C, F> {
    let address = address(db);
    let work = Box::pin(work);
    async move {
        let memory = address..address + size_of::<C>();
        let mut locked = LOCKED.try_with(Vec::clone).unwrap_or_default();
        if !(is_transaction::<C>() || is_executor::<C>()) || locked.contains(&memory) {
            return work.await;
        }
        let key = (address, locked.iter().filter(|range| **range == (address..address)).count());
        let mutex = SAVE_LOCKS.lock().entry(key).or_default().clone();
        let _lock_ref = LockRef { key, mutex: Some(mutex.clone()) };
        let _lock = mutex.lock_owned().await;
        locked.push(memory);
        LOCKED.scope(locked, work).await
    }
}

/// Runs `work` like [`one_at_a_time`], for code that passes `db` on to the application. The saves in `work` take turns under a
/// lock of their own.
pub(crate) async fn around_saves<C, F: Future>(db: &C, work: F) -> F::Output {
    let mut locked = LOCKED.try_with(Vec::clone).unwrap_or_default();
    locked.push(address(db)..address(db));
    one_at_a_time(db, LOCKED.scope(locked, work)).await
}
