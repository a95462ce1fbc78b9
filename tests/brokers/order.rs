//! A start is refused if the destinations of a publication don't keep the order of its events.

use super::{
    brokers::aws::{arn, events, sns, sqs},
    nats::{stream, url},
};
use async_nats::jetstream::stream::Config;
use outbox_amqp::Amqp;
use outbox_aws::{EventBridge, Sns, Sqs};
use outbox_core::{OutboxEvent, publish::Publisher};
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_rabbitmq::RabbitMq;
use outbox_seaorm::{Publication, StartError, StartOptions};
use outbox_tests::{
    database::connect,
    events::{CustomerMoved, OrderNumbered, OrderPlaced, OrderShipped},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::TcpListener;

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "tests-parcels.packed", version = 1)]
struct Packed {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "tests-parcels.sent", version = 1)]
struct Sent {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "tests-returns.arrived", version = 1)]
struct Returned {}

fn parcels<P: Publisher>(publisher: P) -> Publication<P> {
    Publication::new("broker.parcels", publisher).event::<Packed>().event::<Sent>()
}

fn options(publication: Publication<impl Publisher>) -> StartOptions {
    StartOptions::new().router(|router| router.discover_only([]).publish(publication))
}

/// Returns the text of the risks, or an empty text.
async fn risks(options: StartOptions) -> String {
    match options.test_relay(&connect("sqlite::memory:", 1).await).await {
        Ok(_) => String::new(),
        Err(StartError::Risks(risks)) => risks.to_string(),
        Err(error) => panic!("{error}"),
    }
}

async fn is_refused(publication: Publication<impl Publisher>, reason: &str) {
    let text = risks(options(publication)).await;
    let parts =
        ["publication-order:broker.parcels", reason, r#".accept_risk("publication-order:broker.parcels")"#];
    assert!(parts.iter().all(|part| text.contains(part)), "{reason}: {text}");
}

async fn passes(publication: Publication<impl Publisher>) {
    assert_eq!(risks(options(publication)).await, "");
}

/// Returns a server that never responds, and its address.
fn silent_server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[outbox_tests::test]
async fn ordered_events_need_one_topic_exchange_or_queue() {
    async fn check(publisher: impl Publisher + Clone) {
        let new = || parcels(publisher.clone());
        is_refused(new(), r#""tests-parcels.packed", "tests-parcels.sent""#).await;
        passes(new().to("parcels")).await;
        passes(new().to_each(|_| "parcels".into())).await;
        assert_eq!(
            risks(options(new()).router(|router| router.accept_risk("publication-order:broker.*"))).await,
            ""
        );
        assert_eq!(risks(options(new()).accept_risk("publication-order:broker.parcels")).await, "");
        let producer = options(new()).without_relay().start(&connect("sqlite::memory:", 1).await).await;
        producer.unwrap().shutdown().await.unwrap();
        // No two of these share a key.
        let others = Publication::new("broker.others", publisher.clone()).event::<OrderNumbered>();
        passes(others.event::<CustomerMoved>().event::<OrderPlaced>().event::<OrderShipped>()).await;
    }
    let (_server, address) = silent_server();
    check(Kafka::new(&address).unwrap()).await;
    check(RabbitMq::new(&format!("amqp://{address}")).unwrap()).await;
    check(std::sync::Arc::new(Amqp::artemis(&format!("amqp://{address}")).unwrap())).await;
}

#[outbox_tests::test]
async fn ordered_events_need_a_fifo_queue_or_topic() {
    let (_server, address) = silent_server();
    let url = format!("http://{address}");
    let (queues, topics, buses) = (Sqs::new(sqs(&url)), Sns::new(sns(&url)), EventBridge::new(events(&url)));
    is_refused(parcels(queues.clone()).to("parcels"), "FIFO").await;
    is_refused(parcels(topics.clone()).to(arn("sns", "parcels")), "FIFO").await;
    is_refused(parcels(buses.clone()).to("default"), "EventBridge").await;
    is_refused(parcels(buses.clone()).to_each(|_| "default".into()), "EventBridge").await;
    is_refused(Publication::new("broker.parcels", queues.clone()).event::<CustomerMoved>().to("a"), "FIFO")
        .await;
    passes(parcels(queues).to(format!("{url}/1/parcels.fifo"))).await;
    passes(parcels(topics).to(arn("sns", "parcels.fifo"))).await;
    passes(Publication::new("broker.parcels", buses).event::<OrderPlaced>().to("default")).await;
}

#[outbox_tests::test]
async fn the_subjects_of_ordered_events_need_one_stream() {
    let context = stream("tests-parcels", Config::default()).await;
    drop(context.delete_stream("tests-returns").await);
    let nats = || Nats::new(&url()).unwrap();
    let all = |nats| parcels(nats).event::<Returned>();
    passes(parcels(nats().declare())).await;
    is_refused(all(nats().declare()), r#""tests-parcels", "tests-returns""#).await;

    let config = |name: &str, subjects: &[&str]| Config {
        name: name.to_owned(),
        subjects: subjects.iter().map(|subject| (*subject).to_owned()).collect(),
        ..Config::default()
    };
    context.update_stream(config("tests-parcels", &["tests-parcels.>", "tests-returns.>"])).await.unwrap();
    passes(all(nats())).await;
    context.update_stream(config("tests-parcels", &["tests-parcels.packed"])).await.unwrap();
    context.create_stream(config("tests-returns", &["tests-parcels.sent"])).await.unwrap();
    is_refused(parcels(nats()), r#""tests-parcels", "tests-returns""#).await;

    let (_server, address) = silent_server();
    passes(all(Nats::new(&address).unwrap())).await;
}
