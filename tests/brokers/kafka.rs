use super::brokers::kafka::KafkaBroker;
use outbox_core::{
    OutboxEvent,
    consume::{InboundStore, Positions, Source, SourceError},
    publish::{Outgoing, Publisher},
};
use outbox_kafka::Kafka;
use outbox_tests::{
    broker::Broker,
    database::unique_name,
    events::OrderNumbered,
    foreign::{events, send, send_with},
    receiving::{Service, numbered, publication, publish_accepting},
    wait::{TIMEOUT, until},
};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::AdminOptions,
    consumer::{BaseConsumer, CommitMode, Consumer},
    producer::{FutureProducer, FutureRecord, Producer},
};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

pub(crate) async fn topic(test: &str, partitions: i32, settings: &[(&str, &str)]) -> (KafkaBroker, String) {
    let (broker, topic) = (KafkaBroker::connect(&KafkaBroker::url()).await, unique_name(test));
    broker.delete(&topic).await;
    broker.create_with(&topic, partitions, settings).await;
    (broker, topic)
}

pub(crate) fn message(topic: &str, key: &str, payload: &str) -> Outgoing {
    let mut message = Outgoing::new(topic, OrderNumbered::NAME, payload);
    message.key = Some(key.to_owned());
    message.attributes.insert("partitionkey", key.to_owned());
    message
}

#[tokio::test]
async fn a_key_has_the_same_partition_as_with_clients_in_java() {
    let (broker, topic) = topic("publish::kafka::partition", 7, &[]).await;
    let kafka = Kafka::new(&KafkaBroker::url()).unwrap();
    kafka.publish(message(&topic, "kafka", "1")).await.unwrap();
    let [received] = broker.receive(&topic).await.try_into().unwrap();
    // `Utils.toPositive(Utils.murmur2("kafka".getBytes())) % 7`
    assert_eq!(received.partition, 0x5067_cf64 % 7);
}

/// Kafka rejects a batch that is larger than the limit of its topic, even if each message is small.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_messages_reach_a_topic_with_a_small_limit() {
    let (broker, topic) = topic("publish::kafka::limit", 1, &[("max.message.bytes", "2000")]).await;
    let kafka = Kafka::new(&KafkaBroker::url()).unwrap();
    let publish = |_| {
        let (kafka, message) = (kafka.clone(), message(&topic, "a", &"1".repeat(1_000)));
        tokio::spawn(async move { kafka.publish(message).await })
    };
    for publishing in (0..50).map(publish).collect::<Vec<_>>() {
        publishing.await.unwrap().unwrap();
    }
    assert_eq!(broker.receive(&topic).await.len(), 50);
}

#[tokio::test]
async fn a_topic_that_drops_events_is_refused_unless_it_is_accepted() {
    let (_, topic) = topic("publish::kafka::compact", 1, &[("cleanup.policy", "compact,delete")]).await;
    let kafka = Kafka::new(&KafkaBroker::url()).unwrap();
    let problems = kafka.check(std::slice::from_ref(&topic)).await.unwrap();
    let [risk] = &problems[..] else { panic!("{problems:?}") };
    assert!(
        risk.to_string().starts_with(&format!("topic-compacted:{topic}: the topic keeps only")),
        "{risk}"
    );
    publish_accepting(&format!("topic-compacted:{topic}"), publication(kafka, &topic), &[numbered(1)]).await;
}

#[tokio::test]
async fn wrong_settings_are_errors_at_the_start_and_unreachable_brokers_later() {
    let error =
        |settings: &[(&str, &str)]| Kafka::with_settings("127.0.0.1:9", settings).unwrap_err().to_string();
    for setting in ["acks", "request.required.acks", "delivery.timeout.ms"] {
        assert!(error(&[(setting, "1")]).contains(&format!("{setting:?} can't be changed")));
    }
    let misspelt = error(&[("sasl.pasword", "secret")]);
    assert!(misspelt.contains("sasl.pasword") && !misspelt.contains("secret"), "{misspelt}");
    for brokers in ["", "127.0.0.1:9,", "kafka://127.0.0.1:9"] {
        let error = Kafka::new(brokers).unwrap_err().to_string();
        assert!(error.contains("isn't a list of brokers"), "{error}");
    }
    Kafka::new("SSL://127.0.0.1:9").unwrap();
    let kafka = Kafka::new("127.0.0.1:9").unwrap();
    let error = kafka.check(&["tests".into()]).await.unwrap_err().to_string();
    assert!(
        error.contains("can't reach Apache Kafka at 127.0.0.1:9") && error.contains("refused"),
        "{error}"
    );
}

#[tokio::test]
async fn a_consumer_creates_a_missing_topic_only_on_request() {
    let topic = unique_name("publish::kafka::declared");
    let kafka = Kafka::new(&KafkaBroker::url()).unwrap();
    let error = kafka.subscribe("mail", [&*topic]).connect(&Positions::new()).await.unwrap_err();
    assert!(matches!(error, SourceError::Rejected(_)), "{error}");
    kafka.declare().subscribe("mail", [&*topic]).connect(&Positions::new()).await.unwrap();
    KafkaBroker::connect(&KafkaBroker::url()).await.delete(&topic).await;
}

