//! What an operator is told after an outage of the mail provider, compared with the provider's own record.

use super::{browser::Browser, processes::Web};
use crate::{
    mail::{Mail, Mailer},
    processes,
    provider::Provider,
    settings::Settings,
};
use chrono::{DateTime, TimeDelta, Utc};
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider};
use outbox_tests::{command::outbox, database::TestDatabase, for_each_empty_database, wait::until};
use serde_json::Value;
use std::{
    io,
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};
use tokio::net::TcpListener;
use tracing_subscriber::{filter::LevelFilter, prelude::*};

for_each_empty_database! {
    #[ignore = "needs Chromium"]
    all_tools_agree_with_the_calls_of_the_mail_handler,
}

const HANDLER: &str = "mail.verify-address";
const FAILURES: usize = 3;

/// The message id and the time of each call.
type Calls = Arc<Mutex<Vec<(String, DateTime<Utc>)>>>;

/// The spans of all tests in this process.
static SPANS: LazyLock<InMemorySpanExporter> = LazyLock::new(|| {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    tracing_subscriber::registry().with(layer.with_filter(LevelFilter::INFO)).init();
    outbox_seaorm::otel::propagate().unwrap();
    exporter
});

fn mailer(calls: Calls) -> Mailer {
    Mailer::Function(Arc::new(move |mail: Mail| {
        let mut calls = calls.lock().unwrap();
        calls.push((mail.id.to_string(), Utc::now()));
        if calls.len() <= FAILURES { Err(io::Error::other("421 the provider is down")) } else { Ok(()) }
    }))
}

fn time(value: &Value) -> DateTime<Utc> {
    value.as_str().unwrap().parse().unwrap()
}

async fn all_tools_agree_with_the_calls_of_the_mail_handler(database: &TestDatabase) {
    LazyLock::force(&SPANS);
    let calls = Calls::default();
    let mut settings = Settings::default();
    settings.outbox.program = "shop".to_owned();
    settings.outbox.retry.base = Duration::from_millis(200);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let metrics = listener.local_addr().unwrap();
    let options = processes::with_metrics(
        processes::options(&settings, mailer(calls.clone()), Provider::default()),
        listener,
    )
    .unwrap();
    let web = Web::start_for(Some("ann"), database, options).await;
    assert_eq!(web.send("POST /users", r#"{"email":"ann@example.com"}"#).await.0, 201);
    until("the mail is sent", async || {
        database.count("outbox_deliveries WHERE finished_at IS NOT NULL").await == 1
    })
    .await;
    let seen_at = Utc::now();
    let calls = calls.lock().unwrap().clone();
    assert_eq!(calls.len(), FAILURES + 1);
    let (message, sent_at) = calls.last().unwrap();

    let shown = outbox(database, &["show", "--message", message, "--json"]).await.success().json();
    let history = &shown["handlers"][0];
    assert!(
        history["handler"] == HANDLER && history["state"] == "succeeded" && history["failures"] == FAILURES,
        "{shown}"
    );
    // SQLite has milliseconds.
    let is_after =
        |value, call: DateTime<Utc>| (call - TimeDelta::milliseconds(1)..=seen_at).contains(&time(value));
    let failure = &history["attempts"][0];
    assert!(
        is_after(&failure["first_failed_at"], calls[0].1) && is_after(&failure["failed_at"], calls[2].1),
        "{shown}"
    );
    assert!(is_after(&history["succeeded_at"], *sent_at), "{shown}");

    let browser = Browser::open().await;
    browser
        .goto(&format!("http://{}/ops/outbox/events/{}", web.address, shown["row"]["id"].as_str().unwrap()))
        .await;
    let row = browser.find("#handlers tbody tr").await.text().await.unwrap();
    let at = format!("at {}", time(&history["succeeded_at"]).format("%H:%M:%S"));
    assert!(
        [HANDLER, "succeeded", &at, "failed 3 times", "421 the provider is down"]
            .iter()
            .all(|part| row.contains(part)),
        "{row}"
    );
    browser.close().await;

    let scraper = Web { address: metrics, ..web };
    let raised_at = time(&shown["row"]["occurred_at"]);
    check_metrics(&scraper.send("GET /metrics", "").await.1, *sent_at - raised_at, seen_at - raised_at);
    check_spans(&calls);
    drop(scraper.stop);
    scraper.task.await.unwrap().unwrap();
}

fn check_metrics(text: &str, least: TimeDelta, most: TimeDelta) {
    let value = |metric: &str, label: &str| -> f64 {
        let is_wanted = |line: &&str| {
            line.starts_with(&format!("{metric}{{")) && line.contains(HANDLER) && line.contains(label)
        };
        text.lines()
            .find(is_wanted)
            .unwrap_or_else(|| panic!("{metric}: {text}"))
            .rsplit(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    };
    let counts = [
        value("outbox_handler_calls_total", "transient"),
        value("outbox_handler_calls_total", "done"),
        value("outbox_handler_latency_seconds_count", ""),
    ];
    assert_eq!(counts.map(|count| count.to_string()), ["3", "1", "1"]);
    let latency = value("outbox_handler_latency_seconds_sum", "");
    assert!((least.as_seconds_f64()..=most.as_seconds_f64()).contains(&latency), "{least} {latency} {most}");
}

fn check_spans(calls: &[(String, DateTime<Utc>)]) {
    let mut spans = SPANS.get_finished_spans().unwrap();
    spans.retain(|span| {
        span.attributes
            .iter()
            .any(|label| label.key.as_str() == "messaging.message.id" && label.value.as_str() == calls[0].0)
    });
    assert_eq!(spans.len(), calls.len(), "{spans:?}");
    for (number, (span, (_, at))) in spans.iter().zip(calls).enumerate() {
        assert_eq!((&*span.name, &span.span_kind), (&*format!("process {HANDLER}"), &SpanKind::Consumer));
        assert_eq!(matches!(span.status, Status::Error { .. }), number < FAILURES);
        assert!((span.start_time..=span.end_time).contains(&std::time::SystemTime::from(*at)), "{span:?}");
    }
}
