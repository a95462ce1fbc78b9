//! Lets the library's writers of one SQLite file wait in line.
//!
//! SQLite has no queue: a writer that finds the file locked sleeps for up to 100 ms, and tries again. Busy handlers would keep
//! their relay's claims and marks out until they have nothing left to do, and then wait for them.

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
    time::timeout,
};

/// After this time, a writer leaves the waiting to SQLite, which reports a lock that lasts.
const PATIENCE: Duration = Duration::from_millis(250);

static FILES: std::sync::Mutex<BTreeMap<PathBuf, Weak<Mutex<()>>>> = std::sync::Mutex::new(BTreeMap::new());

/// The line of a pool's file. A server has none.
#[derive(Debug)]
pub(super) struct Writers(Option<Arc<Mutex<()>>>);

/// The first place in the line. Only SQLite's own lock protects data.
pub(super) type FirstPlace = Option<OwnedMutexGuard<()>>;

impl Writers {
    pub(super) fn of(db: &DatabaseConnection) -> Self {
        Self(driver::sqlite_file(db).map(|file| {
            let mut files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
            files.retain(|_, line| line.strong_count() > 0);
            let line = files.get(&file).and_then(Weak::upgrade).unwrap_or_default();
            files.insert(file, Arc::downgrade(&line));
            line
        }))
    }

    pub(super) async fn line_up(&self) -> FirstPlace {
        // Timers need Tokio.
        let line = self.0.clone().filter(|_| Handle::try_current().is_ok())?;
        timeout(PATIENCE, line.lock_owned()).await.ok()
    }
}
