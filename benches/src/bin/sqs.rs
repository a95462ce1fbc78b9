//! Counts the requests to SQS for each event of a backlog, checks included.
//!
//! Usage: `scripts/servers.sh run -- cargo run -p outbox-benches --bin sqs -- URL`. It empties the outbox of that database.

#![allow(clippy::print_stdout)] // It prints its results.

use aws_sdk_sqs::{
    Client, Config,
    config::{
        ConfigBag, Credentials, Intercept, Region, RuntimeComponents,
        interceptors::BeforeTransmitInterceptorContextRef,
    },
    error::BoxError,
    types::QueueAttributeName,
};
use outbox_aws::Sqs;
use outbox_benches::{Backlog, connect, fill};
use outbox_core::{OutboxStore, Relay, Router, publish::Publication};
use outbox_seaorm::SeaOrmStore;
use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

const EVENTS: u32 = 5_000;

static REQUESTS: AtomicU32 = AtomicU32::new(0);

#[derive(Debug)]
struct Count;

impl Intercept for Count {
    fn name(&self) -> &'static str {
        "count"
    }

    fn read_before_transmit(
        &self,
        _: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        REQUESTS.fetch_add(1, Relaxed);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let db = connect(&std::env::args().nth(1).ok_or("usage: sqs URL")?).await;
    let config = Config::builder()
        .behavior_version_latest()
        .endpoint_url(std::env::var("OUTBOX_TEST_ELASTICMQ_URL")?)
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("test", "test", None, None, "benches"))
        .http_client(aws_smithy_http_client::Builder::new().build_http());
    let (client, store) =
        (Client::from_conf(config.interceptor(Count).build()), SeaOrmStore::new(db.clone()));
    for backlog in [Backlog::Unordered, Backlog::Keys(1_000), Backlog::Keys(100), Backlog::Keys(10)] {
        let create =
            client.create_queue().queue_name("bench.fifo").attributes(QueueAttributeName::FifoQueue, "true");
        let queue = create.send().await?.queue_url;
        fill(&db, backlog, EVENTS as usize).await;
        REQUESTS.store(0, Relaxed);
        let publication =
            Publication::new("bench.sqs", Sqs::new(client.clone())).events("*").to("bench.fifo");
        let relay =
            Relay::new(store.clone(), Router::builder().publish(publication).build()?).spawn().await?;
        while !store.unfinished_events().await?.is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        relay.shutdown().await?;
        println!(
            "{}: {:.3} requests for each event",
            backlog.name(),
            f64::from(REQUESTS.load(Relaxed)) / f64::from(EVENTS)
        );
        client.delete_queue().set_queue_url(queue).send().await?;
    }
    Ok(())
}
