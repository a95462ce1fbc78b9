//! What all requests share: the store, its limits, and the last snapshot.

use crate::{access::Action, failure::Failure, history::History};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    AnyStore, MessageId, OutboxOperator, OutboxTools,
    operate::{
        BlockedKey, EventSignals, HandlerSignals, ListFilter, ListPage, ListRequest, ListedRow, Pause,
        Signals,
    },
};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::Semaphore, time::timeout};
use tracing::Instrument;

/// How many queries of pages run at once, so that the console can't starve the service. One more reads the snapshot.
const CONNECTIONS: usize = 2;

/// How long a page waits for an answer. If the database is known to be away, it soon shows the last snapshot.
const PATIENCE: Duration = Duration::from_secs(10);
const SHORT_PATIENCE: Duration = Duration::from_secs(1);

/// A connection that was lost without a sign never answers. After this time, nothing waits for it any more.
const HANGING: Duration = Duration::from_mins(2);

/// The snapshot is read again after this time, or after 20 times its own duration. It can be slow only once, because of a
/// lock.
const EVERY: Duration = Duration::from_secs(5);
const AT_LEAST_EVERY: Duration = Duration::from_secs(30);
const SHARE: u32 = 20;

/// A snapshot stops counting early. For its trend, a larger backlog is counted up to this many rows of each event, and at most
/// once in this time or in [`SHARE`] times the duration of the count.
const FULL_COUNT: u32 = 5_000_000;
const COUNT_EVERY: Duration = Duration::from_secs(15);

/// Maximum number of blocked keys to show.
const KEYS: u32 = 1_000;

type OnAction = Arc<dyn Fn(&Action<'_>) + Send + Sync>;

/// The settings of a console.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) name: Option<(String, String)>,
    pub(crate) database: Option<String>,
    pub(crate) origins: Vec<String>,
    pub(crate) on_action: Option<OnAction>,
    /// Whether this is `outbox web`, whose flags grant the rights.
    pub(crate) is_command: bool,
    /// Whether there is a second set of tables, for received events.
    pub(crate) has_received: bool,
}

pub(crate) struct Shared {
    pub(crate) store: AnyStore,
    pub(crate) settings: Settings,
    pub(crate) history: Arc<History>,
    /// Whether these are the tables of received events.
    pub(crate) is_received: bool,
    slots: Arc<Semaphore>,
    /// Its only permit belongs to the task that reads a snapshot.
    reader: Arc<Semaphore>,
    last: Mutex<Last>,
}

#[derive(Default)]
struct Last {
    seen: Seen,
    /// When the snapshot is read again; `None`: for the next page.
    next: Option<Instant>,
    /// Before this time, no full count begins.
    next_count: Option<Instant>,
}

/// The outbox as it was when it was last read.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) signals: Signals,
    /// Blocked keys, the most waiting events first.
    pub(crate) keys: Vec<BlockedKey>,
    read: Instant,
}

impl Snapshot {
    /// The time of the database's clock.
    pub(crate) fn now(&self) -> DateTime<Utc> {
        self.signals.at + TimeDelta::from_std(self.read.elapsed()).unwrap_or_default()
    }

    /// Whether an operator has paused all delivery.
    pub(crate) fn is_all_paused(&self) -> bool {
        self.signals.pauses.iter().any(|entry| entry.pause == Pause::All)
    }

    /// Whether all unfinished events were counted.
    pub(crate) fn is_complete(&self) -> bool {
        self.signals.events.iter().all(|event| event.is_complete)
    }

    /// Whether all dead letters were counted.
    pub(crate) fn has_all_dead(&self) -> bool {
        self.signals.total(EventSignals::dead_letters) < u64::from(EventSignals::MAX_COUNTED)
    }

    /// The id that the handler with this stored id has in the code.
    pub(crate) fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.signals.handlers.iter().find(|handler| handler.id == id).map_or(id, HandlerSignals::name)
    }

    /// Whether an event waits for a relay that handles it, and the live ones don't.
    pub(crate) fn is_unroutable(&self, row: &ListedRow) -> bool {
        let is_own = |event: &&EventSignals| {
            event.event_type == row.event_type && i32::from(event.event_version) == row.event_version
        };
        let handler = self.signals.handlers.iter().find(|handler| Some(&handler.id) == row.handler.as_ref());
        let event =
            handler.map_or(&self.signals.in_outbox, |handler| &handler.deliveries).iter().find(is_own);
        row.finished_at.is_none() && event.is_some_and(|event| event.is_routable == Some(false))
    }
}

/// The last snapshot, and the error if reading a newer one failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    pub(crate) failure: Option<Failure>,
}

