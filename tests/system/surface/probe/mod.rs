//! Lists the surface of a build by using it: a line for each command, flag, JSON key, metric, label and route.

mod cli;
mod console;
mod metrics;

use opentelemetry::metrics::MeterProvider;
use opentelemetry_sdk::metrics::{InMemoryMetricExporter, SdkMeterProvider};
use outbox_core::{HandlerError, OutboxEvent, Relay, Router, otel::Metrics};
use outbox_core::{publish::Publication, testing::MemoryBroker};
use outbox_seaorm::{EventMetadata, SeaOrmStore, append};
use outbox_tests::{
    database::{Backend, TestDatabase},
    running::{Running, fast},
    wait::until,
};
use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

pub(crate) type Surface = BTreeSet<String>;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "probe.step-taken", version = 1, ordering = key(key))]
struct StepTaken {
    key: String,
}

/// The keys of rows 1 to 7. Their names decide what the handler returns.
const KEYS: [&str; 7] = ["done", "dead-1", "dead-1", "dead-2", "retry", "retry", "done"];

async fn handle(event: StepTaken) -> Result<(), HandlerError> {
    match &*event.key {
        "done" => Ok(()),
        "retry" => Err(HandlerError::transient("not yet")),
        _ => Err(HandlerError::terminal("never")),
    }
}

/// Starts a relay, and waits until there are dispatched, dead, retrying and blocked rows.
async fn fill(database: &TestDatabase, metrics: &Metrics) -> Running {
    let tx = database.db.begin().await.unwrap();
    for key in KEYS {
        let metadata =
            EventMetadata::default().with_header("probe", if key == "retry" { "yes" } else { "no" });
        metadata.scope(async { append(&tx, StepTaken { key: key.to_owned() }).await }).await.unwrap();
    }
    tx.commit().await.unwrap();
    let router = Router::builder().on("probe.handle", handle);
    let router = router.publish(Publication::new("probe.all", MemoryBroker::default()).event::<StepTaken>());
    let mut config = fast();
    "probe".clone_into(&mut config.program);
    (config.retry.base, config.retry.cap) = (Duration::from_hours(24), Duration::from_hours(24));
    let relay = Relay::new(SeaOrmStore::new(database.connect().await), router.build().unwrap());
    let running = Running::start(relay.with_config(config).observe(metrics.relay()));
    let settled = "outbox WHERE status <> 'claimed' AND (attempts > 0 OR id IN (3, 6))";
    until("the first row of each key has run", async || database.count(settled).await == 7).await;
    running
}

pub(crate) async fn surface() -> Surface {
    let database = TestDatabase::ready(Backend::Sqlite, "surface").await;
    let store = SeaOrmStore::new(database.db.clone());
    let exporter = InMemoryMetricExporter::default();
    let provider = SdkMeterProvider::builder().with_periodic_exporter(exporter.clone()).build();
    let metrics = Metrics::new(&provider.meter("outbox"));
    let running = fill(&database, &metrics).await;
    metrics::record_the_rest(&metrics, &store).await;

    let mut surface = cli::flags().await;
    surface.extend(console::routes(&store).await);
    surface.extend(cli::json(&database.url, cli::BESIDE_A_RELAY).await);
    running.stop().await;
    surface.extend(cli::json(&database.url, cli::WITHOUT_A_RELAY).await);
    // A login that can't run all checks, and a row that can't be read.
    surface.extend(cli::json(&database.url.replace("mode=rwc", "mode=ro"), &["doctor"]).await);
    database.db.execute_unprepared("UPDATE outbox SET occurred_at = 'soon' WHERE id = 6").await.unwrap();
    surface.extend(cli::json(&database.url, &["list"]).await);

    provider.force_flush().unwrap();
    surface.extend(metrics::exported(&exporter));
    database.drop().await;
    surface
}
