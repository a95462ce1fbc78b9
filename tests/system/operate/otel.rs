#![allow(clippy::float_cmp)] // The values are small counts.

use axum::{body::Body, extract::Request};
use opentelemetry::{KeyValue, metrics::MeterProvider};
use opentelemetry_sdk::metrics::{InMemoryMetricExporter, SdkMeterProvider, data};
use outbox_core::{
    Envelope, HandlerError, MessageId, Monitor, OutboxOperator, Relay, Router, RowId,
    observe::Observed,
    operate::BlockedSchedule,
    otel::{METRICS, MetricInfo, Metrics},
    testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::{OrderPlaced, placed},
    handed_over::{announce, handed_over},
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::until,
};
use outbox_web::{Console, Operator};
use sea_orm::ConnectionTrait;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::sync::oneshot;
use tower::ServiceExt;

/// A meter provider that collects metrics in memory.
struct Collected {
    provider: SdkMeterProvider,
    exporter: InMemoryMetricExporter,
}

impl Collected {
    fn new() -> Self {
        let exporter = InMemoryMetricExporter::default();
        let provider = SdkMeterProvider::builder().with_periodic_exporter(exporter.clone()).build();
        Self { provider, exporter }
    }

    /// All metrics by name.
    fn metrics(&self) -> BTreeMap<String, Seen> {
        self.exporter.reset();
        self.provider.force_flush().unwrap();
        let mut all = BTreeMap::new();
        for resource in self.exporter.get_finished_metrics().unwrap() {
            for metric in resource.scope_metrics().flat_map(data::ScopeMetrics::metrics) {
                let seen = Seen { unit: metric.unit().to_owned(), ..seen(metric.data()) };
                all.insert(metric.name().to_owned(), seen);
            }
        }
        all
    }
}

#[derive(Debug, Default)]
struct Seen {
    unit: String,
    is_counter: bool,
    values: BTreeMap<BTreeMap<String, String>, f64>,
}

#[allow(clippy::cast_precision_loss)] // Small counts.
fn seen(data: &data::AggregatedMetrics) -> Seen {
    use data::{AggregatedMetrics, MetricData};
    fn labels<'a>(attributes: impl Iterator<Item = &'a KeyValue>) -> BTreeMap<String, String> {
        attributes.map(|label| (label.key.to_string(), label.value.to_string())).collect()
    }
    fn of<T: Copy>(data: &MetricData<T>, number: impl Fn(T) -> f64) -> Seen {
        let mut seen = Seen::default();
        match data {
            MetricData::Gauge(gauge) => {
                seen.values.extend(gauge.data_points().map(|p| (labels(p.attributes()), number(p.value()))));
            }
            MetricData::Sum(sum) => {
                seen.is_counter = sum.is_monotonic();
                seen.values.extend(sum.data_points().map(|p| (labels(p.attributes()), number(p.value()))));
            }
            MetricData::Histogram(histogram) => {
                let points = histogram.data_points();
                seen.values.extend(points.map(|p| (labels(p.attributes()), p.count() as f64)));
            }
            MetricData::ExponentialHistogram(_) => {}
        }
        seen
    }
    match data {
        AggregatedMetrics::F64(data) => of(data, |value| value),
        AggregatedMetrics::U64(data) => of(data, |value| value as f64),
        AggregatedMetrics::I64(data) => of(data, |value| value as f64),
    }
}

impl Seen {
    /// Sums the values with a label, or all values.
    fn sum(&self, label: Option<(&str, &str)>) -> f64 {
        let matches = |labels: &BTreeMap<String, String>| {
            label.is_none_or(|(key, value)| labels.get(key).is_some_and(|found| found == value))
        };
        self.values.iter().filter(|(labels, _)| matches(labels)).map(|(_, value)| value).sum()
    }
}

/// The name of a metric in Prometheus.
fn prometheus_name(name: &str, seen: &Seen) -> String {
    let unit = if seen.unit == "s" { "_seconds" } else { "" };
    let total = if seen.is_counter { "_total" } else { "" };
    format!("{}{unit}{total}", name.replace('.', "_"))
}

fn mixed() -> Router {
    let handle = |event: OrderPlaced| async move {
        match event.order_id {
            1 => Err(HandlerError::terminal("no")),
            2 => Err(HandlerError::unavailable("away")),
            _ => Ok(()),
        }
    };
    Router::builder().on("tests.handle", handle).build().unwrap()
}

