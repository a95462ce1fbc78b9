//! An event is stored in a transaction, and published to a bus of EventBridge, whose rule sends it to a queue.
//!
//! ```text
//! ./scripts/servers.sh run -- cargo run -p outbox-aws --features eventbridge,sqs --example publish_to_eventbridge
//! ```
//!
//! The script starts an emulator. For AWS itself, create each client with `Client::new(&aws_config::load_from_env().await)`.

#![allow(clippy::print_stdout)]

use aws_sdk_eventbridge::types::Target;
use outbox_aws::EventBridge;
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

    let (bus, sqs) = (client!(aws_sdk_eventbridge), client!(aws_sdk_sqs));
    let queue = sqs.create_queue().queue_name("mailer-orders").send().await?.queue_url.ok_or("no queue")?;
    let queue_arn = "arn:aws:sqs:us-east-1:123456789012:mailer-orders"; // the account of the emulator
    bus.put_rule().name("orders").event_pattern(r#"{"source": ["/orders"]}"#).send().await?;
    bus.put_targets()
        .rule("orders")
        .targets(Target::builder().id("mailer").arn(queue_arn).build()?)
        .send()
        .await?;

    let publication = Publication::new("aws.orders", EventBridge::new(bus)).events("orders.*").to("default");
    // EventBridge keeps no order, so a start with ordered events fails unless you accept that.
    let relay =
        start_with(&db, |router| router.publish(publication).accept_risk("publication-order:aws.orders"))
            .await?;

    // What the other service receives. A `Consumer` reads it with `Sqs::subscribe`.
    let received = sqs.receive_message().queue_url(&queue).wait_time_seconds(20).send().await?;
    println!("{}", received.messages().first().and_then(|message| message.body()).ok_or("no message")?);
    sqs.delete_queue().queue_url(&queue).send().await?;
    Ok(relay.shutdown().await?)
}
