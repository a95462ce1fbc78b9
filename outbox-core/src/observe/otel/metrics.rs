//! Records OpenTelemetry metrics.

use super::instruments::{Counter, Histogram, LONG, SHORT, counter, durations, histogram, record_gauge};
use crate::{
    observe::{
        AttemptResult, Observed,
        gauges::{Gauge, GaugeValue, gauges},
        names, time_since, written_events,
    },
    operate::Signals,
    origin::Origin,
    row::ErrorClass,
};
use opentelemetry::{
    KeyValue,
    metrics::{Meter, ObservableCounter},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Records the [metrics](super::METRICS) of an outbox. Clones share the same instruments.
#[derive(Clone, Debug)]
pub struct Metrics(Arc<Instruments>);

#[derive(Debug)]
struct Instruments {
    _written: ObservableCounter<u64>,
    claimed: Counter<u64>,
    claim_duration: Histogram<f64>,
    attempts: Counter<u64>,
    handler_duration: Histogram<f64>,
    handler_latency: Histogram<f64>,
    ended: Counter<u64>,
    delivery_duration: Histogram<f64>,
    leases_lost: Counter<u64>,
    store_failures: Counter<u64>,
    received: Counter<u64>,
    meter: Meter,
    /// The gauges that were recorded last. Each outbox has its own monitor.
    last: Mutex<BTreeMap<ShardAndTables, Vec<Gauge>>>,
}

type ShardAndTables = (Option<String>, String);

impl Metrics {
    /// Creates the instruments. Call it once in a process.
    pub fn new(meter: &Meter) -> Self {
        let info = names::WRITTEN;
        let written =
            meter.u64_observable_counter(info.name).with_unit(info.unit).with_description(info.meaning);
        Self(Arc::new(Instruments {
            _written: written.with_callback(|observer| observer.observe(written_events(), &[])).build(),
            claimed: counter(meter, names::CLAIMED),
            claim_duration: durations(meter, names::CLAIM_DURATION),
            attempts: counter(meter, names::ATTEMPTS),
            handler_duration: durations(meter, names::HANDLER_DURATION),
            handler_latency: histogram(meter, names::HANDLER_LATENCY, [&SHORT[..], &LONG].concat()),
            ended: counter(meter, names::ENDED),
            delivery_duration: durations(meter, names::DELIVERY_DURATION),
            leases_lost: counter(meter, names::LEASES_LOST),
            store_failures: counter(meter, names::STORE_FAILURES),
            received: counter(meter, names::RECEIVED),
            meter: meter.clone(),
            last: Mutex::default(),
        }))
    }

    /// An observer that records the work of a relay: `relay.observe(metrics.relay())`.
    pub fn relay(&self) -> impl Fn(&Observed<'_>) + Send + Sync + 'static {
        let instruments = self.0.clone();
        move |observed| instruments.observe(observed)
    }

    /// A hook that records the state of an outbox: `monitor.on_signals(metrics.signals())`. Monitors of several sets of
    /// tables can share the metrics.
    pub fn signals(&self) -> impl Fn(&Signals) + Send + Sync + 'static {
        let instruments = self.0.clone();
        move |signals| instruments.signals(signals)
    }
}

impl Instruments {
    fn observe(&self, observed: &Observed<'_>) {
        match *observed {
            Observed::Claimed { rows, took } => {
                self.claimed.add(rows, &[]);
                self.claim_duration.record(took.as_secs_f64(), &[]);
            }
            Observed::Handled { handler, row, took, result } => {
                let outcome = result.map_or_else(ErrorClass::as_str, |()| "done");
                let labels = [
                    KeyValue::new("event", row.envelope.event_name().to_string()),
                    KeyValue::new("handler", handler.to_owned()),
                    KeyValue::new("outcome", outcome),
                ];
                self.attempts.add(1, &labels);
                self.handler_duration.record(took.as_secs_f64(), &labels);
                if result.is_ok() {
                    self.handler_latency.record(time_since(row.due_at()).as_secs_f64(), &labels[..2]);
                }
            }
            Observed::Ended(end) => self.ended(end),
            Observed::LeasesLost { rows } => self.leases_lost.add(rows, &[]),
            Observed::Received { subscription, stored, skipped, .. } => {
                self.count_received(subscription, &[("stored", stored), ("skipped", skipped)]);
            }
            Observed::Discarded { subscription, duplicates, ignored } => {
                self.count_received(subscription, &[("duplicate", duplicates), ("ignored", ignored)]);
            }
            Observed::Jumped { subscription, missed, .. } => {
                self.count_received(subscription, &[("missed", missed)]);
            }
            Observed::Behind { subscription, messages } => {
                record_gauge(
                    &self.meter,
                    names::BEHIND,
                    &[subscription.to_owned()],
                    GaugeValue::Count(messages),
                );
            }
            Observed::StoreFailed { operation, .. } => {
                self.store_failures.add(1, &[KeyValue::new("operation", operation)]);
            }
        }
    }

    fn count_received(&self, subscription: &str, results: &[(&'static str, u64)]) {
        for &(result, messages) in results {
            let subscription = KeyValue::new("subscription", subscription.to_owned());
            self.received.add(messages, &[subscription, KeyValue::new("result", result)]);
        }
    }

    fn ended(&self, end: &AttemptResult) {
        let unreadable = || "unreadable".to_owned();
        let (event, result, class) = match end {
            AttemptResult::Dispatched { event, age } => {
                self.delivery_duration
                    .record(age.as_secs_f64(), &[KeyValue::new("event", event.to_string())]);
                (event.to_string(), "dispatched", "")
            }
            AttemptResult::Retried { event, class } => {
                (event.as_ref().map_or_else(unreadable, ToString::to_string), "retried", class.as_str())
            }
            AttemptResult::Waits { event, class } => (event.to_string(), "waiting", class.as_str()),
            AttemptResult::Dead(letter) => (
                letter.event_name().map_or_else(unreadable, |name| name.to_string()),
                "dead",
                letter.class.as_str(),
            ),
            AttemptResult::TooLate { event } => (event.to_string(), "too-late", ""),
            AttemptResult::Released { event } => (event.to_string(), "released", ""),
        };
        let labels =
            [KeyValue::new("event", event), KeyValue::new("result", result), KeyValue::new("class", class)];
        self.ended.add(1, &labels);
    }

    fn signals(&self, signals: &Signals) {
        // No user code runs while the lock is held.
        let mut last = self.last.lock();
        let last = last.entry((Origin::current().shard.clone(), signals.tables.clone())).or_default();
        let earlier = std::mem::replace(last, gauges(signals));
        for gauge in &*last {
            for (labels, value) in &gauge.values {
                record_gauge(&self.meter, gauge.metric, labels, *value);
            }
        }
        // A gauge keeps its last value, so it must be reset when its event, dead letters or handler disappear.
        for (earlier, gauge) in earlier.iter().zip(&*last) {
            let current: BTreeSet<_> = gauge.values.iter().map(|(labels, _)| labels).collect();
            for (labels, value) in earlier.values.iter().filter(|(labels, _)| !current.contains(labels)) {
                let zero = match value {
                    GaugeValue::Count(_) => GaugeValue::Count(0),
                    GaugeValue::Id(_) => GaugeValue::Id(0),
                    GaugeValue::Time(_) => GaugeValue::Time(Duration::ZERO),
                };
                record_gauge(&self.meter, gauge.metric, labels, zero);
            }
        }
    }
}
