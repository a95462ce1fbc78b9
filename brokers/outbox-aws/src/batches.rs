//! Combines concurrently published messages into batch requests.
//!
//! A relay publishes the next message of an ordering key only after the previous one was confirmed. So a request has at
//! most one message per key, and a partial failure can't reorder a key's messages.

use crate::{
    entry::Entry,
    fault::{Fault, Kind},
};
use outbox_core::publish::{Order, Outgoing, PUBLISH_TIMEOUT, PublishError};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{sleep, timeout},
};

/// The maximum number of messages in a batch request. SQS, SNS and EventBridge have the same limit.
pub(crate) const MAX_ENTRIES: usize = 10;
/// How long a request that isn't full waits for more messages.
const BATCH_DELAY: Duration = Duration::from_millis(3);
/// The maximum number of concurrent requests per destination.
const MAX_CONCURRENT_REQUESTS: usize = 32;
/// The timeout for publishing one message, including the SDK's retries. It is shorter than the relay's timeout.
const MESSAGE_TIMEOUT: Duration = PUBLISH_TIMEOUT.saturating_sub(Duration::from_secs(1));
/// The maximum number of destinations in a cache. A full cache is cleared.
const MAX_CACHED_DESTINATIONS: usize = 10_000;

pub(crate) type Outcome = Result<(), Fault>;

/// An AWS service that accepts batches of messages: SQS, SNS or EventBridge.
pub(crate) trait Service: Send + Sync + 'static {
    const NAME: &str;
    /// The default size limit of a message and of a batch request. A destination's own limit overrides this default
    /// once it has been fetched from AWS.
    const MAX_BYTES: usize;
    /// The advice that is added to an error if the credentials lack permission to publish.
    const PERMISSION_HINT: &str;

    fn bytes(entry: &Entry) -> usize {
        entry.bytes()
    }

    /// Returns whether a destination preserves the order within a message group.
    fn keeps_order(destination: &str) -> bool {
        is_fifo(destination)
    }

    /// Sends the entries in one batch request, and returns an outcome for each entry.
    fn send(
        &self,
        destination: &str,
        entries: &[Entry],
    ) -> impl Future<Output = Result<Vec<Outcome>, Fault>> + Send;
}

#[allow(clippy::case_sensitive_file_extension_comparisons)]
pub(crate) fn is_fifo(destination: &str) -> bool {
    destination.ends_with(".fifo")
}

/// Returns the order of messages that go to these queues or topics.
pub(crate) fn fifo_order(destinations: &[String]) -> Order {
    match destinations.iter().find(|destination| !is_fifo(destination)) {
        Some(standard) => {
            Order::Lost(format!("{standard:?} keeps no order. Send them to one FIFO queue or topic"))
        }
        None => Order::of_each(destinations),
    }
}

/// Arranges the results of an SQS or SNS batch in request order; each result's id is the index of its entry. An entry
/// without a result counts as a temporary failure.
pub(crate) fn by_id<'a>(entries: usize, results: impl Iterator<Item = (&'a str, Outcome)>) -> Vec<Outcome> {
    let mut outcomes = vec![Err(Fault::temporary("the answer has no result for the message")); entries];
    for (id, response) in results {
        if let Some(outcome) = id.parse().ok().and_then(|index: usize| outcomes.get_mut(index)) {
            *outcome = response;
        }
    }
    outcomes
}

/// A bounded cache with one value per destination.
pub(crate) struct DestinationCache<T>(Mutex<HashMap<String, T>>);

impl<T> Default for DestinationCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> DestinationCache<T> {
    pub(crate) fn get(&self, destination: &str) -> Option<T> {
        self.0.lock().get(destination).cloned()
    }

    /// Stores the value for a destination. Returns `true` if the destination wasn't cached yet.
    pub(crate) fn set(&self, destination: &str, value: T) -> bool {
        let mut all = self.0.lock();
        if all.len() >= MAX_CACHED_DESTINATIONS {
            all.clear();
        }
        all.insert(destination.to_owned(), value).is_none()
    }
}

type Waiting = (Entry, oneshot::Sender<Outcome>);

pub(crate) struct Batches<S> {
    pub(crate) service: S,
    /// The maximum message size of each destination. `None` means that a check couldn't read the limit, so only AWS
    /// enforces it.
    pub(crate) limits: DestinationCache<Option<usize>>,
    /// The destinations for which the warning that they don't preserve order has been logged.
    warned_unordered: DestinationCache<()>,
    /// The unsent messages of each destination. An entry exists for as long as the destination's batching task runs.
    waiting: Mutex<HashMap<String, VecDeque<Waiting>>>,
}

impl<S: Service> Batches<S> {
    pub(crate) fn new(service: S) -> Arc<Self> {
        Arc::new(Self {
            service,
            limits: DestinationCache::default(),
            warned_unordered: DestinationCache::default(),
            waiting: Mutex::default(),
        })
    }