impl Shared {
    pub(crate) fn new(
        store: AnyStore,
        settings: Settings,
        history: Arc<History>,
        is_received: bool,
    ) -> Arc<Self> {
        let [slots, reader] = [CONNECTIONS, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Arc::new(Self { store, settings, history, is_received, slots, reader, last: Mutex::default() })
    }

    /// Runs a query within the limits. It has its own task, which keeps a slot until the database has answered: a dropped
    /// query would go on in the server, and break its connection on MySQL.
    pub(crate) async fn ask<T, E, F>(&self, query: impl FnOnce(AnyStore) -> F) -> Result<T, Failure>
    where
        T: Send + 'static,
        E: Into<Failure> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let query = Box::pin(query(self.store.clone()));
        let answer = async {
            // A page that gives up before it has a slot leaves nothing behind.
            let slot = self.slots.clone().acquire_owned().await;
            let work = async move {
                let _slot = slot;
                timeout(HANGING, query).await
            };
            tokio::spawn(work.in_current_span()).await
        };
        match timeout(PATIENCE, answer).await {
            Ok(Ok(Ok(result))) => result.map_err(Into::into),
            _ => Err(Failure::slow()),
        }
    }

    /// Lists a page of events within the limits.
    pub(crate) async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, Failure> {
        let ListRequest { filter, newest_first, after, limit, max_read, contents, now } = *request;
        let filter = filter.clone();
        self.ask(|store| async move {
            let filter = &filter;
            store.list(&ListRequest { filter, newest_first, after, limit, max_read, contents, now }).await
        })
        .await
    }

    /// The rows of a message: those of the outbox, the newest first, and then its deliveries.
    pub(crate) async fn rows_of(&self, message: MessageId) -> Result<Vec<ListedRow>, Failure> {
        let mut filter = ListFilter::default();
        filter.message_id = Some(message);
        let request =
            ListRequest { newest_first: true, limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter) };
        let mut rows = self.list(&request).await?.rows;
        rows.sort_by_key(|row| row.id.is_delivery());
        Ok(rows)
    }

    /// Returns the last snapshot, or a new one if it is old. All viewers share it.
    pub(crate) async fn seen(self: &Arc<Self>) -> Seen {
        let is_away = self.last().seen.failure.is_some();
        let update = async {
            let slot = self.reader.clone().acquire_owned().await;
            if self.last().next.is_none_or(|next| next <= Instant::now()) {
                let shared = self.clone();
                let reading = async move {
                    let _slot = slot;
                    shared.read().await;
                    shared.count_fully();
                };
                // An answer that is too late for this page is there for the next one.
                drop(tokio::spawn(reading).await);
            }
        };
        let is_late = timeout(if is_away { SHORT_PATIENCE } else { PATIENCE }, update).await.is_err();
        let mut seen = self.last().seen.clone();
        if is_late {
            seen.failure.get_or_insert_with(Failure::away);
        }
        seen
    }

    async fn read(&self) {
        self.last().next = Some(Instant::now());
        let mut reading = Box::pin(timeout(HANGING, self.snapshot()));
        let read = if let Ok(read) = timeout(PATIENCE, reading.as_mut()).await {
            read
        } else {
            self.last().seen.failure = Some(Failure::away());
            reading.await
        };
        let mut last = self.last();
        let mut pause = EVERY;
        match read.unwrap_or_else(|_| Err(Failure::away())) {
            Ok((snapshot, took)) => {
                last.seen = Seen { snapshot: Some(Arc::new(snapshot)), failure: None };
                pause = (took * SHARE).clamp(EVERY, AT_LEAST_EVERY);
            }
            Err(failure) => last.seen.failure = Some(failure),
        }
        // It stays `None` if something was changed since the snapshot was begun.
        last.next = last.next.map(|_| Instant::now() + pause);
    }

    /// Returns a new snapshot, and how long the database needed for it.
    async fn snapshot(&self) -> Result<(Snapshot, Duration), Failure> {
        // Waits for a connection. After an outage, that time doesn't count. The next query reports an error.
        drop(self.store.clock().await);
        let started = Instant::now();
        let signals = self.store.signals().await?;
        self.history.record(&signals);
        let mut keys = match signals.blocked.keys() {
            0 => Vec::new(),
            _ => self.store.blocked_keys_at(KEYS, Some(signals.at)).await?,
        };
        keys.sort_by_key(|key| (std::cmp::Reverse(key.followers), key.head));
        Ok((Snapshot { signals, keys, read: Instant::now() }, started.elapsed()))
    }

    /// Records the whole backlog for the charts, if the snapshot doesn't have it. No page waits for that.
    fn count_fully(self: &Arc<Self>) {
        let mut last = self.last();
        let is_needed = last.seen.failure.is_none()
            && last.seen.snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_complete());
        if !is_needed || last.next_count.is_some_and(|next| Instant::now() < next) {
            return;
        }
        last.next_count = Some(Instant::now() + HANGING * 2);
        let shared = self.clone();
        tokio::spawn(async move {
            let _slot = shared.slots.acquire().await;
            let started = Instant::now();
            if let Ok(Ok(signals)) = timeout(HANGING, shared.store.signals_up_to(FULL_COUNT)).await {
                shared.history.record(&signals);
            }
            shared.last().next_count = Some(Instant::now() + COUNT_EVERY.max(started.elapsed() * SHARE));
        });
    }

    /// Makes the next page read the outbox again.
    pub(crate) fn outdate(&self) {
        self.last().next = None;
    }

    fn last(&self) -> MutexGuard<'_, Last> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("store", &self.store).finish_non_exhaustive()
    }
}
