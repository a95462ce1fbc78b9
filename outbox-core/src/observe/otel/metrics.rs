//! Records OpenTelemetry metrics.

use super::{
    instruments::{
        Counter, Gauge, Histogram, LONG, SHORT, counter, durations, gauge, histogram, id_gauge, seconds,
    },
    names,
};
use crate::{
    observe::{AttemptResult, Observed, time_since, written_events},
    operate::{BlockedSchedule, EventSignals, HandlerSignals, Signals},
    origin::Origin,
    row::ErrorClass,
};
use opentelemetry::{
    KeyValue,
    metrics::{Meter, ObservableCounter},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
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
    behind: Gauge<u64>,
    lag: Gauge<f64>,
    rows: Gauge<u64>,
    unroutable: Gauge<u64>,
    failing: Gauge<u64>,
    dead_letters: Gauge<u64>,
    blocked_keys: Gauge<u64>,
    blocked_followers: Gauge<u64>,
    handler_backlog: Gauge<u64>,
    handler_lag: Gauge<f64>,
    handler_dead: Gauge<u64>,
    handler_unroutable: Gauge<u64>,
    handler_running: Gauge<u64>,
    schedule_blocked: Gauge<i64>,
    relays: Gauge<u64>,
    pauses: Gauge<u64>,
    signals_at: Gauge<f64>,
    /// The label values recorded so far, by shard and table name. Each outbox has its own monitor.
    seen: Mutex<BTreeMap<(Option<String>, String), Seen>>,
}

/// The label values for which gauges have been recorded. A gauge keeps its last value, so it must be reset to zero when
/// its event, dead letters or handler disappear.
#[derive(Debug, Default)]
struct Seen {
    events: BTreeSet<String>,
    dead: BTreeSet<(String, &'static str)>,
    handlers: BTreeSet<String>,
    schedules: Vec<BlockedSchedule>,
}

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
            behind: gauge(meter, names::BEHIND),
            lag: seconds(meter, names::LAG),
            rows: gauge(meter, names::ROWS),
            unroutable: gauge(meter, names::UNROUTABLE),
            failing: gauge(meter, names::FAILING),
            dead_letters: gauge(meter, names::DEAD_LETTERS),
            blocked_keys: gauge(meter, names::BLOCKED_KEYS),
            blocked_followers: gauge(meter, names::BLOCKED_FOLLOWERS),
            handler_backlog: gauge(meter, names::HANDLER_BACKLOG),
            handler_lag: seconds(meter, names::HANDLER_LAG),
            handler_dead: gauge(meter, names::HANDLER_DEAD),
            handler_unroutable: gauge(meter, names::HANDLER_UNROUTABLE),
            handler_running: gauge(meter, names::HANDLER_RUNNING),
            schedule_blocked: id_gauge(meter, names::SCHEDULE_BLOCKED),
            relays: gauge(meter, names::RELAYS),
            pauses: gauge(meter, names::PAUSES),
            signals_at: seconds(meter, names::SIGNALS_AT),
            seen: Mutex::default(),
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
                self.behind.record(messages, &[KeyValue::new("subscription", subscription.to_owned())]);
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
        let now = Duration::from_millis(u64::try_from(signals.at.timestamp_millis()).unwrap_or(0));
        let tables = KeyValue::new("tables", signals.tables.clone());
        let label = std::slice::from_ref(&tables);
        self.signals_at.record(now.as_secs_f64(), label);
        self.relays.record(signals.relays.len() as u64, label);
        self.pauses.record(signals.pauses.len() as u64, label);
        let blocked = &signals.blocked;
        for (cause, keys) in blocked.by_cause() {
            self.blocked_keys.record(keys, &[tables.clone(), KeyValue::new("cause", cause)]);
        }
        self.blocked_followers.record(blocked.followers, label);
        // No user code runs while the lock is held.
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = seen.entry((Origin::current().shard.clone(), signals.tables.clone())).or_default();
        let mut stale_events = seen.events.clone();
        let mut stale_dead = seen.dead.clone();
        for event in &signals.events {
            let name = event.event_name().to_string();
            stale_events.remove(&name);
            self.event(&tables, &name, event, signals.lag_of(event));
            for (class, count) in &event.dead {
                stale_dead.remove(&(name.clone(), class.as_str()));
                self.dead(&tables, &name, class.as_str(), *count);
                seen.dead.insert((name.clone(), class.as_str()));
            }
            seen.events.insert(name);
        }
        for name in stale_events {
            self.event(&tables, &name, &EventSignals::empty(String::new(), 0, None), Duration::ZERO);
        }
        for (name, class) in stale_dead {
            self.dead(&tables, &name, class, 0);
        }
        let current = signals.handlers.iter().map(|handler| handler.id.clone()).collect();
        for id in std::mem::replace(&mut seen.handlers, current).difference(&seen.handlers) {
            self.handler(&tables, id, &HandlerSignals::default(), signals);
        }
        for handler in &signals.handlers {
            self.handler(&tables, &handler.id, handler, signals);
        }
        let earlier = std::mem::replace(&mut seen.schedules, signals.blocked_schedules.clone());
        for freed in earlier.iter().filter(|blocked| !seen.schedules.contains(blocked)) {
            self.schedule(&tables, freed, 0);
        }
        for blocked in &seen.schedules {
            self.schedule(&tables, blocked, blocked.row.0);
        }
    }

    fn schedule(&self, tables: &KeyValue, blocked: &BlockedSchedule, row: i64) {
        let labels = [
            tables.clone(),
            KeyValue::new("schedule", blocked.schedule.clone()),
            KeyValue::new("event", blocked.event.name.to_string()),
            KeyValue::new("handler", blocked.handler.clone().unwrap_or_default()),
        ];
        self.schedule_blocked.record(row, &labels);
    }

    fn handler(&self, tables: &KeyValue, id: &str, handler: &HandlerSignals, signals: &Signals) {
        let labels = [tables.clone(), KeyValue::new("handler", id.to_owned())];
        self.handler_backlog.record(handler.backlog(), &labels);
        self.handler_lag.record(signals.age(handler.ready_since()).as_secs_f64(), &labels);
        self.handler_dead.record(handler.dead_letters(), &labels);
        self.handler_unroutable.record(signals.unroutable_of(handler), &labels);
        self.handler_running.record(handler.is_running.into(), &labels);
    }

    fn event(&self, tables: &KeyValue, name: &str, event: &EventSignals, lag: Duration) {
        let labels = [tables.clone(), KeyValue::new("event", name.to_owned())];
        // Events that no relay handles aren't late; `outbox.unroutable` counts them.
        let lag = if event.is_routable == Some(false) { Duration::ZERO } else { lag };
        self.lag.record(lag.as_secs_f64(), &labels);
        self.unroutable.record(event.unroutable(), &labels);
        self.failing.record(event.failing, &labels);
        let states = [
            ("ready", event.ready),
            ("blocked", event.blocked),
            ("retrying", event.retrying),
            ("scheduled", event.scheduled),
            ("claimed", event.claimed),
            ("expired", event.expired),
        ];
        for (state, rows) in states {
            let [tables, name] = labels.clone();
            self.rows.record(rows, &[tables, name, KeyValue::new("state", state)]);
        }
    }

    fn dead(&self, tables: &KeyValue, event: &str, class: &'static str, count: u64) {
        let event = KeyValue::new("event", event.to_owned());
        self.dead_letters.record(count, &[tables.clone(), event, KeyValue::new("class", class)]);
    }
}