/// Runs a relay and a monitor until every metric has a value.
async fn record_all(collected: &Collected) -> MemoryStore {
    let store = MemoryStore::default();
    let unknown = Envelope::stored(MessageId::new(), "tests.unknown-event".into(), 1, "{}".into());
    store.append_envelopes(&[placed(1), placed(3), unknown]).unwrap();
    let meter = collected.provider.meter("outbox");
    let metrics = Metrics::new(&meter);
    let running =
        Running::start(Relay::new(store.clone(), mixed()).with_config(fast()).observe(metrics.relay()));
    // The next event opens the circuit, so that these would wait.
    let attempts = || collected.metrics().get("outbox.attempts").map_or(0.0, |seen| seen.sum(None));
    until("the first events are handled", async || attempts() >= 2.0).await;
    store.append_envelopes(&[placed(2)]).unwrap();
    let (record, subscription) = (metrics.relay(), "mail");
    record(&Observed::Received { subscription, stored: 2, skipped: 1, took: Duration::ZERO });
    record(&Observed::Behind { subscription, messages: 3 });
    let report = metrics.signals();
    let monitor = Monitor::new(store.clone()).every(Duration::from_millis(100)).on_signals(move |signals| {
        let (mut signals, event) = (signals.clone(), "tests.nightly.v1".parse().unwrap());
        let blocked = BlockedSchedule { schedule: "nightly".into(), row: RowId(7), event, handler: None };
        signals.blocked_schedules.push(blocked);
        report(&signals);
    });
    let (stop, stopped) = oneshot::channel::<()>();
    let watching = tokio::spawn(monitor.run(async { drop(stopped.await) }));
    until("the monitor has seen what is left", async || {
        let metrics = collected.metrics();
        let is = |name: &str, label, value: f64| {
            metrics.get(name).is_some_and(|seen| seen.sum(Some(label)) >= value)
        };
        is("outbox.dead_letters", ("class", "terminal"), 1.0)
            && is("outbox.unroutable", ("event", "tests.unknown-event.v1"), 1.0)
            && is("outbox.attempts", ("result", "waiting"), 1.0)
            && is("outbox.rows", ("state", "retrying"), 1.0)
    })
    .await;
    running.stop().await;
    drop(stop);
    watching.await.unwrap();
    store
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_have_the_documented_names_units_and_labels() {
    let collected = Collected::new();
    record_all(&collected).await;
    let found = collected.metrics();
    // No lease was lost, and the store didn't fail.
    let silent = ["outbox.leases.lost", "outbox.store.failures"];
    for metric in METRICS.iter().filter(|metric| !silent.contains(&metric.name)) {
        let seen = found.get(metric.name).unwrap_or_else(|| panic!("{} was not recorded", metric.name));
        assert_eq!(seen.unit, metric.unit, "{}", metric.name);
        let labels: BTreeSet<&str> = seen.values.keys().flatten().map(|(key, _)| key.as_str()).collect();
        assert_eq!(labels, metric.labels.iter().copied().collect(), "{}", metric.name);
    }
    assert!(found.keys().all(|name| METRICS.iter().any(|metric| metric.name == name)), "{:?}", found.keys());
    assert_eq!(found["outbox.attempts"].sum(Some(("result", "dispatched"))), 1.0);
    assert_eq!(found["outbox.delivery.duration"].sum(None), 1.0);
    assert_eq!(found["outbox.handler.calls"].sum(Some(("outcome", "terminal"))), 1.0);
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn gauges_return_to_zero() {
    let collected = Collected::new();
    let metrics = Metrics::new(&collected.provider.meter("outbox"));
    let store = MemoryStore::default();
    let record = metrics.signals();
    let look = async || record(&store.signals().await.unwrap());
    store.append_envelopes(&[placed(1), placed(3)]).unwrap();
    look().await;
    let rows = |state| collected.metrics()["outbox.rows"].sum(Some(("state", state)));
    assert_eq!(rows("ready"), 2.0);
    let mut received = MemoryStore::default().signals().await.unwrap();
    received.tables = "in_outbox".to_owned();
    record(&received);
    assert_eq!(rows("ready"), 2.0, "the monitor of other tables changes nothing");
    Relay::new(store.clone(), mixed()).pass().await.unwrap();
    look().await;
    assert_eq!(rows("ready"), 0.0);
    assert_eq!(collected.metrics()["outbox.lag"].sum(None), 0.0);
    let dead = || collected.metrics()["outbox.dead_letters"].sum(None);
    assert_eq!(dead(), 1.0);
    let id =
        store.rows().iter().find(|row| row.finished_at.is_some() && row.last_error.is_some()).unwrap().id;
    store.skip(id, "ann", None).await.unwrap();
    look().await;
    assert_eq!(dead(), 0.0);
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_handler_has_its_own_gauges() {
    let database = TestDatabase::ready(Backend::Sqlite, "otel::handlers").await;
    handed_over(&database).await;
    let (collected, store) = (Collected::new(), SeaOrmStore::new(database.db.clone()));
    let record = Metrics::new(&collected.provider.meter("outbox")).signals();
    let gauges = |handler| {
        let found = collected.metrics();
        let of = |name| found[&format!("outbox.handler.{name}")].sum(Some(("handler", handler)));
        (["backlog", "dead_letters", "unroutable", "running"].map(of), of("lag") > 0.0)
    };
    let mut signals = store.signals().await.unwrap();
    record(&signals);
    assert_eq!(gauges("fax.send"), ([3.0, 0.0, 3.0, 0.0], true));
    assert_eq!(gauges("mail.old"), ([0.0, 2.0, 0.0, 1.0], false));
    signals.handlers.clear();
    record(&signals);
    assert_eq!([gauges("fax.send"), gauges("mail.old")], [([0.0; 4], false); 2], "they are gone");
    database.drop().await;
}

/// The metrics of an expression. Fails if one of them, or one of the labels, doesn't exist.
fn metrics_of(expr: &str, known: &BTreeMap<String, BTreeSet<&str>>) -> BTreeSet<String> {
    let words = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    // Histograms have `le`, and all metrics of a named shard have `shard`.
    // Prometheus adds the others when it reads the metrics of a service.
    let (mut used, mut labels) = (BTreeSet::new(), BTreeSet::from(["le", "namespace", "job", "shard"]));
    for word in words(expr).iter().filter(|word| word.starts_with("outbox_")) {
        let parts = ["_bucket", "_sum", "_count"];
        let name = parts.iter().find_map(|part| word.strip_suffix(part)).unwrap_or(word);
        labels.extend(known.get(name).unwrap_or_else(|| panic!("no metric {name} for: {expr}")));
        used.insert(name.to_owned());
    }
    let groups =
        expr.split("by (").skip(1).flat_map(|group| words(group.split(')').next().unwrap_or_default()));
    let filters =
        expr.split('{').skip(1).flat_map(|group| group.split('}').next().unwrap_or_default().split(','));
    for label in groups.chain(filters.filter_map(|filter| words(filter).first().cloned())) {
        assert!(labels.contains(&*label), "no label {label} for: {expr}");
    }
    used
}

/// Fails if an expression adds up what several monitors have measured. Only rates can be added, or one value of each
/// set of tables.
fn adds_no_copies(expr: &str) {
    let grouped = expr.split("sum by (").skip(1).filter_map(|rest| Some(rest.split_once(") (")?.1));
    for added in expr.split("sum(").skip(1).chain(grouped) {
        assert!(added.starts_with("rate(") || added.starts_with("max by (namespace, job, tables"), "{expr}");
    }
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_and_the_dashboard_use_existing_metrics_and_each_alert_has_a_runbook() {
    let collected = Collected::new();
    record_all(&collected).await;
    let found = collected.metrics();
    let mut known = BTreeMap::new();
    for metric in METRICS {
        // Two counters and the id of a row aren't recorded here.
        let name = metric.name.replace('.', "_") + if metric.unit == "{id}" { "" } else { "_total" };
        let name = found.get(metric.name).map_or(name, |seen| prometheus_name(metric.name, seen));
        known.insert(name, metric.labels.iter().copied().collect());
    }
    let read = |path: &str| {
        std::fs::read_to_string(format!("{}/../../docs/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    };
    let (alerts, metrics, runbook) = (read("alerts.yaml"), read("monitoring.md"), read("runbook.md"));
    let headings: BTreeSet<String> = runbook
        .lines()
        .filter_map(|line| line.strip_prefix("## "))
        .map(|title| title.to_lowercase().replace(' ', "-"))
        .collect();
    let (mut exprs, mut links, mut used) = (0, 0, BTreeSet::new());
    for line in alerts.lines() {
        if let Some(expr) = line.trim().strip_prefix("expr: ") {
            exprs += 1;
            let own = metrics_of(expr, &known);
            adds_no_copies(expr);
            // Otherwise a healthy service, or its other tables, hide a problem.
            let has_tables = own.iter().any(|metric| known[metric].contains("tables"));
            let labels = if has_tables { "namespace, job, tables" } else { "namespace, job" };
            let groups: Vec<_> = expr.split("by (").skip(1).collect();
            assert!(!groups.is_empty() && !expr.contains("max(") && !expr.contains("sum("), "{expr}");
            assert!(
                groups.iter().all(|group| group.starts_with(labels) && group.contains(", shard)")),
                "{expr}"
            );
            used.extend(own);
        }
        if let Some(link) = line.trim().strip_prefix("runbook_url: https://example.com/outbox/runbook#") {
            links += 1;
            assert!(headings.contains(link), "no heading for {link} in docs/runbook.md");
        }
    }
    assert_eq!(links, exprs);
    assert!(exprs > 10 && used.len() > 8, "{exprs} rules over {used:?}");
    let dashboard: serde_json::Value = serde_json::from_str(&read("grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets: Vec<_> = panels.flat_map(|panel| panel["targets"].as_array().unwrap()).collect();
    assert!(targets.len() > 10, "{}", targets.len());
    for target in targets {
        let expr = target["expr"].as_str().unwrap();
        assert!(!metrics_of(expr, &known).is_empty(), "{target}");
        adds_no_copies(expr);
    }
    for MetricInfo { name, unit, labels, .. } in METRICS {
        let row = format!("| `{name}` | {unit} | {} | ", labels.join(", "));
        assert!(metrics.contains(&row), "docs/monitoring.md has no row that begins with {row}");
    }
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_serves_the_metrics_of_a_monitor() {
    let database = TestDatabase::ready(Backend::Sqlite, "otel::console").await;
    let store = SeaOrmStore::new(database.db.clone());
    // The second event opens the circuit, so the first one has to be a dead letter before that.
    for event in [placed(1), placed(2), placed(3)] {
        Sql::new(&database).append(&[event]).await;
        Relay::new(store.clone(), mixed()).pass().await.unwrap();
    }
    // No retry may fall due between the two reads.
    let later = "'2100-01-01T00:00:00.000000+00:00'";
    let postpone = format!("UPDATE outbox SET available_at = {later}, turn_at = {later} WHERE id = 2");
    database.db.execute_unprepared(&postpone).await.unwrap();
    announce(&database, "shop-1", &["tests.handle"]).await;
    let collected = Collected::new();
    let metrics = Metrics::new(&collected.provider.meter("outbox"));
    metrics.signals()(&store.signals().await.unwrap());
    let found = collected.metrics();
    let monitored = METRICS.iter().skip_while(|metric| metric.name != "outbox.lag");
    // `workers` tests the metric of a blocked schedule.
    let expected = monitored.filter(|metric| metric.unit != "{id}").flat_map(|metric| {
        let seen = &found[metric.name];
        let name = prometheus_name(metric.name, seen);
        seen.values.iter().map(move |(labels, value)| ((name.clone(), labels.clone()), *value))
    });

    let request =
        Request::get("/metrics").extension(Operator::new("prometheus")).body(Body::empty()).unwrap();
    let response = Console::new(store).into_router().oneshot(request).await.unwrap();
    let text = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let text = String::from_utf8(text.to_vec()).unwrap();
    let served = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (name, rest) = line.split_once('{').unwrap();
        let (labels, value) = rest.split_once("} ").unwrap();
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        let labels = labels.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()));
        ((name.to_owned(), labels.collect()), value.parse().unwrap())
    });
    // Time has passed between both.
    let steady = |((name, labels), value): ((String, BTreeMap<_, _>), f64)| {
        let value = if name.ends_with("_seconds") { 0.0 } else { value };
        ((name, labels), value)
    };
    assert_eq!(served.map(steady).collect::<BTreeMap<_, _>>(), expected.map(steady).collect());
    database.drop().await;
}
