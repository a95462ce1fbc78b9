//! An event is stored in a transaction, and published to a topic of SNS, to which a queue subscribes.
//!
//! ```text
//! ./scripts/servers.sh run -- cargo run -p outbox-aws --features sns,sqs --example publish_to_sns
//! ```
//!
//! The script starts an emulator. For AWS itself, create each client with `Client::new(&aws_config::load_from_env().await)`.

#![allow(clippy::print_stdout)]

use aws_sdk_sqs::types::QueueAttributeName;
use outbox_aws::Sns;
use outbox_seaorm::{OutboxEvent, Publication, append, migrate, start_with};
use schemars::JsonSchema;
use sea_orm::{Database, TransactionTrait};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "orders.order-placed", version = 1, ordering = key(order_id))]
struct OrderPlaced {
    order_id: i32,
}

/// A client of the emulator.
macro_rules! client {
    ($sdk:ident) => {
        $sdk::Client::from_conf(
            $sdk::Config::builder()
                .behavior_version_latest()
                .endpoint_url(std::env::var("OUTBOX_TEST_MOTO_URL")?)
                .region($sdk::config::Region::new("us-east-1"))
                .credentials_provider($sdk::config::Credentials::new("test", "test", None, None, "example"))
                .http_client(aws_smithy_http_client::Builder::new().build_http())
                .build(),
        )
    };
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = Database::connect("sqlite::memory:").await?;
    migrate(&db).await?;
    let tx = db.begin().await?;
    append(&tx, OrderPlaced { order_id: 42 }).await?; // next to the changes of your service
    tx.commit().await?;

    let (sns, sqs) = (client!(aws_sdk_sns), client!(aws_sdk_sqs));
    // Only FIFO topics and queues keep the order of events.
    let queue =
        sqs.create_queue().queue_name("mailer-orders.fifo").attributes(QueueAttributeName::FifoQueue, "true");
    let queue = queue.send().await?.queue_url.ok_or("no queue")?;
    let queue_arn = "arn:aws:sqs:us-east-1:123456789012:mailer-orders.fifo"; // the account of the emulator
    let topic = sns.create_topic().name("orders.fifo").attributes("FifoTopic", "true");
    let topic = topic.send().await?.topic_arn.ok_or("no topic")?;
    let subscribe = sns.subscribe().topic_arn(&topic).protocol("sqs").endpoint(queue_arn);
    subscribe.attributes("RawMessageDelivery", "true").send().await?;

    let publication = Publication::new("aws.orders", Sns::new(sns)).events("orders.*").to(topic);
    let relay = start_with(&db, |router| router.publish(publication)).await?;

    // What the other service receives. A `Consumer` reads it with `Sqs::subscribe`.
    let received = sqs.receive_message().queue_url(&queue).wait_time_seconds(20).send().await?;
    println!("{}", received.messages().first().and_then(|message| message.body()).ok_or("no message")?);
    sqs.delete_queue().queue_url(&queue).send().await?;
    Ok(relay.shutdown().await?)
}
