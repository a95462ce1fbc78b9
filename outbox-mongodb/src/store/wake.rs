//! Wakes the relays of this process when any process has saved an event. They still poll, so a lost wake-up only costs time.
//!
//! The server reads each claim and each mark from its log to find the inserts. So the stream is closed during a backlog, when the
//! relay claims without being woken.

use crate::db::{Db, Name};
use mongodb::{
    Collection,
    bson::{Document, doc},
};
use outbox_core::spi::{Claimed, delivery::Table, wake_local_relays};
use std::{
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

/// How long the server waits for an event before it answers. The task notices within this time that the store is gone.
const WAIT: Duration = Duration::from_secs(1);

const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(5);

/// A claim with at least this many rows means that there is a backlog.
const BACKLOG_ROWS: usize = 200;

/// How long the stream stays closed after such a claim.
const BACKLOG_PAUSE: Duration = Duration::from_millis(250);

/// The task with the change stream. It ends by itself when this is dropped, because the driver's futures must not be cancelled.
#[derive(Default)]
pub(super) struct Watcher {
    task: Mutex<Option<JoinHandle<()>>>,
    paused_until: Arc<Pause>,
}

type Pause = Mutex<Option<Instant>>;

impl Watcher {
    pub(super) fn start(&self, db: &Db) {
        let mut task = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        if task.as_ref().is_none_or(JoinHandle::is_finished) {
            let events = db.database().collection(&db.name(Name::Rows(Table::Outbox)));
            *task = Some(tokio::spawn(watch(events, Arc::downgrade(&self.paused_until))));
        }
    }

    pub(super) fn note(&self, claimed: &Claimed) {
        if claimed.rows.len() >= BACKLOG_ROWS {
            *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Instant::now() + BACKLOG_PAUSE);
        }
    }
}

/// The end of the pause, if there is one now.
fn paused_until(owner: &Weak<Pause>) -> Option<Instant> {
    owner.upgrade()?.lock().unwrap_or_else(PoisonError::into_inner).filter(|end| *end > Instant::now())
}

async fn watch(events: Collection<Document>, owner: Weak<Pause>) {
    let mut has_warned = false;
    while owner.strong_count() > 0 {
        if let Some(end) = paused_until(&owner) {
            sleep_until(end).await;
        } else if let Err(error) = follow(&events, &owner).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(error = %error.kind, "the change stream has failed; until it is back, relays find new events by polling");
            }
            sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

async fn follow(events: &Collection<Document>, owner: &Weak<Pause>) -> mongodb::error::Result<()> {
    let only_inserts = [doc! { "$match": { "operationType": "insert" } }, doc! { "$project": { "_id": 1 } }];
    let mut stream =
        events.watch().pipeline(only_inserts).max_await_time(WAIT).await?.with_type::<Document>();
    // For the events that were saved while there was no stream.
    wake_local_relays();
    while stream.is_alive() && owner.strong_count() > 0 && paused_until(owner).is_none() {
        if stream.next_if_any().await?.is_some() {
            wake_local_relays();
        }
    }
    Ok(())
}