    fn limit(&self, destination: &str) -> usize {
        self.limits.get(destination).flatten().unwrap_or(S::MAX_BYTES)
    }

    pub(crate) async fn publish(self: &Arc<Self>, message: Outgoing) -> Result<(), PublishError> {
        let entry = Entry::of(&message)?;
        let destination = message.destination;
        drop(message.payload);
        let bytes = S::bytes(&entry);
        let payload = entry.payload_bytes;
        let limit = self.limit(&destination);
        if bytes > limit && self.limits.get(&destination) != Some(None) {
            return Err(PublishError::rejected(format!(
                "the message has {bytes} bytes, {payload} of them its payload, and {} accepts {limit} for {destination:?}; \
                 raise its `MaximumMessageSize` if it has one, or store the large part elsewhere",
                S::NAME
            )));
        }
        if entry.has_key && !S::keeps_order(&destination) && self.warned_unordered.set(&destination, ()) {
            tracing::warn!(
                destination,
                "ordered events can arrive in any order; only FIFO queues and topics keep it"
            );
        }
        let (done, outcome) = oneshot::channel();
        let collect = || {
            tokio::spawn(self.clone().collect(destination.clone()));
            VecDeque::new()
        };
        self.waiting.lock().entry(destination.clone()).or_insert_with(collect).push_back((entry, done));
        let timed_out = || Err(Fault::temporary("it didn't confirm the message in time"));
        let outcome =
            timeout(MESSAGE_TIMEOUT, outcome).await.ok().and_then(Result::ok).unwrap_or_else(timed_out);
        outcome.map_err(|mut fault| {
            let size = if fault.kind == Kind::Invalid {
                format!(" (the message has {bytes} bytes)")
            } else {
                String::new()
            };
            fault.text = format!("{} {destination:?}: {}{size}", S::NAME, fault.text);
            fault.with_permission_hint(S::PERMISSION_HINT).into()
        })
    }

    /// Runs the batching task of a destination, which sends waiting messages until the destination is idle.
    async fn collect(self: Arc<Self>, destination: String) {
        let requests = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
        loop {
            if self.waiting.lock().get(&destination).is_some_and(|waiting| waiting.len() < MAX_ENTRIES) {
                sleep(BATCH_DELAY).await;
            }
            let request = requests.clone().acquire_owned().await;
            let Some(batch) =
                self.take(&destination, requests.available_permits() == MAX_CONCURRENT_REQUESTS - 1)
            else {
                return;
            };
            if batch.is_empty() {
                continue;
            }
            let batches = self.clone();
            let destination = destination.clone();
            tokio::spawn(async move {
                batches.send(&destination, batch).await;
                drop(request);
            });
        }
    }

    /// Dequeues as many messages as fit into one request. If there are none and no request is in flight (`is_idle`),
    /// removes the destination's queue and returns `None`.
    fn take(&self, destination: &str, is_idle: bool) -> Option<Vec<Waiting>> {
        let mut capacity = self.limit(destination);
        let mut batch = Vec::new();
        let mut all = self.waiting.lock();
        let waiting = all.get_mut(destination)?;
        while batch.len() < MAX_ENTRIES
            && let Some(next) =
                waiting.pop_front_if(|(entry, _)| batch.is_empty() || S::bytes(entry) <= capacity)
        {
            // Skip a message whose caller has given up: the relay may already have republished it and its successor.
            if !next.1.is_closed() {
                capacity = capacity.saturating_sub(S::bytes(&next.0));
                batch.push(next);
            }
        }
        if batch.is_empty() && is_idle {
            all.remove(destination);
            return None;
        }
        Some(batch)
    }

    /// Sends a batch and passes each outcome to its caller. Cancels the request once all callers have stopped waiting.
    async fn send(&self, destination: &str, batch: Vec<Waiting>) {
        let (entries, mut callers): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let abandoned = async {
            for caller in &mut callers {
                caller.closed().await;
            }
        };
        let outcomes = tokio::select! {
            () = abandoned => return,
            outcomes = self.outcomes(destination, &entries) => outcomes,
        };
        for (caller, outcome) in callers.into_iter().zip(outcomes) {
            drop(caller.send(outcome));
        }
    }

    async fn outcomes(&self, destination: &str, entries: &[Entry]) -> Vec<Outcome> {
        match self.service.send(destination, entries).await {
            Ok(outcomes) => outcomes,
            // One invalid message can fail a whole request, so resend each message separately.
            Err(fault) if fault.kind == Kind::Invalid && entries.len() > 1 => {
                let mut outcomes = Vec::new();
                for alone in entries.chunks(1) {
                    outcomes.extend(
                        self.service.send(destination, alone).await.unwrap_or_else(|fault| vec![Err(fault)]),
                    );
                }
                outcomes
            }
            Err(fault) => vec![Err(fault); entries.len()],
        }
    }
}
