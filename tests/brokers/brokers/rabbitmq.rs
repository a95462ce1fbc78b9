//! RabbitMQ. A destination is a topic exchange with a quorum queue of the same name.

use lapin::{
    Channel, Connection, ConnectionProperties, ExchangeKind,
    options::{
        BasicGetOptions, ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions,
        QueueDeclareOptions, QueueDeleteOptions,
    },
    types::{AMQPValue, FieldTable},
};
use outbox_rabbitmq::RabbitMq;
use outbox_tests::broker::{Broker, Received};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// A connection to RabbitMQ.
pub(crate) struct RabbitMqBroker {
    connection: Connection,
}

impl RabbitMqBroker {
    /// Reads the server's version from its greeting, which lapin doesn't keep.
    pub(crate) async fn version() -> String {
        let url = Self::url();
        let mut socket = TcpStream::connect(url.rsplit_once('@').unwrap().1).await.unwrap();
        socket.write_all(b"AMQP\0\0\x09\x01").await.unwrap();
        let mut head = [0; 3];
        socket.read_exact(&mut head).await.unwrap();
        let mut greeting = vec![0; socket.read_u32().await.unwrap() as usize];
        socket.read_exact(&mut greeting).await.unwrap();
        // The name of the property, its type, and four bytes with the length of its value.
        String::from_utf8_lossy(&greeting)
            .split_once("\x07versionS")
            .unwrap()
            .1
            .chars()
            .skip(4)
            .take(3)
            .collect()
    }

    /// Opens a channel.
    pub(crate) async fn channel(&self) -> Channel {
        self.connection.create_channel().await.unwrap()
    }

    /// Creates an exchange and its queue.
    pub(crate) async fn create_with(&self, name: &str, arguments: &[(&str, AMQPValue)]) {
        let channel = self.channel().await;
        let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
        channel
            .exchange_declare(name.into(), ExchangeKind::Topic, durable, FieldTable::default())
            .await
            .unwrap();
        let durable = QueueDeclareOptions { durable: true, ..Default::default() };
        let mut table = FieldTable::default();
        if arguments.iter().all(|(name, _)| *name != "x-queue-type") {
            table.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
            table.insert("x-delivery-limit".into(), AMQPValue::LongInt(i32::MAX));
        }
        for (name, value) in arguments {
            table.insert((*name).into(), value.clone());
        }
        channel.queue_declare(name.into(), durable, table).await.unwrap();
        let options = QueueBindOptions::default();
        channel
            .queue_bind(name.into(), name.into(), "#".into(), options, FieldTable::default())
            .await
            .unwrap();
    }
}

impl Broker for RabbitMqBroker {
    type Publisher = RabbitMq;
    type Source = outbox_rabbitmq::Subscription;

    const NAME: &str = "rabbitmq";
    const VARIABLE: &str = "OUTBOX_TEST_RABBITMQ_URL";
    const TOO_LARGE: usize = 16 * 1024 * 1024 + 1;

    async fn connect(url: &str) -> Self {
        Self { connection: Connection::connect(url, ConnectionProperties::default()).await.unwrap() }
    }

    fn publisher(url: &str) -> RabbitMq {
        RabbitMq::new(url).unwrap()
    }

    fn source(url: &str, destination: &str) -> Self::Source {
        Self::publisher(url).subscribe(destination)
    }

    async fn create(&self, destination: &str) {
        self.create_with(destination, &[]).await;
    }

    async fn delete(&self, destination: &str) {
        let channel = self.channel().await;
        channel.exchange_delete(destination.into(), ExchangeDeleteOptions::default()).await.unwrap();
        channel.queue_delete(destination.into(), QueueDeleteOptions::default()).await.unwrap();
    }

    async fn receive(&self, destination: &str) -> Vec<Received> {
        let channel = self.channel().await;
        let mut messages = Vec::new();
        let no_ack = BasicGetOptions { no_ack: true };
        while let Some(message) = channel.basic_get(destination.into(), no_ack).await.unwrap() {
            let properties = &message.properties;
            assert_eq!(*properties.delivery_mode(), Some(2), "it survives a restart");
            // Quorum queues add a number.
            let headers = properties.headers().iter().flat_map(FieldTable::inner);
            let headers = headers
                .filter_map(|(name, value)| Some((name.to_string(), value.as_long_string()?.to_string())));
            let mut received =
                Received::new(outbox_contracts::Broker::RabbitMq.header_prefix(), headers, &message.data);
            received.content_type = properties.content_type().as_ref().unwrap().to_string();
            assert_eq!(properties.message_id().as_ref().unwrap().as_str(), received.id());
            messages.push(received);
        }
        messages
    }
}
