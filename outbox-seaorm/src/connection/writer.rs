//! Lets the library's writers of one SQLite file wait in line.
//!
//! SQLite has no queue: a writer that finds the file locked sleeps for up to 100 ms, and tries again. Busy handlers would keep
//! their relay's claims and marks out until they have nothing left to do, and then wait for them.
//!
//! The application's writers aren't in the line. A line that never rests would keep them out in the same way, so it pauses.

use super::driver;
use sea_orm::DatabaseConnection;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, sleep_until, timeout},
};

/// After this time, a writer leaves the waiting to SQLite, which reports a lock that lasts.
const PATIENCE: Duration = Duration::from_millis(250);

/// Longer than SQLite's longest sleep, so that each waiting writer tries once.
const PAUSE: Duration = Duration::from_millis(150);

/// The [load](Load) that causes a pause. A writer that waits for sqlx's default of 5 s meets three pauses.
const MAX_LOAD: Duration = Duration::from_millis(1500);

/// A line that is free for a quarter of the time needs no pause: one of a writer's 60 tries will succeed.
const RELIEF: u32 = 3;

static FILES: std::sync::Mutex<BTreeMap<PathBuf, Weak<Mutex<Load>>>> = std::sync::Mutex::new(BTreeMap::new());

/// The line of a pool's file. A server has none.
#[derive(Debug)]
pub(super) struct Writers(Option<Arc<Mutex<Load>>>);

/// How busy a line has been since its last pause.
#[derive(Debug)]
struct Load {
    /// The time for which the first place was taken, less [`RELIEF`] times that for which it was free.
    busy: Duration,
    /// When the first place was last taken or left.
    changed: Instant,
}

/// The first place in the line. Only SQLite's own lock protects data.
#[derive(Debug)]
pub(super) struct FirstPlace(OwnedMutexGuard<Load>);

impl FirstPlace {
    async fn take(mut load: OwnedMutexGuard<Load>) -> Self {
        if load.busy >= MAX_LOAD {
            sleep_until(load.changed + PAUSE).await;
        }
        let free = load.changed.elapsed();
        load.busy = if free >= PAUSE { Duration::ZERO } else { load.busy.saturating_sub(free * RELIEF) };
        load.changed = Instant::now();
        Self(load)
    }
}

impl Drop for FirstPlace {
    fn drop(&mut self) {
        *self.0 = Load { busy: self.0.busy + self.0.changed.elapsed(), changed: Instant::now() };
    }
}

fn new_line() -> Arc<Mutex<Load>> {
    Arc::new(Mutex::new(Load { busy: Duration::ZERO, changed: Instant::now() }))
}

impl Writers {
    pub(super) fn of(db: &DatabaseConnection) -> Self {
        Self(driver::sqlite_file(db).map(|file| {
            let mut files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
            files.retain(|_, line| line.strong_count() > 0);
            let line = files.get(&file).and_then(Weak::upgrade).unwrap_or_else(new_line);
            files.insert(file, Arc::downgrade(&line));
            line
        }))
    }

    pub(super) async fn line_up(&self) -> Option<FirstPlace> {
        // Timers need Tokio.
        let line = self.0.clone().filter(|_| Handle::try_current().is_ok())?;
        let load = timeout(PATIENCE, line.lock_owned()).await.ok()?;
        Some(FirstPlace::take(load).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// The pauses among 100 writers, each of which holds the first place and then leaves it free for some milliseconds.
    async fn pauses(held: u64, free: u64) -> usize {
        let (writers, mut pauses) = (Writers(Some(new_line())), 0);
        for _ in 0..100 {
            let asked = Instant::now();
            let place = writers.line_up().await.unwrap();
            pauses += usize::from(!asked.elapsed().is_zero());
            sleep(Duration::from_millis(held)).await;
            drop(place);
            sleep(Duration::from_millis(free)).await;
        }
        pauses
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_line_that_is_rarely_free_pauses() {
        assert_eq!(pauses(100, 0).await, 6);
        assert_eq!(pauses(2_000, 0).await, 99);
        assert_eq!(pauses(90, 10).await, 3);
        assert_eq!(pauses(75, 25).await, 0);
    }
}
