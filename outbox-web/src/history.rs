//! The last hour of backlog, lag and failures, in memory.

use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::operate::{EventSignals, HandlerSignals, Signals};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

const RETENTION: TimeDelta = TimeDelta::hours(1);
/// The minimum time between recorded samples. It is just below a monitor's default interval of 15 seconds.
const MIN_SAMPLE_INTERVAL: TimeDelta = TimeDelta::seconds(14);

/// One sample of backlog, lag and failures, for all events or for one handler.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    pub(crate) at: DateTime<Utc>,
    /// Unfinished events, without those that are scheduled for later.
    pub(crate) backlog: u64,
    /// Whether the whole backlog was counted.
    pub(crate) is_complete: bool,
    /// The number of backlog events that wait for a retry, an earlier event or a missing handler.
    pub(crate) held: u64,
    pub(crate) lag: Duration,
    pub(crate) retrying: u64,
    pub(crate) dead: u64,
    /// Whether all dead letters were counted.
    pub(crate) has_all_dead: bool,
}

impl Sample {
    fn counted<'a>(signals: &Signals, events: impl Iterator<Item = &'a EventSignals>) -> Self {
        let none = Self {
            at: signals.at,
            is_complete: true,
            has_all_dead: signals.has_all_dead(),
            ..Self::default()
        };
        events.fold(none, |mut sample, event| {
            let backlog = event.unfinished() - event.scheduled;
            sample.backlog += backlog;
            sample.held +=
                if event.is_routable == Some(false) { backlog } else { event.retrying + event.blocked };
            sample.is_complete &= event.is_complete;
            sample
        })
    }

    pub(crate) fn of_all(signals: &Signals) -> Self {
        let retrying = signals.total(|event| event.retrying);
        let dead = signals.total(EventSignals::dead_letters);
        Self { lag: signals.lag(), retrying, dead, ..Self::counted(signals, signals.events.iter()) }
    }

    pub(crate) fn of_handler(signals: &Signals, handler: &HandlerSignals) -> Self {
        // A row that several handlers share doesn't show which of them has failed.
        let failures = signals.failures.iter().filter(|failures| failures.handler == handler.id);
        let own: u64 = handler.deliveries.iter().map(|event| event.retrying).sum();
        let counted = Self::counted(signals, handler.shared.iter().chain(&handler.deliveries));
        // A pause postpones deliveries like a failure, and holds the whole backlog.
        let (own, held) =
            if signals.pause_of(handler).is_some() { (0, counted.backlog) } else { (own, counted.held) };
        Self {
            lag: signals.age(handler.ready_since()),
            retrying: own.max(failures.map(|failures| failures.events).sum()),
            dead: handler.dead_letters(),
            held,
            ..counted
        }
    }
}

/// The recorded samples by handler id, oldest first. The key `None` holds the samples of the whole outbox.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<BTreeMap<Option<String>, VecDeque<Sample>>>);

impl History {
    pub(crate) fn record(&self, signals: &Signals) {
        let handlers = signals
            .handlers
            .iter()
            .map(|handler| (Some(handler.id.clone()), Sample::of_handler(signals, handler)));
        let mut all = self.0.lock();
        for (id, sample) in handlers.chain([(None, Sample::of_all(signals))]) {
            let samples = all.entry(id).or_default();
            let index = samples.partition_point(|known| known.at <= sample.at);
            // A full count arrives later than the snapshots around it, and mustn't be dropped for them.
            let mut earlier =
                samples.range(..index).rev().take_while(|known| sample.at - known.at < MIN_SAMPLE_INTERVAL);
            if !earlier.any(|known| known.is_complete || !sample.is_complete) {
                samples.insert(index, sample);
            }
        }
        all.retain(|_, samples| {
            samples.retain(|sample| signals.at - sample.at <= RETENTION);
            !samples.is_empty()
        });
    }

    /// Returns the last hour's samples of a handler, or of the whole outbox for `None`, including `now` and sorted by
    /// time.
    pub(crate) fn until(&self, handler: Option<&str>, now: Sample) -> Vec<Sample> {
        let all = self.0.lock();
        let samples = all.get(&handler.map(str::to_owned)).into_iter().flatten().copied();
        let mut samples: Vec<_> = samples
            .filter(|sample| now.at - sample.at <= RETENTION && sample.at != now.at)
            .chain([now])
            .collect();
        samples.sort_by_key(|sample| sample.at);
        samples
    }
}
