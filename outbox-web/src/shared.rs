//! The state that all requests share: the store, the limits for queries, and the cached snapshot.

use crate::{
    access::Action,
    failure::Failure,
    history::History,
    main_causes::{self, CausesByEvent},
};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    MessageId, OutboxTools, Status,
    operate::{
        BlockedKey, EventSignals, HandlerSignals, ListFilter, ListPage, ListRequest, ListedRow, Pause,
        PauseEntry, Signals,
    },
    spi::search,
};
use parking_lot::Mutex;
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::Semaphore, time::timeout};
use tracing::Instrument;

/// The most page queries that run concurrently, so that the console can't starve the service. Refreshing the cached
/// outbox status uses one more connection.
const MAX_CONCURRENT_QUERIES: usize = 2;

/// How long a page waits for a query, or for a refresh of the cached outbox status.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a page waits for a fresh outbox status if the last refresh failed, before it shows the cached status.
const OUTAGE_PAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time after which a background query is dropped. A silently lost connection would never return.
const QUERY_TIMEOUT: Duration = Duration::from_mins(2);

/// The minimum time for which the outbox's status is cached, unless an operator's action invalidates it.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum time for which the outbox's status is cached. One slow read, caused by a lock for example, mustn't delay
/// the next read for long.
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after reading the outbox's status or counting its backlog, as a multiple of the time that the read took.
/// This limits the load on the database.
const IDLE_FACTOR: u32 = 20;

/// The most rows of each event type that the background count of the backlog reads. The regular status query has a
/// limit that is too low to show the trend of a large backlog.
const MAX_FULL_COUNT_ROWS: u32 = 5_000_000;
/// The minimum time between two full counts of the backlog.
const MIN_FULL_COUNT_INTERVAL: Duration = Duration::from_secs(15);

/// Maximum number of blocked keys to show.
const MAX_BLOCKED_KEYS: u32 = 1_000;

type OnAction = Arc<dyn Fn(&Action<'_>) + Send + Sync>;

/// The settings of a console.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) name: Option<(String, String)>,
    pub(crate) database: Option<String>,
    pub(crate) origins: Vec<String>,
    pub(crate) on_action: Option<OnAction>,
    /// Whether the console runs as `outbox web`, whose flags grant the permissions.
    pub(crate) is_command: bool,
    /// Whether the console also shows a second set of tables, for events received from a message broker.
    pub(crate) has_received: bool,
}

pub(crate) struct Shared {
    pub(crate) store: Arc<dyn OutboxTools>,
    pub(crate) settings: Settings,
    pub(crate) history: Arc<History>,
    /// Whether the store holds received events instead of the service's own.
    pub(crate) is_received: bool,
    slots: Arc<Semaphore>,
    /// A semaphore with one permit, held by the task that refreshes the snapshot.
    reader: Arc<Semaphore>,
    cache: Mutex<SnapshotCache>,
}

/// The cached snapshot, and the schedule for refreshing it.
#[derive(Default)]
struct SnapshotCache {
    cached: CachedSnapshot,
    /// When the cached snapshot expires; `None` if the next request must refresh it.
    expires_at: Option<Instant>,
    /// The earliest time at which the next full count of the backlog may begin.
    next_count: Option<Instant>,
}

/// The state of the outbox when it was last read.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) signals: Signals,
    /// Blocked keys, the most waiting events first.
    pub(crate) keys: Vec<BlockedKey>,
    pub(crate) causes: CausesByEvent,
    read: Instant,
}

