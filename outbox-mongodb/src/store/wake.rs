//! Wakes this process's relays of an outbox when any process has saved a due event in it. They still poll, so a lost wake-up only costs time.
//!
//! A change stream lasts as long as the announcement of its relay, because `Client::shutdown` waits for all open cursors.
//!
//! The server reads each claim and each mark from the oplog to find the inserts. So the stream is closed
//! during a backlog, when the relay claims without being woken.

use crate::db::{CLIENT_TIMEOUT, Db, Name, Result, store_error};
use mongodb::bson::{Document, doc};
use outbox_core::spi::{Announcement, Claimed, delivery::Table, log, wake_local_relays_of, with_time_limit};
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::{
    sync::{Semaphore, SemaphorePermit, watch},
    time::{Instant, sleep, sleep_until},
};

/// How long the server waits for an event before it answers a poll of the change stream. A stream closes
/// within this time after its relay stops.
const MAX_AWAIT_TIME: Duration = Duration::from_secs(1);

const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// The number of rows in one claim that indicates a backlog.
const BACKLOG_ROWS: usize = 200;

/// How long the change stream stays closed after a claim that indicates a backlog.
const BACKLOG_PAUSE: Duration = Duration::from_millis(250);

/// Limits how many change streams poll concurrently on the application's clients, because each poll occupies
/// a connection. Two permits suffice for a relay and a consumer; further streams take turns. The limit is
/// process-wide, because the driver can't compare clients.
static SHARED_CONNECTIONS: Semaphore = Semaphore::const_new(2);

/// The change streams of a store, one for each relay. Their tasks are signalled to stop and never aborted,
/// because the driver's futures aren't cancel safe.
#[derive(Default)]
pub(super) struct Watcher {
    streams: Mutex<HashMap<String, watch::Sender<Period>>>,
    has_own_client: bool,
}

/// The period during which a change stream should be open.
#[derive(Clone, Copy)]
struct Period {
    from: Instant,
    until: Instant,
}

/// Creates a watcher without streams, so that dropping a relay ends its stream even if the application keeps
/// a clone of the store.
impl Clone for Watcher {
    fn clone(&self) -> Self {
        Self { streams: Mutex::default(), has_own_client: self.has_own_client }
    }
}

impl Watcher {
    pub(super) fn on_own_client() -> Self {
        Self { has_own_client: true, ..Self::default() }
    }

    /// Opens the change stream that wakes a relay, or keeps it open until the relay's heartbeat (`announcement`)
    /// expires.
    pub(super) fn renew(&self, db: &Db, announcement: &Announcement<'_>) {
        let until = Instant::now() + announcement.lasts;
        let mut streams = self.streams.lock();
        streams.retain(|_, period| !period.is_closed());
        if let Some(period) = streams.get(announcement.relay) {
            period.send_modify(|period| period.until = until);
            return;
        }
        let (sender, period) = watch::channel(Period { from: Instant::now(), until });
        streams.insert(announcement.relay.to_owned(), sender);
        tokio::spawn(StreamTask { db: db.clone(), period, has_own_client: self.has_own_client }.run());
    }

    pub(super) fn stop(&self, relay: &str) {
        self.streams.lock().remove(relay);
    }

    pub(super) fn pause_if_backlog(&self, claimed: &Claimed) {
        if claimed.rows.len() >= BACKLOG_ROWS {
            for period in self.streams.lock().values() {
                period.send_modify(|period| period.from = Instant::now() + BACKLOG_PAUSE);
            }
        }
    }
}

struct StreamTask {
    db: Db,
    period: watch::Receiver<Period>,
    has_own_client: bool,
}

impl StreamTask {
    /// Returns the time from which the change stream should be open, or `None` if its relay has stopped.
    fn wanted_from(&self) -> Option<Instant> {
        let Period { from, until } = *self.period.borrow();
        (self.period.has_changed().is_ok() && Instant::now() < until).then_some(from)
    }

    fn is_wanted(&self) -> bool {
        self.wanted_from().is_some_and(|from| from <= Instant::now())
    }

    async fn run(self) {
        let mut has_warned = false;
        while let Some(from) = self.wanted_from() {
            if from > Instant::now() {
                sleep_until(from).await;
            } else if let Err(error) = self.follow().await
                && self.is_wanted()
            {
                if !std::mem::replace(&mut has_warned, true) {
                    log!(warn, %error, "the change stream has failed; until it is back, relays find new events by polling");
                }
                sleep(RECONNECT_DELAY).await;
            }
        }
    }

    async fn follow(&self) -> Result<()> {
        let events = self.db.database().collection::<Document>(&self.db.name(Name::Rows(Table::Outbox)));
        let outbox = self.db.outbox_name();
        let is_due = doc! { "$lte": ["$fullDocument.available_at", "$fullDocument.created_at"] };
        let due_inserts = [
            doc! { "$match": { "operationType": "insert", "$expr": is_due } },
            doc! { "$project": { "_id": 1 } },
        ];
        let open =
            |_| async move { events.watch().pipeline(due_inserts).max_await_time(MAX_AWAIT_TIME).await };
        let mut stream = self.db.send(open).await?.with_type::<Document>();
        // Events may have been saved while the stream was closed.
        wake_local_relays_of(Some(&outbox));
        let mut permit = None;
        let mut turn_ends = Instant::now();
        while stream.is_alive() && self.is_wanted() {
            if !self.has_own_client && Instant::now() >= turn_ends {
                drop(permit.take());
                permit = self.wait_for_turn().await;
                turn_ends = Instant::now() + MAX_AWAIT_TIME / 2;
                continue;
            }
            let next = async { stream.next_if_any().await.map_err(|error| store_error(&error)) };
            if with_time_limit(CLIENT_TIMEOUT, next).await?.is_some() {
                wake_local_relays_of(Some(&outbox));
            }
        }
        Ok(())
    }

    /// Waits for a permit to poll the change stream on the application's connection pool. Returns `None` if the relay
    /// stops first.
    async fn wait_for_turn(&self) -> Option<SemaphorePermit<'static>> {
        let mut period = self.period.clone();
        tokio::select! {
            permit = SHARED_CONNECTIONS.acquire() => permit.ok(),
            _ = period.wait_for(|_| false) => None,
        }
    }
}
