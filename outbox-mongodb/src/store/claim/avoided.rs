//! Backoff for rows that another transaction has locked. They are the oldest rows, so without it every claim
//! would select them again and never reach later rows.

use crate::rows::Stored;
use mongodb::bson::{Document, doc};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// How long claims first skip a locked row. The time starts short, because most locks are brief, and doubles
/// each time the row is found locked again.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(16);

/// How long the entry of a locked row is kept after its backoff has elapsed, so that the backoff can keep
/// growing.
const BACKOFF_RETENTION: Duration = Duration::from_secs(30);

/// An item that claims skip because a transaction has locked it: an ordering key (`Ok`), or the id of a row without a
/// key (`Err`).
type LockedItem = Result<String, i64>;

/// The locked keys and rows that claims skip, each with the start and duration of its backoff.
#[derive(Default)]
pub(super) struct LockBackoff(Mutex<BTreeMap<LockedItem, (Instant, Duration)>>);

impl LockBackoff {
    pub(super) fn add<'a>(&self, rows: impl Iterator<Item = &'a Stored>, initial_backoff: Duration) {
        let mut all = self.current();
        let now = Instant::now();
        for stored in rows {
            let locked = stored.key().map(str::to_owned).ok_or(stored.id().0);
            let (since, time) = all.entry(locked).or_insert((now, initial_backoff));
            if now >= *since + *time {
                *since = now;
                *time = (*time * 2).min(MAX_BACKOFF);
            }
        }
    }

    /// Returns a query filter that excludes the keys and rows that are in backoff.
    pub(super) fn filter(&self) -> Document {
        let mut keys = Vec::new();
        let mut rows = Vec::new();
        for (locked, _) in self.current().iter().filter(|(_, (since, time))| since.elapsed() < *time) {
            match locked {
                Ok(key) => keys.push(key.clone()),
                Err(row) => rows.push(*row),
            }
        }
        if keys.is_empty() && rows.is_empty() {
            return Document::new();
        }
        doc! { "$nor": [{ "ordering_key": { "$in": keys } }, { "_id": { "$in": rows } }] }
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<LockedItem, (Instant, Duration)>> {
        let mut all = self.0.lock();
        all.retain(|_, (since, time)| since.elapsed() < *time + BACKOFF_RETENTION);
        all
    }
}
