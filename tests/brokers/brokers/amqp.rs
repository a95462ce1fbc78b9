//! A broker of AMQP 1.0: Artemis, or RabbitMQ 4 with `OUTBOX_TEST_AMQP=rabbitmq`. A destination is a durable queue.

use super::rabbitmq::RabbitMqBroker;
use fe2o3_amqp::{
    Connection, Receiver, Sender, Session,
    connection::ConnectionHandle,
    session::SessionHandle,
    types::{
        messaging::{ApplicationProperties, Data, Message, Properties, Source},
        primitives::{self, SimpleValue},
    },
};
use lapin::{
    options::QueueDeclareOptions,
    types::{AMQPValue, FieldTable},
};
use outbox_amqp::{Amqp, Subscription};
use outbox_core::MessageId;
use outbox_tests::broker::{Broker, Received};
use serde_json::{Value, json};
use std::env;

/// The limit that the tests set. Artemis has none of its own.
const MAX_BYTES: u32 = 1024 * 1024;

pub(crate) struct AmqpBroker {
    url: String,
    /// AMQP 1.0 can't create queues, so the tests do that in the older protocol.
    rabbitmq: Option<RabbitMqBroker>,
}

fn is_rabbitmq() -> bool {
    env::var("OUTBOX_TEST_AMQP").is_ok_and(|product| product == "rabbitmq")
}

impl AmqpBroker {
    async fn session(&self) -> (ConnectionHandle<()>, SessionHandle<()>) {
        let mut connection =
            Box::pin(Connection::open(MessageId::new().to_string(), &*self.url)).await.unwrap();
        let session = Session::begin(&mut connection).await.unwrap();
        (connection, session)
    }

    /// Calls an operation of Artemis. Returns its result, or its error.
    pub(crate) async fn manage(
        &self,
        resource: &str,
        operation: &str,
        arguments: Value,
    ) -> Result<Value, String> {
        let (_connection, mut session) = self.session().await;
        let answers = Receiver::builder().name("answers").source(Source::builder().dynamic(true).build());
        let mut answers = answers.attach(&mut session).await.unwrap();
        let reply_to = answers.source().as_ref().unwrap().address.clone();
        let names = ApplicationProperties::builder()
            .insert("_AMQ_ResourceName", resource)
            .insert("_AMQ_OperationName", operation);
        let request = Message::builder().properties(Properties { reply_to, ..Properties::default() });
        let request = request.application_properties(names.build()).value(arguments.to_string()).build();
        let mut requests = Sender::attach(&mut session, "requests", "activemq.management").await.unwrap();
        assert!(requests.send(request).await.unwrap().is_accepted());
        let answer = answers.recv::<primitives::Value>().await.unwrap().into_message();
        let text = String::try_from(answer.body).unwrap_or("[null]".to_owned());
        match answer.application_properties.unwrap().get("_AMQ_OperationSucceeded") {
            Some(SimpleValue::Bool(true)) => Ok(serde_json::from_str::<Value>(&text).unwrap()[0].take()),
            _ => Err(text),
        }
    }

    /// Creates a queue of Artemis, and its address. `kind` is `ANYCAST` or `MULTICAST`.
    pub(crate) async fn create_queue(&self, address: &str, name: &str, kind: &str) {
        let queue =
            json!({ "name": name, "address": address, "routing-type": kind, "auto-create-address": true });
        self.manage("broker", "createQueue", json!([queue.to_string()])).await.unwrap();
    }

    pub(crate) async fn count(&self, queue: &str) -> u64 {
        let Some(rabbitmq) = &self.rabbitmq else {
            return self
                .manage(&format!("queue.{queue}"), "countMessages", json!([]))
                .await
                .unwrap()
                .as_u64()
                .unwrap();
        };
        let (channel, passive) =
            (rabbitmq.channel().await, QueueDeclareOptions { passive: true, ..Default::default() });
        channel
            .queue_declare(queue.into(), passive, FieldTable::default())
            .await
            .unwrap()
            .message_count()
            .into()
    }
}

impl Broker for AmqpBroker {
    type Publisher = Amqp;
    type Source = Subscription;

    const NAME: &str = "amqp";
    const CLIENT: &str = "amqp_client.py";
    const VARIABLE: &str = "OUTBOX_TEST_ARTEMIS_URL";
    const TOO_LARGE: usize = MAX_BYTES as usize;
    const REMEDY: &str = "create it";

    fn url() -> String {
        let url = if is_rabbitmq() { Ok(RabbitMqBroker::url()) } else { env::var(Self::VARIABLE) };
        url.expect("run ./scripts/test.sh, which finds or starts the brokers")
    }

    async fn connect(url: &str) -> Self {
        let rabbitmq = if is_rabbitmq() { Some(RabbitMqBroker::connect(url).await) } else { None };
        Self { url: url.to_owned(), rabbitmq }
    }

    fn publisher(url: &str) -> Amqp {
        if is_rabbitmq() { Amqp::rabbitmq(url) } else { Amqp::artemis(url) }
            .unwrap()
            .max_message_bytes(MAX_BYTES)
    }

    fn source(url: &str, destination: &str) -> Subscription {
        Self::publisher(url).subscribe(destination)
    }

    async fn create(&self, destination: &str) {
        match &self.rabbitmq {
            Some(rabbitmq) => {
                rabbitmq
                    .create_with(destination, &[("x-single-active-consumer", AMQPValue::Boolean(true))])
                    .await;
            }
            None => self.create_queue(destination, destination, "ANYCAST").await,
        }
    }

    async fn delete(&self, destination: &str) {
        if let Some(rabbitmq) = &self.rabbitmq {
            rabbitmq.delete(destination).await;
        } else if let Err(error) = self.manage("broker", "deleteAddress", json!([destination, true])).await {
            assert!(error.to_lowercase().contains("does not exist"), "{error}");
        }
    }

    async fn receive(&self, destination: &str) -> Vec<Received> {
        let ((mut connection, mut session), mut messages) = (self.session().await, Vec::new());
        let count = self.count(destination).await;
        let address = if is_rabbitmq() { format!("/queues/{destination}") } else { destination.to_owned() };
        let mut receiver = Receiver::builder()
            .name("all")
            .source(address)
            .auto_accept(true)
            .attach(&mut session)
            .await
            .unwrap();
        for _ in 0..count {
            let message = receiver.recv::<Data>().await.unwrap().into_message();
            assert!(message.header.unwrap().durable, "it survives a restart");
            let headers = message.application_properties.unwrap().0.into_iter();
            let headers = headers.map(|(name, value)| (name, String::try_from(value).unwrap()));
            let mut taken = Received::new("cloudEvents_", headers, &message.body.0);
            taken.content_type = message.properties.unwrap().content_type.unwrap().0;
            messages.push(taken);
        }
        receiver.close().await.unwrap();
        connection.close().await.unwrap();
        messages
    }
}
