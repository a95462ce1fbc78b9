//! Runs each broker as a cluster of three, and kills the leader while a relay publishes ordered events and a consumer
//! receives them. Fails if an event is lost, handled twice or out of order, or if there is a dead letter.
//!
//! `cargo run -p outbox-benches --bin cluster -- [EVENTS] [nats] [rabbitmq] [kafka]`
//!
//! The servers must be installed, as `scripts/test.sh` does it on Debian. Both services use SQLite.

// This program prints its results.
#![allow(clippy::print_stdout)]

mod nodes;

use async_nats::jetstream::{self, stream::Config};
use nodes::Cluster;
use outbox_benches::{Backlog, OrderPlaced, connect, fill};
use outbox_core::{
    HandlerError, Relay, Router,
    consume::{Consumer, InboundStore, Positions, Source},
    publish::{Publication, Publisher},
};
use outbox_seaorm::SeaOrmStore;
use rdkafka::{
    ClientConfig,
    consumer::{BaseConsumer, Consumer as _},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    future::pending,
    path::Path,
    process::ExitCode,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const KEYS: usize = 200;
const NAME: &str = "orders";
/// After this time without progress, the remaining events count as lost.
const PATIENCE: Duration = Duration::from_mins(3);

#[derive(Default)]
struct Ledger {
    handled: BTreeSet<u64>,
    /// The last event of each key.
    last: BTreeMap<u64, u64>,
    repeated: usize,
    reordered: usize,
    dead: usize,
}

impl Ledger {
    fn add(&mut self, number: u64) {
        self.repeated += usize::from(!self.handled.insert(number));
        self.reordered += usize::from(self.last.insert(number % KEYS as u64, number) > Some(number));
    }
}

/// Repeats a request while the cluster forms.
async fn eventually<T, E: Debug>(mut request: impl AsyncFnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match request().await {
            Ok(answer) => return answer,
            Err(error) => assert!(started.elapsed() < PATIENCE, "{error:?}"),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// One broker's run.
struct Trial<'a> {
    broker: &'a str,
    directory: &'a Path,
    events: usize,
}

impl Trial<'_> {
    /// Prints a row, and returns whether all is well.
    async fn run(
        &self,
        mut cluster: Cluster,
        publisher: impl Publisher,
        source: impl Source,
        leader: impl AsyncFn() -> usize,
    ) -> bool {
        let Self { broker, directory, events } = *self;
        let url = |side: &str| format!("sqlite://{}/{broker}-{side}.db?mode=rwc", directory.display());
        let (outbox, inbound) = (connect(&url("out")).await, SeaOrmStore::new(connect(&url("in")).await));
        fill(&outbox, Backlog::Keys(KEYS), events).await;
        let (outbox, ledger) = (SeaOrmStore::new(outbox), Arc::new(Mutex::new(Ledger::default())));
        let (of_handler, of_alert) = (ledger.clone(), ledger.clone());
        let handle = move |event: OrderPlaced| {
            of_handler.lock().expect("no panic").add(event.order_id);
            async { Ok::<(), HandlerError>(()) }
        };
        let router = Router::builder().on("bench.ledger", handle).build().expect("a router");
        let consumer = Consumer::new(source, inbound, router)
            .relay(|relay| relay.on_dead_letter(move |_| of_alert.lock().expect("no panic").dead += 1));
        let router = Router::builder()
            .publish(Publication::new("bench.publish", publisher).event::<OrderPlaced>().to(NAME));
        let relay = Relay::new(outbox.clone(), router.build().expect("a router"));
        let until = async |wanted: usize| {
            let (mut count, mut since, mut longest) = (0, Instant::now(), Duration::ZERO);
            while count < wanted && longest < PATIENCE {
                sleep(Duration::from_millis(20)).await;
                longest = longest.max(since.elapsed());
                let now = ledger.lock().expect("no panic").handled.len();
                if now > count {
                    (count, since) = (now, Instant::now());
                }
            }
            longest.as_secs()
        };
        let trouble = async {
            until(events / 5).await;
            let leader = leader().await;
            // The services go on meanwhile.
            let kill = tokio::task::spawn_blocking(move || {
                cluster.kill(leader);
                cluster
            });
            let cluster = kill.await.expect("no panic");
            (outbox.unfinished(u32::MAX).await.expect("a count"), until(events).await, cluster)
        };
        let (unpublished, pause, _cluster) = tokio::select! {
            ended = relay.run(pending()) => panic!("the relay has ended: {ended:?}"),
            ended = consumer.run(pending()) => panic!("the consumer has ended: {ended:?}"),
            done = trouble => done,
        };
        let Ledger { handled, repeated, reordered, dead, .. } = &*ledger.lock().expect("no panic");
        let lost = events - handled.len();
        println!(
            "| {broker} | {events} | {unpublished} | {lost} | {reordered} | {repeated} | {dead} | {pause} s |"
        );
        unpublished > 0 && lost + reordered + repeated + dead == 0
    }

    async fn nats(&self) -> bool {
        let cluster = Cluster::nats(self.directory);
        let context = jetstream::new(async_nats::connect(&cluster.urls[0]).await.expect("a server"));
        let config = Config { name: NAME.into(), num_replicas: 3, ..Config::default() };
        let stream = eventually(async || context.create_stream(config.clone()).await).await;
        let leader = async || {
            let info = eventually(async || stream.get_info().await).await;
            info.cluster.and_then(|cluster| cluster.leader?.parse().ok()).expect("a leader")
        };
        let nats = outbox_nats::Nats::new(&cluster.urls.join(",")).expect("addresses");
        Box::pin(self.run(cluster, nats.clone(), nats.subscribe("bench", NAME), leader)).await
    }

    /// The leader of a quorum queue is the server on which it was declared.
    async fn rabbitmq(&self) -> bool {
        let cluster = Cluster::rabbitmq(self.directory);
        let client = |urls: &str| outbox_rabbitmq::RabbitMq::new(urls).expect("addresses");
        let mut first = client(&cluster.urls[0]).subscribe(NAME).declare(NAME);
        eventually(async || first.connect(&Positions::new()).await).await;
        first.disconnect().await;
        let rabbitmq = client(&cluster.urls.join(","));
        Box::pin(self.run(cluster, rabbitmq.clone(), rabbitmq.subscribe(NAME), async || 0)).await
    }

    /// Each broker leads two partitions of the topic. The one that is killed also coordinates the consumer group.
    async fn kafka(&self) -> bool {
        let cluster = Cluster::kafka(self.directory);
        let kafka = outbox_kafka::Kafka::new(&cluster.urls.join(",")).expect("addresses").declare();
        eventually(async || match kafka.check(&[NAME.into()]).await {
            Ok(problems) if problems.is_empty() => Ok(()),
            other => Err(other),
        })
        .await;
        let client: BaseConsumer =
            ClientConfig::new().set("bootstrap.servers", &cluster.urls[0]).create().expect("a client");
        let leader = async || {
            let metadata = client.fetch_metadata(Some("__consumer_offsets"), PATIENCE).expect("an answer");
            usize::try_from(metadata.topics()[0].partitions()[0].leader()).expect("a leader")
        };
        Box::pin(self.run(cluster, kafka.clone(), kafka.subscribe("bench", [NAME]), leader)).await
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let events = arguments.next().map_or(50_000, |text| text.parse().expect("a number of events"));
    let mut brokers: Vec<_> = arguments.collect();
    if brokers.is_empty() {
        brokers = ["nats", "rabbitmq", "kafka"].map(str::to_owned).into();
    }
    let directory = &std::env::temp_dir().join(format!("outbox-cluster-{}", std::process::id()));
    println!(
        "| broker | events | unpublished at the kill | lost | reordered | repeated | dead letters | longest pause |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
    let mut has_passed = true;
    for broker in &brokers {
        let trial = Trial { broker, directory, events };
        has_passed &= match &**broker {
            "nats" => trial.nats().await,
            "rabbitmq" => trial.rabbitmq().await,
            "kafka" => trial.kafka().await,
            _ => panic!("{broker:?} isn't nats, rabbitmq or kafka"),
        };
    }
    if !has_passed {
        eprintln!("failed; the databases and the logs of the servers are in {}", directory.display());
        return ExitCode::FAILURE;
    }
    drop(std::fs::remove_dir_all(directory));
    ExitCode::SUCCESS
}
