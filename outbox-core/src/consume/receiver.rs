//! Receives messages, stores them and acknowledges them.

mod connect;
mod positions;
mod retention;

pub(crate) use connect::Build;

use super::{
    Jump, PositionChange, Positions, Received, Source, SourceError,
    format::Reader,
    handled::handled_names,
    jump, offsets,
    store::{InboundStore, backlog},
    unhandled::Admission,
    unreadable,
};
use crate::{
    observe::{Observed, Observers},
    origin::log,
    raise::Envelope,
    relay::RelayHealth,
    risk::{AcceptedRisks, SetupRisk},
    store::{STORE_TIMEOUT, StoreError, StoreErrorKind, with_time_limit},
    wake::wake_relays_of,
};
use chrono::{DateTime, Utc};
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout},
};

/// The maximum number of received messages that are stored in one transaction.
const MAX_BATCH_MESSAGES: usize = 500;
/// How often the consumer checks its stored positions, and queries the size of its backlog in the broker. It is also the timeout of
/// one receive call.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest wait before connecting again.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest wait after an error.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// How long a standby instance waits between attempts to take over the subscription.
const STANDBY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping consumer waits for the broker.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often unfinished rows are counted while the consumer is paused at `max_unfinished`.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Receiver<C, S> {
    pub(super) source: C,
    pub(super) store: S,
    pub(super) reader: Reader,
    pub(super) admission: Arc<Admission>,
    pub(super) build: Build,
    pub(super) accepted: AcceptedRisks,
    pub(super) max_unfinished: u32,
    /// The configured maximum payload size, from `Consumer::max_message_bytes`.
    pub(super) max_message_bytes: usize,
    /// The effective maximum payload size: the lower of `max_message_bytes` and the database's limit.
    pub(super) max_row_bytes: usize,
    /// The offsets received so far, used to detect a rewound partition. They are empty unless the broker
    /// keeps the offsets.
    pub(super) seen: Positions,
    pub(super) health: RelayHealth,
    pub(super) observers: Observers,
    /// The number of messages that can still be stored before the backlog is checked against `max_unfinished` again.
    pub(super) capacity: u32,
    /// The partition offsets that this consumer last read from the database or wrote to it.
    pub(super) positions: Positions,
    /// Whether this instance is receiving (`true`) or on standby (`false`). `None` if it can't connect.
    pub(super) is_active: Option<bool>,
    /// Whether the subscription has passed the check for repeats of another one's events.
    pub(super) is_checked: bool,
    /// The warning about a source without order, until it is logged. `None` if it is accepted.
    pub(super) order_warning: Option<SetupRisk>,
}

/// Why receiving has ended.
enum ReceiveEnd {
    /// The consumer is shutting down.
    Stopped,
    /// The source failed, and has to reconnect.
    Failed(SourceError),
}

impl From<SourceError> for ReceiveEnd {
    fn from(error: SourceError) -> Self {
        Self::Failed(error)
    }
}

/// Awaits `work`, or cancels it with [`ReceiveEnd::Stopped`] when the consumer stops.
async fn or_stop<T>(
    stop: &mut watch::Receiver<bool>,
    work: impl Future<Output = T> + Send,
) -> Result<T, ReceiveEnd> {
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => Err(ReceiveEnd::Stopped),
        done = work => Ok(done),
    }
}

impl<C: Source, S: InboundStore + Clone> Receiver<C, S> {
    /// Receives until `stop` is set. `first_attempt` is told when the first attempt to connect has ended without a rejection.
    ///
    /// # Errors
    ///
    /// The broker rejects the subscription, and it has never worked. With `first_attempt`, only while that is still awaited.
    pub(super) async fn run(
        mut self,
        mut stop: watch::Receiver<bool>,
        first_attempt: Option<oneshot::Sender<()>>,
    ) -> Result<(), SourceError> {
        let result = self.receive_until_stopped(&mut stop, first_attempt).await;
        drop(timeout(DISCONNECT_TIMEOUT, self.source.disconnect()).await);
        result
    }

