//! Queues the library's writers of one SQLite file with a fair in-process lock.
//!
//! SQLite has no queue: a writer that finds the file locked sleeps for up to 100 ms, and retries. Busy handlers would
//! starve their relay's claims and marks until they run out of work.
//!
//! The application's writers don't use this queue. A queue that is never idle would starve them too, so it pauses under
//! load.

use super::driver;
use sea_orm::DatabaseConnection;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, sleep_until, timeout},
};

/// How long a writer waits for the in-process lock. It then proceeds without it, and SQLite's busy timeout reports a
/// lasting lock.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the library stops writing to let the application's writers in. It exceeds SQLite's longest busy sleep, so
/// each waiting writer retries once.
const FAIRNESS_PAUSE: Duration = Duration::from_millis(150);

/// How much [time holding SQLite's write lock](WriteLoad) the library accumulates before it pauses to let the
/// application write. Three pauses fit into sqlx's default busy timeout of 5 s.
const MAX_BUSY_TIME: Duration = Duration::from_millis(1500);

/// The factor by which time without SQLite's write lock offsets time holding it, when deciding whether to pause for the
/// application's writers. A write lock that is free for a quarter of the time needs no pause: one of a writer's 60
/// retries will succeed.
const IDLE_WEIGHT: u32 = 3;

static FILES: parking_lot::Mutex<BTreeMap<PathBuf, Weak<Mutex<WriteLoad>>>> =
    parking_lot::Mutex::new(BTreeMap::new());

/// The in-process queue of the library's writers for one SQLite file. Holds `None` for other databases.
#[derive(Debug)]
pub(super) struct WriterQueue(Option<Arc<Mutex<WriteLoad>>>);

/// How heavily the library has used SQLite's write lock since it last paused to let the application write.
#[derive(Debug)]
struct WriteLoad {
    /// The time that the write lock was held, minus [`IDLE_WEIGHT`] times its idle time.
    busy: Duration,
    /// When the write lock was last acquired or released.
    changed: Instant,
}

/// A guard of the in-process write lock. That lock only provides fairness; SQLite's own lock protects the data.
#[derive(Debug)]
pub(super) struct WriteGuard(OwnedMutexGuard<WriteLoad>);

impl WriteGuard {
    async fn take(mut load: OwnedMutexGuard<WriteLoad>) -> Self {
        if load.busy >= MAX_BUSY_TIME {
            sleep_until(load.changed + FAIRNESS_PAUSE).await;
        }
        let free = load.changed.elapsed();
        load.busy = if free >= FAIRNESS_PAUSE {
            Duration::ZERO
        } else {
            load.busy.saturating_sub(free * IDLE_WEIGHT)
        };
        load.changed = Instant::now();
        Self(load)
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        *self.0 = WriteLoad { busy: self.0.busy + self.0.changed.elapsed(), changed: Instant::now() };
    }
}

fn new_queue() -> Arc<Mutex<WriteLoad>> {
    Arc::new(Mutex::new(WriteLoad { busy: Duration::ZERO, changed: Instant::now() }))
}

impl WriterQueue {
    pub(super) fn of(db: &DatabaseConnection) -> Self {
        Self(driver::sqlite_file(db).map(|file| {
            let mut files = FILES.lock();
            files.retain(|_, queue| queue.strong_count() > 0);
            let queue = files.get(&file).and_then(Weak::upgrade).unwrap_or_else(new_queue);
            files.insert(file, Arc::downgrade(&queue));
            queue
        }))
    }

    pub(super) async fn acquire(&self) -> Option<WriteGuard> {
        let queue = self.0.clone()?;
        // Timers need Tokio.
        if Handle::try_current().is_err() {
            return None;
        }
        let load = timeout(QUEUE_TIMEOUT, queue.lock_owned()).await.ok()?;
        Some(WriteGuard::take(load).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// Counts the pauses among 100 writers, each of which holds the lock for `held` ms and then leaves it free for
    /// `free` ms.
    async fn pauses(held: u64, free: u64) -> usize {
        let writers = WriterQueue(Some(new_queue()));
        let mut pauses = 0;
        for _ in 0..100 {
            let requested_at = Instant::now();
            let guard = writers.acquire().await.unwrap();
            pauses += usize::from(!requested_at.elapsed().is_zero());
            sleep(Duration::from_millis(held)).await;
            drop(guard);
            sleep(Duration::from_millis(free)).await;
        }
        pauses
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_queue_that_is_rarely_idle_pauses() {
        assert_eq!(pauses(100, 0).await, 6);
        assert_eq!(pauses(2_000, 0).await, 99);
        assert_eq!(pauses(90, 10).await, 3);
        assert_eq!(pauses(75, 25).await, 0);
    }
}
