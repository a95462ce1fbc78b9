//! The metrics of a `Monitor` in Prometheus' text format, for services that don't export their own.

use crate::{context::Cx, failure::Failure};
use axum::{Extension, http::header::CONTENT_TYPE, response::IntoResponse};
use outbox_core::operate::{EventSignals, HandlerSignals, Signals};
use std::fmt::{Display, Write};

pub(crate) async fn show(Extension(cx): Cx) -> Result<impl IntoResponse, Failure> {
    // While the database is down, the cached snapshot keeps its old timestamp, which an alert can detect.
    let signals = &cx.snapshot()?.signals;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4")], text(signals)))
}

/// Formats the signals in Prometheus' text format, with the names and labels of `outbox_core::otel::METRICS`.
fn text(signals: &Signals) -> String {
    let mut text = Text { text: String::new(), tables: &signals.tables };
    text.events("outbox_lag_seconds", signals, |event| {
        let is_routable = event.is_routable != Some(false);
        if is_routable { signals.lag_of(event).as_secs_f64() } else { 0.0 }
    });
    text.begin("outbox_rows");
    for event in &signals.events {
        let states = [
            ("ready", event.ready),
            ("blocked", event.blocked),
            ("retrying", event.retrying),
            ("scheduled", event.scheduled),
            ("claimed", event.claimed),
            ("expired", event.expired),
        ];
        for (state, rows) in states {
            text.add("outbox_rows", &[("event", &name(event)), ("state", state)], rows);
        }
    }
    text.events("outbox_unroutable", signals, EventSignals::unroutable);
    text.events("outbox_failing", signals, |event| event.failing);
    text.begin("outbox_dead_letters");
    for event in &signals.events {
        for (class, count) in &event.dead {
            text.add("outbox_dead_letters", &[("event", &name(event)), ("class", class.as_str())], count);
        }
    }
    let blocked = &signals.blocked;
    text.begin("outbox_blocked_keys");
    for (cause, keys) in blocked.by_cause() {
        text.add("outbox_blocked_keys", &[("cause", cause)], keys);
    }
    text.single("outbox_blocked_rows", blocked.followers);
    text.handlers("outbox_handler_backlog", signals, HandlerSignals::backlog);
    text.handlers("outbox_handler_lag_seconds", signals, |handler| {
        signals.age(handler.ready_since()).as_secs_f64()
    });
    text.handlers("outbox_handler_dead_letters", signals, HandlerSignals::dead_letters);
    text.handlers("outbox_handler_unroutable", signals, |handler| signals.unroutable_of(handler));
    text.handlers("outbox_handler_running", signals, |handler| u8::from(handler.is_running));
    text.begin("outbox_schedule_blocking_row");
    for stopped in &signals.blocked_schedules {
        let handler = stopped.handler.as_deref().unwrap_or_default();
        let labels = [("schedule", &*stopped.schedule), ("event", &stopped.event.name), ("handler", handler)];
        text.add("outbox_schedule_blocking_row", &labels, stopped.row);
    }
    text.single("outbox_relays", signals.relays.len());
    text.single("outbox_pauses", signals.pauses.len());
    text.single("outbox_monitor_timestamp_seconds", signals.at.timestamp());
    text.text
}

fn name(event: &EventSignals) -> String {
    event.event_name().to_string()
}

struct Text<'a> {
    text: String,
    /// The value of the `tables` label, which every metric has.
    tables: &'a str,
}

impl Text<'_> {
    fn begin(&mut self, metric: &str) {
        let _ = writeln!(self.text, "# TYPE {metric} gauge");
    }

    fn add(&mut self, metric: &str, labels: &[(&str, &str)], value: impl Display) {
        let escaped = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let tables = [("tables", self.tables)];
        let labels =
            tables.iter().chain(labels).map(|(label, value)| format!("{label}=\"{}\"", escaped(value)));
        let labels: Vec<_> = labels.collect();
        let _ = writeln!(self.text, "{metric}{{{}}} {value}", labels.join(","));
    }

    fn single(&mut self, metric: &str, value: impl Display) {
        self.begin(metric);
        self.add(metric, &[], value);
    }

    fn handlers<T: Display>(
        &mut self,
        metric: &str,
        signals: &Signals,
        value: impl Fn(&HandlerSignals) -> T,
    ) {
        self.begin(metric);
        for handler in &signals.handlers {
            self.add(metric, &[("handler", &handler.id)], value(handler));
        }
    }

    fn events<T: Display>(&mut self, metric: &str, signals: &Signals, value: impl Fn(&EventSignals) -> T) {
        self.begin(metric);
        for event in &signals.events {
            self.add(metric, &[("event", &name(event))], value(event));
        }
    }
}
