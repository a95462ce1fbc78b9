//! The metrics of a `Monitor` in Prometheus' text format, for services that don't export their own.

use crate::{context::Cx, failure::Failure};
use axum::{Extension, http::header::CONTENT_TYPE, response::IntoResponse};
use outbox_core::{
    operate::Signals,
    spi::{Gauge, GaugeValue, gauges},
};

pub(crate) async fn show(Extension(cx): Cx) -> Result<impl IntoResponse, Failure> {
    // While the database is down, the cached snapshot keeps its old timestamp, which an alert can detect.
    let signals = &cx.snapshot()?.signals;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4")], text(signals)))
}

/// Formats the signals in Prometheus' text format, with the names and labels of `outbox_core::otel::METRICS`.
fn text(signals: &Signals) -> String {
    let escaped = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let mut lines = Vec::new();
    for Gauge { metric, values } in gauges(signals) {
        let name = metric.name.replace('.', "_") + if metric.unit == "s" { "_seconds" } else { "" };
        lines.push(format!("# TYPE {name} gauge\n"));
        for (labels, value) in values {
            let labels = metric.labels.iter().zip(&labels);
            let labels: Vec<_> =
                labels.map(|(label, value)| format!("{label}=\"{}\"", escaped(value))).collect();
            let value = match value {
                GaugeValue::Count(n) => n.to_string(),
                GaugeValue::Id(id) => id.to_string(),
                GaugeValue::Time(time) => time.as_secs_f64().to_string(),
            };
            lines.push(format!("{name}{{{}}} {value}\n", labels.join(",")));
        }
    }
    lines.concat()
}
