//! The settings of Kafka's client, its choice of partitions, and its rights.

use super::{
    brokers::kafka::KafkaBroker,
    kafka::{message, topic},
};
use outbox_core::publish::{PublishError, Publisher};
use outbox_kafka::Kafka;
use outbox_tests::{
    broker::Broker,
    log::logged,
    wait::{TIMEOUT, until},
};
use rdkafka::{
    ClientConfig,
    admin::{AdminOptions, NewPartitions},
    consumer::{BaseConsumer, Consumer},
    mocking::MockCluster,
    producer::{FutureProducer, FutureRecord},
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use std::{collections::BTreeMap, slice};

/// Its partition isn't the first of 12.
const KEY: &str = "kafka";

async fn grow(broker: &KafkaBroker, topic: &str) {
    let more = [NewPartitions::new(topic, 12)];
    broker.admin().create_partitions(&more, &AdminOptions::new()).await.unwrap().remove(0).unwrap();
    let client: BaseConsumer =
        ClientConfig::new().set("bootstrap.servers", KafkaBroker::url()).create().unwrap();
    // The broker can name the old partitions for a moment, and `fetch_watermarks` would keep that answer for minutes.
    let is_served = async || {
        client.fetch_metadata(Some(topic), TIMEOUT).is_ok()
            && (0..12).all(|partition| client.fetch_watermarks(topic, partition, TIMEOUT).is_ok())
    };
    until("the broker serves the new partitions", is_served).await;
}

/// Sends a single event and a run.
async fn take_turns(kafka: &Kafka, topic: &str, numbers: &mut impl Iterator<Item = u32>) {
    let mut next = || message(topic, KEY, &numbers.next().unwrap().to_string());
    kafka.publish(next()).await.unwrap();
    assert_eq!(kafka.publish_in_order(vec![next(), next(), next()]).await, 3);
}

/// The producer of runs is older than the new partitions, or newer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_moves_only_once_when_its_topic_gets_more_partitions() {
    for has_run in [true, false] {
        let (broker, topic) = topic(&format!("publish::kafka::grown_{has_run}"), 1, &[]).await;
        let (kafka, mut numbers) = (Kafka::new(&KafkaBroker::url()).unwrap(), 0..);
        kafka.check(slice::from_ref(&topic)).await.unwrap();
        if has_run {
            take_turns(&kafka, &topic, &mut numbers).await;
        }
        grow(&broker, &topic).await;
        for _ in 0..2 {
            take_turns(&kafka, &topic, &mut numbers).await;
            take_turns(&kafka, &topic, &mut numbers).await;
            kafka.check(slice::from_ref(&topic)).await.unwrap();
        }
        let stored = broker.receive(&topic).await.into_iter();
        let by_number: BTreeMap<u32, _> =
            stored.map(|each| (each.payload.parse().unwrap(), each.partition)).collect();
        let mut partitions: Vec<_> = by_number.into_values().collect();
        partitions.dedup();
        assert_eq!(partitions, [0, 0x5067_cf64 % 12]);
    }
}

