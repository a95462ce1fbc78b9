//! Instruments that add the label `shard`, if the task that records has one.

use crate::{
    observe::{gauges::GaugeValue, names::MetricInfo},
    origin::Origin,
};
use opentelemetry::{
    KeyValue,
    metrics::{self, InstrumentBuilder, Meter},
};
use std::borrow::Cow;

#[derive(Debug)]
pub(super) struct Counter<T>(metrics::Counter<T>);

impl<T> Counter<T> {
    pub(super) fn add(&self, value: T, labels: &[KeyValue]) {
        self.0.add(value, &with_shard(labels));
    }
}

#[derive(Debug)]
pub(super) struct Histogram<T>(metrics::Histogram<T>);

impl<T> Histogram<T> {
    pub(super) fn record(&self, value: T, labels: &[KeyValue]) {
        self.0.record(value, &with_shard(labels));
    }
}

fn with_shard(labels: &[KeyValue]) -> Cow<'_, [KeyValue]> {
    match &Origin::current().shard {
        Some(shard) => [labels, &[KeyValue::new("shard", shard.clone())]].concat().into(),
        None => labels.into(),
    }
}

pub(super) fn counter(meter: &Meter, info: MetricInfo) -> Counter<u64> {
    Counter(described(meter.u64_counter(info.name), info).build())
}

/// Records the value of a gauge. The meter keeps one instrument for each name, and gauges are recorded only every few seconds.
pub(super) fn record_gauge(meter: &Meter, info: MetricInfo, labels: &[String], value: GaugeValue) {
    let labels: Vec<_> =
        info.labels.iter().zip(labels).map(|(name, value)| KeyValue::new(*name, value.clone())).collect();
    let labels = with_shard(&labels);
    match value {
        GaugeValue::Count(n) => described(meter.u64_gauge(info.name), info).build().record(n, &labels),
        GaugeValue::Id(id) => described(meter.i64_gauge(info.name), info).build().record(id, &labels),
        GaugeValue::Time(time) => {
            described(meter.f64_gauge(info.name), info).build().record(time.as_secs_f64(), &labels);
        }
    }
}

fn described<T>(builder: InstrumentBuilder<'_, T>, info: MetricInfo) -> InstrumentBuilder<'_, T> {
    builder.with_unit(info.unit).with_description(info.meaning)
}

/// The bucket boundaries of all durations, in seconds.
pub(super) const SHORT: [f64; 16] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0];
/// The further boundaries of latencies, which include outages.
pub(super) const LONG: [f64; 5] = [900.0, 3_600.0, 14_400.0, 86_400.0, 604_800.0];

pub(super) fn durations(meter: &Meter, info: MetricInfo) -> Histogram<f64> {
    histogram(meter, info, SHORT.to_vec())
}

pub(super) fn histogram(meter: &Meter, info: MetricInfo, bounds: Vec<f64>) -> Histogram<f64> {
    let histogram = meter.f64_histogram(info.name).with_unit(info.unit).with_description(info.meaning);
    Histogram(histogram.with_boundaries(bounds).build())
}
