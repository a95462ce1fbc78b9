//! The emulators of AWS. A destination is a FIFO queue; or a FIFO topic or a bus, with a queue of the same name behind it.

use aws_sdk_eventbridge::types::Target;
use aws_sdk_sqs::types::QueueAttributeName;
use outbox_aws::{EventBridge, Sns, Sqs, Subscription};
use outbox_core::{
    SetupRisk,
    publish::{Outgoing, PublishError, Publisher},
};
use outbox_tests::broker::{Broker, Received};
use serde_json::{Value, value::RawValue};
use std::{collections::BTreeMap, time::Duration};

/// Defines a function that creates a client. With endpoint, region and credentials, the SDK asks no other address.
macro_rules! client {
    ($name:ident, $sdk:ident) => {
        pub(crate) fn $name(url: &str) -> $sdk::Client {
            assert!(
                url.starts_with("http://127.0.0.1:"),
                "the tests of AWS use only emulators on this machine, not {url}"
            );
            let config = $sdk::Config::builder()
                .behavior_version_latest()
                .endpoint_url(url)
                .region($sdk::config::Region::new("us-east-1"))
                .credentials_provider($sdk::config::Credentials::new("test", "test", None, None, "tests"))
                .http_client(aws_smithy_http_client::Builder::new().build_http());
            $sdk::Client::from_conf(config.build())
        }
    };
}

client!(sqs, aws_sdk_sqs);
client!(sns, aws_sdk_sns);
client!(events, aws_sdk_eventbridge);

pub(crate) fn fifo(name: &str) -> String {
    format!("{name}.fifo")
}

/// In the account of moto.
pub(crate) fn arn(service: &str, name: &str) -> String {
    format!("arn:aws:{service}:us-east-1:123456789012:{name}")
}

/// Gives the destinations of the conformance suite the names that AWS needs.
#[derive(Clone)]
pub(crate) struct Renamed<P>(P, fn(&str) -> String);

impl<P: Publisher> Publisher for Renamed<P> {
    async fn publish(&self, mut message: Outgoing) -> Result<(), PublishError> {
        message.destination = self.1(&message.destination);
        self.0.publish(message).await
    }

    async fn check(&self, destinations: &[String]) -> Result<Vec<SetupRisk>, PublishError> {
        let mut all = Vec::new();
        for name in destinations {
            for risk in self.0.check(&[self.1(name)]).await? {
                let renamed = SetupRisk::new(risk.code(), name, risk.problem(), risk.fix());
                all.push(if risk.severity() == outbox_core::RiskSeverity::Fatal {
                    renamed.fatal()
                } else {
                    renamed
                });
            }
        }
        Ok(all)
    }
}

pub(crate) async fn create_queue(url: &str, name: &str) {
    let is_fifo = name.contains('.').then(|| [(QueueAttributeName::FifoQueue, "true".to_owned())].into());
    sqs(url).create_queue().queue_name(name).set_attributes(is_fifo).send().await.unwrap();
}

async fn delete_queue(url: &str, name: &str) {
    if let Ok(found) = sqs(url).get_queue_url().queue_name(name).send().await {
        sqs(url).delete_queue().set_queue_url(found.queue_url).send().await.unwrap();
    }
}

fn subscribe(url: &str, queue: &str) -> Subscription {
    Sqs::new(sqs(url)).subscribe(queue).hide_for(Duration::from_secs(3))
}

/// Takes all messages of a queue. `event` finds the CloudEvent in a body.
async fn take_all(url: &str, queue: &str, event: fn(&str) -> String) -> Vec<Received> {
    let (client, mut all) = (sqs(url), Vec::new());
    let queue = client.get_queue_url().queue_name(queue).send().await.unwrap().queue_url.unwrap();
    loop {
        let answer =
            client.receive_message().queue_url(&queue).max_number_of_messages(10).send().await.unwrap();
        if answer.messages().is_empty() {
            return all;
        }
        for message in answer.messages() {
            let mut members: BTreeMap<String, Box<RawValue>> =
                serde_json::from_str(&event(message.body().unwrap())).unwrap();
            let mut received = Received::new("", [], members.remove("data").unwrap().get().as_bytes());
            let texts =
                members.into_iter().map(|(name, value)| (name, serde_json::from_str(value.get()).unwrap()));
            received.attributes = texts.collect();
            let headers = received.attributes.remove("outboxheaders");
            received.headers = headers.map_or_default(|text| serde_json::from_str(&text).unwrap());
            received.content_type = received.attributes.remove("datacontenttype").unwrap();
            all.push(received);
            client
                .delete_message()
                .queue_url(&queue)
                .receipt_handle(message.receipt_handle().unwrap())
                .send()
                .await
                .unwrap();
        }
    }
}