/// A long `linger.ms` joins the messages to a batch that the topic refuses, so they are sent alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_are_sent_alone_follow_their_key_to_a_new_partition() {
    let (broker, topic) = topic("publish::kafka::alone", 1, &[("max.message.bytes", "2000")]).await;
    let settings = [("linger.ms", "10000"), ("batch.num.messages", "3")];
    let kafka = Kafka::with_settings(&KafkaBroker::url(), &settings).unwrap();
    let send = async || {
        kafka.check(slice::from_ref(&topic)).await.unwrap();
        let sends = [(); 3].map(|()| kafka.publish(message(&topic, KEY, &"1".repeat(1_000))));
        futures_util::future::try_join_all(sends).await.unwrap();
    };
    send().await;
    grow(&broker, &topic).await;
    send().await;
    let stored = broker.receive(&topic).await;
    assert_eq!(stored.iter().filter(|each| each.partition == 0x5067_cf64 % 12).count(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_created_again_with_fewer_partitions_gets_events_without_a_check() {
    let (broker, topic) = topic("publish::kafka::fewer", 12, &[]).await;
    let kafka = Kafka::new(&KafkaBroker::url()).unwrap();
    kafka.check(slice::from_ref(&topic)).await.unwrap();
    kafka.publish(message(&topic, KEY, "1")).await.unwrap();
    broker.delete(&topic).await;
    broker.create_with(&topic, 1, &[]).await;
    let mut failures = 0;
    while let Err(error) = kafka.publish(message(&topic, KEY, "2")).await {
        failures += 1;
        assert!(failures < 3 && !matches!(error, PublishError::Rejected(_)), "{error}");
    }
    assert_eq!(broker.receive(&topic).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_partitioner_chooses_as_that_of_librdkafka() {
    let keys: Vec<_> =
        (1..=20).map(|length| "ä/order-1234567890-€".chars().take(length).collect::<String>()).collect();
    for (number, name) in
        ["murmur2", "murmur2_random", "consistent", "consistent_random", "fnv1a", "fnv1a_random"]
            .into_iter()
            .enumerate()
    {
        let (broker, topic) = topic(&format!("publish::kafka::hash{number}"), 7, &[]).await;
        let kafka = Kafka::with_settings(&KafkaBroker::url(), &[("topic.partitioner", name)]).unwrap();
        kafka.check(slice::from_ref(&topic)).await.unwrap();
        let sends = keys.iter().map(|key| kafka.publish(message(&topic, key, key)));
        futures_util::future::try_join_all(sends).await.unwrap();
        let stored = broker.receive(&topic).await;
        assert_eq!(stored.len(), keys.len());
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", KafkaBroker::url()).set("partitioner", name).set("linger.ms", "0");
        let other: FutureProducer = config.create().unwrap();
        for ours in stored {
            let theirs =
                other.send(FutureRecord::<_, ()>::to(&topic).key(&ours.payload), TIMEOUT).await.unwrap();
            assert_eq!(ours.partition, theirs.partition, "{name} of {:?}", ours.payload);
        }
    }
}

fn with(name: &str, value: &str) -> Result<Kafka, PublishError> {
    Kafka::with_settings("127.0.0.1:9", &[(name, value)])
}

#[test]
fn settings_that_lose_messages_or_their_order_are_refused_by_any_name() {
    for prefix in ["", "topic."] {
        for (name, value, reason) in [
            ("partitioner", "random", "order"),
            ("message.timeout.ms", "60000", "can't be changed"),
            ("delivery.timeout.ms", "0", "can't be changed"),
            ("acks", "1", "can't be changed"),
            ("request.required.acks", "0", "can't be changed"),
            ("queuing.strategy", "lifo", "fifo"),
        ] {
            let name = format!("{prefix}{name}");
            let error = with(&name, value).map_or_else(|error| error.to_string(), |_| "accepted".to_owned());
            assert!(error.contains(reason), "{name}: {error}");
        }
    }
    for (name, value) in
        [("topic.acks", "all"), ("topic.request.required.acks", "-1"), ("enable.idempotence", "true")]
    {
        with(name, value).unwrap();
    }
}

#[outbox_tests::test]
async fn settings_without_an_effect_are_logged() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("orders", 1, 1).unwrap();
    for setting in [
        ("topic.auto.offset.reset", "latest"),
        ("enable.auto.commit", "true"),
        ("delivery.report.only.error", "true"),
        ("transactional.id", "shop"),
        ("enable.gapless.guarantee", "true"),
    ] {
        let mut kafka = None;
        let create = || kafka = Kafka::with_settings(&cluster.bootstrap_servers(), &[setting]).ok();
        let log = logged(tracing::Level::WARN, create);
        assert!(log.contains("is ignored") && log.contains(setting.0), "{setting:?}: {log}");
        let sent = tokio::time::timeout(TIMEOUT, kafka.unwrap().publish(message("orders", KEY, "1"))).await;
        assert!(matches!(sent, Ok(Ok(()))), "{setting:?}: {sent:?}");
    }
}

#[tokio::test]
async fn a_missing_right_is_named_and_holds_up_no_other_topic() {
    let denied = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    let cluster = MockCluster::new(1).unwrap();
    for topic in ["orders", "hidden"] {
        cluster.create_topic(topic, 1, 1).unwrap();
    }
    cluster.topic_error("hidden", denied).unwrap();
    cluster.request_errors(RDKafkaApiKey::Produce, &[denied]);
    let kafka = Kafka::new(&cluster.bootstrap_servers()).unwrap();
    for result in
        [kafka.publish(message("orders", KEY, "1")).await, kafka.check(&["hidden".into()]).await.map(drop)]
    {
        let Err(PublishError::NoDestination(error)) = result else { panic!("{result:?}") };
        assert!(error.to_string().contains("allow it `Write`"), "{error}");
    }
}