    async fn receive_until_stopped(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        mut first_attempt: Option<oneshot::Sender<()>>,
    ) -> Result<(), SourceError> {
        let mut backoff = Duration::ZERO;
        let mut retries_rejections = false;
        loop {
            let connected = self.connect(stop).await;
            let is_rejected = matches!(connected, Err(ReceiveEnd::Failed(SourceError::Rejected(_))));
            if let Some(attempt) = first_attempt.take().filter(|attempt| !is_rejected || attempt.is_closed())
            {
                attempt.send(()).unwrap_or_default();
                retries_rejections = true;
            }
            self.log_role(&connected);
            let end = match connected {
                Ok(()) => {
                    self.health.record::<(), SourceError>("receive", &Ok(()));
                    retries_rejections = true;
                    let Err(end) = self.receive(stop, &mut backoff).await;
                    end
                }
                Err(end) => end,
            };
            let error = match end {
                ReceiveEnd::Stopped => return Ok(()),
                ReceiveEnd::Failed(error @ SourceError::Rejected(_)) if !retries_rejections => {
                    return Err(error);
                }
                ReceiveEnd::Failed(error) => error,
            };
            let wait = if let SourceError::Standby = error {
                self.health.record::<(), SourceError>("receive", &Ok(()));
                STANDBY_INTERVAL
            } else if let SourceError::Moved = error {
                MIN_BACKOFF
            } else {
                backoff = (backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
                log!(warn, subscription = self.source.name(), %error, "can't receive messages; trying again");
                self.health.record::<(), _>("receive", &Err(error));
                backoff
            };
            if or_stop(stop, sleep(wait)).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Logs when this instance becomes active or goes on standby.
    fn log_role(&mut self, connected: &Result<(), ReceiveEnd>) {
        let is_active = match connected {
            Ok(()) => Some(true),
            Err(ReceiveEnd::Failed(SourceError::Standby)) => Some(false),
            Err(_) => None,
        };
        if self.is_active != is_active {
            self.is_active = is_active;
            let subscription = self.source.name();
            match is_active {
                Some(true) => log!(info, subscription, "the consumer receives messages"),
                Some(false) => {
                    log!(info, subscription, "another instance receives; this one waits to take over");
                }
                None => {}
            }
        }
    }

    /// Receives and stores messages until an error or shutdown. Resets `backoff` only after a new event or after
    /// `MAX_BACKOFF` without an error, because an error can recur after each successful connect.
    async fn receive(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        backoff: &mut Duration,
    ) -> Result<Infallible, ReceiveEnd> {
        let connected_at = Instant::now();
        let mut polled_at = Instant::now();
        let mut has_received = false;
        let mut was_behind = false;
        loop {
            self.wait_for_capacity(stop).await?;
            let limit = MAX_BATCH_MESSAGES.min(self.capacity as usize);
            let received = or_stop(stop, timeout(BACKLOG_POLL_INTERVAL, self.source.receive(limit))).await?;
            let messages = received.unwrap_or_else(|_| Ok(Vec::new()))?;
            has_received |= !messages.is_empty();
            let stored = self.store_and_acknowledge(stop, &messages).await?;
            if stored > 0 || connected_at.elapsed() >= MAX_BACKOFF {
                *backoff = Duration::ZERO;
            }
            if polled_at.elapsed() < BACKLOG_POLL_INTERVAL {
                continue;
            }
            self.check_positions(stop).await?;
            if self.source.knows_backlog() {
                let behind = or_stop(stop, self.source.behind()).await??;
                let subscription = self.source.name();
                self.observers.notify(&Observed::Behind { subscription, messages: behind });
                self.track_retention(stop, (behind == 0).then_some(DateTime::<Utc>::MAX_UTC)).await?;
                self.store_and_acknowledge(stop, &[]).await?;
                if behind > 0 && was_behind && !has_received {
                    let error = format!("{behind} messages are waiting, and the broker delivers none");
                    return Err(SourceError::unavailable(error).into());
                }
                has_received = false;
                was_behind = behind > 0;
            }
            polled_at = Instant::now();
        }
    }

    /// Applies back-pressure by waiting while `max_unfinished` rows are unfinished. Counts the rows only when
    /// `self.capacity` has dropped to zero.
    async fn wait_for_capacity(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), ReceiveEnd> {
        let store = self.store.clone();
        let limit = self.max_unfinished;
        let mut is_full = false;
        while self.capacity == 0 {
            let unfinished = self.retry_store(stop, "count messages", || backlog(&store, limit)).await?;
            self.capacity = limit.saturating_sub(unfinished);
            if self.capacity == 0 {
                if !is_full {
                    log!(
                        warn,
                        subscription = self.source.name(),
                        "{limit} received messages are unfinished; receiving goes on when there are fewer"
                    );
                }
                is_full = true;
                or_stop(stop, sleep(CAPACITY_POLL_INTERVAL)).await?;
            }
        }
        Ok(())
    }

    /// Stores the messages, reports of offset gaps or rewinds, and the new offsets, and then acknowledges the messages.
    /// Returns the number of new rows for the messages.
    async fn store_and_acknowledge(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        received: &[Received],
    ) -> Result<u64, ReceiveEnd> {
        let jumps = jump::joined(self.source.take_jumps());
        self.report_jumps(stop, &jumps).await?;
        self.track_retention(stop, received.iter().filter_map(|message| message.published_at).min()).await?;
        let keeps_offsets = self.source.broker_keeps_offsets();
        let mut rest = received;
        let mut total = 0;
        // Messages at offsets that were received before are stored separately, to find out whether they are
        // duplicates.
        while let [first, ..] = rest {
            let already_seen = self.already_seen(first);
            let run;
            (run, rest) =
                rest.split_at(rest.iter().take_while(|next| self.already_seen(next) == already_seen).count());
            let next =
                self.as_stored(if keeps_offsets { offsets::after(run) } else { self.source.positions() });
            let stored = self.store(stop, run, next.clone()).await?;
            total += stored;
            if let (Some((partition, next)), Some(position)) = (already_seen, &first.position) {
                if stored == 0 {
                    continue;
                }
                self.report_jumps(stop, &[Jump::new(partition, next, position.offset)]).await?;
            }
            if keeps_offsets {
                self.seen.extend(offsets::by_key(&next));
            }
        }
        // Offsets also move without messages. The database has them before the broker, so it is behind only if it has gone back.
        self.store_events(stop, Vec::new(), self.as_stored(self.source.positions())).await?;
        if keeps_offsets || !received.is_empty() || !jumps.is_empty() {
            or_stop(stop, self.source.acknowledge()).await??;
        }
        Ok(total)
    }

    /// Stores and logs a report for each gap or rewind in a partition's offsets. Reports are stored before the offsets
    /// advance, so a crash can duplicate a report but not lose it.
    async fn report_jumps(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        jumps: &[Jump],
    ) -> Result<(), ReceiveEnd> {
        for jump in jumps {
            if self.accepted.contains(&jump.risk()) {
                continue;
            }
            let report = [jump.envelope(self.source.name())];
            // If another instance has moved the positions, it has received what this one has missed.
            let mut unmoved = self.positions.clone();
            let own = self.as_stored(self.source.positions());
            unmoved.retain(|partition, _| own.contains_key(partition));
            self.store_at(stop, &report, unmoved, false).await?;
            let subscription = self.source.name();
            log!(error, subscription, "{jump}");
            self.observers.notify(&Observed::Jumped {
                subscription,
                partition: &jump.partition,
                missed: jump.missed,
            });
            wake_relays_of(self.store.outbox_name().as_ref());
        }
        Ok(())
    }

    /// Parses messages, and stores them with the positions `next`, retrying until that succeeds. Returns the number of new rows.
    async fn store(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        received: &[Received],
        next: Positions,
    ) -> Result<u64, ReceiveEnd> {
        let started = Instant::now();
        let limit = self.max_row_bytes;
        let subscription = self.source.name().to_owned();
        let mut events = Vec::with_capacity(received.len());
        let mut relays = None;
        let mut ignored = 0;
        for message in received {
            // Unreadable messages get a row too.
            let unreadable = || unreadable::envelope(message, &subscription, limit);
            let Some(event) = (self.reader)(message).unwrap_or_else(|_| Some(unreadable())) else {
                ignored += 1;
                continue;
            };
            if relays.is_none() && self.admission.needs_relays(&event) {
                relays = Some(self.events_handled_by_relays(stop).await?);
            }
            let Some(event) = self.admission.admit(&subscription, event, relays.as_ref()) else {
                ignored += 1;
                continue;
            };
            let lacks_order = event.ordering_key.is_some() && !self.source.keeps_order();
            if let Some(risk) = self.order_warning.take_if(|_| lacks_order) {
                log!(warn, subscription, "{risk}");
            }
            events.push((if event.payload.len() > limit { unreadable() } else { event }, message));
        }
        let kept = events.iter().filter(|(event, _)| !event.is_unhandled()).count() as u64;
        let skipped = received.len() as u64 - kept - ignored;
        let stored = self.store_events(stop, events, next).await?;
        if stored > 0 {
            wake_relays_of(self.store.outbox_name().as_ref());
        }
        self.capacity = self.capacity.saturating_sub(u32::try_from(stored).unwrap_or(u32::MAX));
        let subscription = &*subscription;
        self.observers.notify(&Observed::Received { subscription, stored, skipped, took: started.elapsed() });
        let duplicates = kept.saturating_sub(stored);
        self.observers.notify(&Observed::Discarded { subscription, duplicates, ignored });
        Ok(stored)
    }

    /// Returns the names of the events that any relay on these tables handles.
    async fn events_handled_by_relays(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<BTreeSet<String>, ReceiveEnd> {
        let store = self.store.clone();
        let control = self.retry_store(stop, "read relays", || store.control()).await?;
        Ok(handled_names(&control))
    }

    /// Stores a batch of events with the positions `next`, and returns the number of new rows. If the
    /// database rejects the batch, the events are stored one by one, and a rejected event becomes a dead
    /// letter so that it blocks no others.
    async fn store_events(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        events: Vec<(Envelope, &Received)>,
        next: Positions,
    ) -> Result<u64, ReceiveEnd> {
        let (events, received): (Vec<_>, Vec<_>) = events.into_iter().unzip();
        if events.is_empty()
            && next.iter().all(|(partition, next)| self.positions.get(partition) == Some(next))
        {
            return Ok(0);
        }
        if let Some(stored) = self.store_at(stop, &events, next.clone(), true).await? {
            return Ok(stored);
        }
        let mut stored = 0;
        for (event, received) in events.iter().zip(received) {
            let mut behind = self.as_stored(offsets::after(std::slice::from_ref(received)));
            behind.retain(|partition, _| next.contains_key(partition));
            let mut new = self.store_at(stop, std::slice::from_ref(event), behind.clone(), true).await?;
            if new.is_none() {
                // Some temporary errors look like a rejection, so this message isn't given up.
                let row = unreadable::envelope(received, self.source.name(), self.max_row_bytes);
                new = self.store_at(stop, &[row], behind, false).await?;
            }
            stored += new.unwrap_or_default();
        }
        self.store_at(stop, &[], next, false).await?;
        Ok(stored)
    }

    /// Stores events and advances the positions to `next`, retrying until that succeeds. Returns the number
    /// of new rows, or `None` if `may_be_rejected` is set and the database rejects the events.
    async fn store_at(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        events: &[Envelope],
        next: Positions,
        may_be_rejected: bool,
    ) -> Result<Option<u64>, ReceiveEnd> {
        let store = self.store.clone();
        let subscription = offsets::stored_name(&self.source, self.source.name());
        let change = PositionChange { from: self.positions.clone(), to: next };
        let storing = self.retry_store(stop, "store messages", || async {
            match store.store_received(&subscription, events, &change).await {
                Err(error) if may_be_rejected && error.kind() == StoreErrorKind::Other => {
                    log!(warn, subscription, %error, "the database rejects received messages");
                    Ok(None)
                }
                result => result.map(Some),
            }
        });
        let Some(stored) = storing.await? else { return Ok(None) };
        // Another instance has moved a position, or the database has gone back. Only one instance can receive, unless the broker
        // assigns the partitions.
        let is_shared = self.source.broker_keeps_offsets();
        let new = stored.ok_or(if is_shared { SourceError::Moved } else { SourceError::Standby })?;
        self.positions.extend(change.to);
        Ok(Some(new))
    }

    /// Retries a store operation with backoff until it succeeds or the consumer stops.
    async fn retry_store<T: Send, F>(
        &mut self,
        stop: &mut watch::Receiver<bool>,
        operation: &'static str,
        run: impl Fn() -> F,
    ) -> Result<T, ReceiveEnd>
    where
        F: Future<Output = Result<T, StoreError>> + Send,
    {
        let mut backoff = MIN_BACKOFF;
        loop {
            let result = or_stop(stop, with_time_limit(STORE_TIMEOUT, run())).await?;
            self.health.record(operation, &result);
            match result {
                Ok(value) => return Ok(value),
                Err(error) => self.observers.notify(&Observed::StoreFailed { operation, error: &error }),
            }
            or_stop(stop, sleep(backoff)).await?;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }
}