pub(crate) struct SqsBroker(String);

impl Broker for SqsBroker {
    type Publisher = Renamed<Sqs>;
    type Source = Subscription;

    const NAME: &str = "sqs";
    const VARIABLE: &str = "OUTBOX_TEST_ELASTICMQ_URL";
    const TOO_LARGE: usize = 1024 * 1024 + 1;
    const REMEDY: &str = "aws sqs create-queue";

    async fn connect(url: &str) -> Self {
        Self(url.to_owned())
    }

    fn publisher(url: &str) -> Self::Publisher {
        Renamed(Sqs::new(sqs(url)), fifo)
    }

    fn source(url: &str, destination: &str) -> Subscription {
        subscribe(url, &fifo(destination))
    }

    async fn create(&self, destination: &str) {
        create_queue(&self.0, &fifo(destination)).await;
    }

    async fn delete(&self, destination: &str) {
        delete_queue(&self.0, &fifo(destination)).await;
    }

    async fn receive(&self, destination: &str) -> Vec<Received> {
        take_all(&self.0, &fifo(destination), str::to_owned).await
    }
}

/// Without raw delivery.
pub(crate) struct SnsBroker(String);

impl Broker for SnsBroker {
    type Publisher = Renamed<Sns>;
    type Source = Subscription;

    const NAME: &str = "sns";
    const VARIABLE: &str = "OUTBOX_TEST_MOTO_URL";
    const TOO_LARGE: usize = 256 * 1024 + 1;
    const REMEDY: &str = "aws sns create-topic";

    async fn connect(url: &str) -> Self {
        Self(url.to_owned())
    }

    fn publisher(url: &str) -> Self::Publisher {
        Renamed(Sns::new(sns(url)), |name| arn("sns", &fifo(name)))
    }

    fn source(url: &str, destination: &str) -> Subscription {
        subscribe(url, &fifo(destination))
    }

    async fn create(&self, destination: &str) {
        let (client, name) = (sns(&self.0), fifo(destination));
        create_queue(&self.0, &name).await;
        client.create_topic().name(&name).attributes("FifoTopic", "true").send().await.unwrap();
        client
            .subscribe()
            .topic_arn(arn("sns", &name))
            .protocol("sqs")
            .endpoint(arn("sqs", &name))
            .send()
            .await
            .unwrap();
    }

    async fn delete(&self, destination: &str) {
        drop(sns(&self.0).delete_topic().topic_arn(arn("sns", &fifo(destination))).send().await);
        delete_queue(&self.0, &fifo(destination)).await;
    }

    async fn receive(&self, destination: &str) -> Vec<Received> {
        let event =
            |body: &str| serde_json::from_str::<Value>(body).unwrap()["Message"].as_str().unwrap().to_owned();
        take_all(&self.0, &fifo(destination), event).await
    }
}

pub(crate) struct BusBroker(String);

impl Broker for BusBroker {
    type Publisher = EventBridge;
    type Source = Subscription;

    const NAME: &str = "eventbridge";
    const VARIABLE: &str = "OUTBOX_TEST_MOTO_URL";
    const TOO_LARGE: usize = 1_000_001;
    const REMEDY: &str = "aws events create-event-bus";

    async fn connect(url: &str) -> Self {
        Self(url.to_owned())
    }

    fn publisher(url: &str) -> EventBridge {
        EventBridge::new(events(url))
    }

    fn source(url: &str, destination: &str) -> Subscription {
        subscribe(url, destination)
    }

    async fn create(&self, bus: &str) {
        let (client, pattern) = (events(&self.0), r#"{"source": [{"prefix": ""}]}"#);
        create_queue(&self.0, bus).await;
        client.create_event_bus().name(bus).send().await.unwrap();
        client.put_rule().event_bus_name(bus).name("all").event_pattern(pattern).send().await.unwrap();
        let target = Target::builder().id("queue").arn(arn("sqs", bus)).build().unwrap();
        client.put_targets().event_bus_name(bus).rule("all").targets(target).send().await.unwrap();
    }

    async fn delete(&self, bus: &str) {
        drop(events(&self.0).delete_event_bus().name(bus).send().await);
        delete_queue(&self.0, bus).await;
    }

    async fn receive(&self, bus: &str) -> Vec<Received> {
        take_all(&self.0, bus, |body| serde_json::from_str::<Value>(body).unwrap()["detail"].to_string())
            .await
    }
}
