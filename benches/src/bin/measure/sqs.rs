//! Counts the requests to SQS for each event of a backlog, checks included. The argument is the URL of ElasticMQ.

use crate::Size;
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

pub(crate) async fn run(database: &str, url: &str, size: Size) -> Result<(), BoxError> {
    let (db, events) = (connect(database).await, size.of(5_000));
    let config = Config::builder()
        .behavior_version_latest()
        .endpoint_url(url)
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("test", "test", None, None, "benches"))
        .http_client(aws_smithy_http_client::Builder::new().build_http());
    let (client, store) =
        (Client::from_conf(config.interceptor(Count).build()), SeaOrmStore::new(db.clone()));
    for backlog in [Backlog::Unordered, Backlog::Keys(1_000), Backlog::Keys(100), Backlog::Keys(10)] {
        let create =
            client.create_queue().queue_name("bench.fifo").attributes(QueueAttributeName::FifoQueue, "true");
        let queue = create.send().await?.queue_url;
        fill(&db, backlog, events).await;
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
            "* {}: {:.3} requests for each event",
            backlog.name(),
            f64::from(REQUESTS.load(Relaxed)) / f64::from(u32::try_from(events)?)
        );
        client.delete_queue().set_queue_url(queue).send().await?;
    }
    Ok(())
}
