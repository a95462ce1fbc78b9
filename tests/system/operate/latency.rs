use chrono::{DateTime, TimeDelta, Utc};
use opentelemetry::metrics::MeterProvider;
use opentelemetry_sdk::metrics::{
    InMemoryMetricExporter, SdkMeterProvider,
    data::{AggregatedMetrics, MetricData, ScopeMetrics},
};
use outbox_core::{
    Batch, Envelope, HandlerError, MessageContext, Relay, Router, Scheduled, otel::Metrics,
    publish::Publication, testing::MemoryStore,
};
use outbox_tests::{copies::Copies, events::OrderPlaced};
use std::{collections::BTreeMap, time::Duration};

/// The count and the sum of `outbox.handler.latency`, by handler.
fn latencies(exporter: &InMemoryMetricExporter) -> BTreeMap<String, (u64, f64)> {
    let batches = exporter.get_finished_metrics().unwrap();
    let mut metrics = batches[0].scope_metrics().flat_map(ScopeMetrics::metrics);
    let metric = metrics.find(|metric| metric.name() == "outbox.handler.latency").unwrap();
    let AggregatedMetrics::F64(MetricData::Histogram(histogram)) = metric.data() else {
        panic!("{metric:?}")
    };
    let points = histogram.data_points().map(|point| {
        let handler = point.attributes().find(|label| label.key.as_str() == "handler").unwrap();
        (handler.value.to_string(), (point.count(), point.sum()))
    });
    points.collect()
}

#[outbox_tests::test(start_paused = true)]
async fn each_kind_of_handler_counts_from_when_the_event_was_due() {
    let exporter = InMemoryMetricExporter::default();
    let provider = SdkMeterProvider::builder().with_periodic_exporter(exporter.clone()).build();
    let metrics = Metrics::new(&provider.meter("outbox"));
    let (own, received) = (MemoryStore::default(), MemoryStore::default());
    let second_time = async |_: OrderPlaced, cx: MessageContext| match cx.attempt() {
        1 => Err(HandlerError::transient("not yet")),
        _ => Ok(()),
    };
    let router = Router::builder()
        .on("shop.ordinary", second_time)
        .on("shop.independent", second_time)
        .on("shop.limited", second_time)
        .on_batch("shop.batch", 10, async |_: Batch<OrderPlaced>| Ok::<_, HandlerError>(()))
        .publish(Publication::new("shop.publication", Copies::new(received.clone())).events("orders.*"))
        .independent("shop.independent")
        .rate("shop.limited", 100, Duration::from_secs(1));
    let relay = Relay::new(own.clone(), router.build().unwrap()).observe(metrics.relay());
    let consumer = Router::builder().on("billing.consumer", second_time).build().unwrap();
    let consumer = Relay::new(received, consumer).observe(metrics.relay());

    // One event was raised ten days ago and is due now. The other one has been due for an hour.
    let began: DateTime<Utc> = Utc::now();
    let order = OrderPlaced { order_id: 1, total_cents: 1 };
    let mut scheduled = Envelope::new(&Scheduled::after(Duration::from_secs(1), order.clone())).unwrap();
    scheduled.occurred_at -= TimeDelta::days(10);
    let mut late = Envelope::new(&order).unwrap();
    late.occurred_at -= TimeDelta::hours(1);
    own.append_envelopes(&[scheduled, late]).unwrap();
    for _ in 0..8 {
        tokio::time::advance(Duration::from_mins(1)).await;
        relay.pass().await.unwrap();
        consumer.pass().await.unwrap();
    }
    provider.force_flush().unwrap();
    let latencies = latencies(&exporter);
    let most = 3_600.0 + 2.0 * (Utc::now() - began).as_seconds_f64();
    assert_eq!(latencies.len(), 6, "{latencies:?}");
    assert!(
        latencies.values().all(|(count, sum)| *count == 2 && (3_600.0..=most).contains(sum)),
        "{latencies:?}"
    );
}
