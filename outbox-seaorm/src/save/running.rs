//! The saves that are under way. They run one at a time in a transaction, and report events to the save around them.

use super::{is_executor, is_transaction, is_watched};
use outbox_core::wake_relays;
use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::runtime::Handle;

tokio::task_local! {
    /// The addresses of the transactions that this future has locked.
    static LOCKED: Vec<usize>;
    /// Whether a hook has stored events within the innermost save.
    static HAS_EVENTS: AtomicBool;
}

/// The saves that have or want the lock of each transaction.
static QUEUES: Mutex<BTreeMap<usize, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());

fn queues() -> MutexGuard<'static, BTreeMap<usize, Arc<tokio::sync::Mutex<()>>>> {
    QUEUES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Identifies a transaction while it is borrowed. SeaORM's has nothing else that would.
pub(super) fn address<C>(db: &C) -> usize {
    std::ptr::from_ref(db).addr()
}

/// A place in the queue of a transaction. The last one removes the queue.
struct Place {
    address: usize,
    queue: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queues = queues();
        self.queue = None;
        if queues.get(&self.address).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&self.address);
        }
    }
}

/// Runs work with a savepoint when no other has one open in this transaction. Otherwise the rollback of one would undo the
/// other, as in `join!`.
pub(super) fn one_at_a_time<C, F: Future>(db: &C, work: F) -> impl Future<Output = F::Output> + use<C, F> {
    let (address, work) = (address(db), Box::pin(work));
    async move {
        let mut locked = LOCKED.try_with(Vec::clone).unwrap_or_default();
        if !(is_transaction::<C>() || is_executor::<C>()) || locked.contains(&address) {
            return work.await;
        }
        let queue = queues().entry(address).or_default().clone();
        let _place = Place { address, queue: Some(queue.clone()) };
        let _lock = queue.lock_owned().await;
        locked.push(address);
        LOCKED.scope(locked, work).await
    }
}

/// Runs the writes of a save. Also returns whether hooks have stored events in it.
pub(super) async fn noting_events<F: Future>(work: F) -> (F::Output, bool) {
    let noted = async { (work.await, HAS_EVENTS.with(|has_events| has_events.load(Relaxed))) };
    HAS_EVENTS.scope(AtomicBool::new(false), noted).await
}

/// The pauses between the wake-ups for a commit that we don't see. After them, a relay's poll is about as fast.
const PAUSES: [u64; 4] = [5, 20, 75, 300];

/// Counts the calls that have started such wake-ups.
static UNSEEN_COMMITS: AtomicU64 = AtomicU64::new(0);

/// Notes that a hook has stored events. The save or the `OutboxTransaction` around it wakes the relays when it has committed.
///
/// Without one, SeaORM or the application commits, and nothing reports that; an `ActiveModelEx` on a pool is the usual case.
/// The relays are then woken a few times, with growing pauses.
pub(super) fn wake_after_commit<C>() {
    if HAS_EVENTS.try_with(|has_events| has_events.store(true, Relaxed)).is_ok() || is_watched::<C>() {
        return;
    }
    let Ok(runtime) = Handle::try_current() else { return };
    let own = UNSEEN_COMMITS.fetch_add(1, Relaxed) + 1;
    runtime.spawn(async move {
        for pause in PAUSES {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            wake_relays();
            // The wake-ups for a later call serve this one too.
            if UNSEEN_COMMITS.load(Relaxed) != own {
                return;
            }
        }
    });
}
