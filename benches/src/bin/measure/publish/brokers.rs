//! The brokers with their clients. All messages go to the destination `bench`.

use async_nats::jetstream::{self, stream};
use fe2o3_amqp::{
    Sender, Session,
    connection::ConnectionHandle,
    sasl_profile::SaslProfile,
    session::SessionHandle,
    types::messaging::{ApplicationProperties, Header, Message},
};
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{BasicPublishOptions, ConfirmSelectOptions, QueuePurgeOptions},
};
use outbox_core::{
    consume::{Positions, Source},
    publish::Publisher,
};
use rdkafka::{
    ClientConfig,
    producer::{FutureProducer, FutureRecord},
};
use std::future::Future;
use tokio::{net::TcpStream, sync::Mutex};

/// A broker with its client.
pub(crate) trait Broker: Sized {
    type Publisher: Publisher + Clone;

    async fn connect(url: &str) -> Self;

    fn publisher(&self) -> Self::Publisher;

    /// Creates or empties the destination.
    async fn reset(&self);

    /// Sends a message without this library. The returned future ends with the confirmation.
    async fn send(&self, payload: &str) -> impl Future<Output = ()> + 'static;
}

/// Connects before the measurement.
async fn connected<P: Publisher>(publisher: P) -> P {
    drop(publisher.check(&["bench".into()]).await.expect("an answer"));
    publisher
}

pub(crate) struct Nats {
    context: jetstream::Context,
    publisher: outbox_nats::Nats,
}

impl Broker for Nats {
    type Publisher = outbox_nats::Nats;

    async fn connect(url: &str) -> Self {
        let context = jetstream::new(async_nats::connect(url).await.expect("a server"));
        Self { context, publisher: connected(outbox_nats::Nats::new(url).expect("an address")).await }
    }

    fn publisher(&self) -> Self::Publisher {
        self.publisher.clone()
    }

    async fn reset(&self) {
        drop(self.context.delete_stream("bench").await);
        let subjects = vec!["bench".into()];
        let config = stream::Config { name: "bench".into(), subjects, ..Default::default() };
        self.context.create_stream(config).await.expect("a stream");
    }

    async fn send(&self, payload: &str) -> impl Future<Output = ()> + 'static {
        let sent = self.context.publish("bench", payload.to_owned().into()).await.expect("a connection");
        async { drop(sent.await.expect("a confirmation")) }
    }
}

pub(crate) struct RabbitMq {
    channel: Channel,
    publisher: outbox_rabbitmq::RabbitMq,
}

impl Broker for RabbitMq {
    type Publisher = outbox_rabbitmq::RabbitMq;

    async fn connect(url: &str) -> Self {
        let connection = Connection::connect(url, ConnectionProperties::default()).await.expect("a server");
        let channel = connection.create_channel().await.expect("a channel");
        channel.confirm_select(ConfirmSelectOptions::default()).await.expect("confirms");
        let publisher = outbox_rabbitmq::RabbitMq::new(url).expect("an address").declare();
        Self { channel, publisher: connected(publisher).await }
    }

    fn publisher(&self) -> Self::Publisher {
        self.publisher.clone()
    }

    async fn reset(&self) {
        let mut subscription = self.publisher.subscribe("bench").declare("bench");
        subscription.connect(&Positions::new()).await.expect("a queue");
        subscription.disconnect().await;
        self.channel.queue_purge("bench".into(), QueuePurgeOptions::default()).await.expect("a queue");
    }

    async fn send(&self, payload: &str) -> impl Future<Output = ()> + 'static {
        let persistent = BasicProperties::default().with_delivery_mode(2);
        let options = BasicPublishOptions { mandatory: true, immediate: false };
        let sent =
            self.channel.basic_publish("bench".into(), "x".into(), options, payload.as_bytes(), persistent);
        let sent = sent.await.expect("a connection");
        async { assert!(sent.await.expect("a confirmation").is_ack()) }
    }
}

pub(crate) struct Kafka {
    producer: FutureProducer,
    publisher: outbox_kafka::Kafka,
}

impl Broker for Kafka {
    type Publisher = outbox_kafka::Kafka;

    async fn connect(url: &str) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", url).set("enable.idempotence", "true");
        let publisher = outbox_kafka::Kafka::new(url).expect("an address").declare();
        Self { producer: config.create().expect("valid settings"), publisher: connected(publisher).await }
    }

    fn publisher(&self) -> Self::Publisher {
        self.publisher.clone()
    }

    /// A long topic isn't slower.
    async fn reset(&self) {
        let problems = self.publisher.check(&["bench".into()]).await.expect("an answer");
        assert!(problems.is_empty(), "{problems:?}");
    }

    async fn send(&self, payload: &str) -> impl Future<Output = ()> + 'static {
        let record = FutureRecord::<(), _>::to("bench").payload(payload);
        let sent = self.producer.send_result(record).map_err(|(error, _)| error).expect("a free buffer");
        async {
            sent.await.expect("an answer").expect("a confirmation");
        }
    }
}

pub(crate) struct Artemis {
    sender: Mutex<Sender>,
    management: Mutex<Sender>,
    _session: SessionHandle<()>,
    _connection: ConnectionHandle<()>,
    publisher: outbox_amqp::Amqp,
}

impl Broker for Artemis {
    type Publisher = outbox_amqp::Amqp;

    async fn connect(url: &str) -> Self {
        // The client's own socket would hold small packets back.
        let address = url.rsplit(['@', '/']).next().expect("a host and a port");
        let socket = TcpStream::connect(address).await.expect("a server");
        socket.set_nodelay(true).expect("a socket");
        let login = SaslProfile::try_from(&url::Url::parse(url).expect("an address")).expect("a login");
        let client = fe2o3_amqp::Connection::builder().container_id("bench").sasl_profile(login);
        let mut connection = Box::pin(client.open_with_stream(socket)).await.expect("a connection");
        let mut session = Session::begin(&mut connection).await.expect("a session");
        let sender = Sender::attach(&mut session, "bench", "bench").await.expect("the queue `bench`");
        let management =
            Sender::attach(&mut session, "management", "activemq.management").await.expect("a right");
        let publisher = connected(outbox_amqp::Amqp::artemis(url).expect("an address")).await;
        Self {
            sender: sender.into(),
            management: management.into(),
            _session: session,
            _connection: connection,
            publisher,
        }
    }

    fn publisher(&self) -> Self::Publisher {
        self.publisher.clone()
    }

    async fn reset(&self) {
        let request = ApplicationProperties::builder().insert("_AMQ_ResourceName", "queue.bench");
        let request = request.insert("_AMQ_OperationName", "removeAllMessages").build();
        let request = Message::builder().application_properties(request).value("[]").build();
        assert!(self.management.lock().await.send(request).await.expect("an answer").is_accepted());
    }

    async fn send(&self, payload: &str) -> impl Future<Output = ()> + 'static {
        let durable = Header { durable: true, ..Header::default() };
        let message = Message::builder().header(durable).data(payload.as_bytes().to_vec()).build();
        let sent = self.sender.lock().await.send_batchable(message).await.expect("a connection");
        async { assert!(sent.await.expect("a confirmation").is_accepted()) }
    }
}
