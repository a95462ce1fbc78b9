//! The metrics that an OpenTelemetry exporter receives.

use super::Surface;
use opentelemetry_sdk::metrics::{
    InMemoryMetricExporter,
    data::{self, AggregatedMetrics, MetricData},
};
use outbox_core::{
    EventName, OutboxOperator, RowId, StoreError, StoreErrorKind, observe::Observed,
    operate::BlockedSchedule, otel::Metrics,
};
use outbox_seaorm::SeaOrmStore;
use std::time::Duration;

/// Records what a healthy relay doesn't report: the state of the tables, failures, and the work of a consumer.
pub(super) async fn record_the_rest(metrics: &Metrics, store: &SeaOrmStore) {
    let mut signals = store.signals().await.unwrap();
    let event = EventName::new("probe.due", 1);
    signals.blocked_schedules.push(BlockedSchedule {
        schedule: "probe".to_owned(),
        row: RowId(1),
        event,
        handler: None,
    });
    metrics.signals()(&signals);
    let (record, error) = (metrics.relay(), &StoreError::new(StoreErrorKind::Unavailable, "away"));
    record(&Observed::StoreFailed { operation: "claim", error });
    record(&Observed::LeasesLost { rows: 1 });
    record(&Observed::Received { subscription: "probe", stored: 1, skipped: 1, took: Duration::ZERO });
    record(&Observed::Behind { subscription: "probe", messages: 1 });
}

/// Lines such as `metric outbox.rows gauge {row}` and `label outbox.rows state=ready`.
pub(super) fn exported(exporter: &InMemoryMetricExporter) -> Surface {
    let mut surface = Surface::new();
    for resource in exporter.get_finished_metrics().unwrap() {
        for metric in resource.scope_metrics().flat_map(data::ScopeMetrics::metrics) {
            let (kind, labels) = match metric.data() {
                AggregatedMetrics::F64(data) => kind_and_labels(data),
                AggregatedMetrics::U64(data) => kind_and_labels(data),
                AggregatedMetrics::I64(data) => kind_and_labels(data),
            };
            let name = metric.name();
            surface.insert(format!("metric {name} {kind} {}", metric.unit()));
            // Whether a relay claims and releases the rows behind a failed one depends on timing.
            let labels = labels.iter().filter(|label| label.value.as_str() != "released");
            surface.extend(labels.map(|label| format!("label {name} {}={}", label.key, label.value)));
        }
    }
    surface
}

fn kind_and_labels<T>(data: &MetricData<T>) -> (&str, Vec<&opentelemetry::KeyValue>) {
    match data {
        MetricData::Gauge(gauge) => {
            ("gauge", gauge.data_points().flat_map(data::GaugeDataPoint::attributes).collect())
        }
        MetricData::Sum(sum) => {
            ("counter", sum.data_points().flat_map(data::SumDataPoint::attributes).collect())
        }
        MetricData::Histogram(histogram) => {
            ("histogram", histogram.data_points().flat_map(data::HistogramDataPoint::attributes).collect())
        }
        MetricData::ExponentialHistogram(_) => unreachable!("only a view creates these"),
    }
}