impl Snapshot {
    /// Estimates the database's current time from the snapshot's time and age.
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
        self.signals.has_all_dead()
    }

    /// Whether `keys` has all blocked keys, with exact counts.
    pub(crate) fn has_all_keys(&self) -> bool {
        self.signals.blocked.is_complete && self.keys.len() < MAX_BLOCKED_KEYS as usize
    }

    /// Returns the title for the rows that were postponed. A pause of a handler or a header postpones rows like a failure.
    pub(crate) fn retrying_title(&self) -> &'static str {
        let postpones = |entry: &PauseEntry| matches!(entry.pause, Pause::Handler(_) | Pause::Header(_));
        if self.signals.pauses.iter().any(postpones) { "Retrying or paused" } else { "Retrying" }
    }

    /// Returns the pause that a pending row waits for, unless a handler that isn't paused can still get the row.
    pub(crate) fn pause_of(&self, row: &ListedRow) -> Option<&PauseEntry> {
        let Signals { pauses, handlers, .. } = &self.signals;
        if pauses.is_empty() || row.known_status() != Some(Status::Pending) {
            return None;
        }
        let applies = |entry: &&PauseEntry| match &entry.pause {
            Pause::All => true,
            Pause::Event(name) => *name == row.event_type,
            _ => false,
        };
        let progress = row.progress();
        let waits = |handler: &&HandlerSignals| match &row.handler {
            Some(own) => *own == handler.id,
            None => handler.events.contains(&row.event_type) && !progress.contains_key(&handler.id),
        };
        let of_handlers: Option<Vec<_>> =
            handlers.iter().filter(waits).map(|own| self.signals.pause_of(own)).collect();
        pauses.iter().find(applies).or_else(|| of_handlers?.pop())
    }

    /// Returns the current id of the handler with this stored id. The two differ after a rename.
    pub(crate) fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.signals.handlers.iter().find(|handler| handler.id == id).map_or(id, HandlerSignals::name)
    }

    /// Whether the row is unfinished and none of the live relays handles it.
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
pub(crate) struct CachedSnapshot {
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    pub(crate) failure: Option<Failure>,
}

