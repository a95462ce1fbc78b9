//! Apache Kafka.

use outbox_kafka::Kafka;
use outbox_tests::{
    broker::{Broker, Received},
    wait::until,
};
use rdkafka::{
    ClientConfig, Message, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    consumer::{BaseConsumer, Consumer},
    error::RDKafkaErrorCode,
    message::Headers,
};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to Apache Kafka.
pub(crate) struct KafkaBroker {
    config: ClientConfig,
}

impl KafkaBroker {
    pub(crate) fn admin(&self) -> AdminClient<DefaultClientContext> {
        self.config.create().unwrap()
    }

    /// Creates a topic with settings.
    pub(crate) async fn create_with(&self, topic: &str, partitions: i32, settings: &[(&str, &str)]) {
        let mut topic = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        topic.config.extend(settings);
        // Kafka deletes topics in the background.
        until("the topic is created", || async {
            let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
            let created = self.admin().create_topics([&topic], &options).await.unwrap().remove(0);
            !matches!(created, Err((_, RDKafkaErrorCode::TopicAlreadyExists)))
        })
        .await;
        let client: BaseConsumer = self.config.create().unwrap();
        // `fetch_watermarks` alone would keep the metadata from before the broker knew the topic.
        let is_served = async || {
            client.fetch_metadata(Some(topic.name), TIMEOUT).is_ok()
                && (0..partitions)
                    .all(|each| client.fetch_watermarks(topic.name, each, Duration::from_secs(2)).is_ok())
        };
        until("the broker serves the topic", is_served).await;
    }
}

impl Broker for KafkaBroker {
    type Publisher = Kafka;
    type Source = outbox_kafka::Subscription;

    const NAME: &str = "kafka";
    const VARIABLE: &str = "OUTBOX_TEST_KAFKA_URL";
    const TOO_LARGE: usize = 1_048_588;

    async fn connect(url: &str) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", url).set("group.id", "outbox-tests");
        Self { config }
    }

    fn publisher(url: &str) -> Kafka {
        Kafka::new(url).unwrap()
    }

    fn source(url: &str, destination: &str) -> Self::Source {
        Kafka::new(url).unwrap().subscribe(destination, [destination])
    }

    async fn create(&self, destination: &str) {
        self.create_with(destination, 3, &[]).await;
    }

    async fn delete(&self, destination: &str) {
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        self.admin().delete_topics(&[destination], &options).await.unwrap();
    }

    async fn receive(&self, destination: &str) -> Vec<Received> {
        let (consumer, topic): (BaseConsumer, _) = (self.config.create().unwrap(), destination.to_owned());
        tokio::task::spawn_blocking(move || receive(&consumer, &topic)).await.unwrap()
    }
}

fn receive(consumer: &BaseConsumer, topic: &str) -> Vec<Received> {
    let metadata = consumer.fetch_metadata(Some(topic), TIMEOUT).unwrap();
    let (mut partitions, mut left) = (TopicPartitionList::new(), 0);
    for partition in metadata.topics()[0].partitions() {
        let (first, end) = consumer.fetch_watermarks(topic, partition.id(), TIMEOUT).unwrap();
        partitions.add_partition_offset(topic, partition.id(), Offset::Offset(first)).unwrap();
        left += end - first;
    }
    consumer.assign(&partitions).unwrap();
    let messages = (0..left).map(|_| {
        let message = consumer.poll(TIMEOUT).expect("a message in time").unwrap();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let headers = message.headers().unwrap().iter();
        let headers = headers.map(|header| (header.key.to_owned(), text(header.value.unwrap_or_default())));
        let mut received = Received::new(
            outbox_contracts::Broker::Kafka.header_prefix(),
            headers,
            message.payload().unwrap(),
        );
        received.partition = message.partition();
        received.content_type = received.headers.remove("content-type").unwrap_or_default();
        let key = message.key().map(text);
        assert_eq!(received.attributes.get("partitionkey"), key.as_ref(), "the key of the record");
        received
    });
    messages.collect()
}
