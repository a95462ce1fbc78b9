//! One process with an outbox in each of several databases.

use outbox_core::{otel::Prometheus, testing::MemoryBroker};
use outbox_seaorm::{StartOptions, prelude::*};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    events::{OrderPlaced, placed, placed_many},
    log::Log,
    proxy::Proxy,
    running::fast,
    subject::append,
    wait::until,
};
use serde_json::json;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;

async fn book(order: OrderPlaced, tx: Tx) -> Result<(), HandlerError> {
    tx.begin().await?;
    tracing::info!("booking");
    if order.order_id == 0 { Err(HandlerError::terminal("no such order")) } else { Ok(()) }
}

fn options() -> StartOptions {
    StartOptions::new().config(fast()).router(|router| router.discover_only([]).on("ledger.book", book))
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn each_shard_reports_under_its_name_and_one_that_is_down_stops_no_other() {
    let (eu, us) = (
        TestDatabase::ready(Backend::Postgres, "shard_eu").await,
        TestDatabase::ready(Backend::Postgres, "shard_us").await,
    );
    let (log, prometheus, (alerts, mut letters)) =
        (Log::of_all_threads(), Prometheus::new().unwrap(), unbounded_channel());
    let proxy = Proxy::before(&eu.url).await;
    let mut relays = Vec::new();
    for (name, url) in [("eu", &proxy.url), ("us", &us.url)] {
        let alerts = alerts.clone();
        let options = options()
            .metrics(prometheus.metrics())
            .monitor(|monitor| monitor.every(Duration::from_millis(500)));
        let options = options.on_dead_letter(move |letter| alerts.send(letter.clone()).unwrap());
        relays.push(options.shard(name).start(&connect(url, 10).await).await.unwrap());
    }
    let has =
        |text: &str, parts: &[&str]| text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
    let dead = ["outbox_dead_letters{", r#"shard="eu""#, "} 1"];
    append(&eu.db, &[placed(0)]).await;
    assert_eq!(letters.recv().await.unwrap().shard(), Some("eu"));
    until("the gauge has the dead letter", async || has(&prometheus.render(), &dead)).await;

    proxy.cut();
    until("the shard fails", async || relays[0].health().status().as_str() == "failing").await;
    for shard in [&eu, &us] {
        append(&shard.db, &placed_many(20)).await;
    }
    let calls = ["outbox_handler_calls_total{", r#"shard="us""#, "} 20"];
    until("the other shard delivers", async || has(&prometheus.render(), &calls)).await;
    assert!(has(&prometheus.render(), &dead));
    assert_eq!(json!(relays[1].health()), json!({ "shard": "us", "status": "working" }));
    proxy.fix();
    until("the shard recovers", async || eu.count("outbox WHERE status = 'dispatched'").await == 20).await;
    for relay in relays {
        relay.shutdown().await.unwrap();
    }
    let text = log.text();
    assert!(
        has(&text, &["the outbox store failed", r#"shard="eu""#])
            && has(&text, &["booking", r#"shard="us""#])
    );
    assert_eq!(
        text.lines()
            .find(|line| line.contains(" outbox_") && !line.contains("sqlx") && !line.contains("shard=")),
        None
    );
    eu.drop().await;
    us.drop().await;
}

#[outbox_tests::test]
async fn a_consumer_on_a_shard_is_refused() {
    let db = connect("sqlite::memory:", 1).await;
    let consuming =
        || options().consume(MemoryBroker::default().subscribe("shop", "orders"), ["ledger.book"]);
    let refusal = consuming().shard("eu").start(&db).await.unwrap_err().to_string();
    assert!(refusal.contains("consumer-on-shard:eu"), "{refusal}");
    for quiet in
        [consuming(), options().shard("eu"), consuming().shard("eu").accept_risk("consumer-on-shard:eu")]
    {
        assert_eq!(quiet.warnings(&db).await.unwrap(), []);
    }
    assert!(options().shard("").start(&db).await.unwrap_err().to_string().contains("needs a name"));
}