/// A transaction ends with a marker, which has an offset and is never delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_transaction_does_not_count_as_a_waiting_message() {
    let (_, topic) = topic("publish::kafka::transaction", 1, &[]).await;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", KafkaBroker::url()).set("transactional.id", &topic);
    let producer: FutureProducer = config.create().unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(FutureRecord::<(), _>::to(&topic).payload("1"), TIMEOUT).await.unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();

    let mut source = KafkaBroker::source(&KafkaBroker::url(), &topic);
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!(source.receive(10).await.unwrap().len(), 1);
    source.acknowledge().await.unwrap();
    let until_none_waits = async {
        while source.behind().await.unwrap() > 0 {
            // The client reads the marker while it waits for messages.
            drop(timeout(Duration::from_millis(10), source.receive(10)).await);
        }
    };
    timeout(TIMEOUT, until_none_waits).await.expect("no message waits");
    producer.begin_transaction().unwrap();
    producer.send(FutureRecord::<(), _>::to(&topic).payload("aborted"), TIMEOUT).await.unwrap();
    producer.abort_transaction(TIMEOUT).unwrap();
    send::<KafkaBroker>(&topic, &[json!({ "body": "2" })]).await;
    assert_eq!(*source.receive(10).await.unwrap()[0].payload, *b"2");
    assert_eq!(source.take_jumps(), [], "nor as a missed one");
    source.disconnect().await;
}

fn source(topic: &str) -> outbox_kafka::Subscription {
    KafkaBroker::source(&KafkaBroker::url(), topic)
}

/// Sets the offsets of a group, as an operator does.
pub(crate) fn tool(group: &str) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", KafkaBroker::url()).set("enable.auto.commit", "false");
    config.set("group.id", group).create().unwrap()
}

pub(crate) fn offset(topic: &str, offset: i64) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, 0, Offset::Offset(offset)).unwrap();
    list
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_any_compression_and_key_are_handled() {
    let (_, topic) = topic("publish::kafka::compression", 1, &[]).await;
    let long = "k".repeat(400);
    let keys = [
        json!(7_u64.to_be_bytes()),
        json!(200_u64.to_be_bytes()),
        json!(long.clone() + "a"),
        json!(long + "b"),
    ];
    for (number, (codec, key)) in ["gzip", "zstd", "snappy", "lz4"].into_iter().zip(keys).enumerate() {
        // A producer compresses only what gets smaller.
        let body = json!({ "number": number, "text": "x".repeat(5_000) }).to_string();
        let message = json!({ "key": key, "body": body, "headers": [["ce_type", "orders.order-numbered"]] });
        send_with::<KafkaBroker>(
            &KafkaBroker::url(),
            &topic,
            &[message],
            json!({ "compression.type": codec }),
        )
        .await;
    }
    let service = Service::default();
    service.run_until(source(&topic), 3).await;
    let keys = [0, 1, 2, 3].map(|number| service.context(number).ordering_key().unwrap().to_owned());
    assert_eq!(keys[..2], ["0x0000000000000007", "0x00000000000000c8"]);
    assert_ne!(keys[2], keys[3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_of_offsets_is_reported_if_it_repeats_events() {
    let (_, topic) = topic("publish::kafka::reset", 1, &[]).await;
    let tool = tool(&topic);
    let service = Service::default();
    for numbers in [0..600, 600..601] {
        send::<KafkaBroker>(&topic, &events(numbers.clone())).await;
        service.run_until(source(&topic), numbers.end - 1).await;
        until("the offset is reset", async || tool.commit(&offset(&topic, 0), CommitMode::Sync).is_ok())
            .await;
    }
    assert_eq!((service.numbers().len(), service.jumps()), (601, vec![]), "the rows recognise the copies");
    let purged = Service::at(&topic, service.store.positions(&topic).await.unwrap()).await;
    purged.run_until(source(&topic), 600).await;
    assert_eq!(purged.jumps(), [(601, 0, 0)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_a_topic_deletes_unread_are_reported_once() {
    let (broker, topic) = topic("publish::kafka::retention", 1, &[]).await;
    let service = Service::default();
    let send_and_delete = async |numbers, first| {
        send::<KafkaBroker>(&topic, &events(numbers)).await;
        broker.admin().delete_records(&offset(&topic, first), &AdminOptions::new()).await.unwrap();
    };
    send_and_delete(0..3, 1).await;
    service.run_until(source(&topic), 2).await;
    send_and_delete(3..8, 6).await;
    service.run_until(source(&topic), 7).await;
    // A consumer can stop after it has stored messages, and before the group has their offsets.
    let tool = tool(&topic);
    until("the offset is set back", async || tool.commit(&offset(&topic, 3), CommitMode::Sync).is_ok()).await;
    send_and_delete(8..10, 10).await;
    let consumer = service.start(source(&topic));
    until("a gap at the end is reported", async || service.jumps().len() > 1).await;
    send::<KafkaBroker>(&topic, &events(10..11)).await;
    service.until(10).await;
    consumer.stop().await;
    assert_eq!((service.numbers(), service.jumps()), (vec![1, 2, 6, 7, 10], vec![(3, 6, 3), (8, 10, 2)]));
}

/// No message is received during the count. Here a fetch lasts longer than a question may take.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counting_the_messages_of_a_quiet_topic_does_not_wait_for_fetches() {
    let (_, topic) = topic("publish::kafka::quiet", 48, &[]).await;
    let settings = [("fetch.wait.max.ms", "50000")];
    let mut source =
        Kafka::with_settings(&KafkaBroker::url(), &settings).unwrap().subscribe(&topic, [&topic]);
    // All partitions have an offset, so the first fetch includes the one with the message.
    let tool = tool(&topic);
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&topic, 0, 47);
    all.set_all_offsets(Offset::Offset(0)).unwrap();
    until("the offsets are set", async || tool.commit(&all, CommitMode::Sync).is_ok()).await;
    send::<KafkaBroker>(&topic, &events(0..3)).await;
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!(source.receive(1).await.unwrap().len(), 1);
    source.acknowledge().await.unwrap();
    assert_eq!(source.behind().await.unwrap(), 2);
    source.disconnect().await;
}
