//! Computes the gauges of an outbox from its [`Signals`], for OpenTelemetry and for the console.

use super::names::{self, MetricInfo};
use crate::operate::{EventSignals, HandlerSignals, Signals};
use std::time::Duration;

/// The current values of one metric.
#[derive(Debug)]
pub struct Gauge {
    /// The metric's name, unit and labels.
    pub metric: MetricInfo,
    /// A value for each combination of labels. The labels have the order of [`MetricInfo::labels`].
    pub values: Vec<(Vec<String>, GaugeValue)>,
}

/// The value of a gauge. A metric keeps its type, because backends reject a change.
#[derive(Clone, Copy, Debug)]
pub enum GaugeValue {
    /// A number of things.
    Count(u64),
    /// The id of a row, which is negative for a delivery.
    Id(i64),
    /// A duration, or a time since 1970.
    Time(Duration),
}

/// Returns all metrics that a monitor records, always in the same order.
pub fn gauges(signals: &Signals) -> Vec<Gauge> {
    use GaugeValue::{Count, Id, Time};

    let labels = |own: &[&str]| [&[&*signals.tables], own].concat().into_iter().map(str::to_owned).collect();
    let name = |event: &EventSignals| event.event_name().to_string();
    let single = |metric, value| Gauge { metric, values: vec![(labels(&[]), value)] };
    let by_event = |metric, value: &dyn Fn(&EventSignals) -> GaugeValue| Gauge {
        metric,
        values: signals.events.iter().map(|event| (labels(&[&name(event)]), value(event))).collect(),
    };
    let by_handler = |metric, value: &dyn Fn(&HandlerSignals) -> GaugeValue| Gauge {
        metric,
        values: signals.handlers.iter().map(|handler| (labels(&[&handler.id]), value(handler))).collect(),
    };
    let rows = signals.events.iter().flat_map(|event| {
        rows_by_state(event).map(|(state, rows)| (labels(&[&name(event), state]), Count(rows)))
    });
    let dead_letters = signals.events.iter().flat_map(|event| {
        event.dead.iter().map(|(class, rows)| (labels(&[&name(event), class.as_str()]), Count(*rows)))
    });
    let blocked_keys = signals.blocked.by_cause().map(|(cause, keys)| (labels(&[cause]), Count(keys)));
    let schedules = signals.blocked_schedules.iter().map(|blocked| {
        let handler = blocked.handler.as_deref().unwrap_or_default();
        (labels(&[&blocked.schedule, &blocked.event.name, handler]), Id(blocked.row.0))
    });
    let now = Duration::from_millis(u64::try_from(signals.at.timestamp_millis()).unwrap_or(0));
    vec![
        // Events that no relay handles aren't late; `outbox.unroutable` counts them.
        by_event(names::LAG, &|event| {
            Time(if event.is_routable == Some(false) { Duration::ZERO } else { signals.lag_of(event) })
        }),
        Gauge { metric: names::ROWS, values: rows.collect() },
        by_event(names::UNROUTABLE, &|event| Count(event.unroutable())),
        by_event(names::FAILING, &|event| Count(event.failing)),
        Gauge { metric: names::DEAD_LETTERS, values: dead_letters.collect() },
        Gauge { metric: names::BLOCKED_KEYS, values: blocked_keys.into() },
        single(names::BLOCKED_FOLLOWERS, Count(signals.blocked.followers)),
        by_handler(names::HANDLER_BACKLOG, &|handler| Count(handler.backlog())),
        by_handler(names::HANDLER_LAG, &|handler| Time(signals.age(handler.ready_since()))),
        by_handler(names::HANDLER_DEAD, &|handler| Count(handler.dead_letters())),
        by_handler(names::HANDLER_UNROUTABLE, &|handler| Count(signals.unroutable_of(handler))),
        by_handler(names::HANDLER_RUNNING, &|handler| Count(handler.is_running.into())),
        Gauge { metric: names::SCHEDULE_BLOCKED, values: schedules.collect() },
        single(names::RELAYS, Count(signals.relays.len() as u64)),
        single(names::PAUSES, Count(signals.pauses.len() as u64)),
        single(names::SIGNALS_AT, Time(now)),
    ]
}

fn rows_by_state(event: &EventSignals) -> [(&'static str, u64); 6] {
    [
        ("ready", event.ready),
        ("blocked", event.blocked),
        ("retrying", event.retrying),
        ("scheduled", event.scheduled),
        ("claimed", event.claimed),
        ("expired", event.expired),
    ]
}