impl Shared {
    pub(crate) fn new(
        store: Arc<dyn OutboxTools>,
        settings: Settings,
        history: Arc<History>,
        is_received: bool,
    ) -> Arc<Self> {
        let [slots, reader] = [MAX_CONCURRENT_QUERIES, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Arc::new(Self { store, settings, history, is_received, slots, reader, cache: Mutex::default() })
    }

    /// Runs a query with the console's concurrency limit and timeout. The query has its own task, which holds a permit
    /// until the database responds: a dropped query would continue on the server, and break its connection on MySQL.
    pub(crate) async fn query<T, E, F>(
        &self,
        query: impl FnOnce(Arc<dyn OutboxTools>) -> F,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        E: Into<Failure> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let query = Box::pin(query(self.store.clone()));
        let answer = async {
            // Acquire before spawning, so that a request that times out here leaves no task behind.
            let slot = self.slots.clone().acquire_owned().await;
            let work = async move {
                let _slot = slot;
                timeout(QUERY_TIMEOUT, query).await
            };
            tokio::spawn(work.in_current_span()).await
        };
        match timeout(PAGE_TIMEOUT, answer).await {
            Ok(Ok(Ok(result))) => result.map_err(Into::into),
            _ => Err(Failure::timeout()),
        }
    }

    /// Lists a page of events, with the console's concurrency limit and timeout.
    pub(crate) async fn list(&self, request: &ListRequest<'_>) -> Result<ListPage, Failure> {
        let ListRequest { filter, newest_first, after, limit, max_read, contents, headers, as_of } = *request;
        let filter = filter.clone();
        self.query(|store| async move {
            let filter = &filter;
            search(
                &*store,
                &ListRequest { filter, newest_first, after, limit, max_read, contents, headers, as_of },
            )
            .await
        })
        .await
    }

    /// Loads all rows of a message: its outbox rows, newest first, and then its deliveries.
    pub(crate) async fn rows_of(&self, message: MessageId) -> Result<Vec<ListedRow>, Failure> {
        let mut filter = ListFilter::default();
        filter.message_id = Some(message);
        let request =
            ListRequest { newest_first: true, limit: ListRequest::MAX_LIMIT, ..ListRequest::new(&filter) };
        let mut rows = self.list(&request).await?.rows;
        rows.sort_by_key(|row| row.id.is_delivery());
        Ok(rows)
    }

    /// Returns the cached snapshot, after refreshing it if it has expired. All viewers share it.
    pub(crate) async fn cached(self: &Arc<Self>) -> CachedSnapshot {
        let is_down = self.cache.lock().cached.failure.is_some();
        let update = async {
            let slot = self.reader.clone().acquire_owned().await;
            if self.cache.lock().expires_at.is_none_or(|expires_at| expires_at <= Instant::now()) {
                let shared = self.clone();
                let reading = async move {
                    let _slot = slot;
                    shared.refresh().await;
                    shared.start_full_count();
                };
                // The task outlives a timeout of this request, so the next request can use its result.
                drop(tokio::spawn(reading).await);
            }
        };
        let timed_out =
            timeout(if is_down { OUTAGE_PAGE_TIMEOUT } else { PAGE_TIMEOUT }, update).await.is_err();
        let mut cached = self.cache.lock().cached.clone();
        if timed_out {
            cached.failure.get_or_insert_with(Failure::database_down);
        }
        cached
    }

    async fn refresh(&self) {
        self.cache.lock().expires_at = Some(Instant::now());
        let mut reading = Box::pin(timeout(QUERY_TIMEOUT, self.snapshot()));
        let read = if let Ok(read) = timeout(PAGE_TIMEOUT, reading.as_mut()).await {
            read
        } else {
            self.cache.lock().cached.failure = Some(Failure::database_down());
            reading.await
        };
        let mut cache = self.cache.lock();
        let mut pause = MIN_REFRESH_INTERVAL;
        match read.unwrap_or_else(|_| Err(Failure::database_down())) {
            Ok((snapshot, took)) => {
                cache.cached = CachedSnapshot { snapshot: Some(Arc::new(snapshot)), failure: None };
                pause = (took * IDLE_FACTOR).clamp(MIN_REFRESH_INTERVAL, MAX_REFRESH_INTERVAL);
            }
            Err(failure) => cache.cached.failure = Some(failure),
        }
        // The expiry stays `None` if an action invalidated the cache during the read.
        cache.expires_at = cache.expires_at.map(|_| Instant::now() + pause);
    }

    /// Returns a new snapshot, and how long the database needed for it.
    async fn snapshot(&self) -> Result<(Snapshot, Duration), Failure> {
        // Wait for a connection first, so that reconnecting isn't measured as query time. The next query reports any
        // error.
        drop(self.store.clock().await);
        let started = Instant::now();
        let mut signals = self.store.signals().await?;
        signals.subtract_finished(&*self.store).await?;
        self.history.record(&signals);
        let mut keys = match signals.blocked.keys() {
            0 => Vec::new(),
            _ => self.store.blocked_keys(MAX_BLOCKED_KEYS).await?,
        };
        keys.sort_by_key(|key| (std::cmp::Reverse(key.followers), key.head));
        let read = Instant::now();
        let earlier = self.cache.lock().cached.snapshot.as_ref().map(|snapshot| snapshot.causes.clone());
        let causes = main_causes::read(&*self.store, &signals, earlier.unwrap_or_default()).await;
        Ok((Snapshot { signals, keys, causes, read }, started.elapsed()))
    }

    /// Starts a background count of the whole backlog for the charts, if the snapshot's counts are incomplete and a
    /// count is due.
    fn start_full_count(self: &Arc<Self>) {
        let mut cache = self.cache.lock();
        let is_needed = cache.cached.failure.is_none()
            && cache.cached.snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_complete());
        if !is_needed || cache.next_count.is_some_and(|next| Instant::now() < next) {
            return;
        }
        cache.next_count = Some(Instant::now() + QUERY_TIMEOUT * 2);
        let shared = self.clone();
        tokio::spawn(async move {
            let _slot = shared.slots.acquire().await;
            let started = Instant::now();
            if let Ok(Ok(signals)) =
                timeout(QUERY_TIMEOUT, shared.store.signals_up_to(MAX_FULL_COUNT_ROWS)).await
            {
                shared.history.record(&signals);
            }
            shared.cache.lock().next_count =
                Some(Instant::now() + MIN_FULL_COUNT_INTERVAL.max(started.elapsed() * IDLE_FACTOR));
        });
    }

    /// Invalidates the cached snapshot, so that the next request reads a new one.
    pub(crate) fn invalidate_snapshot(&self) {
        self.cache.lock().expires_at = None;
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("store", &self.store).finish_non_exhaustive()
    }
}
